//! The recoverer: claims the next epoch, stops the old writer, finds where the log ends, and opens
//! it again.
//!
//! ```text
//! claim ──► seal ──► decide ──► repair ──► finish
//! ```
//!
//! Any process may run a recoverer, any number of times, even concurrently with others. Nothing
//! becomes visible before the final compare-and-set, and a higher epoch supersedes a lower one at
//! every step. A recoverer never gives up after a timeout, but reports what it is waiting for.

mod decide;
mod last_segment;
mod machine;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{
    copies::StorageId,
    messages::{ClusterId, ProcessId, Reply, Request},
    meta::{LogHead, LogView, LostDisk, MetaTxn, NodeRegistration, SegmentDescriptor, TxnOutcome},
};

pub use decide::{HolderReport, Undecided, decide};
pub use machine::Recoverer;

/// Identity and limits of a recoverer.
#[derive(Clone, Debug)]
pub struct RecoverOptions {
    /// The cluster.
    pub cluster: ClusterId,
    /// The log.
    pub log: ChannelId,
    /// This process.
    pub owner: ProcessId,
    /// The epoch to claim. If this epoch or a higher one was claimed already, nothing is done.
    pub epoch: Epoch,
    /// Approximate maximum size of one repair message, in bytes.
    pub batch_bytes: usize,
    /// Time after which a request without an answer is sent again.
    pub resend_after: Duration,
    /// How long the recovery waits for lost holders before it replaces them by other nodes.
    pub replace_after: Duration,
    /// Required copies of the new segment.
    pub copies: crate::place::CopyRule,
}

/// Input of a recoverer.
#[derive(Clone, Debug)]
pub enum RecoverEvent {
    /// Begin the recovery.
    Start,
    /// The metadata that was requested.
    View(LogView),
    /// The outcome of a transaction.
    Txn {
        /// The transaction's number.
        id: u64,
        /// The transaction's outcome.
        outcome: TxnOutcome,
    },
    /// A log-node answers.
    Reply {
        /// The log-node's name.
        from: Arc<str>,
        /// The answer.
        reply: Reply,
    },
    /// The registered log-nodes, and the disks that are lost for good.
    Nodes(Vec<NodeRegistration>, Vec<LostDisk>),
    /// Time has passed.
    Tick,
}

/// What the caller must do for a recoverer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoverAction {
    /// Send a request to a log-node.
    Send {
        /// The log-node's name.
        to: Arc<str>,
        /// The request.
        request: Request,
    },
    /// Run a transaction.
    Txn {
        /// The transaction's number.
        id: u64,
        /// The transaction.
        txn: MetaTxn,
    },
    /// Read the log's metadata.
    ReadView,
    /// The recovery has advanced, or waits for something else.
    Progress(Progress),
    /// The log is open, and this process is its writer.
    Opened(Box<Opened>),
    /// A higher epoch exists: another process recovers or writes the log.
    Overtaken {
        /// The higher epoch.
        newer: Epoch,
    },
    /// The metadata contradicts itself, and nothing was changed. An operator must look.
    Broken(String),
}

/// The progress of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The epoch is being claimed.
    Claiming,
    /// Log-nodes are asked for their promises.
    Sealing {
        /// The claimed epoch.
        epoch: Epoch,
        /// The segment to seal.
        segment: LogSegment,
        /// Disks whose answers are needed for a decision.
        missing: Vec<StorageId>,
    },
    /// Too few log-nodes are registered for a new segment, or to replace a lost copy.
    LackingNodes,
    /// Entries are being copied.
    Repairing {
        /// The end that was found.
        end: Lsn,
        /// The last entry that each disk has.
        copies: Vec<(StorageId, Lsn)>,
    },
    /// The end is being recorded.
    Finishing {
        /// The end that was found.
        end: Lsn,
    },
}

/// The result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The log's head: epoch, writer, segment.
    pub head: LogHead,
    /// The new segment.
    pub descriptor: SegmentDescriptor,
    /// The segment that was sealed, and its last entry; `None` if the log had none.
    pub ended: Option<(LogSegment, Lsn)>,
}
