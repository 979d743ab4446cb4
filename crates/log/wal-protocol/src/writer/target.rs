//! A segment that is being written: what each of its holders has, and what enough of them have.

use std::time::Duration;

use holdfast_types::{LogSegment, Lsn};

use crate::{
    copies::Copies,
    rules::{Rule, kept},
};

/// A segment that a writer writes.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) segment: LogSegment,
    pub(super) first: Lsn,
    pub(super) copies: Copies,
    pub(super) peers: Vec<HolderState>,
    pub(super) since: Duration,
    pub(super) bytes: u64,
}

/// The state of one holder, as the writer sees it.
#[derive(Clone, Debug)]
pub(super) struct HolderState {
    /// Whether the holder has answered for this segment.
    pub(super) opened: bool,
    /// The holder has all entries up to this LSN on disk.
    pub(super) durable: Lsn,
    /// Everything up to here was sent, and does not have to be sent again.
    pub(super) sent: Lsn,
    /// Bytes that may be in flight to the holder.
    pub(super) credits: u64,
    /// When the holder last made progress, or had nothing to do.
    pub(super) progress: Duration,
    /// When something was last sent to the holder.
    pub(super) sent_at: Duration,
    /// When the holder was asked to open the segment, in a message without entries.
    pub(super) open_asked: Option<Duration>,
    /// When the holder last answered.
    pub(super) last_heard: Duration,
    /// Nothing is sent to the holder before this time.
    pub(super) paused_until: Duration,
    /// Whether the holder cannot be used for this segment any more.
    pub(super) excluded: bool,
    /// Whether the holder's disk is full.
    pub(super) full: bool,
    /// Whether the writer has stopped keeping the entries that the holder lacks, because the holder
    /// was unavailable or slow for too long. It may still hold the next segment.
    pub(super) left_behind: bool,
    /// Whether the holder answers again after a silence, or has free space again.
    pub(super) has_returned: bool,
    /// Whether the holder may have lost entries, so that its acknowledgements do not count any
    /// more.
    lost: bool,
    /// The LSN after which the holder reported the gap that caused the last resend.
    resent_after: Option<Lsn>,
    /// The highest heartbeat nonce with which the holder confirmed the epoch.
    pub(super) confirmed: u64,
}

impl HolderState {
    /// Records an answer of the holder. Returns whether the holder was left behind and is back
    /// after a silence longer than `absence`.
    pub(super) fn on_reply(&mut self, now: Duration, absence: Duration) -> bool {
        let returns = self.left_behind && now.saturating_sub(self.last_heard) > absence;
        self.has_returned |= returns;
        self.last_heard = now;
        returns
    }

    /// Records how many bytes may be in flight to the holder: 0 while its disk is full.
    pub(super) fn on_credits(&mut self, credits: u64) {
        if self.full {
            self.has_returned = credits > 0;
        }
    }

    /// Records that the holder's disk lacks entries that it acknowledged.
    pub(super) fn mark_lost(&mut self) {
        self.excluded = true;
        self.lost = true;
    }

    /// Rewinds the send position, so that all unacknowledged entries are sent again.
    pub(super) fn rewind(&mut self) {
        self.sent = self.durable;
        self.resent_after = None;
    }

    /// Resends everything after `len`, because something was lost there. Each later message in
    /// flight reports the same gap, and only the first report counts.
    pub(super) fn resend_after_gap(&mut self, len: Lsn) {
        let from = self.durable.max(len);
        if self.resent_after.replace(from) != Some(from) {
            self.sent = from;
        }
    }
}

impl Target {
    pub(super) fn new(segment: LogSegment, first: Lsn, copies: Copies, now: Duration) -> Self {
        let before = Lsn(first.0 - 1);
        let peer = HolderState {
            opened: false,
            durable: before,
            sent: before,
            credits: u64::MAX,
            progress: now,
            sent_at: now,
            open_asked: None,
            last_heard: now,
            paused_until: Duration::ZERO,
            excluded: false,
            full: false,
            left_behind: false,
            has_returned: false,
            lost: false,
            resent_after: None,
            confirmed: 0,
        };
        Self {
            segment,
            first,
            peers: vec![peer; copies.holders.len()],
            copies,
            since: now,
            bytes: 0,
        }
    }

    fn suffice(&self, which: impl IntoIterator<Item = usize>) -> bool {
        let mut quorum = self.copies.quorum;
        let mut zones = self.copies.zones;
        if !kept(Rule::AckCopies) {
            quorum = 1;
            zones = 1;
        }
        if !kept(Rule::AckSpansZones) {
            zones = 1;
        }
        let held = self.copies.count(which);
        held.0 >= quorum && held.1 >= zones
    }

    /// The last entry that enough holders have on disk, if it is `from` or later. Also `None` until
    /// enough holders have opened the segment.
    pub(super) fn committed(&self, from: Lsn) -> Option<Lsn> {
        let holds = |peer: &HolderState, end: Lsn| peer.opened && !peer.lost && peer.durable >= end;
        let ends = self.peers.iter().map(|p| p.durable);
        let held = ends.filter(|end| *end >= from).filter(|&end| {
            self.suffice((0..self.peers.len()).filter(|&i| holds(&self.peers[i], end)))
        });
        held.max()
    }

    /// Whether enough holders have confirmed the epoch in this heartbeat or a later one.
    pub(super) fn confirmed(&self, nonce: u64) -> bool {
        let confirms = |peer: &HolderState| !peer.lost && peer.confirmed >= nonce;
        self.copies
            .suffice((0..self.peers.len()).filter(|&i| confirms(&self.peers[i])))
    }

    /// Whether enough holders can continue.
    pub(super) fn can_commit(&self, slow: impl Fn(&HolderState) -> bool) -> bool {
        self.copies.suffice(
            (0..self.peers.len()).filter(|&i| !self.peers[i].excluded && !slow(&self.peers[i])),
        )
    }
}
