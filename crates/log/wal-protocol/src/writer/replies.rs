//! How a writer handles the answers of log-nodes.

use std::{sync::Arc, time::Duration};

use holdfast_types::{Epoch, LogSegment};

use super::{WriterAction, machine::Writer, roll::Roll};
use crate::{
    copies::StorageId,
    messages::{Answer, Reject, Reply},
};

impl Writer {
    pub(super) fn reply(
        &mut self,
        from: &Arc<str>,
        reply: Reply,
        now: Duration,
        actions: &mut Vec<WriterAction>,
    ) {
        let Reply {
            storage,
            credits,
            answer,
        } = reply;
        let epoch = self.head.epoch;
        let absence = self.options.resend_after;
        match answer {
            Answer::Durable {
                log,
                segment,
                epoch: served,
                lsn,
            } if log == self.options.log && served == epoch => {
                let last = self.last;
                let Some(peer) = self.peer(segment, from, storage) else {
                    return;
                };
                let is_back = peer.on_reply(now, absence);
                peer.credits = credits;
                peer.opened = true;
                if lsn > peer.durable && lsn <= last {
                    peer.durable = lsn;
                    peer.sent = peer.sent.max(lsn);
                    peer.progress = now;
                }
                self.has_returned_disk |= is_back;
            }
            Answer::Heartbeat { nonce, at } => {
                self.has_returned_disk |= self.avoided.on_reply(storage, credits, now, absence);
                let log = self.options.log;
                for one in at.iter().filter(|at| at.log == log && at.epoch == epoch) {
                    if one.promise > epoch {
                        return self.step_down(one.promise, actions);
                    }
                    if one.confirmed {
                        self.confirmed_by(from, (storage, credits), nonce, now);
                    }
                }
            }
            Answer::Rejected {
                log,
                segment,
                epoch: asked,
                why,
            } if log == self.options.log && asked == epoch => {
                self.rejected(from, storage, segment, why, now, actions);
            }
            _ => {}
        }
    }

    /// Records that a disk has confirmed the epoch in heartbeat `nonce`.
    fn confirmed_by(
        &mut self,
        from: &Arc<str>,
        (storage, credits): (StorageId, u64),
        nonce: u64,
        now: Duration,
    ) {
        let absence = self.options.resend_after;
        let mut is_back = false;
        for target in self.targets_mut() {
            for (peer, holder) in target.peers.iter_mut().zip(&target.copies.holders) {
                if holder.node == *from && holder.storage == storage {
                    is_back |= peer.on_reply(now, absence);
                    peer.on_credits(credits);
                    peer.confirmed = peer.confirmed.max(nonce);
                }
            }
        }
        self.has_returned_disk |= is_back;
    }

    /// Marks node `from`'s copies as lost if they were on another disk than `storage`, with which
    /// the node now answers.
    fn replaced_by(&mut self, from: &Arc<str>, storage: StorageId) {
        for target in self.targets_mut() {
            for (peer, holder) in target.peers.iter_mut().zip(&target.copies.holders) {
                if holder.node == *from && holder.storage != storage {
                    peer.mark_lost();
                }
            }
        }
    }

    fn rejected(
        &mut self,
        from: &Arc<str>,
        storage: StorageId,
        segment: LogSegment,
        why: Reject,
        now: Duration,
        actions: &mut Vec<WriterAction>,
    ) {
        let epoch = self.head.epoch;
        let pause = self.options.resend_after / 4;
        if let Reject::Fenced { promise } = why {
            if promise > epoch {
                self.step_down(promise, actions);
            }
            return;
        }
        if let Reject::Storage { .. } = why {
            return self.replaced_by(from, storage);
        }
        let committed = self.committed;
        let last = self.last;
        let rolls = self.roll.as_ref().is_some_and(Roll::is_undecided);
        let Some(peer) = self.peer(segment, from, storage) else {
            return;
        };
        match why {
            Reject::Behind { len } => peer.resend_after_gap(len.min(last)),
            Reject::Unknown => {
                peer.rewind();
                peer.open_asked = None;
                peer.opened = false;
            }
            Reject::LostEntries { .. } => {
                if !peer.excluded {
                    actions.push(WriterAction::LostAcknowledged { node: from.clone() });
                }
                peer.mark_lost();
            }
            Reject::Busy | Reject::Damaged => {
                peer.rewind();
                peer.paused_until = now + pause;
            }
            Reject::Full => {
                peer.excluded = true;
                peer.full = true;
            }
            // Enough other holders accepted the entry, so only this holder lacks it.
            Reject::TooLarge { lsn } if lsn <= committed => peer.excluded = true,
            Reject::TooLarge { lsn } if lsn <= last => {
                self.refused_entry = Some(self.refused_entry.map_or(lsn, |known| known.min(lsn)));
            }
            Reject::TooLarge { .. } => {}
            // The disk failed, or is known to have lost data.
            Reject::ReadOnly => peer.mark_lost(),
            Reject::Trimmed { .. } | Reject::Protocol { .. } => peer.excluded = true,
            // This may be the end that the writer itself is recording: log-nodes repair copies by
            // what the metadata says, and may have heard of it earlier.
            Reject::Ended { .. } if rolls => {
                if !peer.excluded {
                    actions.push(WriterAction::ReadView);
                }
                peer.excluded = true;
            }
            // A segment that this writer has not sealed can only have been sealed by a recoverer
            // with a higher epoch.
            Reject::Ended { .. } => self.step_down(Epoch(epoch.0 + 1), actions),
            Reject::Fenced { .. }
            | Reject::Storage { .. }
            | Reject::Cluster
            | Reject::CorruptEntry { .. } => {}
        }
    }
}
