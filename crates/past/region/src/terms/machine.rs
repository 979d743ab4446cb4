//! What a site does by itself about a group: pairing, falling back and taking over. No I/O.
//!
//! ```text
//! primary   Alone -> Joining -> CatchingUp -> Paired -> Leaving -> (witness agrees) -> Alone
//! standby   trusting -> suspecting -> (its leases have run out, witness agrees) -> primary
//! ```
//! When the two lose each other, both go to the witness, and its compare-and-set lets one of them
//! continue. Everything that safety depends on is stored, so a machine may be replaced at any moment,
//! and the old one may go on running.
//!
//! A site that can't store a write stays out of the race for the witness, so that the other site
//! wins.

use std::time::Duration;

use holdfast_meta::topology::{Failover, Group, Pairing, Phase, SiteId, Topology};
use holdfast_sites::Synchronous;

use super::{
    lease::Policy,
    rules::{Rule, kept},
    transitions::{changed, in_phase},
};

/// How long a switchover may wait for objects before it holds writes.
pub(crate) const DRAIN_MAX: Duration = Duration::from_secs(60);
/// How long a switchover or a failover may hold writes.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(15);

/// What the witness has for a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WitnessValue {
    pub(crate) term: u64,
    pub(crate) primary: SiteId,
    /// The generation of the primary's group, so that an older value never replaces a newer one.
    pub(crate) generation: u64,
    /// The site that may take the next term.
    pub(crate) successor: Option<SiteId>,
}

impl WitnessValue {
    /// Whether this witness value shows that the term of `group` has ended.
    pub(crate) fn supersedes(&self, group: &Group) -> bool {
        (self.term, self.primary) > group.rank()
    }
}

/// An answer of the witness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The version of the witness value. It changes with every write.
    pub(crate) version: u64,
    pub(crate) value: Option<WitnessValue>,
}

/// A standby site has given a lease, and has all that its primary had in some generation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Confirmation {
    pub(crate) site: SiteId,
    pub(crate) generation: u64,
    pub(crate) has_witness: bool,
}

/// An action that the [`Machine`] asks its driver to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Store this group state, unless the stored generation has changed.
    Store(Box<Group>),
    /// Write `value` to the witness, if the witness still has version `over`.
    Publish { over: u64, value: WitnessValue },
    /// Stop following and become the primary of this term, unless the generation has changed.
    TakeOver { term: u64 },
}

/// The decisions of one site about one group.
#[derive(Debug)]
pub(crate) struct Machine {
    me: SiteId,
    policy: Policy,
    /// The term and the generation of the last step, and when that generation was first seen.
    seen: Option<(u64, u64)>,
    since: Duration,
    /// When the primary or the partner last answered, or else when the term was first seen.
    answered: Duration,
    confirmation: Option<Confirmation>,
    witness: Option<Reading>,
    /// The start time of the last health check that this site passed.
    healthy: Option<Duration>,
    /// Whether this site has failed a health check since the last one that it passed.
    is_unhealthy: bool,
    /// When the partner last answered while this site had nothing for it to confirm.
    excused: Option<Duration>,
    /// The other sites. `None` until [`Self::listed`] is called.
    others: Option<Vec<SiteId>>,
}

impl Machine {
    pub(crate) fn new(me: SiteId, policy: Policy) -> Self {
        Self {
            me,
            policy,
            seen: None,
            since: Duration::ZERO,
            answered: Duration::ZERO,
            confirmation: None,
            witness: None,
            healthy: None,
            is_unhealthy: false,
            excused: None,
            others: None,
        }
    }

    /// Takes note of which sites there are.
    pub(crate) fn listed(&mut self, topology: &Topology) {
        let sites = topology.sites.iter().map(|site| site.id);
        self.others = Some(sites.filter(|id| *id != topology.me).collect());
    }

    /// Whether this primary may pair with a site. With `wait` it never leaves a partner, so one that
    /// was removed or replaced gives way to the next site that confirms.
    fn may_pair_with(&self, failover: &Failover, site: SiteId) -> bool {
        let is_gone = |id: SiteId| self.others.as_ref().is_some_and(|it| !it.contains(&id));
        let is_free = failover.pairing == Pairing::Alone
            || (self.policy.synchronous == Synchronous::Wait && is_gone(failover.partner));
        !is_gone(site) && (is_free || site == failover.partner)
    }

    /// Records that the primary answered this standby site, and whether it was healthy.
    pub(crate) fn primary_answered(&mut self, now: Duration, is_healthy: bool) {
        // A primary that answers but can't store a write would otherwise never be replaced.
        if is_healthy || !kept(Rule::UnhealthyIsAway) {
            self.answered = now;
        }
    }

    /// Records the result of this site's check of whether it can store a write.
    pub(crate) fn checked(&mut self, began: Duration, is_healthy: bool) {
        self.is_unhealthy = !is_healthy;
        if is_healthy {
            self.healthy = Some(began);
        }
    }

    /// Records that the partner answered. While this primary is unhealthy, the partner can't
    /// confirm anything, so it gets a full timeout to confirm afterwards.
    pub(crate) fn partner_answered(&mut self, now: Duration) {
        if self.is_unhealthy {
            self.excused = Some(now);
        }
    }

    /// Whether missing confirmations may be this primary's own fault. A health check takes as long
    /// to fail as the partner takes to time out, so only a check passed well into the silence
    /// clears the primary.
    fn may_be_at_fault(&self, now: Duration, is_away: bool) -> bool {
        let timeout = self.policy.timeout;
        let is_cleared = self
            .healthy
            .is_some_and(|at| at >= self.answered + timeout / 2)
            && self.excused.is_none_or(|at| now >= at + timeout);
        (self.is_unhealthy || is_away && !is_cleared) && kept(Rule::HealthBeforeLeaving)
    }

    /// Records a standby site's confirmation of a request that this primary sent in state `asked`.
    pub(crate) fn confirmed(&mut self, now: Duration, asked: &Group, confirmation: Confirmation) {
        let counts = self.may_pair_with(&asked.failover, confirmation.site);
        // A confirmation by a third site would hide that the partner is away, and one from another
        // term says nothing about the records of this one.
        if counts && self.seen.is_some_and(|(term, _)| term == asked.term) {
            self.answered = now;
            self.confirmation = Some(confirmation);
        }
    }

    /// Records the witness's answer. `None` means that it did not answer.
    pub(crate) fn witnessed(&mut self, reading: Option<Reading>) {
        self.witness = reading;
    }

    /// Decides the next action for `group`, if any. `group` may be out of date.
    pub(crate) fn step(&mut self, now: Duration, group: &Group) -> Option<Action> {
        let seen = (group.term, group.failover.generation);
        let before = self.seen.replace(seen);
        // Waits count from when this machine first saw the stored state. Leases from before that
        // state may have been given until then.
        if before != Some(seen) {
            self.since = now;
        }
        // In a new term, or for a new machine, the other site gets a full timeout to answer, and
        // has to confirm again.
        if before.is_none_or(|(term, _)| term != group.term) {
            self.answered = now;
            self.confirmation = None;
        }
        let is_away = now.saturating_sub(self.answered) >= self.policy.timeout;
        let age = now.saturating_sub(self.since);
        match group.phase {
            // A site whose log may differ from the primary's must neither pair nor take over.
            Phase::Fenced | Phase::Seeding => None,
            _ if group.primary == self.me => self.as_primary(now, group, is_away, age),
            _ => self.as_standby(now, group, is_away, age),
        }
    }

    fn as_primary(
        &self,
        now: Duration,
        group: &Group,
        is_away: bool,
        age: Duration,
    ) -> Option<Action> {
        let value = self.witness.and_then(|reading| reading.value);
        // A primary that is cut off from its successor learns only from the witness that it was
        // replaced.
        if value.is_some_and(|value| value.supersedes(group)) {
            return store(in_phase(group, Phase::Fenced));
        }
        if group.phase != Phase::Active {
            // The process that was handing over may have ended, and would leave writes held for
            // good.
            let limit = match group.phase {
                Phase::Draining => DRAIN_MAX + HOLD_MAX,
                _ => HOLD_MAX * 2,
            };
            // The pairing changes only in the active phase, so a primary that has lost its partner
            // must give the switchover up before it can go on alone.
            let has_lost_partner = is_away && group.failover.pairing != Pairing::Alone;
            let gives_up = age >= limit || has_lost_partner;
            return gives_up.then(|| Action::Store(in_phase(group, Phase::Active).into()));
        }
        // A broken primary that removed its successor would leave no site to take writes. Without a
        // witness there is no successor to keep.
        if group.failover.has_witness && self.may_be_at_fault(now, is_away) {
            // A primary that may be at fault keeps its successor, or still names the one that it
            // was about to.
            if group.failover.pairing == Pairing::Paired {
                return self.publish(group, is_away);
            }
            // In the other states, a primary that may be at fault goes on only if the witness is
            // known to name no successor. Then no other site can take over, and waiting would help
            // nobody.
            if value.is_none_or(|value| value.successor.is_some()) {
                return None;
            }
        }
        let next = self.next_pairing(group, is_away, age);
        match next.filter(|next| *next != group.failover) {
            Some(next) => store(changed(group, |group| group.failover = next)),
            None => self.publish(group, is_away),
        }
    }

    fn next_pairing(&self, group: &Group, is_away: bool, age: Duration) -> Option<Failover> {
        let now = &group.failover;
        let to = |pairing| {
            Some(Failover {
                pairing,
                ..now.clone()
            })
        };
        // The last confirmation stays in memory. It must not pair this primary with a site that has
        // since gone silent or was removed.
        let confirmation = self
            .confirmation
            .filter(|it| !is_away && self.may_pair_with(now, it.site));
        // The pairing that the settings of both sites call for. A partner without a witness can't
        // take over. One with a witness still can after this primary has lost the setting, so the
        // stored `has_witness` counts too.
        let wanted = confirmation.map(|it| Failover {
            pairing: Pairing::Joining,
            partner: it.site,
            is_synchronous: self.policy.is_synchronous(),
            has_witness: it.has_witness && (self.policy.has_witness || now.has_witness),
            ..now.clone()
        });
        let is_wanted = |it: &Failover| it.is_synchronous || it.has_witness;
        let mode = |it: &Failover| (it.partner, it.is_synchronous, it.has_witness);
        match (now.pairing, wanted) {
            // Pairing makes writes depend on another site, so it needs a purpose: synchronous
            // writes or automatic failover.
            (Pairing::Alone | Pairing::Leaving, Some(wanted)) if is_wanted(&wanted) => Some(wanted),
            (Pairing::Alone, _) => None,
            // The last standby site was removed. Nobody can take over, or would ever give a lease.
            _ if self.others.as_ref().is_some_and(Vec::is_empty) => Some(Failover::default()),
            (Pairing::Leaving, wanted) => {
                let has_witness = wanted.map_or(now.has_witness, |it| it.has_witness);
                let value = self.witness.and_then(|reading| reading.value);
                let is_known = value == Some(value_of(group));
                // While the witness may name the partner, the partner may take over, and two sites
                // would acknowledge. The value must be of this generation, because a delayed write
                // could still replace an older one.
                let may_go_alone = !has_witness || is_known || !kept(Rule::WitnessBeforeAlone);
                may_go_alone.then(Failover::default)
            }
            // Without its partner a primary gets no lease, and takes no writes until it has left.
            // With `wait`, the operator has chosen that.
            (_, None) if is_away && self.policy.synchronous != Synchronous::Wait => {
                to(Pairing::Leaving)
            }
            (_, None) => None,
            // A pairing that is no longer wanted ends through `Leaving` too, because the witness
            // may still name the partner.
            (_, Some(wanted)) if !is_wanted(&wanted) => to(Pairing::Leaving),
            // Another partner or mode starts over: writes that were acknowledged before may be
            // missing at the partner.
            (_, Some(wanted)) if mode(&wanted) != mode(now) => Some(wanted),
            // Until their leases have run out, processes may acknowledge alone, and the partner
            // could confirm without having those writes.
            (Pairing::Joining, _)
                if age >= self.policy.wait() || !kept(Rule::WaitBeforePairing) =>
            {
                to(Pairing::CatchingUp)
            }
            // A confirmation of an earlier generation may be from before the last write that was
            // acknowledged alone.
            (Pairing::CatchingUp, _)
                if confirmation.is_some_and(|it| it.generation == now.generation) =>
            {
                to(Pairing::Paired)
            }
            (Pairing::Joining | Pairing::CatchingUp | Pairing::Paired, _) => None,
        }
    }

    /// Brings the witness up to date.
    fn publish(&self, group: &Group, is_away: bool) -> Option<Action> {
        let reading = self.witness?;
        let value = value_of(group);
        let is_due = match reading.value {
            // An empty witness may be another one than that which the partner asks. Writing to it
            // would let this primary go on alone while the partner takes over.
            None => !(is_away && group.failover.has_witness),
            // The value is of an earlier term, since a later one has fenced this site. Generations
            // of different terms can't be compared.
            Some(old) if (old.term, old.primary) != (value.term, value.primary) => true,
            Some(old) => {
                let is_leaving = group.failover.pairing == Pairing::Leaving;
                // A machine with an outdated group must not undo a newer value. Only a change of
                // the successor is worth a write, except that a leaving primary waits to read its
                // own generation.
                old.generation < value.generation
                    && (old.successor != value.successor || is_leaving)
            }
        };
        is_due.then_some(Action::Publish {
            over: reading.version,
            value,
        })
    }

    fn as_standby(
        &self,
        now: Duration,
        group: &Group,
        is_away: bool,
        age: Duration,
    ) -> Option<Action> {
        let reading = self.witness.unwrap_or_default();
        let value = reading.value;
        // Once the witness has given this site the next term, the old primary is fenced by it. So
        // the takeover must finish even if that primary answers again.
        let won = value.filter(|it| it.primary == self.me && it.term > group.term);
        // A site that can't store a write would win the term, and then take no writes. It is unfit
        // only after a lease's time without a passed check, so that one failed check does not start
        // the wait again.
        let is_unfit = self.is_unhealthy
            && self
                .healthy
                .is_none_or(|at| now >= at + self.policy.lease())
            && kept(Rule::HealthBeforeTakeover);
        // Only the successor that this term's primary has named may take over. A primary that names
        // none may be acknowledging alone.
        let may_try = is_away
            && !is_unfit
            && value.is_some_and(|it| {
                (it.term, it.primary) == (group.term, group.primary)
                    && (it.successor == Some(self.me) || !kept(Rule::SuccessorOnly))
            });
        let suspects = won.is_some() || may_try;
        // One failed read of the witness does not end the suspicion, which would start the wait
        // again. An answer of the primary does end it, because the primary needs its lease back.
        let is_undecided = self.witness.is_none() && is_away;
        // The suspicion is stored before the wait begins, so that every process of this site stops
        // giving leases.
        if suspects != group.failover.is_suspecting && !is_undecided {
            return store(changed(group, |next| {
                next.failover.is_suspecting = suspects;
            }));
        }
        if !suspects {
            // The process that held this site for a failover may have ended, and the site would
            // never follow again.
            let is_abandoned = group.phase == Phase::Held && age >= HOLD_MAX * 2;
            return is_abandoned.then(|| Action::Store(in_phase(group, Phase::Active).into()));
        }
        // The primary may acknowledge until the last lease from this site has run out.
        if age < self.policy.wait() && kept(Rule::WaitBeforeTakeover) {
            return None;
        }
        Some(match won {
            Some(won) => Action::TakeOver { term: won.term },
            None => Action::Publish {
                over: reading.version,
                value: WitnessValue {
                    term: group.term + 1,
                    primary: self.me,
                    generation: 0,
                    successor: None,
                },
            },
        })
    }
}

/// What the witness should have for the group of a primary.
pub(crate) fn value_of(group: &Group) -> WitnessValue {
    let failover = &group.failover;
    let names_partner = failover.pairing == Pairing::Paired && failover.has_witness;
    WitnessValue {
        term: group.term,
        primary: group.primary,
        generation: failover.generation,
        successor: names_partner.then_some(failover.partner),
    }
}

fn store(group: Group) -> Option<Action> {
    Some(Action::Store(Box::new(group)))
}

#[cfg(test)]
mod tests;
