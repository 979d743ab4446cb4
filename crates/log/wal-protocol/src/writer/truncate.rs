//! Truncates entries that log-nodes do not accept: all uncommitted ones if there is no free space,
//! or one that is refused permanently and all after it.
//!
//! Such entries may be on some disk already, where a recovery would find them. So the transaction
//! of a roll seals the segment before them; then they are certainly not in the log. The next
//! segment has the same holders, which are not asked to open it first, because none of them could.
//! Once they have free space again, or there are other nodes, the writer rolls to a segment that
//! can be opened, and accepts appends again.

use std::time::Duration;

use super::{
    AppendOutcome, AppendRejected, WriterAction,
    machine::Writer,
    roll::Roll,
    target::{HolderState, Target},
};
use crate::meta::segment_number;

impl Writer {
    /// Checks whether lack of free space is the only reason why nothing can be committed, and for
    /// how long this has been so.
    pub(super) fn tick_free_space(&mut self, now: Duration, actions: &mut Vec<WriterAction>) {
        let current = &self.current;
        let suffice = |usable: &dyn Fn(&HolderState) -> bool| {
            let which = (0..current.peers.len()).filter(|&i| usable(&current.peers[i]));
            current.copies.suffice(which)
        };
        let works = |peer: &HolderState| !self.is_slow(peer, now);
        let lacks_space = !suffice(&works) && suffice(&|peer| peer.full || works(peer));
        if !lacks_space {
            self.full_since = None;
            self.refuses_appends = false;
            return;
        }
        let since = *self.full_since.get_or_insert(now);
        self.refuses_appends = now.saturating_sub(since) >= self.options.full_after;
        let decided = self.roll.as_ref().is_none_or(|roll| !roll.is_undecided());
        if self.refuses_appends && decided && self.last > self.committed {
            self.truncate(now, actions);
        }
    }

    /// Truncates the log before an entry that a log-node refuses permanently, once all entries
    /// before it are committed.
    pub(super) fn truncate_refused(&mut self, now: Duration, actions: &mut Vec<WriterAction>) {
        let Some(refused_entry) = self.refused_entry else {
            return;
        };
        if refused_entry <= self.committed {
            // Enough other holders accepted the entry.
            self.refused_entry = None;
            return;
        }
        let decided = self.roll.as_ref().is_none_or(|roll| !roll.is_undecided());
        if decided && self.committed.next() == refused_entry {
            self.truncate(now, actions);
        }
    }

    /// Seals the segment after the last committed entry.
    fn truncate(&mut self, now: Duration, actions: &mut Vec<WriterAction>) {
        let segment = segment_number(self.head.epoch, self.attempts);
        self.attempts += 1;
        let copies = self.current.copies.clone();
        let mut target = Target::new(segment, self.committed.next(), copies, now);
        for (new, old) in target.peers.iter_mut().zip(&self.current.peers) {
            new.full = old.full;
            new.excluded = old.excluded;
        }
        self.last_roll = now;
        self.roll = Some(Roll::truncating(target, self.committed));
        self.send_roll(now, actions);
    }

    /// Rejects the uncommitted entries. The segment was sealed before them, so they are certainly
    /// not in the log.
    pub(super) fn finish_truncation(&mut self, actions: &mut Vec<WriterAction>) {
        let committed = self.committed;
        while self.buffer.back().is_some_and(|b| b.entry.lsn > committed) {
            self.buffer.pop_back();
        }
        self.last = committed;
        let refused_entry = self.refused_entry.take();
        for (lsn, token) in self.tokens.split_off(&committed.next()) {
            let why = match refused_entry {
                None => AppendRejected::Full,
                Some(refused_entry) if refused_entry == lsn => AppendRejected::TooLarge,
                Some(_) => AppendRejected::Busy,
            };
            let outcome = AppendOutcome::Rejected(why);
            actions.push(WriterAction::Done { token, outcome });
        }
    }
}
