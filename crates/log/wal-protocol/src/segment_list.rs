//! Moves the descriptors of old segments out of the metadata store: an object in object storage
//! lists them, and one key names that object. This limits a log's keys, however long its history
//! is.

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_types::{ChannelId, LogSegment, Lsn};

use crate::{
    codec::{BadRecord, RecordReader, RecordWriter},
    gap,
    meta::{
        LogView, ManifestRef, MetaTxn, SEGMENT_KEYS_MAX, SegmentDescriptor, SegmentListRef,
        TXN_SEGMENTS_MAX, segment_key, segment_list_key,
    },
};

const VERSION: u8 = 1;
/// Maximum length of one segment's record.
const RECORD_BYTES_MAX: usize = 64 << 10;

/// Segments in object storage, oldest first. There is a gap between their entries only where some
/// were lost for good.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentList {
    /// Descriptors by segment.
    pub segments: BTreeMap<LogSegment, SegmentDescriptor>,
}

impl SegmentList {
    /// Encodes the list for the object at `key`.
    #[must_use]
    pub fn encode(&self, log: ChannelId, key: &str) -> Bytes {
        let mut w = RecordWriter::new(VERSION);
        w.u32(log.0);
        w.u32(u32::try_from(self.segments.len()).expect("a log has fewer segments than LSNs"));
        for (segment, descriptor) in &self.segments {
            w.u64(segment.0);
            w.record(&descriptor.encode(&segment_key(log, *segment)));
        }
        w.finish(key)
    }

    /// Decodes what [`Self::encode`] returned.
    ///
    /// # Errors
    /// [`BadRecord`], also if a segment is not in object storage or does not follow the previous
    /// one.
    pub fn decode(log: ChannelId, key: &str, bytes: &[u8]) -> Result<Self, BadRecord> {
        let mut r = RecordReader::open(key, bytes, VERSION)?;
        let of = r.u32()?;
        if of != log.0 {
            return Err(r.bad(format!("the list belongs to log {of}, not to log {log}")));
        }
        let mut segments = BTreeMap::new();
        let mut before: Option<(LogSegment, Lsn)> = None;
        for _ in 0..r.u32()? {
            let segment = LogSegment(r.u64()?);
            let record = r.record(RECORD_BYTES_MAX)?;
            let descriptor = SegmentDescriptor::decode(&segment_key(log, segment), record)?;
            let Some(end) = descriptor.stored_end() else {
                return Err(r.bad(format!("segment {segment} is not in object storage")));
            };
            let follows =
                before.is_none_or(|(s, end)| s < segment && gap::may_follow(end, descriptor.first));
            if !follows {
                return Err(r.bad(format!(
                    "segment {segment} does not follow the previous one"
                )));
            }
            before = Some((segment, end));
            segments.insert(segment, descriptor);
        }
        r.end()?;
        Ok(Self { segments })
    }

    /// The segment that holds the entry at `lsn`.
    #[must_use]
    pub fn segment_of(&self, lsn: Lsn) -> Option<(LogSegment, &SegmentDescriptor)> {
        let holds = |d: &SegmentDescriptor| d.first <= lsn && d.end().is_some_and(|end| lsn <= end);
        self.segments
            .iter()
            .rev()
            .find(|(_, descriptor)| holds(descriptor))
            .map(|(segment, descriptor)| (*segment, descriptor))
    }

    /// The metadata record for this list, stored as the object that `manifest` names. `None` if the
    /// list is empty.
    #[must_use]
    pub fn reference(&self, manifest: ManifestRef) -> Option<SegmentListRef> {
        let (through, last) = self.segments.last_key_value()?;
        Some(SegmentListRef {
            through: *through,
            end: last.end()?,
            manifest,
        })
    }
}

/// Whether segments should move to the list: more segments of object storage have keys of their own
/// than the limit allows. A quarter of them moves at a time, so that the list is not rewritten for
/// each segment.
#[must_use]
pub fn is_due(view: &LogView) -> bool {
    stored(view).count() > SEGMENT_KEYS_MAX
}

/// The oldest segments, as far as they are in object storage.
fn stored(view: &LogView) -> impl Iterator<Item = (&LogSegment, &SegmentDescriptor)> {
    let segments = view.segments.iter();
    segments.take_while(|(_, descriptor)| descriptor.is_settled())
}

/// Returns `list` extended by the next segments; [`crate::meta::move_to_list`] then makes it the
/// log's list. `None` if no segment has to move yet, or if `list` is not the list that the view
/// names. If the view names none, `list` must be empty.
#[must_use]
pub fn extend(view: &LogView, list: &SegmentList) -> Option<SegmentList> {
    let last = list.segments.last_key_value().map(|(segment, _)| *segment);
    if !is_due(view) || last != view.list_ref.as_ref().map(|list_ref| list_ref.through) {
        return None;
    }
    let mut longer = list.clone();
    let more = (stored(view).count() - SEGMENT_KEYS_MAX * 3 / 4).min(TXN_SEGMENTS_MAX);
    longer
        .segments
        .extend(stored(view).take(more).map(|(s, d)| (*s, d.clone())));
    Some(longer)
}

/// The list without the segments up to and including `through`. `None` if it contains none of them,
/// or if nothing would remain: then [`crate::meta::trim`] removes the whole list.
#[must_use]
pub fn shorten(list: &SegmentList, through: LogSegment) -> Option<SegmentList> {
    let mut shorter = list.clone();
    shorter.segments = shorter.segments.split_off(&LogSegment(through.0 + 1));
    let fewer = shorter.segments.len() < list.segments.len();
    (fewer && !shorter.segments.is_empty()).then_some(shorter)
}

/// The transaction that records a list made by [`shorten`]. `None` if the new list does not end
/// where the old one does.
#[must_use]
pub fn replace(log: ChannelId, old: &SegmentListRef, new: &SegmentListRef) -> Option<MetaTxn> {
    if (old.through, old.end) != (new.through, new.end) {
        return None;
    }
    let key = segment_list_key(log);
    let before = old.encode(&key);
    let after = new.encode(&key);
    Some(MetaTxn {
        compares: vec![(key.clone(), Some(before))],
        puts: vec![(key, after)],
        ..MetaTxn::default()
    })
}

#[cfg(test)]
mod tests;
