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
    // Messages arrive late and repeatedly. Adopting an earlier term would bring a replaced primary
    // back, and adopting the same one again would reset the pairing.
    if (theirs.term, theirs.primary) <= (ours.term, ours.primary) {
        return None;
    }
    let is_same = |(a, b): &(&Fork, &Fork)| (a.term, a.primary) == (b.term, b.primary);
    let pairs = ours.forks.iter().zip(&theirs.forks);
    let common = pairs.take_while(is_same).count();
    let is_prefix = has_prefix_of_their_log(me, ours, theirs, common);
    // A site that is named as the primary must not serve a log that may differ from the one that
    // was handed over.
    if theirs.primary == me && !is_prefix {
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
        } else if is_prefix || !kept(Rule::FenceDiverged) {
            // The new primary has every record of this site, so there is nothing to salvage.
            next.phase = Phase::Active;
        } else if ours.phase != Phase::Seeding {
            // Following would append the primary's records to a log that may differ from its own.
            // A site that is seeding needs no fence: it is replacing its log already.
            next.phase = Phase::Fenced;
            next.failover.diverged = Some(divergence(me, ours, theirs, common));
        }
    }))
}

/// Whether the history of `theirs` certainly has every record of this site. The first `common` forks
/// are the same.
fn has_prefix_of_their_log(me: SiteId, ours: &Group, theirs: &Group, common: usize) -> bool {
    // A primary that hands over stores the next term itself. One that learns of that term from
    // another site has not stopped writing at the fork.
    let is_standby = ours.primary != me;
    // A fenced site has records to salvage, and a seeding one has not finished replacing its log. A
    // held standby site has only paused following.
    let is_intact = matches!(ours.phase, Phase::Active | Phase::Held);
    // A fork that only this site knows began a term whose records the other history lacks.
    let shares_all_forks = common == ours.forks.len();
    // A switchover hands over the whole log. A failover forks where the new primary's copy ended,
    // and this site may have received more than that.
    let missed_only_switchovers = theirs.forks[common..].iter().all(|fork| fork.is_planned);
    is_standby && is_intact && shares_all_forks && missed_only_switchovers
}

/// The last records that this site shares with `theirs`. The first `common` forks are the same.
fn divergence(me: SiteId, ours: &Group, theirs: &Group, common: usize) -> Fork {
    let mut found = theirs.forks.get(common).cloned().unwrap_or_default();
    let own = ours.forks.get(common);
    let earlier = ours.failover.diverged.as_ref();
    // The histories part at the earliest of their next fork, our next fork, and a divergence that
    // is not salvaged yet. From a later position, the salvage would miss records.
    for other in own.into_iter().chain(earlier) {
        for (channel, lsn) in &mut found.positions {
            *lsn = (*lsn).min(other.positions.get(channel).copied().unwrap_or_default());
        }
    }
    (found.term, found.revision) = match earlier {
        // A site that is fenced again has written nothing since, and its salvage is named after the
        // term of the first divergence.
        Some(earlier) => (earlier.term, earlier.revision),
        // A fork's revision counts in the metadata of the primary before it. At any other site, it
        // would select the wrong definitions for the salvage.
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

#[cfg(test)]
mod tests;
