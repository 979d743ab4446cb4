//! The state that a log-node has after reading its journal: promises, and how far each segment
//! goes.

use std::collections::BTreeMap;

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{copies::Copies, record::NodeRecord};

/// A node's durable state, except for the entries themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeImage {
    /// The state of each log.
    pub logs: BTreeMap<ChannelId, LogImage>,
}

/// One log on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogImage {
    /// The highest epoch promised.
    pub promise: Epoch,
    /// Segments with data on this node.
    pub segments: BTreeMap<LogSegment, SegmentImage>,
    /// The highest trimmed segment. An append to it, or to an earlier one, is refused instead of
    /// opening the segment again.
    pub trimmed: LogSegment,
}

/// One segment on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentImage {
    /// The epoch that writes the segment.
    pub epoch: Epoch,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// The last entry that this node holds intact; `first - 1` if it has none.
    pub certain: Lsn,
    /// The last entry that this node may have held: above `certain` if damage was found, never
    /// below it.
    pub possible: Lsn,
    /// The highest LSN that the node was told is committed.
    pub committed: Lsn,
    /// The segment's last LSN, if the node was told that the segment is sealed.
    pub end: Option<Lsn>,
    /// All holders of the segment.
    pub copies: Copies,
}

/// A record that does not follow from the records before it, so the journal is damaged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("log {log}: {problem}")]
pub struct OutOfOrder {
    /// The log.
    pub log: ChannelId,
    /// What does not fit.
    pub problem: String,
}

impl NodeImage {
    /// Applies the next record.
    ///
    /// # Errors
    /// [`OutOfOrder`]; the image is unchanged then.
    pub fn apply(&mut self, record: &NodeRecord) -> Result<(), OutOfOrder> {
        let log = record.log();
        let wrong = |problem: String| Err(OutOfOrder { log, problem });
        let image = self.logs.entry(log).or_default();
        match record {
            NodeRecord::Promise { epoch, .. } => {
                if *epoch < image.promise {
                    return wrong(format!(
                        "promise of epoch {epoch} after epoch {}",
                        image.promise
                    ));
                }
                image.promise = *epoch;
            }
            NodeRecord::SegmentOpen { segment, open, .. } => {
                if *segment <= image.trimmed || image.segments.contains_key(segment) {
                    return wrong(format!("segment {segment} is opened again"));
                }
                if open.first == Lsn(0) {
                    return wrong(format!("segment {segment} begins at 0"));
                }
                let before = Lsn(open.first.0 - 1);
                image.segments.insert(
                    *segment,
                    SegmentImage {
                        epoch: open.epoch,
                        first: open.first,
                        certain: before,
                        possible: before,
                        committed: Lsn(0),
                        end: None,
                        copies: open.copies.clone(),
                    },
                );
            }
            NodeRecord::Append {
                segment,
                committed,
                entry,
                ..
            } => {
                let Some(held) = image.segments.get_mut(segment) else {
                    return wrong(format!("segment {segment} was never opened"));
                };
                if entry.lsn != held.certain.next() {
                    return wrong(format!(
                        "entry {} of segment {segment} after {}",
                        entry.lsn, held.certain
                    ));
                }
                held.certain = entry.lsn;
                held.possible = held.possible.max(entry.lsn);
                held.committed = held.committed.max(*committed);
            }
            NodeRecord::Finish { segment, end, .. } => {
                let Some(held) = image.segments.get_mut(segment) else {
                    return wrong(format!("segment {segment} was never opened"));
                };
                if held.end.is_some_and(|known| known != *end) || end.next() < held.first {
                    return wrong(format!("segment {segment} cannot end at {end}"));
                }
                held.end = Some(*end);
                held.certain = held.certain.min(*end);
                held.possible = held.possible.min(*end).max(held.certain);
            }
            NodeRecord::Trim { segment, .. } => {
                image.trimmed = image.trimmed.max(*segment);
                image.segments = image.segments.split_off(&image.trimmed.next());
            }
        }
        Ok(())
    }
}
