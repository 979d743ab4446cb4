//! The transactions: which values must be unchanged, and what replaces them.

use bytes::Bytes;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn};

use super::{
    LogHead, LogView, ManifestRef, Phase, SegmentDescriptor, SegmentListRef, SegmentState,
    head_key, segment_key, segment_list_key,
};
use crate::{copies::Copies, messages::ProcessId};

/// Maximum number of segments that one transaction removes. Metadata stores limit the size of a
/// transaction.
pub const TXN_SEGMENTS_MAX: usize = 48;

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnOutcome {
    /// The transaction's changes were made.
    Applied,
    /// A comparison failed. Nothing was changed.
    Refused,
    /// The transaction may have been applied, or may still be. Read the metadata again before
    /// deciding anything.
    Unknown,
}

/// Changes that are made all together, and only if every compared key still has its expected value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaTxn {
    /// Keys and their expected values; `None` if the key must not exist.
    pub compares: Vec<(String, Option<Bytes>)>,
    /// Keys and their new values.
    pub puts: Vec<(String, Bytes)>,
    /// Keys to delete.
    pub deletes: Vec<String>,
}

impl MetaTxn {
    fn head(mut self, log: ChannelId, old: Option<&LogHead>, new: &LogHead) -> Self {
        let key = head_key(log);
        self.compares
            .push((key.clone(), old.map(|old| old.encode(&key))));
        let bytes = new.encode(&key);
        self.puts.push((key, bytes));
        self
    }

    fn segment(
        mut self,
        log: ChannelId,
        segment: LogSegment,
        old: Option<&SegmentDescriptor>,
        new: &SegmentDescriptor,
    ) -> Self {
        let key = segment_key(log, segment);
        self.compares
            .push((key.clone(), old.map(|old| old.encode(&key))));
        let bytes = new.encode(&key);
        self.puts.push((key, bytes));
        self
    }
}

/// Claims `epoch`, which is above all earlier ones, for a log. Only the process whose claim succeeds
/// may determine the end of the log's last segment.
#[must_use]
pub fn claim(log: ChannelId, view: &LogView, owner: ProcessId, epoch: Epoch) -> (LogHead, MetaTxn) {
    let old = view.head.as_ref();
    let head = LogHead {
        epoch,
        owner,
        phase: Phase::Recovering,
        segment: old.map_or(LogSegment(0), |h| h.segment),
    };
    let txn = MetaTxn::default().head(log, old, &head);
    (head, txn)
}

/// A segment to open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewSegment {
    /// The segment's number.
    pub segment: LogSegment,
    /// LSN of the segment's first entry.
    pub first: Lsn,
    /// The segment's holders.
    pub copies: Copies,
}

impl NewSegment {
    /// Returns the descriptor of the new segment, written by `epoch`.
    #[must_use]
    pub fn descriptor(&self, epoch: Epoch) -> SegmentDescriptor {
        SegmentDescriptor {
            epoch,
            first: self.first,
            legacy_timestamp: 0,
            state: SegmentState::Open,
            copies: self.copies.clone(),
        }
    }
}

/// A segment to seal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentToSeal {
    /// The open segment's descriptor, as it was read from the metadata.
    pub open: SegmentDescriptor,
    /// LSN of the segment's last entry.
    pub end: Lsn,
    /// The segment's holders once it is sealed. They differ from the present ones if a recovery had
    /// to replace a lost holder.
    pub copies: Copies,
}

/// Seals a log's last segment, if it has one, and opens the next. This is the one decision of a
/// recovery and of a roll. In a recovery, `head` is still recovering, and the segment to seal has
/// been repaired. In a roll, `head` is open, and every entry beyond the end that may have been
/// acknowledged is in the new segment too.
#[must_use]
pub fn seal_and_open(
    log: ChannelId,
    head: &LogHead,
    to_seal: Option<&SegmentToSeal>,
    new: &NewSegment,
) -> (LogHead, MetaTxn) {
    let next = LogHead {
        phase: Phase::Open,
        segment: new.segment,
        ..head.clone()
    };
    let mut txn = MetaTxn::default().head(log, Some(head), &next);
    if let Some(SegmentToSeal { open, end, copies }) = to_seal {
        let sealed = SegmentDescriptor {
            state: SegmentState::Sealed { end: *end },
            copies: copies.clone(),
            ..open.clone()
        };
        txn = txn.segment(log, head.segment, Some(open), &sealed);
    }
    txn = txn.segment(log, new.segment, None, &new.descriptor(head.epoch));
    (next, txn)
}

/// Records that object storage has all of a sealed segment. `None` if the segment is not sealed.
#[must_use]
pub fn mark_tiered(
    log: ChannelId,
    segment: LogSegment,
    sealed: &SegmentDescriptor,
    manifest: ManifestRef,
) -> Option<(SegmentDescriptor, MetaTxn)> {
    let SegmentState::Sealed { end } = sealed.state else {
        return None;
    };
    let new = SegmentDescriptor {
        state: SegmentState::Tiered { end, manifest },
        ..sealed.clone()
    };
    let txn = MetaTxn::default().segment(log, segment, Some(sealed), &new);
    Some((new, txn))
}

/// Records new holders for a sealed segment: lost ones are replaced by others that have the whole
/// segment. `None` if the segment is open, or would have fewer copies than an acknowledgement
/// requires.
#[must_use]
pub fn replace_copies(
    log: ChannelId,
    segment: LogSegment,
    sealed: &SegmentDescriptor,
    copies: Copies,
) -> Option<(SegmentDescriptor, MetaTxn)> {
    if sealed.state == SegmentState::Open || !copies.suffice(0..copies.holders.len()) {
        return None;
    }
    let new = SegmentDescriptor {
        copies,
        ..sealed.clone()
    };
    let txn = MetaTxn::default().segment(log, segment, Some(sealed), &new);
    Some((new, txn))
}

/// Replaces the keys of the oldest segments, up to and including `list_ref.through`, with the list
/// that `list_ref` names. `None` if one of them is not in object storage, the list would become
/// shorter, or there are more than [`TXN_SEGMENTS_MAX`].
#[must_use]
pub fn move_to_list(log: ChannelId, view: &LogView, list_ref: &SegmentListRef) -> Option<MetaTxn> {
    let key = segment_list_key(log);
    let old = view.list_ref.as_ref();
    if old.is_some_and(|old| old.through >= list_ref.through) {
        return None;
    }
    let mut txn = MetaTxn {
        compares: vec![(key.clone(), old.map(|old| old.encode(&key)))],
        ..MetaTxn::default()
    };
    if view.segments.range(..=list_ref.through).count() > TXN_SEGMENTS_MAX {
        return None;
    }
    for (segment, descriptor) in view.segments.range(..=list_ref.through) {
        descriptor.stored_end()?;
        let at = segment_key(log, *segment);
        txn.compares
            .push((at.clone(), Some(descriptor.encode(&at))));
        txn.deletes.push(at);
    }
    let bytes = list_ref.encode(&key);
    txn.puts.push((key, bytes));
    Some(txn)
}

/// Forgets sealed segments up to and including `through`, but at most the oldest
/// [`TXN_SEGMENTS_MAX`]; repeat it for more. `None` if one of them is open, or there is nothing to
/// forget.
#[must_use]
pub fn trim(log: ChannelId, view: &LogView, through: LogSegment) -> Option<MetaTxn> {
    let mut txn = MetaTxn::default();
    for (segment, descriptor) in view.segments.range(..=through).take(TXN_SEGMENTS_MAX) {
        descriptor.end()?;
        let key = segment_key(log, *segment);
        txn.compares
            .push((key.clone(), Some(descriptor.encode(&key))));
        txn.deletes.push(key);
    }
    if let Some(list_ref) = view.list_ref.as_ref().filter(|f| f.through <= through) {
        let key = segment_list_key(log);
        txn.compares
            .push((key.clone(), Some(list_ref.encode(&key))));
        txn.deletes.push(key);
    }
    (!txn.deletes.is_empty()).then_some(txn)
}
