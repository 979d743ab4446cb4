//! What a writer sends: entries that a holder lacks, and heartbeats.

use std::time::Duration;

use holdfast_types::Lsn;

use super::{
    WriterAction,
    machine::Writer,
    target::{HolderState, Target},
};
use crate::{
    copies::CopyHolder,
    entry::Entry,
    messages::{Append, Ask, Heartbeat, LogHeartbeat, Request},
    record::SegmentOpen,
};

impl Writer {
    /// Sends each holder the entries that it lacks.
    pub(super) fn send_entries(&mut self, now: Duration, actions: &mut Vec<WriterAction>) {
        let last = self.last_in_current();
        let mut current = std::mem::take(&mut self.current.peers);
        for (i, peer) in current.iter_mut().enumerate() {
            self.send_entries_to(&self.current, i, peer, last, now, actions);
        }
        self.current.peers = current;
        if let Some(mut roll) = self.roll.take_if(|roll| !roll.truncates) {
            let mut peers = std::mem::take(&mut roll.target.peers);
            for (i, peer) in peers.iter_mut().enumerate() {
                self.send_entries_to(&roll.target, i, peer, self.last, now, actions);
            }
            roll.target.peers = peers;
            self.roll = Some(roll);
        }
    }

    /// Sends a holder the entries up to `last` that it lacks.
    fn send_entries_to(
        &self,
        target: &Target,
        index: usize,
        peer: &mut HolderState,
        last: Lsn,
        now: Duration,
        actions: &mut Vec<WriterAction>,
    ) {
        if peer.excluded || now < peer.paused_until {
            return;
        }
        let holder = &target.copies.holders[index];
        let opening = !peer.opened;
        if opening && peer.sent == last {
            let asked = peer.open_asked;
            if asked.is_none_or(|at| now.saturating_sub(at) >= self.options.resend_after) {
                peer.open_asked = Some(now);
                actions.push(self.append_message(target, holder, peer, true, Vec::new()));
            }
            return;
        }
        while peer.sent < last {
            let from = peer.sent.next();
            let Some(start) = self.index(from) else {
                return;
            };
            let end = self.batch_end(start, peer.sent, last);
            if end <= start {
                return;
            }
            let sent = Lsn(peer.sent.0 + (end - start) as u64);
            let under_way = self.byte_offset(peer.sent) - self.byte_offset(peer.durable);
            let bytes = self.byte_offset(sent) - self.byte_offset(peer.sent);
            if under_way > 0 && under_way + bytes > peer.credits {
                return;
            }
            let entries = self.buffer.range(start..end);
            let entries: Vec<Entry> = entries.map(|b| b.entry.clone()).collect();
            let first = peer.sent.next() == target.first || opening;
            peer.sent = sent;
            peer.sent_at = now;
            actions.push(self.append_message(target, holder, peer, first, entries));
        }
    }

    /// The end of the batch that begins at index `start` of the buffer, after the entry `sent`, and
    /// includes `last` at most. It does not look at each entry, because a batch that may not be
    /// sent yet is computed again at every step.
    fn batch_end(&self, start: usize, sent: Lsn, last: Lsn) -> usize {
        let most = self.byte_offset(sent) + self.options.batch_bytes as u64;
        let end = if self.byte_offset(last) <= most {
            start + (last.0 - sent.0) as usize
        } else {
            // At least one entry, whatever its size.
            (self.buffer.partition_point(|b| b.after() <= most)).max(start + 1)
        };
        let refused_entry = self.refused_entry.and_then(|lsn| self.index(lsn));
        refused_entry
            .filter(|at| *at >= start)
            .map_or(end, |at| end.min(at))
    }

    pub(super) fn append_message(
        &self,
        target: &Target,
        holder: &CopyHolder,
        peer: &HolderState,
        opening: bool,
        entries: Vec<Entry>,
    ) -> WriterAction {
        let open = opening.then(|| SegmentOpen {
            epoch: self.head.epoch,
            first: target.first,
            copies: target.copies.clone(),
        });
        self.send(
            holder,
            Ask::Append(Append {
                log: self.options.log,
                segment: target.segment,
                epoch: self.head.epoch,
                open,
                // No holder ever acknowledged the entry before the first.
                acknowledged: if peer.durable >= target.first {
                    peer.durable
                } else {
                    Lsn(0)
                },
                committed: self.committed,
                entries,
            }),
        )
    }

    pub(super) fn send(&self, holder: &CopyHolder, ask: Ask) -> WriterAction {
        WriterAction::Send {
            to: holder.node.clone(),
            request: Request {
                cluster: self.options.cluster,
                storage: Some(holder.storage),
                sender: self.options.owner.clone(),
                ask,
            },
        }
    }

    pub(super) fn send_heartbeats(&mut self, now: Duration, actions: &mut Vec<WriterAction>) {
        self.heartbeats += 1;
        self.heartbeat_at = now;
        for target in self.targets() {
            for (holder, peer) in target.copies.holders.iter().zip(&target.peers) {
                // A holder that was left out is asked whether it is back. One without free space
                // still keeps its promises.
                if !peer.excluded || peer.left_behind || peer.full {
                    actions.push(self.heartbeat_message(target, holder));
                }
            }
        }
        // Avoided disks get heartbeats too, to find out whether they are back.
        for holder in self.avoided.holders() {
            let is_asked =
                |t: &Target| t.copies.holders.iter().any(|h| h.storage == holder.storage);
            if !self.targets().any(is_asked) {
                actions.push(self.heartbeat_message(&self.current, holder));
            }
        }
    }

    fn heartbeat_message(&self, target: &Target, holder: &CopyHolder) -> WriterAction {
        let at = vec![LogHeartbeat {
            log: self.options.log,
            epoch: self.head.epoch,
            segment: target.segment,
            committed: self.committed,
        }];
        let nonce = self.heartbeats;
        self.send(holder, Ask::Heartbeat(Heartbeat { nonce, at }))
    }
}
