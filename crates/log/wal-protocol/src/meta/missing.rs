//! Finds facts that a log-node has recorded but the metadata lacks. Any such fact shows that the
//! metadata went back in time.
//!
//! Epochs and ends are recorded in the metadata before log-nodes hear of them, so a disk is never
//! ahead of it.

use std::fmt;

use holdfast_types::{Epoch, LogSegment};

use super::{LogView, SegmentState};
use crate::image::LogImage;

/// A fact on a log-node's disk that the metadata must once have had, and now lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingRecord {
    /// This epoch was claimed.
    Epoch(Epoch),
    /// This segment was sealed.
    End(LogSegment),
}

impl fmt::Display for MissingRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Epoch(epoch) => write!(f, "epoch {epoch}"),
            Self::End(segment) => write!(f, "the end of segment {segment}"),
        }
    }
}

/// Something that the disk has on record for a log and the metadata does not. `view` must have been
/// read after `held`.
#[must_use]
pub fn missing_from_metadata(view: Option<&LogView>, held: &LogImage) -> Option<MissingRecord> {
    let head = view.and_then(|view| view.head.as_ref());
    let (epoch, last) = head.map_or_else(Default::default, |head| (head.epoch, head.segment));
    if held.promise > epoch {
        return Some(MissingRecord::Epoch(held.promise));
    }
    let mut ended = held.segments.iter().filter(|(_, held)| held.end.is_some());
    let is_open = |segment: &LogSegment| {
        let descriptor = view.and_then(|view| view.segments.get(segment));
        descriptor.is_some_and(|descriptor| descriptor.state == SegmentState::Open)
    };
    let lacking = ended.find(|(segment, _)| **segment > last || is_open(segment));
    lacking.map(|(segment, _)| MissingRecord::End(*segment))
}

#[cfg(test)]
mod tests {
    use holdfast_types::Lsn;

    use super::*;
    use crate::{
        image::SegmentImage,
        testing::{head, segment, three_copies},
    };

    #[test]
    fn a_disk_is_ahead_of_metadata_that_went_back() {
        let view = |epoch: u64, last: u64, state: SegmentState| {
            let mut view = LogView {
                head: Some(head(last)),
                ..LogView::default()
            };
            view.head.as_mut().unwrap().epoch = Epoch(epoch);
            let descriptor = segment(1, state, three_copies());
            view.segments.insert(LogSegment(last), descriptor);
            view
        };
        let mut held = LogImage {
            promise: Epoch(3),
            ..LogImage::default()
        };
        let open = SegmentState::Open;
        assert_eq!(
            missing_from_metadata(Some(&view(3, 5, open.clone())), &held),
            None
        );
        assert_eq!(
            missing_from_metadata(Some(&view(9, 5, open.clone())), &held),
            None
        );
        let lacking = Some(MissingRecord::Epoch(Epoch(3)));
        assert_eq!(
            missing_from_metadata(Some(&view(2, 5, open.clone())), &held),
            lacking
        );
        assert_eq!(missing_from_metadata(None, &held), lacking);

        let image = SegmentImage {
            epoch: Epoch(3),
            first: Lsn(1),
            certain: Lsn(4),
            possible: Lsn(4),
            committed: Lsn(4),
            end: None,
            copies: three_copies(),
        };
        held.segments.insert(LogSegment(5), image);
        assert_eq!(
            missing_from_metadata(Some(&view(3, 5, open.clone())), &held),
            None
        );
        // A writer is rolling to this segment. The roll may still fail.
        assert_eq!(
            missing_from_metadata(Some(&view(3, 4, open.clone())), &held),
            None
        );
        held.segments.get_mut(&LogSegment(5)).unwrap().end = Some(Lsn(4));
        let lacking = Some(MissingRecord::End(LogSegment(5)));
        assert_eq!(
            missing_from_metadata(Some(&view(3, 5, open.clone())), &held),
            lacking
        );
        assert_eq!(
            missing_from_metadata(Some(&view(3, 4, open)), &held),
            lacking
        );
        let sealed = SegmentState::Sealed { end: Lsn(4) };
        assert_eq!(
            missing_from_metadata(Some(&view(3, 5, sealed)), &held),
            None
        );
    }
}
