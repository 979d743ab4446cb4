//! The log-node. It keeps its promises, stores strict prefixes of each segment, and never answers
//! before the disk has what the answer reports.
//!
//! [`Node::step`] handles an event and returns what to do. The caller owns the journal. It writes
//! what [`NodeAction::Persist`] contains, in that order, with any number of tickets per sync, and
//! reports the last durable ticket. If the process exits, records that were not reported may or may
//! not be in the image that the next run starts with.

mod answer;
mod duplicates;
mod machine;
mod pending_replies;
mod recent;
#[cfg(test)]
mod tests;
mod waiting_reads;
mod writer_activity;
mod writer_watches;

use std::sync::Arc;

use holdfast_types::{ChannelId, LogSegment, Lsn};

use crate::{
    copies::StorageId,
    entry::Entry,
    messages::{ClusterId, Read, Reply, Request},
    record::NodeRecord,
};

pub use machine::Node;

/// Identity and limits of a log-node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The log-node's name.
    pub node: Arc<str>,
    /// The id of the node's disk.
    pub storage: StorageId,
    /// The generation of the node's disk, which rises at each start.
    pub generation: u64,
    /// Whether the disk is known to have lost data. Its answers have no authority then.
    pub data_loss: bool,
    /// Maximum size of the entries that wait for the disk, in bytes. Above it, appends are refused
    /// as busy.
    pub pending_bytes_max: u64,
    /// Maximum number of entries in one answer to a read.
    pub read_entries_max: usize,
    /// Approximate size of the recent entries kept in memory for readers that follow a log, in
    /// bytes.
    pub recent_bytes_max: u64,
}

/// Identifies the connection or call that a request came from. The caller of [`Node::step`] chooses
/// it, and gets it back with the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Caller(pub u64);

/// Number of a batch of records given to the disk. Batches become durable in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Input of a log-node.
#[derive(Clone, Debug)]
pub enum NodeEvent {
    /// A request arrived.
    Request {
        /// The request's sender.
        caller: Caller,
        /// The request.
        request: Request,
    },
    /// A connection ended. A writer that used it has exited too, or will come back over another
    /// one.
    Disconnected {
        /// The connection.
        caller: Caller,
    },
    /// Everything up to this ticket is on disk.
    Persisted {
        /// The ticket.
        through: Ticket,
    },
    /// The journal cannot be written any more. This is final: nothing that is waiting will ever be
    /// acknowledged.
    PersistFailed,
    /// The journal works, but refused this ticket because it cannot store such records. The senders
    /// are told. The node's state already includes the records, so the node must be opened again
    /// once nothing is in flight any more.
    PersistRefused {
        /// The ticket.
        ticket: Ticket,
    },
    /// Time has passed: see [`Node::wake_at`].
    Tick,
    /// How much free space the disk has.
    FreeSpace(FreeSpace),
    /// The answer to [`NodeAction::Compare`].
    Compared {
        /// The caller from [`NodeAction::Compare`].
        caller: Caller,
        /// The request from [`NodeAction::Compare`].
        request: Box<Request>,
        /// The stored entries from the requested one on, at least one; empty if they cannot be
        /// read.
        here: Vec<Entry>,
    },
}

/// How much free space a disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FreeSpace {
    /// There is enough free space.
    #[default]
    Enough,
    /// Free space is low. Credits shrink, so that writers slow down or choose other nodes.
    Low,
    /// There is no space for entries. What is left is reserved for promises, segment ends and
    /// trims.
    Full,
}

/// What the caller must do for a log-node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeAction {
    /// Write these records after all earlier ones, then report [`NodeEvent::Persisted`].
    Persist {
        /// The ticket of this batch, one higher than the previous one.
        ticket: Ticket,
        /// The records, in order. The journal stores all of them or none.
        records: Vec<NodeRecord>,
    },
    /// Send an answer.
    Reply {
        /// The recipient.
        to: Caller,
        /// The answer.
        reply: Reply,
    },
    /// Read entries from the journal and answer with [`crate::messages::Answer::Entries`].
    Read {
        /// The recipient.
        to: Caller,
        /// The request.
        read: Read,
        /// The last entry that may be returned.
        through: Lsn,
        /// For the answer: the highest committed LSN of the segment that this node knows.
        committed: Lsn,
        /// For the answer: where the segment ends.
        end: Option<Lsn>,
    },
    /// Read entries from the journal and report [`NodeEvent::Compared`], because a request contains
    /// entries that are stored already.
    Compare {
        /// The sender.
        caller: Caller,
        /// The request.
        request: Box<Request>,
        /// The entries to read.
        read: Read,
    },
    /// A sender was refused because one of its entries differs from the stored one. An operator
    /// must look: two writers were given the same segment, which only happens if the metadata went
    /// back in time.
    ConflictingEntry {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The position.
        lsn: Lsn,
    },
    /// The journal may delete these segments: the trim is durable.
    DropSegments {
        /// The log.
        log: ChannelId,
        /// The last segment to delete.
        through: LogSegment,
    },
}
