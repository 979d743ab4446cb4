//! The features that the previous release would misread. They need the newest format level.

use std::fmt;

/// Something that a store may have only at the newest format level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewFeature {
    /// Updates that store only the changed values. Below the newest level, they write whole rows.
    Updates,
}

impl fmt::Display for NewFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Updates => "updates that store only the changed values",
        })
    }
}
