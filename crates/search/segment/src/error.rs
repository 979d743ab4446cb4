//! Errors of segments.

use holdfast_index::{Cancelled, MissingBlocks, ReadError};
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
    /// The memory budget has no room for the work.
    #[error("{0}")]
    OverBudget(String),
    /// Writing a temporary file to the local disk failed.
    #[error("a temporary file can't be written: {0}")]
    Scratch(String),
    /// The segment is read by ranges. The caller must fetch these blocks and ask again.
    #[error("blocks of the segment are not cached")]
    Missing(MissingBlocks),
    /// A file that is read by ranges is damaged.
    #[error(transparent)]
    Damaged(#[from] DamagedSegment),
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
            Self::OverBudget(_) => Code::QuotaExceeded,
            Self::Scratch(_) => Code::Unavailable,
            Self::Damaged(damaged) => damaged.code(),
            Self::NoSuchRow { .. } | Self::Missing(_) | Self::Internal(_) => Code::Internal,
        }
    }
}

impl SegmentError {
    /// If the error is [`Self::Missing`], lets `change` add the blocks that are likely to be needed
    /// next.
    #[must_use]
    pub fn with_blocks(mut self, change: impl FnOnce(&mut MissingBlocks)) -> Self {
        if let Self::Missing(missing) = &mut self {
            change(missing);
        }
        self
    }
}

/// Collects results. It continues past errors about missing blocks and merges them, so that all
/// blocks are fetched in one round.
pub(crate) fn all<T>(
    results: impl Iterator<Item = Result<T, SegmentError>>,
) -> Result<Vec<T>, SegmentError> {
    let mut values = Vec::with_capacity(results.size_hint().0);
    let mut missing: Option<MissingBlocks> = None;
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(SegmentError::Missing(more)) => missing.get_or_insert_default().add(more),
            Err(other) => return Err(other),
        }
    }
    missing.map_or(Ok(values), |missing| Err(missing.into()))
}

/// Like [`all`], for two results.
pub(crate) fn both<A, B>(
    a: Result<A, SegmentError>,
    b: Result<B, SegmentError>,
) -> Result<(A, B), SegmentError> {
    match (a, b) {
        (Ok(a), Ok(b)) => Ok((a, b)),
        (Err(SegmentError::Missing(a)), Err(b)) => Err(b.with_blocks(|missing| missing.add(a))),
        (Err(error), _) | (_, Err(error)) => Err(error),
    }
}

impl From<MissingBlocks> for SegmentError {
    fn from(missing: MissingBlocks) -> Self {
        Self::Missing(missing)
    }
}

impl From<ReadError> for SegmentError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Cancelled(_) => Self::Cancelled,
            ReadError::Missing(missing) => Self::Missing(missing),
            ReadError::Damaged { file, damage } => Self::Damaged(DamagedSegment {
                file,
                offset: damage.offset,
                problem: damage.to_string(),
            }),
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
