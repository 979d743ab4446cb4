//! What a log-node writes to its journal before it answers.

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn, limits::MAX_RECORD_BYTES};

use crate::{
    copies::{Copies, CopyHolder},
    entry::Entry,
};

/// The highest position of an entry or a segment. It is low enough that the next position never
/// overflows.
pub const POSITION_MAX: u64 = u64::MAX / 2;
/// The highest epoch. The numbers of an epoch's segments begin with the epoch, and must be valid
/// positions. A promise to a higher epoch would lock out every future writer.
pub const EPOCH_MAX: u64 = POSITION_MAX >> SEGMENT_BITS;
/// Bits of a segment's number that count the segments of its epoch.
pub(crate) const SEGMENT_BITS: u32 = 24;
/// Maximum number of holders of a segment.
const HOLDERS_MAX: usize = 256;
/// Maximum length of the name of a node, a zone or an object, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 1024;

/// The beginning of a segment on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentOpen {
    /// The epoch that writes the segment.
    pub epoch: Epoch,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// The segment's holders, including this node.
    pub copies: Copies,
}

/// A record of a log-node's journal. Applying all records in order to a [`crate::NodeImage`] gives
/// the node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRecord {
    /// The node will not accept appends of a lower epoch for this log any more.
    Promise {
        /// The log.
        log: ChannelId,
        /// The promised epoch.
        epoch: Epoch,
    },
    /// A segment begins.
    SegmentOpen {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The segment's epoch, first entry and holders.
        open: SegmentOpen,
    },
    /// The next entry of a segment, from its writer or, under a promise, from a recoverer.
    Append {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// The epoch under which the entry was accepted: the writer's or the recoverer's.
        epoch: Epoch,
        /// The highest position that the sender knew to be committed.
        committed: Lsn,
        /// The entry. Its LSN follows that of the segment's last entry.
        entry: Entry,
    },
    /// The segment is sealed in the metadata. Entries beyond its end are not part of the log.
    Finish {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
        /// LSN of the segment's last entry, or the LSN before its first if the segment is empty.
        end: Lsn,
    },
    /// The segment, and all earlier ones, are not needed any more.
    Trim {
        /// The log.
        log: ChannelId,
        /// The segment.
        segment: LogSegment,
    },
}

/// A record that exceeds a limit of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} of {size} is more than {max}")]
pub struct TooLarge {
    /// What exceeds the limit.
    pub what: &'static str,
    /// The actual size.
    pub size: u64,
    /// The maximum.
    pub max: u64,
}

impl NodeRecord {
    /// Whether the record is a log entry, rather than a control record such as a promise.
    #[must_use]
    pub fn is_entry(&self) -> bool {
        matches!(self, Self::Append { .. })
    }

    /// Refuses records that no journal can store. A log-node checks a record before it relies on
    /// it, and a journal before it writes it. Because both use this function, a journal never
    /// refuses what the node gives it.
    ///
    /// # Errors
    /// [`TooLarge`].
    pub fn check(&self) -> Result<(), TooLarge> {
        match self {
            Self::Promise { epoch, .. } => limit_of("an epoch", epoch.0, EPOCH_MAX),
            Self::SegmentOpen { segment, open, .. } => {
                let SegmentOpen {
                    epoch: _,
                    first,
                    copies,
                } = open;
                let Copies {
                    holders,
                    quorum,
                    zones,
                } = copies;
                position(segment.0)?;
                position(first.0)?;
                limit("a number of copies", holders.len(), HOLDERS_MAX)?;
                limit("a quorum", *quorum, HOLDERS_MAX)?;
                limit("a number of zones", *zones, HOLDERS_MAX)?;
                for CopyHolder { node, zone, .. } in holders {
                    limit("the name of a node", node.len(), NAME_BYTES_MAX)?;
                    limit("the name of a zone", zone.0.len(), NAME_BYTES_MAX)?;
                }
                Ok(())
            }
            Self::Append {
                segment,
                committed,
                entry,
                ..
            } => {
                position(segment.0)?;
                position(committed.0)?;
                position(entry.lsn.0)?;
                limit("a payload", entry.payload.len(), MAX_RECORD_BYTES)
            }
            Self::Finish { segment, end, .. } => {
                position(segment.0)?;
                position(end.0)
            }
            Self::Trim { segment, .. } => position(segment.0),
        }
    }

    /// The log that the record belongs to.
    #[must_use]
    pub fn log(&self) -> ChannelId {
        match self {
            Self::Promise { log, .. }
            | Self::SegmentOpen { log, .. }
            | Self::Append { log, .. }
            | Self::Finish { log, .. }
            | Self::Trim { log, .. } => *log,
        }
    }
}

fn position(at: u64) -> Result<(), TooLarge> {
    limit_of("a position", at, POSITION_MAX)
}

fn limit(what: &'static str, size: usize, max: usize) -> Result<(), TooLarge> {
    limit_of(what, size as u64, max as u64)
}

fn limit_of(what: &'static str, size: u64, max: u64) -> Result<(), TooLarge> {
    if size <= max {
        Ok(())
    } else {
        Err(TooLarge { what, size, max })
    }
}
