//! The messages between writers, recoverers, readers and log-nodes.
//!
//! Every request names the cluster and the disk that it is meant for ([`Request`]). A node of
//! another cluster, or one whose disk was replaced, refuses it. The protocol needs neither ordered
//! nor exactly-once delivery: a request that arrives late or twice is answered from durable state
//! and does no harm.

use std::{fmt, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{copies::StorageId, entry::Entry, record::SegmentOpen};

pub use crate::record::POSITION_MAX;

/// Version of these messages. Every change that an older version would misunderstand raises it.
pub const PROTOCOL: u32 = 1;

/// Identity of one installation. It is created with the installation, so that processes of another
/// one are recognised.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A process that writes, recovers or reads logs; not a machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    /// The node's name.
    pub node: Arc<str>,
    /// Tells the runs of the process apart; chosen at random at each start.
    pub incarnation: u64,
}

impl fmt::Display for ProcessId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{:x}", self.node, self.incarnation)
    }
}

/// A request to a log-node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The cluster of the sender.
    pub cluster: ClusterId,
    /// The disk that is addressed. Messages about a node rather than its data ([`Ask::Hello`],
    /// [`Ask::Inspect`]) may leave it out.
    pub storage: Option<StorageId>,
    /// The sender.
    pub sender: ProcessId,
    /// What is requested.
    pub ask: Ask,
}

/// The content of a request to a log-node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// The first message on every connection.
    Hello {
        /// [`PROTOCOL`] of the sender.
        protocol: u32,
    },
    /// Entries from a segment's writer.
    Append(Append),
    /// "I am alive. Am I still the writer?"
    Heartbeat(Heartbeat),
    /// Requests a promise to a higher epoch, for many logs at once.
    Seal(Vec<SealRequest>),
    /// Entries from a recoverer, or from a process that restores lost copies of a sealed segment.
    Repair(Repair),
    /// The end of a segment, as the metadata has it.
    Finish(Finish),
    /// Asks which writers the node has heard, and what it holds.
    Inspect(Inspect),
    /// Requests entries, for a reader, a standby, a recoverer or an upload.
    Read(Read),
    /// A segment and all earlier ones are not needed any more.
    Trim {
        /// The log.
        log: ChannelId,
        /// The last segment to delete.
        through: LogSegment,
    },
}

impl Ask {
    /// The highest position in the request, of an entry or a segment. The node will continue from
    /// it.
    pub(crate) fn highest_position(&self) -> u64 {
        match self {
            Self::Hello { .. } | Self::Inspect(_) | Self::Read(_) => 0,
            Self::Append(append) => {
                let Append {
                    segment,
                    acknowledged,
                    committed,
                    ..
                } = append;
                segment.0.max(acknowledged.0).max(committed.0)
            }
            Self::Heartbeat(heartbeat) => {
                let position = |at: &LogHeartbeat| at.segment.0.max(at.committed.0);
                heartbeat.at.iter().map(position).max().unwrap_or(0)
            }
            Self::Seal(seals) => seals.iter().map(|one| one.segment.0).max().unwrap_or(0),
            Self::Repair(repair) => repair.segment.0.max(repair.end.unwrap_or_default().0),
            Self::Finish(finish) => finish.segment.0.max(finish.end.0),
            Self::Trim { through, .. } => through.0,
        }
    }
}

/// Entries of one segment, from its writer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The writer's epoch.
    pub epoch: Epoch,
    /// How the segment begins: sent with the first entries, and again whenever the node answered
    /// [`Reject::Unknown`].
    pub open: Option<SegmentOpen>,
    /// The last entry that this disk has acknowledged to the writer. It lets the node notice that
    /// it lost something.
    pub acknowledged: Lsn,
    /// The highest LSN that the writer knows to be committed.
    pub committed: Lsn,
    /// The entries, in order and without gaps. If there are none, the segment is only opened.
    pub entries: Vec<Entry>,
}

/// A writer's heartbeat to one node, for all logs that it writes there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// A number that the node returns with its answer. It rises with each heartbeat.
    pub nonce: u64,
    /// One item per log.
    pub at: Vec<LogHeartbeat>,
}

impl Heartbeat {
    /// The nonce of a heartbeat that only shows that the writers are alive. The node answers only
    /// if it can't confirm one of the heartbeat's epochs. This nonce is lower than that of any
    /// confirmation request.
    pub const ONE_WAY: u64 = 0;
}

/// One log in a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHeartbeat {
    /// The log.
    pub log: ChannelId,
    /// The writer's epoch.
    pub epoch: Epoch,
    /// The segment that the writer appends to.
    pub segment: LogSegment,
    /// The highest LSN that the writer knows to be committed.
    pub committed: Lsn,
}

/// A question about the state of logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspect {
    /// The logs.
    pub logs: Vec<ChannelId>,
    /// How much to report about each log.
    pub detail: Detail,
}

/// How much a node reports about a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    /// The promise, and when the writer was last heard. This is cheap enough to be asked all the
    /// time.
    Writer,
    /// Like [`Self::Writer`], but the node answers only when one of the writers has been silent for
    /// this long, has disconnected, or was replaced. The caller's next [`Inspect`] withdraws the
    /// request.
    WriterAfterSilence(Duration),
    /// Like [`Self::Writer`], plus the segments that the node holds.
    Segments,
}

/// Requests a promise for one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealRequest {
    /// The log.
    pub log: ChannelId,
    /// The segment whose end is to be found.
    pub segment: LogSegment,
    /// The epoch to promise to.
    pub epoch: Epoch,
}

/// Used in place of an epoch when the segment is sealed, so that no promise is involved.
pub const SETTLED: Epoch = Epoch(u64::MAX);

/// Entries that a copy lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The recoverer's epoch, which must not be below the node's promise; [`SETTLED`] if the
    /// segment is sealed.
    pub epoch: Epoch,
    /// Where the metadata sealed the segment. Its content is final then, and no promise is needed.
    /// `None` from a recoverer, which has yet to find the end.
    pub end: Option<Lsn>,
    /// How the segment begins, for a node that does not know it.
    pub open: SegmentOpen,
    /// The entries, in order and without gaps.
    pub entries: Vec<Entry>,
}

/// The end of a segment, as the metadata has it. It never changes, so any process may send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finish {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The epoch that wrote the segment.
    pub epoch: Epoch,
    /// LSN of the segment's last entry, or the LSN before its first if the segment is empty.
    pub end: Lsn,
}

/// Which entries a read may return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Only entries that the node knows to be committed. Readers may see no others.
    Committed,
    /// All entries that the node holds intact. A recoverer needs them, and a standby may buffer
    /// them.
    Durable,
}

/// A request for entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The first entry.
    pub from: Lsn,
    /// Which entries may be returned.
    pub visibility: Visibility,
    /// Approximate size of the answer. At least one entry is always returned.
    pub bytes_max: usize,
    /// Whether the node should delay the answer until there is an entry or the segment is sealed.
    pub wait: bool,
}

/// A log-node's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The disk that answers.
    pub storage: StorageId,
    /// Bytes that the sender may have in flight to this node.
    pub credits: u64,
    /// The answer.
    pub answer: Answer,
}

/// The content of a log-node's answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Answers [`Ask::Hello`].
    Welcome {
        /// [`PROTOCOL`] of the node.
        protocol: u32,
        /// Counts the node's starts.
        generation: u64,
    },
    /// Answers [`Ask::Append`] and [`Ask::Repair`]: all entries up to `lsn` are on disk.
    Durable {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The epoch of the request.
        epoch: Epoch,
        /// The last durable entry.
        lsn: Lsn,
    },
    /// Answers [`Ask::Heartbeat`].
    Heartbeat {
        /// The nonce of the heartbeat.
        nonce: u64,
        /// One item per log.
        at: Vec<HeartbeatReply>,
    },
    /// Answers [`Ask::Seal`].
    Sealed(Vec<SealReply>),
    /// Answers [`Ask::Finish`]: the segment's end is on disk.
    Finished {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
    },
    /// Answers [`Ask::Inspect`].
    Inspected(Vec<Inspected>),
    /// Answers [`Ask::Read`].
    Entries(Entries),
    /// Answers [`Ask::Trim`]: the segments are deleted, durably.
    Trimmed {
        /// The log.
        log: ChannelId,
        /// The last deleted segment: the requested one, or a later one.
        through: LogSegment,
    },
    /// The request was refused and changed nothing.
    Rejected {
        /// The log, if the request was about one.
        log: ChannelId,
        /// The segment, if the request was about one.
        segment: LogSegment,
        /// The epoch of the request.
        epoch: Epoch,
        /// Why the request was refused.
        why: Reject,
    },
}

impl Answer {
    /// The highest position of an entry in the answer. The recipient must not continue from a
    /// position above [`POSITION_MAX`].
    #[must_use]
    pub fn highest_position(&self) -> u64 {
        let highest = |lsns: &[Lsn]| lsns.iter().map(|lsn| lsn.0).max().unwrap_or(0);
        match self {
            Self::Welcome { .. }
            | Self::Heartbeat { .. }
            | Self::Finished { .. }
            | Self::Trimmed { .. } => 0,
            Self::Durable { lsn, .. } => lsn.0,
            Self::Sealed(logs) => {
                let position =
                    |at: &SealReply| highest(&[at.len_certain, at.len_possible, at.committed]);
                logs.iter().map(position).max().unwrap_or(0)
            }
            Self::Inspected(logs) => {
                let position =
                    |held: &SegmentLen| highest(&[held.first, held.len_certain, held.len_possible]);
                let held = logs.iter().flat_map(|log| &log.segments);
                held.map(position).max().unwrap_or(0)
            }
            Self::Entries(entries) => {
                let last = entries.entries.iter().map(|entry| entry.lsn).max();
                highest(&[
                    last.unwrap_or_default(),
                    entries.committed,
                    entries.end.unwrap_or_default(),
                ])
            }
            Self::Rejected { why, .. } => match why {
                Reject::Behind { len } | Reject::LostEntries { len } => len.0,
                _ => 0,
            },
        }
    }
}

/// One log in the answer to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The log.
    pub log: ChannelId,
    /// The epoch of the request.
    pub epoch: Epoch,
    /// Whether `epoch` is the highest epoch that the node has durably promised.
    pub confirmed: bool,
    /// The highest epoch promised here.
    pub promise: Epoch,
}

/// Whether a recovery can trust a node's answer about a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Authority {
    /// The node has the disk that the segment's descriptor names, with everything that it ever
    /// acknowledged.
    Authoritative,
    /// The node has another disk, or one that is known to have lost data. The absence of an entry
    /// there proves nothing.
    DataLoss,
}

/// A node's answer to a [`SealRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealReply {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The epoch of the request.
    pub epoch: Epoch,
    /// The highest epoch promised, durably. If it is above `epoch`, the request came too late and
    /// changed nothing.
    pub promise: Epoch,
    /// The last entry that the node holds intact; [`Lsn`] 0 if it does not know the segment.
    pub len_certain: Lsn,
    /// The last entry that the node may have held before any damage; never below `len_certain`.
    pub len_possible: Lsn,
    /// The highest LSN that the node was told is committed.
    pub committed: Lsn,
    /// Whether a recovery can trust this answer.
    pub authority: Authority,
}

/// What a node knows about one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// The log.
    pub log: ChannelId,
    /// The highest epoch promised.
    pub promise: Epoch,
    /// The last heartbeat from the writer of the highest epoch. `None` if there was none since the
    /// node's start.
    pub heard: Option<LastHeartbeat>,
    /// Segments held, in order; empty if they were not asked for.
    pub segments: Vec<SegmentLen>,
}

/// A writer's last heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastHeartbeat {
    /// The writer's epoch.
    pub epoch: Epoch,
    /// Time since the heartbeat arrived.
    pub ago: Duration,
    /// Whether the heartbeat's connection has ended since, so that the writer's process has
    /// probably exited.
    pub left: bool,
}

/// A segment that a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentLen {
    /// The segment.
    pub segment: LogSegment,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// The last entry that the node holds intact.
    pub len_certain: Lsn,
    /// The last entry that the node may have held before any damage; never below `len_certain`.
    pub len_possible: Lsn,
    /// The segment's last LSN, if the node was told that the segment is sealed.
    pub end: Option<Lsn>,
}

/// The answer to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entries {
    /// The log.
    pub log: ChannelId,
    /// The segment.
    pub segment: LogSegment,
    /// The entries, in order and without gaps, starting with the requested one. Empty if there is
    /// none yet, which a node may also answer to a request that asked it to wait.
    pub entries: Vec<Entry>,
    /// The highest LSN of this segment that the node knows to be committed.
    pub committed: Lsn,
    /// The segment's end, if the node was told that it is sealed.
    pub end: Option<Lsn>,
}

/// Why a log-node refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reject {
    /// A higher epoch was promised, so the sender is not the writer any more.
    #[error("fenced by epoch {promise}")]
    Fenced {
        /// The promised epoch.
        promise: Epoch,
    },
    /// The node lacks entries before those that were sent. Send again, starting after `len`.
    #[error("entries are missing after {len}")]
    Behind {
        /// The last entry that the node has accepted.
        len: Lsn,
    },
    /// The disk has less than it acknowledged: it is damaged, or was restored from an older copy.
    #[error("the disk has lost acknowledged entries: {len} is the last one left")]
    LostEntries {
        /// The last entry that the node has.
        len: Lsn,
    },
    /// Too many bytes are in flight. Retry later.
    #[error("too many bytes are in flight")]
    Busy,
    /// The disk is full. The node still answers other requests.
    #[error("the disk is full")]
    Full,
    /// The disk failed. The node accepts no writes until an operator has looked at it.
    #[error("the disk failed; the node only answers reads")]
    ReadOnly,
    /// The node does not know the segment. Send again with its [`SegmentOpen`].
    #[error("the node does not know the segment")]
    Unknown,
    /// The segment is sealed. What was sent is beyond its end, or of another epoch.
    #[error("the segment was sealed at {end}")]
    Ended {
        /// LSN of the segment's last entry.
        end: Lsn,
    },
    /// The segment was trimmed.
    #[error("segments through {through} were trimmed")]
    Trimmed {
        /// The last trimmed segment.
        through: LogSegment,
    },
    /// The request was meant for another disk.
    #[error("the request was meant for another disk than {storage}")]
    Storage {
        /// The disk that answers.
        storage: StorageId,
    },
    /// The request was meant for another cluster.
    #[error("the request was meant for another cluster")]
    Cluster,
    /// The sender uses another version of the protocol.
    #[error("the node uses protocol version {ours}")]
    Protocol {
        /// [`PROTOCOL`] of the node.
        ours: u32,
    },
    /// An entry does not match its checksum, or the request contradicts what is known about the
    /// segment: the message was damaged or forged in transit.
    #[error("the request is damaged")]
    Damaged,
    /// An entry is larger than the node accepts. It must not be sent again.
    #[error("entry {lsn} is too large")]
    TooLarge {
        /// The entry.
        lsn: Lsn,
    },
    /// The requested entry is damaged on this disk. Another copy has it.
    #[error("entry {lsn} is damaged on this disk")]
    CorruptEntry {
        /// The entry.
        lsn: Lsn,
    },
}

impl Reject {
    /// Whether the node will never answer this sender, and therefore ends the session.
    #[must_use]
    pub fn ends_session(&self) -> bool {
        matches!(self, Self::Cluster | Self::Protocol { .. })
    }
}
