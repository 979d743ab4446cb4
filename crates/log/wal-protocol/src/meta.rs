//! What the metadata store holds about the logs, and the transactions that change it, as values.
//!
//! | key                       | value                 | how many                              |
//! |---------------------------|-----------------------|---------------------------------------|
//! | `wal/<log>/head`          | [`LogHead`]           | one per log                           |
//! | `wal/<log>/seg/<segment>` | [`SegmentDescriptor`] | one per segment that is not in a list |
//! | `wal/<log>/folded`        | [`SegmentListRef`]    | at most one per log                   |
//! | `wal/node/<name>`         | [`NodeRegistration`]  | one per log-node                      |
//! | `wal/retired/<storage>`   | [`NodeRegistration`]  | one per disk that another replaced    |
//! | `wal/gone/<storage>`      | [`LostDisk`]          | one per disk that was lost for good   |
//!
//! Of the segments in object storage only the newest, about [`SEGMENT_KEYS_MAX`], have a key of
//! their own. `wal/<log>/folded` names the list of the older ones.
//!
//! Encodings are canonical, so a transaction can compare whole values. No value ever recurs,
//! because epochs and segment numbers only rise. Decisions are made by the store's compare-and-set
//! on the head and on the open segment's descriptor.

mod bytes;
mod missing;
mod txn;

use std::{collections::BTreeMap, fmt::Write, sync::Arc};

use ::bytes::Bytes;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

pub use crate::codec::BadRecord;
use crate::{
    copies::{Copies, StorageId, Zone},
    messages::ProcessId,
    record::{EPOCH_MAX, SEGMENT_BITS},
};
pub use missing::{MissingRecord, missing_from_metadata};
pub use txn::{
    MetaTxn, NewSegment, SegmentToSeal, TXN_SEGMENTS_MAX, TxnOutcome, claim, mark_tiered,
    move_to_list, replace_copies, seal_and_open, trim,
};

/// Maximum number of segments in object storage with a key of their own. The older ones are in a
/// list.
pub const SEGMENT_KEYS_MAX: usize = 64;

/// Which process writes a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogHead {
    /// The highest epoch ever claimed for this log.
    pub epoch: Epoch,
    /// The process that claimed the epoch.
    pub owner: ProcessId,
    /// Whether the owner is still recovering the log, or may append.
    pub phase: Phase,
    /// The log's last segment; 0 before the first. In [`Phase::Recovering`], it is the one whose
    /// end is being determined.
    pub segment: LogSegment,
}

/// Whether the process that claimed a log may append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The owner is determining the end of the last segment.
    Recovering,
    /// The owner appends to the last segment.
    Open,
}

/// One segment of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentDescriptor {
    /// The epoch that writes the segment.
    pub epoch: Epoch,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// A timestamp in descriptors of earlier versions, otherwise 0. It means nothing, but
    /// transactions compare whole records, so it stays.
    pub legacy_timestamp: u64,
    /// Whether the segment is open, sealed or uploaded.
    pub state: SegmentState,
    /// The segment's holders.
    pub copies: Copies,
}

/// The stages in the life of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// The segment is being written.
    Open,
    /// The segment's end is fixed.
    Sealed {
        /// LSN of the segment's last entry, or the LSN before its first if the segment is empty.
        end: Lsn,
    },
    /// The segment is sealed and completely uploaded, so log-nodes may delete their copies.
    Tiered {
        /// LSN of the segment's last entry.
        end: Lsn,
        /// The manifest that lists the segment's objects.
        manifest: ManifestRef,
    },
}

/// A manifest in object storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManifestRef {
    /// The manifest's object name. It contains the uploader's incarnation, so that no two attempts
    /// share a name.
    pub key: Arc<str>,
    /// The manifest's length in bytes.
    pub bytes: u64,
    /// CRC-32C of the manifest's bytes.
    pub checksum: u32,
}

/// Refers to the list of a log's old segments, which have no keys of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentListRef {
    /// The last segment in the list.
    pub through: LogSegment,
    /// LSN of the last entry that the list covers.
    pub end: Lsn,
    /// The list's object.
    pub manifest: ManifestRef,
}

/// A log-node as it registers itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRegistration {
    /// The log-node's name.
    pub node: Arc<str>,
    /// The address at which the node listens.
    pub address: Arc<str>,
    /// The node's failure domain.
    pub zone: Zone,
    /// The id of the node's disk.
    pub storage: StorageId,
    /// A counter that rises at each start and periodically in between, always on the disk first. A
    /// disk that comes back with a lower generation was restored from an older copy.
    pub generation: u64,
    /// What the node can be used for.
    pub state: NodeState,
    /// Free space for new segments, in bytes.
    pub free_bytes: u64,
    /// Capacity, in bytes.
    pub total_bytes: u64,
}

/// What a log-node can be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NodeState {
    /// The node serves reads and writes, and accepts new segments.
    ReadWrite,
    /// The node gets no new segments, because it will be removed.
    Drain,
    /// The node only serves reads, because its disk failed.
    ReadOnly,
    /// The node's disk lost data. The node only serves reads of what is left.
    DataLoss,
}

/// Records that a disk will not come back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostDisk {
    /// The disk.
    pub storage: StorageId,
    /// An operator gives up the entries that only this disk had. Once all other holders have
    /// answered, recoveries treat the disk as an empty one. Without this, they wait for another
    /// copy, possibly forever.
    pub forfeit: bool,
    /// Who declared the disk lost, and why.
    pub reason: Arc<str>,
}

/// Everything that the metadata store holds about one log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogView {
    /// `None` if the log was never claimed.
    pub head: Option<LogHead>,
    /// Segments with keys of their own.
    pub segments: BTreeMap<LogSegment, SegmentDescriptor>,
    /// The list of older segments.
    pub list_ref: Option<SegmentListRef>,
}

impl SegmentDescriptor {
    /// Returns the segment's last LSN, or `None` if the segment is open.
    #[must_use]
    pub fn end(&self) -> Option<Lsn> {
        match &self.state {
            SegmentState::Open => None,
            SegmentState::Sealed { end } | SegmentState::Tiered { end, .. } => Some(*end),
        }
    }

    /// Returns the segment's last LSN if nothing is left to upload: the segment is in object
    /// storage, or sealed and empty.
    #[must_use]
    pub fn stored_end(&self) -> Option<Lsn> {
        match self.state {
            SegmentState::Tiered { end, .. } => Some(end),
            SegmentState::Sealed { end } if end < self.first => Some(end),
            SegmentState::Sealed { .. } | SegmentState::Open => None,
        }
    }

    /// Whether no log-node's copy is needed any more: the segment is sealed, and it is empty or in
    /// object storage.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.stored_end().is_some()
    }

    /// The LSN before the segment's first entry.
    #[must_use]
    pub fn before(&self) -> Lsn {
        Lsn(self.first.0.saturating_sub(1))
    }
}

impl LogView {
    /// Decodes the result of a range read of [`log_prefix`].
    ///
    /// # Errors
    /// [`BadRecord`] with the key that is damaged or unknown.
    pub fn read<'a>(
        log: ChannelId,
        records: impl IntoIterator<Item = (&'a str, &'a Bytes)>,
    ) -> Result<Self, BadRecord> {
        let mut view = Self::default();
        let prefix = segment_prefix(log);
        for (key, value) in records {
            if key == head_key(log) {
                view.head = Some(LogHead::decode(key, value)?);
            } else if key == segment_list_key(log) {
                view.list_ref = Some(SegmentListRef::decode(key, value)?);
            } else if let Some(number) = key.strip_prefix(&prefix) {
                let segment = number.parse().map_err(|_| BadRecord {
                    key: key.to_owned(),
                    problem: "is not a segment number".to_owned(),
                })?;
                let descriptor = SegmentDescriptor::decode(key, value)?;
                view.segments.insert(LogSegment(segment), descriptor);
            } else {
                return Err(BadRecord {
                    key: key.to_owned(),
                    problem: "is not a known key of a log".to_owned(),
                });
            }
        }
        Ok(view)
    }

    /// The segment that the head names.
    #[must_use]
    pub fn last(&self) -> Option<(LogSegment, &SegmentDescriptor)> {
        let segment = self.head.as_ref()?.segment;
        Some((segment, self.segments.get(&segment)?))
    }

    /// The segment that holds, or will hold, the entry at `lsn`; `None` if it is in the list of old
    /// segments or was trimmed.
    #[must_use]
    pub fn segment_of(&self, lsn: Lsn) -> Option<(LogSegment, &SegmentDescriptor)> {
        self.segments
            .iter()
            .rev()
            .find(|(_, d)| d.first <= lsn && d.end().is_none_or(|end| lsn <= end))
            .map(|(s, d)| (*s, d))
    }
}

/// The number of the `attempt`-th segment that `epoch` tries to open. Numbers rise along the log,
/// with gaps: a failed attempt may leave data on log-nodes, and no later segment may have its
/// number.
///
/// # Panics
/// After 16 million attempts of one epoch, or above [`EPOCH_MAX`].
#[must_use]
pub fn segment_number(epoch: Epoch, attempt: u32) -> LogSegment {
    let fits = attempt < 1 << SEGMENT_BITS && epoch.0 <= EPOCH_MAX;
    assert!(fits, "{epoch}, {attempt}");
    LogSegment(epoch.0 << SEGMENT_BITS | u64::from(attempt))
}

/// Prefix of all keys of a log.
#[must_use]
pub fn log_prefix(log: ChannelId) -> String {
    format!("wal/{log}/")
}

/// Key of a [`LogHead`].
#[must_use]
pub fn head_key(log: ChannelId) -> String {
    format!("wal/{log}/head")
}

/// Key of a [`SegmentListRef`].
#[must_use]
pub fn segment_list_key(log: ChannelId) -> String {
    format!("wal/{log}/folded")
}

fn segment_prefix(log: ChannelId) -> String {
    format!("wal/{log}/seg/")
}

/// Key of a [`SegmentDescriptor`]. The keys sort in the order of the segments.
#[must_use]
pub fn segment_key(log: ChannelId, segment: LogSegment) -> String {
    let mut key = segment_prefix(log);
    write!(key, "{:020}", segment.0).expect("writing to a String never fails");
    key
}

/// Prefix of the keys of [`NodeRegistration`]s.
pub const NODE_PREFIX: &str = "wal/node/";

/// Key of a [`NodeRegistration`].
#[must_use]
pub fn node_key(node: &str) -> String {
    format!("{NODE_PREFIX}{node}")
}

/// Prefix of the keys of the last [`NodeRegistration`]s of disks that were replaced or forgotten.
pub const RETIRED_PREFIX: &str = "wal/retired/";

/// Key of the last [`NodeRegistration`] of a disk that was replaced by another.
#[must_use]
pub fn retired_key(storage: StorageId) -> String {
    format!("{RETIRED_PREFIX}{storage}")
}

/// Prefix of the keys of [`LostDisk`]s.
pub const LOST_DISK_PREFIX: &str = "wal/gone/";

/// Key of a [`LostDisk`].
#[must_use]
pub fn lost_disk_key(storage: StorageId) -> String {
    format!("{LOST_DISK_PREFIX}{storage}")
}

#[cfg(test)]
mod tests;
