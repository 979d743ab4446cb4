//! What must hold in every state, and what must be observed at least once.

use stateright::Property;

use crate::model::QuorumLog;
use crate::recoverer;
use crate::state::{LSNS, Lsn, Phase, State};

/// An acknowledged entry is not beyond its segment's sealed end.
pub const ACKED_WITHIN_END: &str = "no acknowledged entry above the sealed end";
/// An acknowledged entry can be read somewhere, as long as the log must survive the faults.
pub const ACKED_HAS_COPY: &str = "every acknowledged entry has a live copy";
/// A position has only one value, from the moment it may be visible.
pub const ONE_VALUE: &str = "one value at each committed position";
/// Sealed ends do not move, and there are no gaps or overlaps between segments.
pub const CHAIN_IS_DENSE: &str = "sealed ends never move, and the next segment starts after them";
/// After a higher epoch has finished, a lower one only acknowledges entries that the finish kept.
pub const NO_ACK_AFTER_FINISH: &str =
    "no acknowledgement by a lower epoch after a higher one's finish";
/// The promise that a node reports never decreases.
pub const PROMISES_RISE: &str = "promises never fall";
/// Readers see only committed entries.
pub const READERS_SEE_COMMITTED: &str = "readers never see what is not committed";
/// While two nodes in two zones have their disks, a recoverer that is left alone reaches OPEN.
pub const CAN_OPEN: &str = "recovery can reach OPEN";
/// The segment that this recoverer would seal contains everything that was acknowledged.
pub const ALONE_KEEPS_ACKED: &str = "a recoverer left alone keeps every acknowledged entry";

/// An append is acknowledged.
pub const SEEN_ACK: &str = "seen: an acknowledgement";
/// A failover finishes.
pub const SEEN_FAILOVER: &str = "seen: a failover finishes";
/// Two recoverers run at the same time.
pub const SEEN_RACE: &str = "seen: two recoverers race";
/// An entry that was not acknowledged is kept by a failover.
pub const SEEN_UNACKED_KEPT: &str = "seen: an entry without acknowledgement is recovered";
/// An entry that was not acknowledged is dropped by a failover.
pub const SEEN_UNACKED_DROPPED: &str = "seen: an entry without acknowledgement is dropped";
/// A position has another value in a later segment than in a dead tail.
pub const SEEN_REUSED: &str = "seen: a dropped position gets another value";
/// A roll carries entries over.
pub const SEEN_CARRIED: &str = "seen: a roll carries entries over";
/// A roll changes the node-set.
pub const SEEN_NODE_SET_CHANGE: &str = "seen: a roll changes the node-set";
/// A failover finishes after a loss.
pub const SEEN_FAILOVER_AFTER_LOSS: &str = "seen: a failover finishes after a loss";
/// Two losses, with a failover between them.
pub const SEEN_TWO_LOSSES: &str = "seen: a second loss after a failover";
/// A recoverer cannot decide with two answers, because a record is unreadable.
pub const SEEN_UNDECIDED: &str = "seen: two answers that don't decide";
/// A Finish cuts off a dead tail.
pub const SEEN_TAIL_CUT: &str = "seen: a Finish cuts off a dead tail";
/// A reader reads.
pub const SEEN_READ: &str = "seen: a reader reads";

impl State {
    /// The segment that contains `lsn` according to the metadata.
    #[must_use]
    pub fn segment_of(&self, lsn: Lsn) -> Option<usize> {
        (0..=usize::from(self.head.segment)).find(|at| {
            let segment = &self.segments[*at];
            segment.first <= lsn && lsn <= segment.last.unwrap_or(segment.written)
        })
    }

    fn acked(&self) -> impl Iterator<Item = (Lsn, usize)> {
        (1..=4)
            .zip(self.history.acked_in)
            .filter(|(_, at)| *at != 0)
            .map(|(lsn, at)| (lsn, usize::from(at) - 1))
    }
}

const _: () = assert!(LSNS == 4, "`acked` counts the positions");

fn acked_within_end(_: &QuorumLog, s: &State) -> bool {
    s.acked()
        .all(|(lsn, at)| s.segments[at].last.is_none_or(|last| lsn <= last))
}

fn acked_has_copy(log: &QuorumLog, s: &State) -> bool {
    s.acked().all(|(lsn, _)| {
        s.segment_of(lsn).is_some_and(|at| {
            s.nodes[..log.scope.nodes()].iter().any(|node| {
                u8::try_from(at).is_ok_and(|at| node.can_answer(at))
                    && node.copies[at].can_read(lsn)
            })
        })
    })
}

fn one_value(_: &QuorumLog, s: &State) -> bool {
    !s.history.broken.two_values
}

fn chain_is_dense(_: &QuorumLog, s: &State) -> bool {
    let chain = &s.segments[..=usize::from(s.head.segment)];
    !s.history.broken.sealed_end_moved
        && chain
            .windows(2)
            .all(|pair| pair[0].last.is_some_and(|last| pair[1].first == last + 1))
}

fn no_ack_after_finish(_: &QuorumLog, s: &State) -> bool {
    !s.history.broken.ack_after_finish
}

fn promises_rise(_: &QuorumLog, s: &State) -> bool {
    !s.history.broken.promise_fell
}

fn readers_see_committed(_: &QuorumLog, s: &State) -> bool {
    s.history.committed[..usize::from(s.history.reader)]
        .iter()
        .all(|append| *append != 0)
}

/// Whether the open segment still has two nodes, in two zones, that can answer for everything they
/// ever had.
fn has_quorum(log: &QuorumLog, s: &State) -> bool {
    let segment = s.head.segment;
    let sound = s.nodes_where(&log.scope, |node| {
        node.can_answer(segment) && node.copies[usize::from(segment)].rot == 0
    });
    log.scope.is_quorum(sound, 2, true)
}

fn can_open(log: &QuorumLog, s: &State) -> bool {
    !has_quorum(log, s) || recoverer::end_if_alone(log, s).is_some()
}

fn alone_keeps_acked(log: &QuorumLog, s: &State) -> bool {
    let open = usize::from(s.head.segment);
    recoverer::end_if_alone(log, s)
        .is_none_or(|end| s.acked().all(|(lsn, at)| at < open || lsn <= end))
}

fn is_failover_done(s: &State) -> bool {
    s.head.is_open && s.head.epoch > 1
}

/// All properties that must hold, and the events that must be observed in this scope.
#[must_use]
pub fn all(log: &QuorumLog) -> Vec<Property<QuorumLog>> {
    let mut all = vec![
        Property::always(ACKED_WITHIN_END, acked_within_end),
        Property::always(ACKED_HAS_COPY, acked_has_copy),
        Property::always(ONE_VALUE, one_value),
        Property::always(CHAIN_IS_DENSE, chain_is_dense),
        Property::always(NO_ACK_AFTER_FINISH, no_ack_after_finish),
        Property::always(PROMISES_RISE, promises_rise),
        Property::always(READERS_SEE_COMMITTED, readers_see_committed),
        Property::always(CAN_OPEN, can_open),
        Property::always(ALONE_KEEPS_ACKED, alone_keeps_acked),
    ];
    let seen = observations();
    for name in log.scope.seen {
        let observation = seen.iter().find(|observation| observation.name == *name);
        all.push(
            observation
                .cloned()
                .expect("every name in the catalog is in this list"),
        );
    }
    all
}

fn observations() -> Vec<Property<QuorumLog>> {
    vec![
        observation(SEEN_ACK, |_, s| s.acked().next().is_some()),
        observation(SEEN_FAILOVER, |_, s| is_failover_done(s)),
        observation(SEEN_RACE, |_, s| {
            let runs = |phase: Phase| matches!(phase, Phase::Sealing | Phase::Repairing { .. });
            s.writers.iter().filter(|p| runs(p.phase)).count() > 1
        }),
        observation(SEEN_UNACKED_KEPT, |_, s| {
            let seen = &s.history;
            (0..LSNS).any(|i| seen.committed[i] != 0 && seen.acked_in[i] == 0)
        }),
        observation(SEEN_UNACKED_DROPPED, |_, s| {
            is_failover_done(s)
                && s.segments[0]
                    .last
                    .is_some_and(|l| l < s.segments[0].written)
        }),
        observation(SEEN_REUSED, |_, s| {
            let (dead, next) = (&s.segments[0], &s.segments[1]);
            (1..=dead.written.min(next.written))
                .any(|lsn| next.first <= lsn && next.entry(lsn) != dead.entry(lsn))
        }),
        observation(SEEN_CARRIED, |_, s| {
            s.segments.windows(2).any(|w| {
                w[0].epoch == w[1].epoch && w[0].last.is_some_and(|last| last < w[0].written)
            })
        }),
        observation(SEEN_NODE_SET_CHANGE, |_, s| {
            s.history.rolls > 0
                && s.nodes
                    .iter()
                    .any(|node| node.copies[0].named == 0 && node.copies[1].named != 0)
        }),
        observation(SEEN_FAILOVER_AFTER_LOSS, |_, s| {
            s.history.losses > 0 && s.head.is_open && s.head.epoch > s.history.loss_epoch
        }),
        observation(SEEN_TWO_LOSSES, |_, s| s.history.losses > 1),
        observation(SEEN_UNDECIDED, |log, s| {
            (0..log.scope.writers()).any(|p| {
                let replies = s.nodes.map(|node| node.replies[p]);
                s.writers[p].phase == Phase::Sealing
                    && replies.iter().filter(|reply| reply.arrived).count() >= 2
                    && recoverer::end_of(log, &replies).is_none()
            })
        }),
        observation(SEEN_TAIL_CUT, |_, s| {
            s.nodes.iter().any(|node| {
                node.copies
                    .iter()
                    .any(|copy| copy.closed && copy.acked > copy.durable)
            })
        }),
        observation(SEEN_READ, |_, s| s.history.reader > 0),
    ]
}

fn observation(name: &'static str, seen: fn(&QuorumLog, &State) -> bool) -> Property<QuorumLog> {
    Property::sometimes(name, seen)
}
