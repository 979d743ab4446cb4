//! What a writer does: append, commit, roll to a new segment.
//!
//! A writer that was fenced and does not know it continues like any other. Stepping down means that
//! it never takes a step again.

use crate::model::QuorumLog;
use crate::state::{Append, LSNS, Lsn, Phase, Segment, State};

/// Whether `append` is in the log of writer `p`: in the segments that it recovered, or among its own
/// entries.
fn is_in_log(state: &State, p: usize, append: Append) -> bool {
    (0..=usize::from(state.writers[p].segment)).any(|at| {
        let segment = &state.segments[at];
        segment.holds(append, segment.last.unwrap_or(segment.written))
    })
}

/// The client sends `append` to writer `p`, for the first time, or again because it has no answer.
/// The writer gives it the next position and sends it to all nodes of the segment.
///
/// No rule looks at what an entry contains. So nothing is lost if the client sends an append again
/// only where it is missing, which keeps the exploration small.
#[must_use]
pub fn write(before: &State, p: usize, append: Append) -> Option<State> {
    let writer = before.writers[p];
    let at = usize::from(writer.segment);
    let is_answered =
        (0..LSNS).any(|i| before.history.acked_in[i] != 0 && before.history.committed[i] == append);
    if writer.phase != Phase::Writing
        || append > before.history.sent + 1
        || is_answered
        || usize::from(before.segments[at].written) >= LSNS
        || is_in_log(before, p, append)
    {
        return None;
    }
    let mut after = *before;
    after.history.sent = before.history.sent.max(append);
    let segment = &mut after.segments[at];
    segment.entries[usize::from(segment.written)] = append;
    segment.written += 1;
    Some(after)
}

/// A quorum has acknowledged the next entry of writer `p`: it commits the entry and answers the
/// client.
#[must_use]
pub fn commit(log: &QuorumLog, before: &State, p: usize) -> Option<State> {
    let writer = before.writers[p];
    let at = usize::from(writer.segment);
    let lsn = writer.committed + 1;
    let segment = before.segments[at];
    if writer.phase != Phase::Writing || lsn > segment.written {
        return None;
    }
    let holders = before.nodes_where(&log.scope, |node| {
        let counts = |k: usize| node.copies[k].named != 0 && node.copies[k].acked >= lsn;
        let earlier = 0..at;
        counts(at)
            || (!log.rules.acks_are_of_the_segment
                && earlier
                    .into_iter()
                    .any(|k| before.segments[k].epoch == writer.epoch && counts(k)))
    });
    if !log
        .scope
        .is_quorum(holders, log.rules.ack_copies, log.rules.ack_spans_zones)
    {
        return None;
    }
    let mut after = *before;
    after.writers[p].committed = lsn;
    let finished_above = before.segments.iter().any(|s| s.epoch > writer.epoch);
    // A late acknowledgement of an entry that the higher epoch recovered is true, and does no harm.
    if finished_above && segment.last.is_some_and(|last| lsn > last) {
        after.history.broken.ack_after_finish = true;
    }
    after.commit(lsn, segment.entry(lsn));
    after.history.acked_in[usize::from(lsn) - 1] = writer.segment + 1;
    Some(after)
}

/// Writer `p` seals its segment after the last committed entry and continues in a new one, on
/// `node_set`. Uncommitted entries are carried over with their positions. This is one
/// compare-and-set; a writer that loses it is fenced.
#[must_use]
pub fn roll(log: &QuorumLog, before: &State, p: usize, node_set: u8) -> Option<State> {
    let writer = before.writers[p];
    let at = usize::from(writer.segment);
    let is_current = before.head.is_open
        && before.head.epoch == writer.epoch
        && before.segments[at].last.is_none();
    if writer.phase != Phase::Writing
        || before.history.rolls >= log.scope.rolls
        || (log.rules.roll_by_cas && !is_current)
    {
        return None;
    }
    let mut after = *before;
    after.history.rolls += 1;
    let old = before.segments[at];
    set_last(&mut after, at, writer.committed);
    let mut opened = Segment {
        epoch: writer.epoch,
        first: writer.committed + 1,
        written: old.written,
        ..Segment::default()
    };
    for lsn in opened.first..=old.written {
        opened.entries[usize::from(lsn) - 1] = old.entry(lsn);
    }
    let next = writer.segment + 1;
    after.open_segment(&log.scope, next, opened, node_set);
    after.head.segment = next;
    after.writers[p].segment = next;
    after.forget_replies(p);
    Some(after)
}

/// Seals the segment at index `at` for good, with `last` as its end.
pub(crate) fn set_last(state: &mut State, at: usize, last: Lsn) {
    let segment = &mut state.segments[at];
    if segment.last.is_some_and(|was| was != last) {
        state.history.broken.sealed_end_moved = true;
    }
    segment.last = Some(last);
}
