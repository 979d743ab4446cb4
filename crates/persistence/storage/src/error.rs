//! Errors of the object store, each with the name of the object.

use std::{error::Error, io};

use holdfast_runtime::OverBudget;
use holdfast_types::{Code, Coded, Failure};

use crate::permissions;

type Source = Box<dyn Error + Send + Sync>;

/// A failure to write, read, list or delete objects. Names the object.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The object does not exist.
    ///
    /// If the newest manifest names it, data is lost. If an older manifest names it, that version
    /// may simply have been deleted too soon for this reader: read the newest manifest and retry.
    #[error("object {path} is missing")]
    NotFound {
        /// The object.
        path: String,
    },
    /// An object with this name exists already. Nothing was written; use another name.
    #[error("object {path} exists already and objects are never overwritten")]
    AlreadyExists {
        /// The object.
        path: String,
    },
    /// The disk or its quota is full. Nothing was written.
    #[error("no space left to write object {path}")]
    Full {
        /// The object.
        path: String,
        /// The error of the operating system.
        #[source]
        source: Source,
    },
    /// The local cache has no space for a copy of the object: it is too small, or too much of it is in use.
    #[error(
        "object {path}: its {needed} bytes do not fit into the cache of {budget} bytes beside the files that are in use; raise store.cache_bytes_max"
    )]
    CacheFull {
        /// The object.
        path: String,
        /// Size of the object in bytes.
        needed: u64,
        /// Maximum size of the cache in bytes.
        budget: u64,
    },
    /// Neither the cache nor the rest of the local disk has space for a copy of the object.
    #[error(
        "object {path} does not fit into the cache, and a temporary copy needs {needed} free bytes on the local disk, which has {free}; enlarge the disk, or raise store.cache_bytes_max"
    )]
    NoLocalSpace {
        /// The object.
        path: String,
        /// Bytes that must be free.
        needed: u64,
        /// Bytes that are free.
        free: u64,
    },
    /// The memory budget has no room for the contents of a compressed object.
    #[error("object {path} can't be decompressed; try again, or raise memory_budget")]
    NoMemory {
        /// The object.
        path: String,
        /// How much memory is lacking.
        #[source]
        source: OverBudget,
    },
    /// The stored bytes are not those that were written. They are not used.
    #[error("object {path} is damaged: {problem}")]
    Damaged {
        /// The object.
        path: String,
        /// What is wrong, and where.
        problem: String,
    },
    /// The key of the object is not available. Nothing was written, and nothing is damaged.
    #[error("{}", .0.message)]
    NoKey(Failure),
    /// The object is larger than the maximum. Nothing was written.
    #[error("object {path} has {size} bytes, more than the maximum of {max}")]
    TooLarge {
        /// The object.
        path: String,
        /// Size of the object in bytes.
        size: u64,
        /// Maximum size of an object in bytes.
        max: u64,
    },
    /// The store belongs to another cluster, or to this one before it lost its metadata. Nothing
    /// was written.
    #[error(
        "the object store belongs to cluster {owner}, and this one is {cluster}: give every cluster its own bucket, prefix or \
         folder, and restore metadata only together with the objects that belong to it. If that server has lost its \
         disks, recover it onto empty ones with `holdfast bootstrap` (in the Helm chart, bootstrap.from)"
    )]
    WrongCluster {
        /// The cluster that owns the store.
        owner: String,
        /// The cluster that tried to use it.
        cluster: String,
    },
    /// The store did not answer, or refused. After a failed put, an object of this name may or may
    /// not exist. No manifest names it, so garbage collection deletes it.
    #[error("object store: {operation} {path} failed")]
    Unavailable {
        /// The operation.
        operation: &'static str,
        /// The object or prefix.
        path: String,
        /// Why it failed.
        #[source]
        source: Source,
    },
}

impl Coded for StorageError {
    fn code(&self) -> Code {
        match self {
            Self::NotFound { .. } | Self::Damaged { .. } => Code::Corrupt,
            Self::AlreadyExists { .. } => Code::Conflict,
            Self::NoKey(failure) => failure.code,
            Self::Full { .. }
            | Self::CacheFull { .. }
            | Self::NoLocalSpace { .. }
            | Self::NoMemory { .. } => Code::QuotaExceeded,
            Self::TooLarge { .. } | Self::WrongCluster { .. } => Code::Unsupported,
            Self::Unavailable { .. } => Code::Unavailable,
        }
    }
}

impl StorageError {
    /// An object whose bytes are not what they must be.
    pub fn damaged(path: &impl ToString, problem: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_string(),
            problem: problem.into(),
        }
    }

    /// Converts an error of the underlying store. Adds the operation and the object.
    pub fn of_store(
        operation: &'static str,
        path: &impl ToString,
        source: object_store::Error,
    ) -> Self {
        let path = path.to_string();
        match source {
            object_store::Error::NotFound { .. } => Self::NotFound { path },
            object_store::Error::AlreadyExists { .. }
            | object_store::Error::Precondition { .. } => Self::AlreadyExists { path },
            other if is_full(&other) => Self::Full {
                path,
                source: Box::new(other),
            },
            other => Self::Unavailable {
                operation,
                path,
                source: match permissions::refusal(&other) {
                    Some(refusal) => Box::new(refusal),
                    None => Box::new(other),
                },
            },
        }
    }

    /// Converts an error of the file system. Adds the operation and the object.
    pub(crate) fn of_io(operation: &'static str, path: &impl ToString, source: io::Error) -> Self {
        let path = path.to_string();
        let source: Source = Box::new(permissions::explained(source));
        if is_full(source.as_ref()) {
            Self::Full { path, source }
        } else {
            Self::Unavailable {
                operation,
                path,
                source,
            }
        }
    }
}

/// Whether a full disk or quota is among the causes.
fn is_full(error: &(dyn Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<io::Error>()
            && matches!(
                io.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            )
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The innermost error of the operating system among an error and its causes.
pub(crate) fn io_cause<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e io::Error> {
    let inner = error.source().and_then(io_cause);
    inner.or_else(|| error.downcast_ref())
}
