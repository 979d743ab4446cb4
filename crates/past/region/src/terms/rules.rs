//! The rules that keep two sites from acknowledging at once, and keep one of them available. A test
//! can disable a rule on its own thread, to show that the simulation notices.

/// A rule of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A primary that has a partner acknowledges only under its lease.
    LeaseBeforeAck,
    /// In synchronous mode, a primary acknowledges only what its partner has.
    PartnerBeforeAck,
    /// A standby site gives no lease while it suspects the primary.
    NoLeaseWhileSuspecting,
    /// A standby site takes over only after the last lease that it granted has run out.
    WaitBeforeTakeover,
    /// A standby site takes over only if the witness names it as the successor.
    SuccessorOnly,
    /// A primary goes on alone only after the witness has stopped naming a successor.
    WitnessBeforeAlone,
    /// A primary names a successor only after all its processes have stopped acknowledging alone.
    WaitBeforePairing,
    /// A site that may have records which its new primary lacks is fenced.
    FenceDiverged,
    /// A process that hears of a later term stops acknowledging, before that is stored.
    FenceBeforeStoring,
    /// Only a healthy primary removes its successor.
    HealthBeforeLeaving,
    /// The answer of an unhealthy primary counts as none.
    UnhealthyIsAway,
    /// An unhealthy standby site does not try to take over.
    HealthBeforeTakeover,
}

#[cfg(test)]
thread_local! {
    /// The rule that this thread breaks.
    pub(crate) static BROKEN: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

/// Whether a rule is enforced on this thread.
#[cfg(test)]
pub(crate) fn kept(rule: Rule) -> bool {
    BROKEN.get() != Some(rule)
}

/// Whether a rule is enforced: always, outside tests.
#[cfg(not(test))]
pub(crate) const fn kept(_: Rule) -> bool {
    true
}
