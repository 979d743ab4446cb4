//! What each file of a sealed segment holds, and how it is named.

use std::{fmt, str::FromStr};

use crate::FieldId;

/// What a file of a segment holds. Its text form is the file's name within the segment's folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileRole {
    /// All scalar fields and `$ts`: an Arrow IPC file.
    Columns,
    /// One vector field: an Arrow IPC file of one column.
    Vector(FieldId),
    /// Sorted primary keys and a Bloom filter.
    Keys,
    /// Rows that were deleted before the segment was written, with the timestamps of their deletes.
    Deletes,
    /// Updated values that the Columns file lacks, with the timestamps of their updates.
    Updates,
    /// The namespaces of the rows, each with its first row.
    Namespaces,
    /// A few vectors that stand for the rows, by which searches choose the near segments.
    Centroids,
}

impl fmt::Display for FileRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Columns => f.write_str("columns.arrow"),
            Self::Vector(field) => write!(f, "vector-{field}.arrow"),
            Self::Keys => f.write_str("keys"),
            Self::Deletes => f.write_str("deletes"),
            Self::Updates => f.write_str("updates"),
            Self::Namespaces => f.write_str("namespaces"),
            Self::Centroids => f.write_str("centroids"),
        }
    }
}

/// The text is not the name of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not the name of a segment file")]
pub struct NoFileRole;

impl FromStr for FileRole {
    type Err = NoFileRole;

    fn from_str(name: &str) -> Result<Self, NoFileRole> {
        match name {
            "columns.arrow" => Ok(Self::Columns),
            "keys" => Ok(Self::Keys),
            "deletes" => Ok(Self::Deletes),
            "updates" => Ok(Self::Updates),
            "namespaces" => Ok(Self::Namespaces),
            "centroids" => Ok(Self::Centroids),
            _ => name
                .strip_prefix("vector-")
                .and_then(|rest| rest.strip_suffix(".arrow"))
                .and_then(|field| field.parse().ok())
                .map(|field| Self::Vector(FieldId(field)))
                .ok_or(NoFileRole),
        }
    }
}
