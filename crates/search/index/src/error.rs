//! Why building or opening an index failed.

use holdfast_types::{Code, Coded};

use crate::search::Cancelled;

/// The bytes of an index file are damaged. They are refused, not interpreted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("damaged index: section {section}, byte {offset}: {problem}")]
pub struct DamagedIndex {
    /// The section of the file.
    pub section: &'static str,
    /// Offset in the file of the wrong value, or of the first byte of the wrong section.
    pub offset: u64,
    /// What is wrong.
    pub problem: String,
}

impl Coded for DamagedIndex {
    fn code(&self) -> Code {
        Code::Corrupt
    }
}

/// Why an index was not built.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// The caller cancelled the build.
    #[error(transparent)]
    Cancelled(#[from] Cancelled),
    /// A parameter is out of its range.
    #[error("index_params.{name}: {value} is not in {range}")]
    Parameter {
        /// The parameter's name, as clients write it.
        name: &'static str,
        /// The value that was requested.
        value: usize,
        /// The accepted values.
        range: &'static str,
    },
    /// This kind of index cannot be built over a column of this type.
    #[error("{what}")]
    Unsupported {
        /// The kind of index and the type of the column.
        what: String,
    },
    /// The column is invalid. This is a bug in the caller.
    #[error("column: {problem}")]
    Column {
        /// What is wrong.
        problem: String,
    },
    /// More rows, links or bytes than the file format allows.
    #[error("too many {what} for one index file")]
    TooLarge {
        /// What there are too many of.
        what: &'static str,
    },
    /// The graph builder panicked. This is a bug.
    #[error("the graph builder failed: {0}")]
    Builder(String),
}

impl Coded for BuildError {
    fn code(&self) -> Code {
        match self {
            Self::Cancelled(c) => c.code(),
            Self::Parameter { .. } => Code::InvalidArgument,
            Self::Unsupported { .. } | Self::TooLarge { .. } => Code::Unsupported,
            Self::Column { .. } | Self::Builder(_) => Code::Internal,
        }
    }
}
