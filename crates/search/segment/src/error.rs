//! Errors of segments.

use holdfast_index::Cancelled;
use holdfast_types::{Code, Coded, FieldId};

/// A file of a segment is damaged. It is refused, and nothing of it is used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file} is damaged at byte {offset}: {problem}")]
pub struct DamagedSegment {
    /// The name that the caller gave the file.
    pub file: String,
    /// Offset in the file: the start of the smallest range with a checksum that contains the
    /// damage.
    pub offset: u64,
    /// What is wrong.
    pub problem: String,
}

impl Coded for DamagedSegment {
    fn code(&self) -> Code {
        Code::Corrupt
    }
}

/// Why a segment could not answer a request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SegmentError {
    /// The caller cancelled the request.
    #[error("cancelled")]
    Cancelled,
    /// The segment's schema has no such field.
    #[error("field {0} is not in the schema")]
    UnknownField(FieldId),
    /// The request does not fit the field.
    #[error("{0}")]
    Invalid(String),
    /// Holdfast does not support this.
    #[error("{0}")]
    Unsupported(String),
    /// The segment has no row with this number.
    #[error("there is no row {row}: the segment has {rows} rows")]
    NoSuchRow {
        /// The requested row.
        row: u32,
        /// Number of rows in the segment.
        rows: usize,
    },
    /// The local disk did not take a file that is being written.
    #[error("a temporary file can't be written: {0}")]
    Scratch(String),
    /// A bug in Holdfast, such as columns that do not fit together.
    #[error("{0}")]
    Internal(String),
}

impl Coded for SegmentError {
    fn code(&self) -> Code {
        match self {
            Self::Cancelled => Code::DeadlineExceeded,
            Self::UnknownField(_) | Self::Invalid(_) => Code::InvalidArgument,
            Self::Unsupported(_) => Code::Unsupported,
            Self::Scratch(_) => Code::Unavailable,
            Self::NoSuchRow { .. } | Self::Internal(_) => Code::Internal,
        }
    }
}

impl From<Cancelled> for SegmentError {
    fn from(_: Cancelled) -> Self {
        Self::Cancelled
    }
}

impl From<arrow_schema::ArrowError> for SegmentError {
    fn from(error: arrow_schema::ArrowError) -> Self {
        match error {
            arrow_schema::ArrowError::IoError(_, error) => error.into(),
            other => Self::Internal(other.to_string()),
        }
    }
}

impl From<std::io::Error> for SegmentError {
    fn from(error: std::io::Error) -> Self {
        let own = error.downcast::<Self>();
        own.unwrap_or_else(|error| Self::Scratch(error.to_string()))
    }
}
