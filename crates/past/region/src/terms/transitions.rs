//! The changes of a group's term, primary and phase, as one site stores them. No I/O.
//!
//! Each transition raises the generation, and is stored only over the generation that it was made
//! from.

use holdfast_meta::topology::{
    Failover, Fork, Freshness, Group, Pairing, Phase, SiteId, UNKNOWN_REVISION,
};
use holdfast_types::Timestamp;

use super::{
    lease::Policy,
    rules::{Rule, kept},
};

/// The next generation of a group.
pub(crate) fn changed(group: &Group, change: impl FnOnce(&mut Group)) -> Group {
    let mut next = group.clone();
    change(&mut next);
    next.failover.generation = group.failover.generation + 1;
    next
}

/// Gives `group` the term of `source`: its number, its primary, its start and the forks before it.
pub(crate) fn copy_term(group: &mut Group, source: &Group) {
    group.term = source.term;
    group.primary = source.primary;
    group.since = source.since;
    group.forks.clone_from(&source.forks);
}

/// The group in another phase.
pub(crate) fn in_phase(group: &Group, phase: Phase) -> Group {
    changed(group, |next| next.phase = phase)
}

/// The group in the term that begins at `fork`: at the site that takes over, or at the primary that
/// hands over.
pub(crate) fn forked(group: &Group, fork: Fork, since: Timestamp) -> Group {
    changed(group, |next| {
        next.term = fork.term;
        next.primary = fork.primary;
        next.since = since;
        next.forks.push(fork);
        next.phase = Phase::Active;
        next.freshness = Freshness::Current;
        next.failover = Failover::default();
    })
}

/// What becomes of `ours` when another site shows `theirs`; `None` if that is not newer.
///
/// Operators may force two sites into the same term. The one with the higher number stays primary.
pub(crate) fn heard(me: SiteId, ours: &Group, theirs: &Group, policy: Policy) -> Option<Group> {
    if (theirs.term, theirs.primary) <= (ours.term, ours.primary) {
        return None;
    }
    let is_same = |(a, b): &(&Fork, &Fork)| (a.term, a.primary) == (b.term, b.primary);
    let pairs = ours.forks.iter().zip(&theirs.forks);
    let common = pairs.take_while(is_same).count();
    let has_nothing_else = ours.primary != me
        && matches!(ours.phase, Phase::Active | Phase::Held)
        && common == ours.forks.len()
        && theirs.forks[common..].iter().all(|fork| fork.is_planned);
    if theirs.primary == me && !has_nothing_else {
        return None;
    }
    Some(changed(ours, |next| {
        copy_term(next, theirs);
        next.failover = Failover::default();
        if theirs.primary == me {
            next.phase = Phase::Active;
            next.freshness = Freshness::Current;
            // The former primary has everything, so no write needs to be acknowledged without it.
            if policy.pairs() {
                next.failover = Failover {
                    pairing: Pairing::Joining,
                    partner: ours.primary,
                    is_synchronous: policy.is_synchronous(),
                    has_witness: policy.has_witness,
                    ..Failover::default()
                };
            }
        } else if has_nothing_else || !kept(Rule::FenceDiverged) {
            next.phase = Phase::Active;
        } else if ours.phase != Phase::Seeding {
            next.phase = Phase::Fenced;
            next.failover.diverged = Some(divergence(me, ours, theirs, common));
        }
    }))
}

/// The last records that this site shares with `theirs`. The first `common` forks are the same.
fn divergence(me: SiteId, ours: &Group, theirs: &Group, common: usize) -> Fork {
    let mut found = theirs.forks.get(common).cloned().unwrap_or_default();
    let own = ours.forks.get(common);
    let earlier = ours.failover.diverged.as_ref();
    for other in own.into_iter().chain(earlier) {
        for (channel, lsn) in &mut found.positions {
            *lsn = (*lsn).min(other.positions.get(channel).copied().unwrap_or_default());
        }
    }
    (found.term, found.revision) = match earlier {
        Some(earlier) => (earlier.term, earlier.revision),
        None if ours.primary == me && own.is_none() => (ours.term, found.revision),
        None => (ours.term, UNKNOWN_REVISION),
    };
    found
}

/// The group at a site that has saved what only it had, and has staged a copy of its primary.
pub(crate) fn salvaged(group: &Group) -> Group {
    changed(group, |next| {
        next.phase = Phase::Seeding;
        next.failover = Failover::default();
    })
}
