//! The outcome of a comparison of sites.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What was compared, and what differs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Verified {
    /// The site that was asked, and those that it was compared with.
    pub sites: Vec<String>,
    /// The moment of the rows.
    pub at: String,
    /// Databases, collections, schedules, users, roles and privilege groups at the first site.
    pub definitions: usize,
    /// Collections whose rows were compared.
    pub collections: usize,
    /// Their rows at the first site.
    pub rows: u64,
    /// Empty if the sites are equal.
    pub differences: Vec<Difference>,
    /// Collections that were compared at a later moment, and why.
    pub notes: Vec<String>,
}

/// One difference. Its two parts form a sentence.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// Such as `user alice`, or `row 7 of default.books`.
    pub what: String,
    /// Such as `is at east, but not at west`.
    pub how: String,
}

impl Verified {
    /// Whether nothing differs.
    #[must_use]
    pub fn is_equal(&self) -> bool {
        self.differences.is_empty()
    }
}

impl fmt::Display for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.is_equal() {
            "are equal"
        } else {
            "differ"
        };
        writeln!(
            f,
            "{} {outcome} at {} (definitions: {}, collections: {}, rows: {})",
            self.sites.join(" and "),
            self.at,
            self.definitions,
            self.collections,
            self.rows
        )?;
        for Difference { what, how } in &self.differences {
            writeln!(f, "  {what} {how}")?;
        }
        self.notes
            .iter()
            .try_for_each(|it| writeln!(f, "note: {it}"))
    }
}
