//! The state of the system: the head and the segments in the metadata, the nodes, the writers, and
//! what the outside has seen.
//!
//! Messages are not part of the state. A message may arrive late, twice or never. That is the same
//! as a receiver that acts later, again, or not at all. So an Append is in flight from the moment
//! the segment's writer has written the entry, and an acknowledgement from the moment the node has
//! given it.

use std::hash::{Hash, Hasher};

use crate::scope::Scope;

/// Maximum number of log-nodes.
pub const NODES: usize = 5;
/// Maximum number of segments.
pub const SEGMENTS: usize = 5;
/// Maximum number of writers: the first one and the recoverers.
pub const WRITERS: usize = 4;
/// Maximum number of entries.
pub const LSNS: usize = 4;

/// A position in the log, from 1; 0 is before the first. A length is a position too: everything up
/// to it is there.
pub type Lsn = u8;
/// The number of a claim, from 1.
pub type Epoch = u8;
/// A client's append, from 1; 0 is none. If the client sends it again, it has the same number.
pub type Append = u8;

/// The register that claims, rolls and finishes change by compare-and-set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Head {
    /// The highest claim.
    pub epoch: Epoch,
    /// Whether the log is OPEN rather than RECOVERING.
    pub is_open: bool,
    /// The last segment.
    pub segment: u8,
}

/// A segment's descriptor, and what its writer has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Segment {
    /// The epoch that opened the segment; 0 if the segment does not exist.
    pub epoch: Epoch,
    /// The segment's first position.
    pub first: Lsn,
    /// The segment's last position, once it is SEALED.
    pub last: Option<Lsn>,
    /// The last position that the segment's writer has assigned.
    pub written: Lsn,
    /// The entries at `first..=written`, by position - 1.
    pub entries: [Append; LSNS],
}

impl Segment {
    /// The entry at `lsn`.
    #[must_use]
    pub fn entry(&self, lsn: Lsn) -> Append {
        self.entries[usize::from(lsn) - 1]
    }

    /// Whether `append` is at a position up to `end`.
    #[must_use]
    pub fn holds(&self, append: Append, end: Lsn) -> bool {
        (self.first..=end).any(|lsn| self.entry(lsn) == append)
    }
}

/// One node's copy of one segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentCopy {
    /// The storage id that the segment's descriptor names for this node; 0 if the node is not in
    /// the node-set.
    pub named: u8,
    /// The last position that the node has accepted, possibly only in memory.
    pub len: Lsn,
    /// The last durable position.
    pub durable: Lsn,
    /// The highest length that the node has acknowledged to the writer.
    pub acked: Lsn,
    /// The position of an unreadable record; 0 if there is none.
    pub rot: Lsn,
    /// The node has received a Finish.
    pub closed: bool,
}

impl SegmentCopy {
    /// Packs all fields and the index `at` into one non-zero number, for hashing.
    fn packed(&self, at: u8) -> u64 {
        u64::from_le_bytes([
            self.named,
            self.len,
            self.durable,
            self.acked,
            self.rot,
            u8::from(self.closed),
            0,
            at + 1,
        ])
    }

    /// Returns the position up to which all entries can be read.
    #[must_use]
    pub fn certain(&self) -> Lsn {
        if self.rot == 0 {
            self.durable
        } else {
            self.rot - 1
        }
    }

    /// Whether the entry at `lsn` can be read.
    #[must_use]
    pub fn can_read(&self, lsn: Lsn) -> bool {
        self.durable >= lsn && self.rot != lsn
    }
}

/// A node's answer to a Seal. Answers without authority do not count and are not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SealReply {
    /// Whether the answer has arrived.
    pub arrived: bool,
    /// The node holds everything up to here. After an acknowledged Repair, this is the
    /// repaired end.
    pub len_certain: Lsn,
    /// The node never had anything beyond this position.
    pub len_possible: Lsn,
}

impl SealReply {
    /// Packs all fields and the index `at` into one non-zero number, for hashing.
    fn packed(&self, at: u8) -> u64 {
        u64::from_le_bytes([
            u8::from(self.arrived),
            self.len_certain,
            self.len_possible,
            0,
            0,
            0,
            0,
            at + 1,
        ])
    }
}

/// A log-node, with everything that others have heard from it. Because all of this is in one place,
/// nodes that no rule can distinguish can be sorted, which turns many states into one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    /// Whether the node is lost for good.
    pub is_lost: bool,
    /// The identity of the node's disk, from 1.
    pub storage: u8,
    /// The highest epoch promised.
    pub promise: Epoch,
    /// The promise that survives a restart.
    pub promise_durable: Epoch,
    /// The highest promise that was reported to anyone under this storage id.
    pub promise_reported: Epoch,
    /// The node's copy of each segment.
    pub copies: [SegmentCopy; SEGMENTS],
    /// The node's answer to each writer that recovers the log.
    pub replies: [SealReply; WRITERS],
}

impl Hash for Node {
    /// Skips empty parts and writes a few large numbers, because hashing is most of the cost of an
    /// exploration.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(u64::from_le_bytes([
            u8::from(self.is_lost),
            self.storage,
            self.promise,
            self.promise_durable,
            self.promise_reported,
            0,
            0,
            0,
        ]));
        for (at, copy) in (0_u8..).zip(&self.copies) {
            if copy.named != 0 {
                hasher.write_u64(copy.packed(at));
            }
        }
        for (at, reply) in (0_u8..).zip(&self.replies) {
            if reply.arrived {
                hasher.write_u64(!reply.packed(at));
            }
        }
    }
}

/// What a writer is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The writer has not claimed an epoch.
    #[default]
    Idle,
    /// The writer has claimed an epoch, and collects the answers to its Seals.
    Sealing,
    /// The writer has decided on an end, and copies the tail.
    Repairing {
        /// The end that the writer will propose.
        end: Lsn,
    },
    /// The writer appends entries.
    Writing,
    /// The writer has crashed.
    Crashed,
}

/// A process that recovers the log and then writes it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Writer {
    /// The epoch that the writer has claimed; 0 if none.
    pub epoch: Epoch,
    /// What the writer is doing.
    pub phase: Phase,
    /// The segment that the writer recovers or writes.
    pub segment: u8,
    /// The last position that the writer knows to be committed.
    pub committed: Lsn,
}

/// Violations that can only be seen at the moment when they happen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Broken {
    /// A second value became committed at a position.
    pub two_values: bool,
    /// A sealed end moved.
    pub sealed_end_moved: bool,
    /// An acknowledgement by a lower epoch, of an entry that the higher epoch's finish did not
    /// keep.
    pub ack_after_finish: bool,
    /// A node's promise decreased.
    pub promise_fell: bool,
}

/// What the outside has seen, and what was done to the system. No rule reads it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    /// The append that was first committed at each position: acknowledged, or below a final end.
    pub committed: [Append; LSNS],
    /// For each acknowledged position, the segment in which it was acknowledged, plus 1.
    pub acked_in: [u8; LSNS],
    /// Violations that have happened.
    pub broken: Broken,
    /// Number of appends that the client has sent at least once.
    pub sent: u8,
    /// Number of rolls.
    pub rolls: u8,
    /// Number of restarts.
    pub restarts: u8,
    /// Number of losses.
    pub losses: u8,
    /// The head's epoch at the last loss.
    pub loss_epoch: Epoch,
    /// The last position that the reader has read.
    pub reader: Lsn,
}

/// A state of the whole system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The register in the metadata.
    pub head: Head,
    /// The segments.
    pub segments: [Segment; SEGMENTS],
    /// The log-nodes.
    pub nodes: [Node; NODES],
    /// The writers, in the order of their claims.
    pub writers: [Writer; WRITERS],
    /// What the outside has seen.
    pub history: History,
}

impl Hash for State {
    /// Skips the parts that a scope does not use.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.head.hash(hasher);
        self.history.hash(hasher);
        for segment in self.segments.iter().filter(|s| s.epoch != 0) {
            segment.hash(hasher);
        }
        for node in self.nodes.iter().filter(|n| n.storage != 0) {
            node.hash(hasher);
        }
        for writer in self.writers.iter().filter(|p| p.epoch != 0) {
            writer.hash(hasher);
        }
    }
}

impl State {
    /// One writer with epoch 1 and an empty segment on the first node-set.
    #[must_use]
    pub fn first(scope: &Scope) -> State {
        let mut state = State {
            head: Head {
                epoch: 1,
                is_open: true,
                segment: 0,
            },
            ..State::default()
        };
        for node in &mut state.nodes[..scope.nodes()] {
            node.storage = 1;
            node.promise = 1;
            node.promise_durable = 1;
        }
        state.writers[0] = Writer {
            epoch: 1,
            phase: Phase::Writing,
            ..Writer::default()
        };
        let opened = Segment {
            epoch: 1,
            first: 1,
            ..Segment::default()
        };
        state.open_segment(scope, 0, opened, scope.node_sets[0]);
        state
    }

    /// Adds a segment at index `at`, with empty copies on the nodes of `node_set`.
    pub fn open_segment(&mut self, scope: &Scope, at: u8, segment: Segment, node_set: u8) {
        self.segments[usize::from(at)] = segment;
        let base = segment.first - 1;
        for (n, node) in self.nodes[..scope.nodes()].iter_mut().enumerate() {
            node.copies[usize::from(at)] = if node_set & (1 << n) == 0 {
                SegmentCopy::default()
            } else {
                SegmentCopy {
                    named: node.storage,
                    len: base,
                    durable: base,
                    acked: base,
                    ..SegmentCopy::default()
                }
            };
        }
    }

    /// The nodes for which `holds` is true, as bits.
    pub fn nodes_where(&self, scope: &Scope, holds: impl Fn(&Node) -> bool) -> u8 {
        let mut set = 0;
        for (n, node) in self.nodes[..scope.nodes()].iter().enumerate() {
            if holds(node) {
                set |= 1 << n;
            }
        }
        set
    }

    /// Records that the entry at `lsn` is committed, and so visible for good.
    pub fn commit(&mut self, lsn: Lsn, entry: Append) {
        let committed = &mut self.history.committed[usize::from(lsn) - 1];
        if *committed == 0 {
            *committed = entry;
        } else if *committed != entry {
            self.history.broken.two_values = true;
        }
    }

    /// Records the promise that a node has just reported.
    pub fn report_promise(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        if node.promise < node.promise_reported {
            self.history.broken.promise_fell = true;
        }
        node.promise_reported = node.promise_reported.max(node.promise);
    }

    /// Deletes what `writer` has heard, because it will not be used again. This merges
    /// states.
    pub fn forget_replies(&mut self, writer: usize) {
        for node in &mut self.nodes {
            node.replies[writer] = SealReply::default();
        }
    }

    /// Turns states that differ only in the order of indistinguishable nodes into the same one.
    pub fn sort_symmetric(&mut self, scope: &Scope) {
        for &(start, len) in scope.symmetric {
            self.nodes[start..start + len].sort_unstable();
        }
    }
}
