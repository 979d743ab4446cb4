//! Which segments a log-node may delete from its disk, and which uploads are garbage.

use std::{collections::BTreeMap, time::Duration};

use holdfast_types::{ChannelId, LogSegment};

use crate::{
    meta::{LogView, SegmentState},
    rules::{self, Rule},
};

/// How much of the data in object storage a log-node also keeps on its disk, for readers nearby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalRetention {
    /// Maximum size in bytes. Above it, the oldest segments are deleted.
    pub bytes: u64,
    /// Maximum age: segments that have been in object storage for longer are deleted.
    pub age: Duration,
}

/// A segment on this disk that is also in object storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalCopy {
    /// When this node learned that the segment is in object storage.
    pub since: Duration,
    /// Approximate size on this disk, in bytes.
    pub bytes: u64,
}

/// For each log, the last segment that a node may delete, together with all segments before it. A
/// node can only delete a prefix of a log, and refuses that prefix from then on. So it deletes
/// nothing after a segment that only log-nodes have: that one may have to be copied to this node.
///
/// `held` are the segments on this disk. `stored` are those of them that are also in object
/// storage. Trimmed segments are deleted at once, the others according to `rule`.
#[must_use]
pub fn droppable(
    logs: &BTreeMap<ChannelId, LogView>,
    held: &BTreeMap<ChannelId, Vec<LogSegment>>,
    stored: &BTreeMap<(ChannelId, LogSegment), LocalCopy>,
    rule: LocalRetention,
    now: Duration,
) -> BTreeMap<ChannelId, LogSegment> {
    let mut through = BTreeMap::new();
    let mut kept: BTreeMap<ChannelId, Vec<(LogSegment, LocalCopy)>> = BTreeMap::new();
    for (log, segments) in held {
        // Without its metadata, every segment of a log would look trimmed.
        let Some(view) = logs.get(log) else { continue };
        let Some(head) = &view.head else { continue };
        let unsettled = view.segments.iter().find(|(_, d)| !d.is_settled());
        let unsettled = unsettled.filter(|_| rules::kept(Rule::DropWhatIsStored));
        // Numbers from the head's segment on may still become segments.
        let bound = unsettled.map_or(head.segment, |(s, _)| (*s).min(head.segment));
        for segment in segments.iter().filter(|s| **s < bound) {
            let stored = stored.get(&(*log, *segment));
            let may_go = match (view.segments.get(segment), stored) {
                // A segment without a descriptor was trimmed, unless the descriptor is in a list
                // that could not be read.
                (None, _) => view.list_ref.as_ref().is_none_or(|f| *segment > f.through),
                // Below `bound`, a sealed segment is empty. An uploaded one stays until this node
                // has opened the upload.
                (Some(d), None) => matches!(d.state, SegmentState::Sealed { .. }),
                (Some(_), Some(stored)) => now.saturating_sub(stored.since) >= rule.age,
            };
            let rest = kept.entry(*log).or_default();
            match stored {
                // Only a prefix can be deleted, so a segment that stays keeps all later ones.
                _ if may_go && rest.is_empty() => {
                    through.insert(*log, *segment);
                }
                Some(stored) => rest.push((*segment, *stored)),
                // The segment's size is not known yet, or it is deleted together with the segments
                // before it.
                None if may_go => {}
                None => break,
            }
        }
    }
    let all = kept.values().flatten().map(|(_, s)| s.bytes);
    let mut bytes: u64 = all.fold(0, u64::saturating_add);
    for rest in kept.values_mut() {
        rest.reverse();
    }
    while bytes > rule.bytes {
        let oldest = kept
            .iter_mut()
            .filter_map(|(log, rest)| Some((rest.last()?.1.since, *log, rest)))
            .min_by_key(|(since, log, _)| (*since, *log));
        let Some((_, log, rest)) = oldest else { break };
        let Some((segment, dropped)) = rest.pop() else {
            break;
        };
        bytes -= dropped.bytes.min(bytes);
        through.insert(log, segment);
    }
    through
}

/// Whether the objects of one upload of a segment are garbage permanently. They are if the metadata
/// names another upload of the segment, or if the segment was trimmed. Neither can be undone, so an
/// upload that is still running cannot be recorded any more. The objects must be listed before the
/// metadata is read.
///
/// `folder` is the common prefix of the upload's object names, including the final slash.
#[must_use]
pub fn is_orphaned_upload(view: &LogView, segment: LogSegment, folder: &str) -> bool {
    let Some(head) = &view.head else { return false };
    match view.segments.get(&segment).map(|d| &d.state) {
        // The upload may be running, and would be recorded after its objects were deleted.
        Some(SegmentState::Open | SegmentState::Sealed { .. }) => {
            !rules::kept(Rule::UploadsAreNotGarbage)
        }
        Some(SegmentState::Tiered { manifest, .. }) => !manifest.key.starts_with(folder),
        None => {
            // A segment without a descriptor was trimmed, unless it is yet to begin, or its
            // descriptor is in a list that could not be read.
            segment < head.segment && view.list_ref.as_ref().is_none_or(|f| segment > f.through)
        }
    }
}

#[cfg(test)]
mod tests;
