//! When a process of the primary may acknowledge. No I/O.
//!
//! A lease starts before the request that obtained it, by its holder's clock. A site that needs the
//! lease to have ended waits longer, by its own clock. So the clocks need not agree, and may run at
//! somewhat different rates.

use std::time::Duration;

use holdfast_meta::topology::{Group, Pairing, Phase, SiteId};
use holdfast_sites::{Options, Synchronous};

use super::rules::{Rule, kept};

/// The operator's settings for synchronous replication and automatic failover.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Policy {
    pub(crate) synchronous: Synchronous,
    pub(crate) has_witness: bool,
    /// Another site is away after this long without an answer.
    pub(crate) timeout: Duration,
}

impl Policy {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            synchronous: options.synchronous,
            has_witness: !options.witness.is_empty(),
            timeout: options.peer_timeout,
        }
    }

    pub(crate) fn is_synchronous(self) -> bool {
        self.synchronous != Synchronous::Off
    }

    /// Whether a primary wants a partner.
    pub(crate) fn pairs(self) -> bool {
        self.has_witness || self.is_synchronous()
    }

    /// Whether the primary of a group needs leases at all.
    pub(crate) fn needs_lease(self, group: &Group) -> bool {
        self.pairs() || group.failover.pairing != Pairing::Alone
    }

    /// How long a lease lasts.
    pub(crate) fn lease(self) -> Duration {
        self.timeout * 3 / 2
    }

    /// After this long, every lease has run out.
    pub(crate) fn wait(self) -> Duration {
        self.timeout * 5 / 2
    }
}

/// Whether a site in this state promises the primary of a term not to take over during a lease.
pub(crate) fn gives_lease(standby: &Group, term: u64, primary: SiteId) -> bool {
    // A lease for another term or primary would keep a replaced primary acknowledging. A site that
    // is not active does not follow, and may be taking over. A suspecting site is waiting for its
    // last lease to run out, so a new one would outlast that wait.
    (standby.term, standby.primary) == (term, primary)
        && standby.phase == Phase::Active
        && !(standby.failover.is_suspecting && kept(Rule::NoLeaseWhileSuspecting))
}

/// Whether a change that is durable here may be acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permit {
    Now,
    /// The change may be acknowledged once the given site has it too.
    After(SiteId),
    /// The change must wait until a lease is renewed, or it is settled which site is the primary.
    NotYet,
}

#[derive(Clone, Copy, Debug, Default)]
struct Lease {
    term: u64,
    until: Duration,
}

/// The leases of one process for one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Leases {
    /// The lease from this process's own site, for when the primary has no partner.
    alone: Lease,
    from_partner: Lease,
    partner: SiteId,
    /// When the partner last answered, with or without a lease.
    reached: Option<Duration>,
    /// The highest [`Group::rank`] that another site or the witness has shown.
    later: (u64, SiteId),
    /// Another site runs, but has not told its term since this process started.
    pub(crate) is_in_doubt: bool,
}

impl Leases {
    /// Renews the lease for acknowledging alone, if `stored` shows this site as an unpaired
    /// primary. `asked` is a time before `stored` was read.
    pub(crate) fn read(&mut self, me: SiteId, stored: &Group, asked: Duration, policy: Policy) {
        // Once the primary has a partner, this lease must run out: the partner may take over later,
        // and waits only for the leases that it has given itself.
        if stored.primary == me && stored.failover.pairing == Pairing::Alone {
            self.alone = Lease {
                term: stored.term,
                until: asked + policy.lease(),
            };
        }
    }

    /// Takes note of a lease that the partner has given in a term.
    pub(crate) fn given(&mut self, partner: SiteId, term: u64, until: Duration) {
        self.from_partner = Lease { term, until };
        self.partner = partner;
    }

    /// Takes note of an answer of the partner.
    pub(crate) fn reached(&mut self, now: Duration) {
        self.reached = Some(now);
    }

    /// Takes note of a term and its primary. It need not be stored at this site.
    pub(crate) fn saw(&mut self, rank: (u64, SiteId)) {
        self.later = self.later.max(rank);
    }

    /// The highest term that was seen, and its primary.
    pub(crate) fn latest(&self) -> (u64, SiteId) {
        self.later
    }

    /// Whether the term of `group` is known to have ended.
    pub(crate) fn is_superseded(&self, group: &Group) -> bool {
        self.later > group.rank() && kept(Rule::FenceBeforeStoring)
    }

    /// Whether this process lacks a lease because it can't reach the partner. A lease that the
    /// partner withholds does not count, or the partner's suspicion would sustain itself.
    pub(crate) fn is_cut_off(&self, group: &Group, policy: Policy, now: Duration) -> bool {
        self.permit(group, policy, now) == Permit::NotYet
            && self.reached.is_none_or(|at| now >= at + policy.lease())
    }

    /// What the primary of `group` may do now. The group may be out of date.
    pub(crate) fn permit(&self, group: &Group, policy: Policy, now: Duration) -> Permit {
        // A lease from another term promises nothing about this one.
        let holds = |lease: Lease| lease.term == group.term && now < lease.until;
        // The stored mode and the setting differ until the pairing has caught up with a change of
        // the setting. Either promises that the partner has every acknowledged write.
        let waits = group.failover.is_synchronous || policy.is_synchronous();
        if self.is_superseded(group) || self.is_in_doubt {
            // A forced failover waits for no lease, so another site may be acknowledging already.
            Permit::NotYet
        } else if !policy.needs_lease(group) || holds(self.alone) {
            // No site can take over by itself: there is no pairing, or it is too young to name a
            // successor.
            Permit::Now
        } else if !holds(self.from_partner) && kept(Rule::LeaseBeforeAck) {
            // The partner may have taken over, and two sites would acknowledge.
            Permit::NotYet
        } else if waits && kept(Rule::PartnerBeforeAck) {
            // A failover would lose a write that the partner lacks.
            Permit::After(self.partner)
        } else {
            Permit::Now
        }
    }
}

#[cfg(test)]
mod tests;
