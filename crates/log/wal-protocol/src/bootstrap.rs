//! Bootstraps the metadata of a log from what log-nodes and object storage have of it.
//!
//! Only the last segment is left open. The next owner of the log then recovers it as after any
//! failure: it collects promises, finds the end, and completes the copies. So the bootstrap only
//! has to decide which segment is the last, without missing an acknowledged entry.
//!
//! The last segment is one of the newest writer. That writer has recovered the log before its first
//! segment, so what an earlier writer has beyond that point was never acknowledged, however long it is.
//!
//! A log-node does not know whether a segment without a recorded end belongs to the log: the writer
//! may have been rolling to it, or may have abandoned the roll. But while the roll was undecided,
//! an entry was acknowledged only when the earlier segment had it too. So of one writer's segments,
//! the one with the longest tail has every acknowledged entry.

use std::collections::BTreeMap;

use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use crate::{
    copies::Copies,
    gap::{LOST_POSITIONS, may_follow},
    image::LogImage,
    messages::ProcessId,
    meta::{LogHead, LogView, ManifestRef, Phase, SegmentDescriptor, SegmentState, segment_number},
};

/// A segment that was completely uploaded to object storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadedSegment {
    /// The epoch that wrote the segment.
    pub epoch: Epoch,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// LSN of the segment's last entry.
    pub last: Lsn,
    /// The segment's log manifest.
    pub manifest: ManifestRef,
    /// Whether a bootstrap made the segment from the archive, so that no writer had its epoch.
    pub is_rebuilt: bool,
}

/// What log-nodes and object storage still have of a log whose metadata is lost.
#[derive(Clone, Debug, Default)]
pub struct Remains<'r> {
    /// The log's state on each disk.
    pub images: Vec<&'r LogImage>,
    /// Segments in object storage.
    pub uploaded: BTreeMap<LogSegment, UploadedSegment>,
}

/// Where a log continues if no disk has its end.
#[derive(Clone, Debug)]
pub struct Continuation {
    /// An epoch that nobody has used.
    pub epoch: Epoch,
    /// The last position whose rows are in object storage. The log continues after it, even if the
    /// disks end earlier.
    pub covered: Lsn,
    /// The holders of the new segment in which the log continues.
    pub copies: Copies,
}

/// What all disks together know of a segment.
#[derive(Clone, Debug)]
struct Known {
    epoch: Epoch,
    first: Lsn,
    /// The last entry that any disk has.
    longest: Lsn,
    end: Option<Lsn>,
    copies: Copies,
}

impl Known {
    /// Whether the segment has the entries up to `last`, and may have ended there.
    fn reaches(&self, last: Lsn) -> bool {
        let ends = self.end.is_none_or(|end| end == last);
        self.first <= last && ends && self.longest >= last
    }
}

impl Remains<'_> {
    /// The highest epoch that anybody promised or wrote with.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        let images = self.images.iter();
        let promised = images.clone().map(|image| image.promise);
        let written = images.flat_map(|image| image.segments.values().map(|held| held.epoch));
        let uploaded = self.uploaded.values().map(|uploaded| uploaded.epoch);
        promised
            .chain(written)
            .chain(uploaded)
            .max()
            .unwrap_or(Epoch(0))
    }

    /// The position of the log's last entry, as far as the disks and uploads have it. `None` if they
    /// have no segment.
    #[must_use]
    pub fn last(&self, next: &Continuation) -> Option<Lsn> {
        let known = self.known(next);
        self.last_segment(&known)
            .map(|segment| known[&segment].longest)
    }

    /// The segment in which the log ends.
    fn last_segment(&self, known: &BTreeMap<LogSegment, Known>) -> Option<LogSegment> {
        // The bootstrap that rebuilt a segment has fenced no writer, and may have been interrupted
        // while disks with more entries were away.
        let is_rebuilt = |segment| self.uploaded.get(segment).is_some_and(|it| it.is_rebuilt);
        let written = known.iter().filter(|(segment, _)| !is_rebuilt(segment));
        let newest_writer = written.map(|(_, known)| known.epoch).max();
        known
            .iter()
            .filter(|(_, known)| Some(known.epoch) >= newest_writer)
            .max_by_key(|(segment, known)| (known.longest, **segment))
            .map(|(segment, _)| *segment)
    }

    /// Rebuilds the metadata of the log. The log's next owner needs an epoch above that of `next`.
    #[must_use]
    pub fn view(&self, next: &Continuation) -> LogView {
        let mut known = self.known(next);
        let last = self.last_segment(&known);
        let last = last.and_then(|segment| Some((segment, known.get_mut(&segment)?)));
        let mut view = LogView::default();
        let mut first = next.covered.next();
        let mut open = None;
        if let Some((segment, known)) = last {
            if known.longest < next.covered {
                // Entries are missing, and no position may be used twice.
                let end = known.end.unwrap_or(known.longest);
                known.end = Some(end);
                first = Lsn(end.0 + 1 + LOST_POSITIONS);
            } else if let Some(end) = known.end {
                first = end.next();
            } else {
                let descriptor = descriptor(known, SegmentState::Open);
                view.segments.insert(segment, descriptor);
                open = Some(segment);
            }
        }
        let open = open.unwrap_or_else(|| {
            let segment = segment_number(next.epoch, 0);
            let descriptor = SegmentDescriptor {
                epoch: next.epoch,
                first,
                legacy_timestamp: 0,
                state: SegmentState::Open,
                copies: next.copies.clone(),
            };
            view.segments.insert(segment, descriptor);
            segment
        });
        self.add_earlier(&known, open, &mut view);
        view.head = Some(LogHead {
            epoch: next.epoch,
            owner: ProcessId {
                node: "bootstrap".into(),
                incarnation: 0,
            },
            phase: Phase::Recovering,
            segment: open,
        });
        view
    }

    /// Adds the segments before the open one, as far back as there are any without a gap.
    fn add_earlier(
        &self,
        known: &BTreeMap<LogSegment, Known>,
        open: LogSegment,
        view: &mut LogView,
    ) {
        let mut at = open;
        let mut first = view.segments[&open].first;
        loop {
            let earlier = known.range(..at).rev().find_map(|(segment, known)| {
                let end = known.end.unwrap_or(before(first));
                (known.reaches(end) && may_follow(end, first)).then_some((*segment, known, end))
            });
            let Some((segment, known, end)) = earlier else {
                return;
            };
            let state = match self.uploaded.get(&segment) {
                Some(uploaded) if uploaded.last == end => SegmentState::Tiered {
                    end,
                    manifest: uploaded.manifest.clone(),
                },
                _ => SegmentState::Sealed { end },
            };
            view.segments.insert(segment, descriptor(known, state));
            at = segment;
            first = known.first;
        }
    }

    fn known(&self, next: &Continuation) -> BTreeMap<LogSegment, Known> {
        let mut all: BTreeMap<LogSegment, Known> = BTreeMap::new();
        for (segment, uploaded) in &self.uploaded {
            let known = Known {
                epoch: uploaded.epoch,
                first: uploaded.first,
                longest: uploaded.last,
                end: Some(uploaded.last),
                copies: next.copies.clone(),
            };
            all.insert(*segment, known);
        }
        for (segment, held) in self.images.iter().flat_map(|image| &image.segments) {
            let known = all.entry(*segment).or_insert_with(|| Known {
                epoch: held.epoch,
                first: held.first,
                longest: before(held.first),
                end: None,
                copies: held.copies.clone(),
            });
            known.copies.clone_from(&held.copies);
            known.end = known.end.or(held.end);
            known.longest = known.longest.max(held.certain);
        }
        for known in all.values_mut() {
            known.longest = known.longest.min(known.end.unwrap_or(known.longest));
        }
        all
    }
}

fn before(first: Lsn) -> Lsn {
    Lsn(first.0.saturating_sub(1))
}

fn descriptor(known: &Known, state: SegmentState) -> SegmentDescriptor {
    SegmentDescriptor {
        epoch: known.epoch,
        first: known.first,
        legacy_timestamp: 0,
        state,
        copies: known.copies.clone(),
    }
}

/// Returns the position before the first entry that `view` covers.
#[must_use]
pub fn before_first(view: &LogView) -> Lsn {
    let first = view.segments.values().next();
    first.map_or(Lsn(0), SegmentDescriptor::before)
}

/// Returns all metadata keys of the log, with their encoded values.
#[must_use]
pub fn keys(log: ChannelId, view: &LogView) -> Vec<(String, bytes::Bytes)> {
    let segments = view.segments.iter().map(|(segment, descriptor)| {
        let key = crate::meta::segment_key(log, *segment);
        let value = descriptor.encode(&key);
        (key, value)
    });
    let head = view.head.iter().map(|head| {
        let key = crate::meta::head_key(log);
        let value = head.encode(&key);
        (key, value)
    });
    segments.chain(head).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{image::SegmentImage, testing::three_copies};

    /// Segments as (number, first, last, end).
    fn image(segments: &[(u64, u64, u64, Option<u64>)]) -> LogImage {
        let segments = segments.iter().map(|(segment, first, last, end)| {
            let held = SegmentImage {
                epoch: Epoch(3),
                first: Lsn(*first),
                certain: Lsn(*last),
                possible: Lsn(*last),
                committed: Lsn(*last),
                end: end.map(Lsn),
                copies: three_copies(),
            };
            (LogSegment(*segment), held)
        });
        LogImage {
            promise: Epoch(3),
            segments: segments.collect(),
            trimmed: LogSegment(0),
        }
    }

    fn next() -> Continuation {
        Continuation {
            epoch: Epoch(9),
            covered: Lsn(8),
            copies: three_copies(),
        }
    }

    /// Checks the segments of the metadata: number, first entry, and end.
    #[track_caller]
    fn check(images: &[LogImage], expect: &[(LogSegment, u64, Option<u64>)]) {
        let remains = Remains {
            images: images.iter().collect(),
            uploaded: BTreeMap::new(),
        };
        let view = remains.view(&next());
        let found = view.segments.iter();
        let found: Vec<_> = found
            .map(|(segment, d)| (*segment, d.first.0, d.end().map(|end| end.0)))
            .collect();
        assert_eq!(found, expect);
        let (last, open) = view.last().unwrap();
        assert_eq!(Some(&last), view.segments.keys().next_back());
        assert_eq!(open.state, SegmentState::Open);
        assert_eq!(before_first(&view).0 + 1, expect[0].1);
        let keys = keys(ChannelId(1), &view);
        let records = keys.iter().map(|(key, value)| (&**key, value));
        assert_eq!(LogView::read(ChannelId(1), records).unwrap(), view);
    }

    const fn segment(number: u64) -> LogSegment {
        LogSegment(number)
    }

    #[test]
    fn the_segment_with_the_longest_tail_is_recovered() {
        let begun = segment_number(Epoch(9), 0);
        // One disk was told the end of segment 1, the other has more of segment 2.
        let images = [
            image(&[(1, 1, 10, Some(10)), (2, 11, 14, None)]),
            image(&[(1, 1, 10, None), (2, 11, 17, None)]),
        ];
        check(
            &images,
            &[(segment(1), 1, Some(10)), (segment(2), 11, None)],
        );
        // The writer had abandoned the roll to segment 2.
        let images = [image(&[(1, 1, 30, None), (2, 11, 14, None)])];
        check(&images, &[(segment(1), 1, None)]);
        let images = [image(&[
            (1, 1, 30, None),
            (2, 11, 14, None),
            (3, 31, 40, None),
        ])];
        check(
            &images,
            &[(segment(1), 1, Some(30)), (segment(3), 31, None)],
        );
        // Nothing was written after the last end.
        let images = [image(&[(1, 5, 10, Some(10))])];
        check(&images, &[(segment(1), 5, Some(10)), (begun, 11, None)]);
        check(&[], &[(begun, 9, None)]);
        // The disks are older than the objects.
        let far = 8 + LOST_POSITIONS;
        let images = [image(&[(1, 5, 7, None)])];
        check(&images, &[(segment(1), 5, Some(7)), (begun, far, None)]);
    }

    /// Like [`image`], with the segments of a later writer.
    fn later_image(segments: &[(u64, u64, u64, Option<u64>)]) -> LogImage {
        let mut image = image(segments);
        for held in image.segments.values_mut() {
            held.epoch = Epoch(4);
        }
        image
    }

    fn uploaded(epoch: u64, first: u64, last: u64, is_rebuilt: bool) -> UploadedSegment {
        UploadedSegment {
            epoch: Epoch(epoch),
            first: Lsn(first),
            last: Lsn(last),
            manifest: ManifestRef {
                key: "m".into(),
                bytes: 1,
                checksum: 2,
            },
            is_rebuilt,
        }
    }

    #[test]
    fn a_replaced_writer_loses_to_its_successor_although_its_tail_is_longer() {
        // The first writer was cut off while it rolled to segment 2.
        let replaced = image(&[(1, 1, 10, None), (2, 11, 19, None)]);
        for successors_last in [10, 11] {
            let successor = later_image(&[(3, 11, successors_last, None)]);
            check(
                &[replaced.clone(), successor],
                &[(segment(1), 1, Some(10)), (segment(3), 11, None)],
            );
        }
    }

    #[test]
    fn an_upload_replaces_the_tail_of_an_earlier_epoch_only_if_a_writer_wrote_it() {
        let held = image(&[(1, 1, 10, None), (2, 11, 19, None)]);
        for (is_rebuilt, last) in [(false, 12), (true, 19)] {
            let remains = Remains {
                images: vec![&held],
                uploaded: BTreeMap::from([(segment(3), uploaded(4, 11, 12, is_rebuilt))]),
            };
            assert_eq!(remains.last(&next()), Some(Lsn(last)));
        }
    }

    #[test]
    fn segments_that_only_object_storage_has_are_found() {
        let uploaded = uploaded(2, 1, 4, false);
        let held = image(&[(2, 5, 9, None)]);
        let remains = Remains {
            images: vec![&held],
            uploaded: BTreeMap::from([(LogSegment(1), uploaded)]),
        };
        let view = remains.view(&next());
        assert_eq!(view.segments.len(), 2);
        assert_eq!(view.segments[&LogSegment(1)].stored_end(), Some(Lsn(4)));
        assert_eq!(remains.epoch(), Epoch(3));
    }
}
