//! Errors of the journal, and what is known about the records after each.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use holdfast_types::{ChannelId, Code, Coded, LogSegment, Lsn};
use holdfast_wal_protocol::{StorageId, image::OutOfOrder, messages::ClusterId, record::TooLarge};

/// Why a journal cannot be opened or inspected.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A setting is invalid.
    #[error("{field}: {problem}")]
    Options {
        /// The setting.
        field: &'static str,
        /// What is wrong with the setting.
        problem: String,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
    },
    /// The disk belongs to another cluster.
    #[error(
        "{} holds a journal of cluster {found}, but etcd says that this is cluster {expected}. If \
         this node belongs to this cluster, etcd has lost its data: restore the data folders of \
         its members or their newest snapshot, and leave this disk as it is, because it may hold \
         the only copy of acknowledged writes. If the node belongs to another cluster, correct its \
         data_dir or the address of its etcd",
        path.display()
    )]
    ForeignCluster {
        /// The directory.
        path: PathBuf,
        /// The cluster that the journal belongs to.
        found: ClusterId,
        /// The cluster that the journal should belong to.
        expected: ClusterId,
    },
    /// This is not the disk that the node expects.
    #[error(
        "{} is disk {found}, but this node expects disk {expected}: mount the right disk, or \
         forget the old one",
        path.display()
    )]
    ForeignStorage {
        /// The directory.
        path: PathBuf,
        /// The disk id that the journal has.
        found: StorageId,
        /// The disk id that the node expects.
        expected: StorageId,
    },
    /// Files are missing that must exist.
    #[error(
        "{}: {problem}. The journal may have held acknowledged writes, so the node does not start \
         without it: restore the files, or use an empty directory",
        path.display()
    )]
    Missing {
        /// The directory.
        path: PathBuf,
        /// What is missing.
        problem: String,
    },
    /// Damage that cannot be compensated by other copies on this disk. No file was changed.
    #[error("{} is damaged at byte {offset}: {problem}", file.display())]
    Corrupt {
        /// The file.
        file: PathBuf,
        /// Offset of the damage.
        offset: u64,
        /// What is wrong.
        problem: String,
    },
    /// The disk is too full even for what a start must write.
    #[error("the disk is too full to open the journal in {}", path.display())]
    Full {
        /// The directory.
        path: PathBuf,
        /// The disk's error.
        #[source]
        source: io::Error,
    },
    /// The disk failed.
    #[error("cannot {doing} {}", path.display())]
    Io {
        /// What the journal tried to do.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The disk's error.
        #[source]
        source: io::Error,
    },
}

impl Coded for JournalError {
    fn code(&self) -> Code {
        match self {
            Self::Options { .. } => Code::InvalidArgument,
            Self::Locked { .. } | Self::Io { .. } => Code::Unavailable,
            Self::ForeignCluster { .. } | Self::ForeignStorage { .. } => Code::Conflict,
            Self::Missing { .. } | Self::Corrupt { .. } => Code::Corrupt,
            Self::Full { .. } => Code::QuotaExceeded,
        }
    }
}

/// Why records were not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// The records do not follow from the journal's state. Nothing was written.
    #[error(transparent)]
    OutOfOrder(#[from] OutOfOrder),
    /// An entry does not match the checksum of its writer. Nothing was written.
    #[error("entry {lsn} of log {log} does not match its checksum")]
    NotIntact {
        /// The log.
        log: ChannelId,
        /// The entry.
        lsn: Lsn,
    },
    /// A record is larger than the format allows. Nothing was written.
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    /// The disk is full. Nothing was written, and none of the records will appear later.
    #[error("the disk is too full for the journal")]
    Full(#[source] Arc<io::Error>),
    /// The disk failed earlier. The journal is read-only until it is opened again. Nothing was
    /// written.
    #[error("the journal is read-only because its disk failed")]
    ReadOnly,
    /// The journal's thread has ended. Nothing was written.
    #[error("the journal is closed")]
    Closed,
    /// The disk failed during the write. The records may or may not exist after the next start.
    #[error("the disk failed while records were written")]
    Unknown(#[source] Arc<io::Error>),
}

impl Coded for AppendError {
    fn code(&self) -> Code {
        match self {
            Self::OutOfOrder(_) => Code::Conflict,
            Self::NotIntact { .. } => Code::Corrupt,
            Self::TooLarge(_) => Code::InvalidArgument,
            Self::Full(_) => Code::QuotaExceeded,
            Self::ReadOnly | Self::Closed => Code::Unavailable,
            Self::Unknown(_) => Code::OutcomeUnknown,
        }
    }
}

/// Why entries cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The journal has nothing of this segment, or no longer has it.
    #[error("segment {segment} of log {log} is not on this disk")]
    UnknownSegment {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
    },
    /// The requested entry lies before the segment's first entry.
    #[error("segment {segment} of log {log} begins with entry {first}")]
    BeforeFirst {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// LSN of the segment's first entry.
        first: Lsn,
    },
    /// The entry was here, or may have been here, but no intact copy is left. Another log-node has
    /// it.
    #[error("entry {lsn} of segment {segment} of log {log} is damaged: {damage}")]
    Damaged {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The entry.
        lsn: Lsn,
        /// Where the damage is, and what it is.
        damage: Box<Damage>,
    },
    /// The disk failed.
    #[error("cannot read {}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The disk's error.
        #[source]
        source: io::Error,
    },
}

impl Coded for ReadError {
    fn code(&self) -> Code {
        match self {
            Self::UnknownSegment { .. } | Self::BeforeFirst { .. } => Code::InvalidArgument,
            Self::Damaged { .. } => Code::Corrupt,
            Self::Io { .. } => Code::Unavailable,
        }
    }
}

/// A range of bytes that differ from what was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file.
    pub file: PathBuf,
    /// Offset of the first byte.
    pub offset: u64,
    /// Length of the range.
    pub bytes: u64,
    /// What is wrong.
    pub problem: String,
    /// What is lost because of the damage.
    pub loss: Loss,
}

/// What is lost through damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Nothing is lost, because there is a second copy.
    Nothing,
    /// Entries are lost. In the affected segments `possible` is above `certain`, and reading the
    /// entries fails.
    Entries,
    /// Control records may be lost as well: promises, or the beginnings and ends of segments. The
    /// cluster must not rely on what this node says about them.
    Control,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        let end = self.offset.saturating_add(self.bytes);
        write!(f, "{file}, bytes {}..{end}: {}", self.offset, self.problem)
    }
}

pub(crate) fn corrupt(file: &Path, offset: u64, problem: impl fmt::Display) -> JournalError {
    JournalError::Corrupt {
        file: file.to_owned(),
        offset,
        problem: problem.to_string(),
    }
}

pub(crate) fn failed(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    let path = path.to_owned();
    move |source| JournalError::Io {
        doing,
        path,
        source,
    }
}
