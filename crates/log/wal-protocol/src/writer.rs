//! The one writer of a log: it numbers entries, sends them to all holders, and acknowledges those
//! that enough holders have.
//!
//! The writer writes one segment, or two while it moves from one to the next. Such a move is a
//! *roll*. It happens when the segment is large or old, or one of its nodes is slow or dead.
//!
//! During a roll, every entry beyond the old segment's end goes to both segments. From the moment
//! the metadata transaction is sent until its outcome is known, an entry counts as committed only
//! if it is committed in both. So a recoverer finds the entry whichever way the transaction went,
//! and a roll interrupts neither appends nor reads, even if the metadata store stops answering in
//! the middle of it. If the new holders are always a moment behind the old ones, entries start to
//! need both segments a little earlier. Otherwise the new holders would never have everything that
//! is committed.
//!
//! If many entries are in flight and all holders keep up, the old segment ends at the last entry
//! that was numbered. Later entries go only to the new segment, unless they have to wait there. So
//! nothing is written twice.

mod avoided;
mod backpressure;
mod machine;
mod replies;
mod roll;
mod send;
mod target;
#[cfg(test)]
mod tests;
mod truncate;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{
    messages::{ClusterId, ProcessId, Reply, Request},
    meta::{LogHead, LogView, MetaTxn, NodeRegistration, SegmentDescriptor, TxnOutcome},
};

pub use machine::Writer;

/// Identity and limits of a writer.
#[derive(Clone, Debug)]
pub struct WriterOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// The log.
    pub log: ChannelId,
    /// This process.
    pub owner: ProcessId,
    /// Size of the uncommitted entries at which no more are accepted, in bytes. The last accepted
    /// one may exceed it.
    pub window_bytes: usize,
    /// Maximum number of uncommitted entries.
    pub window_entries: usize,
    /// Approximate maximum size of one append message, in bytes.
    pub batch_bytes: usize,
    /// Size at which the writer rolls to a new segment, in bytes.
    pub segment_bytes: u64,
    /// Age at which the writer rolls from a non-empty segment to a new one.
    pub segment_age: Duration,
    /// Interval between heartbeats.
    pub heartbeat_interval: Duration,
    /// Time after which entries without an answer are sent again.
    pub resend_after: Duration,
    /// How far a node may lag behind the committed entries before appends wait for it, in bytes.
    pub lag_bytes_max: u64,
    /// A node that lags or does not answer for longer than this is left out by a roll.
    pub stall_timeout: Duration,
    /// Minimum time between two rolls that replace nodes.
    pub roll_pause: Duration,
    /// If nothing could be committed for this long, only because log-nodes lack free space, appends
    /// are refused.
    pub full_after: Duration,
    /// Required copies of a new segment.
    pub copies: crate::place::CopyRule,
}

/// Input of a writer.
#[derive(Clone, Debug)]
pub enum WriterEvent {
    /// A client appends an entry.
    Append(AppendRequest),
    /// Asks whether this is still the writer. Answered by [`WriterAction::Confirmed`].
    Confirm {
        /// An id that the caller chooses, and gets back with the answer.
        token: u64,
    },
    /// A log-node answers.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// A connection to a log-node broke. Everything that was in flight there is sent again.
    Disconnected {
        /// The log-node's name.
        node: Arc<str>,
    },
    /// The registered log-nodes.
    Nodes(Vec<NodeRegistration>),
    /// The outcome of a transaction.
    Txn {
        /// The transaction's number.
        id: u64,
        /// The transaction's outcome.
        outcome: TxnOutcome,
    },
    /// The metadata that was requested.
    View(LogView),
    /// This process itself has taken over the log with a higher epoch.
    Overtaken {
        /// The higher epoch.
        newer: Epoch,
    },
    /// Time has passed.
    Tick,
}

/// An entry to append.
#[derive(Clone, Debug)]
pub struct AppendRequest {
    /// An id that the caller chooses, and gets back with the outcome.
    pub token: u64,
    /// The payload.
    pub payload: Bytes,
}

/// What the caller must do for a writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriterAction {
    /// Send a request to a log-node.
    Send {
        /// The log-node's name.
        to: Arc<str>,
        /// The request.
        request: Request,
    },
    /// Run a transaction. The same number may be used again, with the same transaction.
    Txn {
        /// The transaction's number.
        id: u64,
        /// The transaction.
        txn: MetaTxn,
    },
    /// Read the log's metadata.
    ReadView,
    /// The outcome of an append.
    Done {
        /// The token of the append.
        token: u64,
        /// The outcome.
        outcome: AppendOutcome,
    },
    /// All entries up to this one are committed.
    Committed(Lsn),
    /// Answers [`WriterEvent::Confirm`]: this was still the log's writer when the confirmation was
    /// requested.
    Confirmed {
        /// The token of the confirmation request.
        token: u64,
        /// The last entry that was acknowledged when the confirmation was requested.
        committed: Lsn,
    },
    /// A log-node does not have entries that it acknowledged: its disk was replaced, or restored
    /// from an older copy.
    LostAcknowledged {
        /// The log-node's name.
        node: Arc<str>,
    },
    /// The writer has moved to a new segment. The old one is sealed and may be uploaded.
    Rolled {
        /// The new head.
        head: LogHead,
        /// The segment that was sealed, and its last entry.
        ended: (LogSegment, Lsn),
        /// The new segment's descriptor.
        descriptor: SegmentDescriptor,
    },
    /// The writer has stopped because a higher epoch exists. All outstanding appends have been
    /// answered.
    SteppedDown {
        /// The higher epoch, as far as it is known.
        newer: Epoch,
    },
}

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendOutcome {
    /// The entry is committed.
    Done {
        /// The entry's position.
        lsn: Lsn,
    },
    /// The entry is not in the log, and never will be.
    Rejected(AppendRejected),
    /// The entry may be in the log, now or later. Only reading the log can tell.
    Unknown,
}

/// Why an append is certainly not in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendRejected {
    /// Another writer has taken over.
    #[error("fenced by epoch {newer}")]
    Fenced {
        /// The new writer's epoch.
        newer: Epoch,
    },
    /// Too many bytes are in flight, or the append followed one that was refused. It may be sent
    /// again.
    #[error("too many bytes are in flight")]
    Busy,
    /// The entry is larger than log-nodes accept.
    #[error("the entry is larger than log-nodes accept")]
    TooLarge,
    /// The log-nodes lack free space.
    #[error("the disks of the log-nodes are full")]
    Full,
}
