//! The errors of a metadata store, and what the caller can do about them.

use std::{io, path::PathBuf, sync::Arc};

use holdfast_types::{Code, Coded};

use crate::FormatLevel;

/// Why a metadata operation failed. Except for [`Self::OutcomeUnknown`], nothing was written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MetaError {
    /// The transaction is malformed.
    #[error("metadata transaction refused: {0}")]
    Refused(String),
    /// The store has forgotten some changes after this revision: list again.
    #[error("changes after revision {after} are no longer kept, only those from {oldest} on")]
    Compacted {
        /// The revision that was asked for.
        after: u64,
        /// The first revision whose changes are still known.
        oldest: u64,
    },
    /// The disk is full. Nothing was written. Reads still work, and writes work again once there is
    /// free space.
    #[error("{}: the disk is full, metadata can't be written", path.display())]
    StorageFull {
        /// The store's file.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        source: Arc<io::Error>,
    },
    /// Stored bytes are damaged, or have an unexpected meaning.
    #[error("{what}: {problem}")]
    Damaged {
        /// The file or the key.
        what: String,
        /// What is wrong with the stored bytes.
        problem: String,
    },
    /// A later release has raised the store to this format level.
    #[error(
        "the data are at format level {0}, and this release of Holdfast knows only the levels up to {newest}: \
         start a later release",
        newest = FormatLevel::NEWEST
    )]
    UnknownLevel(u32),
    /// Another process has the store's file open.
    #[error("{}: in use by another process", path.display())]
    InUse {
        /// The store's file.
        path: PathBuf,
    },
    /// The store's file could not be read or written. Nothing was written.
    #[error("{}: the metadata file can't be read or written", path.display())]
    Io {
        /// The store's file.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        source: Arc<io::Error>,
    },
    /// The servers of the store are unreachable, or can't serve requests at the moment. Nothing was
    /// written.
    #[error("{what}: the metadata store is unreachable: {problem}")]
    Unreachable {
        /// The addresses of the servers.
        what: String,
        /// The error of the last server that was asked.
        problem: String,
    },
    /// The object store, which must have a copy of every definition, has failed. Nothing was
    /// written.
    #[error("schemas can't be changed while the object store fails: {problem}")]
    NotMirrored {
        /// The error of the object store.
        problem: String,
    },
    /// The servers of the store refuse access: the credentials are wrong, or the user lacks a
    /// permission.
    #[error("{what}: access to metadata is denied: {problem}")]
    Denied {
        /// The addresses of the servers.
        what: String,
        /// The error of the server.
        problem: String,
    },
    /// The transaction may have been stored, or may still be stored a little later. An embedded
    /// store then refuses writes until it is opened again.
    #[error("{what}: the outcome of a metadata write is unknown: {problem}")]
    OutcomeUnknown {
        /// The file, or the addresses of the servers.
        what: String,
        /// What happened.
        problem: String,
    },
    /// Another site is the primary for one of the keys. Nothing was written.
    #[error("{0}")]
    NotPrimary(String),
    /// This site may not acknowledge writes at the moment, because it has lost contact with its
    /// standby site.
    #[error("{0}")]
    NoLease(String),
    /// The store is closed, or refuses writes after an unknown outcome.
    #[error("metadata store is closed: {0}")]
    Closed(String),
}

impl MetaError {
    /// Creates a [`Self::Damaged`].
    pub(crate) fn damaged(what: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Damaged {
            what: what.into(),
            problem: problem.into(),
        }
    }
}

impl Coded for MetaError {
    fn code(&self) -> Code {
        match self {
            Self::Refused(_) => Code::InvalidArgument,
            Self::Compacted { .. } => Code::Conflict,
            Self::StorageFull { .. } => Code::QuotaExceeded,
            Self::Damaged { .. } => Code::Corrupt,
            Self::UnknownLevel(_) => Code::Unsupported,
            Self::NotPrimary(_) => Code::NotPrimary,
            Self::InUse { .. }
            | Self::Io { .. }
            | Self::Unreachable { .. }
            | Self::NotMirrored { .. }
            | Self::Denied { .. }
            | Self::NoLease(_)
            | Self::Closed(_) => Code::Unavailable,
            Self::OutcomeUnknown { .. } => Code::OutcomeUnknown,
        }
    }
}
