//! How a log-node handles each message. Every answer reports only what is durable.

use crate::model::QuorumLog;
use crate::state::{Lsn, Node, SealReply, State};

/// How far a node's answer about a segment can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority {
    /// The disk is the one that the segment names, so both "yes" and "no" count.
    Authoritative,
    /// The disk is another one, or was restored to an older state, so none of its answers count.
    DataLoss,
    /// The node is not in the segment's node-set.
    UnknownSegment,
}

impl Node {
    /// How far the node's answers about `segment` can be trusted.
    #[must_use]
    pub fn authority(&self, segment: u8) -> Authority {
        match self.copies[usize::from(segment)].named {
            0 => Authority::UnknownSegment,
            named if named == self.storage => Authority::Authoritative,
            _ => Authority::DataLoss,
        }
    }

    /// Whether the node is available and has authority over `segment`.
    #[must_use]
    pub fn can_answer(&self, segment: u8) -> bool {
        !self.is_lost && self.authority(segment) == Authority::Authoritative
    }

    /// Makes everything in memory durable and acknowledges it: the journal has one order for
    /// everything.
    fn sync(&mut self, keeps_promise: bool) {
        if keeps_promise {
            self.promise_durable = self.promise;
        }
        for copy in &mut self.copies {
            // Only appends wait in memory, so only additional entries are acknowledged to a writer.
            // Changes by a Repair or a Finish are not.
            if copy.durable < copy.len {
                copy.durable = copy.len;
                copy.acked = copy.acked.max(copy.len);
            }
        }
    }
}

/// The next entry of `segment` arrives. The node accepts it only if it has promised nothing higher
/// than the segment's epoch, and without gaps. A duplicate changes nothing.
#[must_use]
pub fn append(log: &QuorumLog, before: &State, n: usize, segment: u8) -> Option<State> {
    let at = usize::from(segment);
    let node = &before.nodes[n];
    let opened = &before.segments[at];
    let copy = &node.copies[at];
    if !node.can_answer(segment)
        || copy.closed
        || node.promise > opened.epoch
        || copy.len >= opened.written
    {
        return None;
    }
    let mut after = *before;
    let node = &mut after.nodes[n];
    node.promise = opened.epoch;
    node.copies[at].len += 1;
    if !log.rules.ack_after_sync {
        node.copies[at].acked = node.copies[at].acked.max(node.copies[at].len);
    }
    if !log.scope.sync_is_a_step {
        node.sync(log.rules.promise_is_durable);
        after.report_promise(n);
    }
    Some(after)
}

/// The journal's sync returns.
#[must_use]
pub fn sync(log: &QuorumLog, before: &State, n: usize) -> Option<State> {
    let node = &before.nodes[n];
    let waiting = node.copies.iter().any(|copy| copy.durable < copy.len);
    if !log.scope.sync_is_a_step || node.is_lost || !waiting {
        return None;
    }
    let mut after = *before;
    after.nodes[n].sync(log.rules.promise_is_durable);
    after.report_promise(n);
    Some(after)
}

/// A Seal of writer `p` arrives. The node durably promises the writer's epoch, then reports what it
/// has. It repeats its answer to the holder of the epoch, and refuses epochs below its promise.
#[must_use]
pub fn seal(log: &QuorumLog, before: &State, n: usize, p: usize) -> Option<State> {
    let caller = before.writers[p];
    let node = &before.nodes[n];
    if !node.can_answer(caller.segment) || node.promise > caller.epoch || node.replies[p].arrived {
        return None;
    }
    let mut after = *before;
    let node = &mut after.nodes[n];
    node.promise = caller.epoch;
    node.sync(log.rules.promise_is_durable);
    let copy = node.copies[usize::from(caller.segment)];
    let len_certain = copy.certain();
    node.replies[p] = SealReply {
        arrived: true,
        len_certain,
        len_possible: if log.rules.corrupt_is_unknown {
            copy.durable
        } else {
            len_certain
        },
    };
    after.report_promise(n);
    Some(after)
}

/// Copies of the tail up to `end` arrive from writer `p`, which recovers the log. They become
/// durable under its promise. Entries beyond `end` stay until a Finish says that they are dead.
#[must_use]
pub fn repair(log: &QuorumLog, before: &State, n: usize, p: usize, end: Lsn) -> Option<State> {
    let caller = before.writers[p];
    let at = usize::from(caller.segment);
    let node = &before.nodes[n];
    if !node.can_answer(caller.segment)
        || node.promise > caller.epoch
        || node.copies[at].closed
        || (node.replies[p].arrived && node.replies[p].len_certain >= end)
    {
        return None;
    }
    let mut after = *before;
    let node = &mut after.nodes[n];
    node.promise = caller.epoch;
    node.sync(log.rules.promise_is_durable);
    let copy = &mut node.copies[at];
    if copy.rot <= end {
        copy.rot = 0;
    }
    copy.len = copy.len.max(end);
    copy.durable = copy.len;
    node.replies[p].arrived = true;
    node.replies[p].len_certain = end;
    after.report_promise(n);
    Some(after)
}

/// A Finish arrives: the segment ends at `last`. The node deletes a dead tail beyond it, and
/// accepts no more entries.
#[must_use]
pub fn finish(before: &State, n: usize, segment: u8, last: Lsn) -> Option<State> {
    let at = usize::from(segment);
    let node = &before.nodes[n];
    if !node.can_answer(segment) || node.copies[at].closed {
        return None;
    }
    let mut after = *before;
    let copy = &mut after.nodes[n].copies[at];
    copy.len = copy.len.min(last);
    copy.durable = copy.durable.min(last);
    if copy.rot > last {
        copy.rot = 0;
    }
    copy.closed = true;
    Some(after)
}

/// The node restarts and loses what was only in memory.
#[must_use]
pub fn restart(log: &QuorumLog, before: &State, n: usize) -> Option<State> {
    let node = &before.nodes[n];
    if before.history.restarts >= log.scope.restarts || node.is_lost {
        return None;
    }
    let mut after = *before;
    after.history.restarts += 1;
    let node = &mut after.nodes[n];
    node.promise = node.promise_durable;
    for copy in &mut node.copies {
        copy.len = copy.durable;
    }
    Some(after)
}
