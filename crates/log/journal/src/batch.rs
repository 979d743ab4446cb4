//! Arranges records in batches and encodes the batches.

use std::{collections::BTreeMap, ops};

use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal_protocol::{Entry, LogImage, NodeRecord};

use crate::{
    codec,
    format::{BATCH_HEADER_LEN, BLOCK, BatchHeader, Kind, Link, record_seed, span},
    index::{Range, SegmentKey},
};

/// Something to write as a record.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NewRecord<'a> {
    Node(&'a NodeRecord),
    Moved {
        key: SegmentKey,
        epoch_and_committed: (Epoch, Lsn),
        entry: &'a Entry,
    },
    Image {
        log: ChannelId,
        image: &'a LogImage,
    },
}

impl NewRecord<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Node(record) => codec::len(record),
            Self::Moved { entry, .. } => codec::ENTRY_LEN + entry.payload.len(),
            Self::Image { image, .. } => codec::image_len(image),
        }
    }

    fn put(&self, out: &mut Vec<u8>, seed: u32) {
        match self {
            Self::Node(record) => codec::put_node(out, seed, record),
            Self::Moved {
                key,
                epoch_and_committed,
                entry,
            } => codec::put_moved(out, seed, *key, *epoch_and_committed, entry),
            Self::Image { log, image } => codec::put_image(out, seed, *log, image),
        }
    }

    fn is_control(&self) -> bool {
        match self {
            Self::Node(record) => !record.is_entry(),
            Self::Moved { .. } | Self::Image { .. } => false,
        }
    }

    fn entry(&self) -> Option<(SegmentKey, Lsn)> {
        match self {
            Self::Node(NodeRecord::Append {
                log,
                segment,
                entry,
                ..
            }) => Some(((*log, *segment), entry.lsn)),
            Self::Moved { key, entry, .. } => Some((*key, entry.lsn)),
            Self::Node(_) | Self::Image { .. } => None,
        }
    }
}

/// Which records go into which batch.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) batches: Vec<PlannedBatch>,
    /// Bytes that all batches take in a file.
    pub(crate) span: u64,
}

/// One batch, and the batch after it that repeats its control records, if it has any.
#[derive(Debug)]
pub(crate) struct PlannedBatch {
    records: ops::Range<usize>,
    len: usize,
    control: Vec<usize>,
    control_len: usize,
}

impl Layout {
    /// Plans batches of about `batch_bytes_max` bytes. There is at least one batch, and each has at
    /// least one record if there are any. If less than half a batch would be left at the end, it
    /// goes into the last batch: a small write after large ones costs a disk access of its own.
    pub(crate) fn of(records: &[NewRecord<'_>], batch_bytes_max: usize) -> Self {
        let mut left: usize = records.iter().map(NewRecord::len).sum();
        let mut batches = Vec::new();
        let mut open = PlannedBatch {
            records: 0..0,
            len: 0,
            control: Vec::new(),
            control_len: 0,
        };
        for (at, record) in records.iter().enumerate() {
            let len = record.len();
            let is_full = !open.records.is_empty() && open.len + len > batch_bytes_max;
            if is_full && left > batch_bytes_max / 2 {
                let next = PlannedBatch {
                    records: at..at,
                    len: 0,
                    control: Vec::new(),
                    control_len: 0,
                };
                batches.push(std::mem::replace(&mut open, next));
            }
            open.records.end = at + 1;
            open.len += len;
            left -= len;
            if record.is_control() {
                open.control.push(at);
                open.control_len += len;
            }
        }
        batches.push(open);
        let span = batches.iter().map(PlannedBatch::span).sum();
        Self { batches, span }
    }

    /// Number of batches, not counting those that repeat control records.
    pub(crate) fn count(&self) -> u64 {
        self.batches.len() as u64
    }
}

impl PlannedBatch {
    /// Bytes that the batch takes in a file, including its repetition.
    pub(crate) fn span(&self) -> u64 {
        if self.control.is_empty() {
            span(self.len)
        } else {
            span(self.len) + span(self.control_len)
        }
    }
}

/// Where the next batch goes: offset, sequence number, and what it must say about the previous
/// batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchPosition {
    pub(crate) at: u64,
    pub(crate) seq: u64,
    pub(crate) link: Link,
}

/// What all batches of one write have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchContext {
    pub(crate) file: u64,
    pub(crate) seed: u32,
    pub(crate) generation: u64,
    /// All batches up to this sequence number are durable.
    pub(crate) durable: u64,
}

/// Appends the encoded batch to `out` and returns the position of the next one. Adds the locations
/// of its entries to `ranges`.
pub(crate) fn put(
    out: &mut Vec<u8>,
    records: &[NewRecord<'_>],
    planned: &PlannedBatch,
    kind: Kind,
    context: &BatchContext,
    mut position: BatchPosition,
    ranges: &mut Vec<(SegmentKey, Range)>,
) -> BatchPosition {
    let in_order = &records[planned.records.clone()];
    collect_ranges(in_order, position.at, context.file, ranges);
    let control = !planned.control.is_empty();
    position = put_one(out, in_order.iter(), kind, control, context, position);
    if control {
        let again = planned.control.iter().map(|&at| &records[at]);
        position = put_one(out, again, Kind::Repeat, false, context, position);
    }
    position
}

fn put_one<'a, 'b: 'a>(
    out: &mut Vec<u8>,
    records: impl Iterator<Item = &'a NewRecord<'b>>,
    kind: Kind,
    control: bool,
    context: &BatchContext,
    position: BatchPosition,
) -> BatchPosition {
    let begin = out.len();
    out.resize(begin + BATCH_HEADER_LEN, 0);
    let seed = record_seed(context.seed, position.seq);
    let mut count = 0;
    for record in records {
        record.put(out, seed);
        count += 1;
    }
    let payload = &out[begin + BATCH_HEADER_LEN..];
    let header = BatchHeader {
        kind,
        seq: position.seq,
        durable: context.durable,
        generation: context.generation,
        previous: position.link,
        payload_crc: crc32c::crc32c(payload),
        len: u32::try_from(payload.len()).expect("batches are far smaller than 4 GiB"),
        records: count,
        control,
    };
    let bytes = header.encode(context.seed, position.at);
    out[begin..begin + BATCH_HEADER_LEN].copy_from_slice(&bytes);
    // Filling the last block with zeros removes all bytes of the file's earlier use.
    let end = begin + usize::try_from(header.span()).expect("the batch is in memory");
    out.resize(end, 0);
    let crc = crate::format::u32_at(&bytes, 4);
    BatchPosition {
        at: position.at + header.span(),
        seq: position.seq + 1,
        link: header.link(crc),
    }
}

/// Encodes a batch that repeats the control records among `records`. Returns it with the position
/// of the next batch.
pub(crate) fn repetition(
    records: &[NodeRecord],
    context: &BatchContext,
    position: BatchPosition,
) -> (Vec<u8>, BatchPosition) {
    let records = records.iter().map(NewRecord::Node);
    let control: Vec<_> = records.filter(NewRecord::is_control).collect();
    let mut out = Vec::new();
    let next = put_one(
        &mut out,
        control.iter(),
        Kind::Repeat,
        false,
        context,
        position,
    );
    (out, next)
}

/// Encodes a mark: an empty batch that says that all earlier batches are durable.
pub(crate) fn mark(context: &BatchContext, position: &BatchPosition) -> Vec<u8> {
    let header = BatchHeader {
        kind: Kind::Mark,
        seq: position.seq,
        durable: position.seq - 1,
        generation: context.generation,
        previous: position.link,
        payload_crc: 0,
        len: 0,
        records: 0,
        control: false,
    };
    let mut bytes = header.encode(context.seed, position.at).to_vec();
    bytes.resize(BLOCK as usize, 0);
    bytes
}

fn collect_ranges(
    records: &[NewRecord<'_>],
    at: u64,
    file: u64,
    ranges: &mut Vec<(SegmentKey, Range)>,
) {
    let mut builder = RangeCollector::new(at, file);
    for (key, lsn) in records.iter().filter_map(NewRecord::entry) {
        builder.add(key, lsn);
    }
    builder.finish(ranges);
}

/// Collects the locations of the entries in one batch.
#[derive(Debug)]
pub(crate) struct RangeCollector {
    block: u32,
    file: u64,
    open: BTreeMap<SegmentKey, Range>,
    done: Vec<(SegmentKey, Range)>,
}

impl RangeCollector {
    /// Creates a collector for the batch at offset `at` of a file.
    pub(crate) fn new(at: u64, file: u64) -> Self {
        Self {
            block: u32::try_from(at / BLOCK).expect("files are far smaller than 16 TiB"),
            file,
            open: BTreeMap::new(),
            done: Vec::new(),
        }
    }

    /// Adds the next entry.
    pub(crate) fn add(&mut self, key: SegmentKey, lsn: Lsn) {
        match self.open.get_mut(&key) {
            Some(range) if range.last().next() == lsn => range.count += 1,
            _ => {
                let range = Range {
                    first: lsn,
                    count: 1,
                    block: self.block,
                    file: self.file,
                };
                self.done
                    .extend(self.open.insert(key, range).map(|r| (key, r)));
            }
        }
    }

    /// Appends all locations to `ranges`.
    pub(crate) fn finish(self, ranges: &mut Vec<(SegmentKey, Range)>) {
        ranges.extend(self.done);
        ranges.extend(self.open);
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::LogSegment;

    use super::*;

    /// Checks how many records each batch gets if five records fill one.
    #[track_caller]
    fn check(records: usize, expect: &[usize]) {
        let entry = Entry::new(ChannelId(1), Lsn(1), vec![7; 100].into());
        let record = NewRecord::Moved {
            key: (ChannelId(1), LogSegment(1)),
            epoch_and_committed: (Epoch(1), Lsn(0)),
            entry: &entry,
        };
        let layout = Layout::of(&vec![record; records], 5 * record.len());
        let counts: Vec<usize> = layout.batches.iter().map(|b| b.records.len()).collect();
        assert_eq!(counts, expect, "{records}");
    }

    #[test]
    fn a_short_rest_joins_the_previous_batch() {
        check(0, &[0]);
        check(5, &[5]);
        check(7, &[7]);
        check(8, &[5, 3]);
        check(12, &[5, 7]);
        check(13, &[5, 5, 3]);
    }
}
