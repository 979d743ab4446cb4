//! What a recoverer does: claim an epoch, Seal, decide on an end, Repair, Finish. Any process may
//! do this any number of times, and stop at any point.

use crate::model::QuorumLog;
use crate::node;
use crate::state::{Lsn, Phase, SealReply, Segment, State, Writer};
use crate::writer::set_last;

/// Writer `p` claims the next epoch by a compare-and-set on the head, and learns which segment is
/// open.
#[must_use]
pub fn claim(before: &State, p: usize) -> Option<State> {
    // Writers are numbered in the order of their claims.
    if p == 0 || before.writers[p].phase != Phase::Idle || before.writers[p - 1].epoch == 0 {
        return None;
    }
    let mut after = *before;
    after.head.epoch += 1;
    after.head.is_open = false;
    after.writers[p] = Writer {
        epoch: after.head.epoch,
        phase: Phase::Sealing,
        segment: after.head.segment,
        ..Writer::default()
    };
    Some(after)
}

/// Writer `p` sends a Seal to node `n` and receives the answer. A lost answer is equivalent to a
/// node sealed by a recoverer that never uses it, and a late one to a recoverer that acts later.
#[must_use]
pub fn seal(log: &QuorumLog, before: &State, p: usize, n: usize) -> Option<State> {
    if before.writers[p].phase != Phase::Sealing {
        return None;
    }
    node::seal(log, before, n, p)
}

/// The end that follows from the replies, if they are enough.
#[must_use]
pub fn end_of(log: &QuorumLog, replies: &[SealReply]) -> Option<Lsn> {
    let arrived = || replies.iter().filter(|reply| reply.arrived);
    if arrived().count() < log.rules.seal_answers {
        return None;
    }
    if !log.rules.longest_tail {
        let mut tails: Vec<Lsn> = arrived().map(|reply| reply.len_certain).collect();
        tails.sort_unstable();
        return Some(tails[tails.len() - 2]);
    }
    let end = arrived().map(|reply| reply.len_certain).max()?;
    // The next position is absent if enough nodes report that they never had an entry there. A node
    // that cannot read what it has there does not count, so another answer is needed.
    let swear_absent = arrived().filter(|reply| reply.len_possible <= end).count();
    (swear_absent >= log.rules.seal_answers).then_some(end)
}

/// Writer `p` decides on an end from the answers that it has.
#[must_use]
pub fn decide(log: &QuorumLog, before: &State, p: usize) -> Option<State> {
    let recoverer = before.writers[p];
    if recoverer.phase != Phase::Sealing {
        return None;
    }
    let replies = before.nodes.map(|node| node.replies[p]);
    let end = end_of(log, &replies)?;
    let mut after = *before;
    after.writers[p].phase = Phase::Repairing { end };
    Some(after)
}

/// Writer `p` copies the tail to node `n`, from a node that can read all of it.
#[must_use]
pub fn repair(log: &QuorumLog, before: &State, p: usize, n: usize) -> Option<State> {
    let recoverer = before.writers[p];
    let Phase::Repairing { end } = recoverer.phase else {
        return None;
    };
    let at = usize::from(recoverer.segment);
    let has_source = before.nodes[..log.scope.nodes()]
        .iter()
        .any(|node| node.can_answer(recoverer.segment) && node.copies[at].certain() >= end);
    if !log.rules.repair_before_finish || !has_source {
        return None;
    }
    node::repair(log, before, n, p, end)
}

/// Whether enough nodes have reported to writer `p`, under its promise, that they have everything
/// up to `end`.
fn is_repaired(log: &QuorumLog, state: &State, p: usize, end: Lsn) -> bool {
    let holders = state.nodes_where(&log.scope, |node| {
        node.replies[p].arrived && node.replies[p].len_certain >= end
    });
    !log.rules.repair_before_finish || log.scope.is_quorum(holders, 2, true)
}

/// Writer `p` makes the end final and opens the next segment on `node_set`, in one compare-and-set.
/// It requires that the head is still its own and the segment is still open.
#[must_use]
pub fn finish(log: &QuorumLog, before: &State, p: usize, node_set: u8) -> Option<State> {
    let recoverer = before.writers[p];
    let Phase::Repairing { end } = recoverer.phase else {
        return None;
    };
    let at = usize::from(recoverer.segment);
    let is_current = before.head.epoch == recoverer.epoch && before.segments[at].last.is_none();
    if (log.rules.finish_by_cas && !is_current) || !is_repaired(log, before, p, end) {
        return None;
    }
    let mut after = *before;
    let sealed = before.segments[at];
    set_last(&mut after, at, end);
    for lsn in sealed.first..=end {
        after.commit(lsn, sealed.entry(lsn));
    }
    let next = recoverer.segment + 1;
    let opened = Segment {
        epoch: recoverer.epoch,
        first: end + 1,
        written: end,
        ..Segment::default()
    };
    after.open_segment(&log.scope, next, opened, node_set);
    after.head.epoch = after.head.epoch.max(recoverer.epoch);
    after.head.is_open = true;
    after.head.segment = next;
    let writer = &mut after.writers[p];
    writer.phase = Phase::Writing;
    writer.segment = next;
    writer.committed = end;
    after.forget_replies(p);
    Some(after)
}

/// Writer `p` crashes. Its messages remain in flight.
#[must_use]
pub fn crash(log: &QuorumLog, before: &State, p: usize) -> Option<State> {
    let is_running = !matches!(before.writers[p].phase, Phase::Idle | Phase::Crashed);
    if !log.scope.crash_is_a_step || !is_running {
        return None;
    }
    let mut after = *before;
    after.writers[p].phase = Phase::Crashed;
    after.forget_replies(p);
    Some(after)
}

/// The end that a new recoverer would seal if it ran alone and undisturbed from `state`; `None` if
/// it would not reach OPEN.
///
/// The new recoverer follows this module's rules in place of the last writer, whose own recovery is
/// assumed to have crashed.
#[must_use]
pub fn end_if_alone(log: &QuorumLog, state: &State) -> Option<Lsn> {
    let p = log.scope.writers() - 1;
    let mut alone = *state;
    alone.forget_replies(p);
    alone.head.epoch += 1;
    alone.writers[p] = Writer {
        epoch: alone.head.epoch,
        phase: Phase::Sealing,
        segment: alone.head.segment,
        ..Writer::default()
    };
    for n in 0..log.scope.nodes() {
        alone = seal(log, &alone, p, n).unwrap_or(alone);
    }
    alone = decide(log, &alone, p)?;
    for n in 0..log.scope.nodes() {
        alone = repair(log, &alone, p, n).unwrap_or(alone);
    }
    let Phase::Repairing { end } = alone.writers[p].phase else {
        return None;
    };
    let at = usize::from(alone.head.segment);
    (alone.segments[at].last.is_none() && is_repaired(log, &alone, p, end)).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::Rules;
    use crate::scope::Scope;

    /// `tails` are the pairs `(len_certain, len_possible)` of the answers.
    #[track_caller]
    fn check(tails: &[(Lsn, Lsn)], end: Option<Lsn>) {
        let log = QuorumLog {
            scope: Scope::BASE,
            rules: Rules::KEPT,
        };
        let reply = |&(len_certain, len_possible): &(Lsn, Lsn)| SealReply {
            arrived: true,
            len_certain,
            len_possible,
        };
        let mut replies: Vec<SealReply> = tails.iter().map(reply).collect();
        replies.push(SealReply::default());
        assert_eq!(end_of(&log, &replies), end, "{tails:?}");
    }

    #[test]
    fn one_answer_is_not_enough() {
        check(&[], None);
        check(&[(3, 3)], None);
    }

    #[test]
    fn the_longest_tail_is_the_end() {
        check(&[(1, 1), (3, 3)], Some(3));
        check(&[(0, 0), (0, 0)], Some(0));
        check(&[(0, 0), (0, 0), (1, 1)], Some(1));
    }

    #[test]
    fn an_unreadable_entry_is_neither_present_nor_absent() {
        check(&[(0, 2), (0, 0)], None);
        check(&[(0, 2), (0, 0), (2, 2)], Some(2));
        check(&[(0, 2), (0, 0), (0, 0)], Some(0));
        check(&[(0, 2), (2, 2)], Some(2));
        check(&[(0, 3), (2, 2)], None);
    }
}
