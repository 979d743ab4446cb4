//! What one step of the machine decides, case by case.
//!
//! Unless a case says otherwise, `EAST` is the primary of term 3 in generation 7, and is paired with
//! `WEST`, which the witness names. Both are healthy and have just answered. The timeout is 2 s, so a
//! lease lasts 3 s and the wait 5 s, which is how old the stored state is.

use self::{Decision::*, Fact::*};
use super::*;

const EAST: SiteId = SiteId(0);
const WEST: SiteId = SiteId(1);
const NORTH: SiteId = SiteId(2);
const NOW: Duration = Duration::from_secs(1_000);

const NAMED: WitnessValue = value(3, EAST, 7, Some(WEST));
const UNNAMED: WitnessValue = value(3, EAST, 7, None);
const OLD_NAMED: WitnessValue = value(3, EAST, 6, Some(WEST));
const OLD_UNNAMED: WitnessValue = value(3, EAST, 6, None);
const EARLIER_TERM: WitnessValue = value(2, NORTH, 9, Some(WEST));
const WEST_WON: WitnessValue = value(4, WEST, 0, None);

const fn value(
    term: u64,
    primary: SiteId,
    generation: u64,
    successor: Option<SiteId>,
) -> WitnessValue {
    WitnessValue {
        term,
        primary,
        generation,
        successor,
    }
}

/// How a case differs from the usual one. Times are in seconds before now.
#[derive(Clone, Copy)]
enum Fact {
    In(Phase),
    Alone,
    State(Pairing),
    Suspecting,
    /// The age of the stored state.
    Age(u64),
    /// The term and the generation that the machine saw in its last step.
    Saw(u64, u64),
    /// The other site has been silent for the timeout.
    Away,
    /// The last confirmation is by this site, for this generation.
    Confirmed(SiteId, u64),
    /// The other sites of the topology.
    Others(&'static [SiteId]),
    Unhealthy,
    /// When the last passed health check began.
    Passed(u64),
    /// When the partner last answered while this site was unhealthy.
    Excused(u64),
    Witness(WitnessValue),
    WitnessEmpty,
    WitnessDown,
    /// This site has never had a witness.
    NoWitness,
    /// This site has lost the setting since it paired.
    WitnessUnset,
    PartnerLacksWitness,
    /// The synchronous mode with which the sites have paired.
    Mode(Synchronous),
    /// This site was made synchronous since it paired.
    MadeSynchronous,
}

/// What matters of an [`Action`].
#[derive(Debug, PartialEq, Eq)]
enum Decision {
    Nothing,
    Enters(Phase),
    Becomes(Pairing),
    Suspects(bool),
    /// Writes this term and successor to the witness.
    Publishes(u64, Option<SiteId>),
    TakesOver(u64),
}

type Row<'a> = (&'a str, &'a [Fact], Decision);

#[track_caller]
fn check(me: SiteId, rows: &[Row<'_>]) {
    for (name, facts, expected) in rows {
        assert_eq!(decide(me, facts), *expected, "{name}");
    }
}

fn decide(me: SiteId, facts: &[Fact]) -> Decision {
    let mut group = Group {
        term: 3,
        primary: EAST,
        failover: Failover {
            generation: 7,
            pairing: Pairing::Paired,
            partner: WEST,
            has_witness: true,
            ..Failover::default()
        },
        ..Group::default()
    };
    let policy = Policy {
        synchronous: Synchronous::Off,
        has_witness: true,
        timeout: Duration::from_secs(2),
    };
    let mut machine = Machine::new(me, policy);
    machine.answered = NOW;
    let usual = [
        Saw(3, 7),
        Age(5),
        Confirmed(WEST, 7),
        Passed(0),
        Witness(NAMED),
    ];
    for fact in usual.iter().chain(facts) {
        apply(*fact, &mut machine, &mut group);
    }
    match machine.step(NOW, &group) {
        None => Nothing,
        Some(Action::Store(next)) if next.phase != group.phase => Enters(next.phase),
        Some(Action::Store(next)) if me == EAST => Becomes(next.failover.pairing),
        Some(Action::Store(next)) => Suspects(next.failover.is_suspecting),
        Some(Action::Publish { value, .. }) => Publishes(value.term, value.successor),
        Some(Action::TakeOver { term }) => TakesOver(term),
    }
}

fn apply(fact: Fact, machine: &mut Machine, group: &mut Group) {
    let ago = |seconds: u64| NOW - Duration::from_secs(seconds);
    match fact {
        In(phase) => group.phase = phase,
        Alone => {
            group.failover.pairing = Pairing::Alone;
            group.failover.has_witness = false;
            apply(Witness(UNNAMED), machine, group);
        }
        State(pairing) => group.failover.pairing = pairing,
        Suspecting => group.failover.is_suspecting = true,
        Age(seconds) => machine.since = ago(seconds),
        Saw(term, generation) => machine.seen = Some((term, generation)),
        Away => machine.answered = ago(2),
        Confirmed(site, generation) => {
            machine.confirmation = Some(Confirmation {
                site,
                generation,
                has_witness: true,
            });
        }
        Others(sites) => machine.others = Some(sites.to_vec()),
        Unhealthy => machine.is_unhealthy = true,
        Passed(seconds) => machine.healthy = Some(ago(seconds)),
        Excused(seconds) => machine.excused = Some(ago(seconds)),
        Witness(value) => {
            machine.witness = Some(Reading {
                version: 1,
                value: Some(value),
            });
        }
        WitnessEmpty => machine.witness = Some(Reading::default()),
        WitnessDown => machine.witness = None,
        NoWitness => {
            machine.policy.has_witness = false;
            machine.witness = None;
            group.failover.has_witness = false;
        }
        WitnessUnset => {
            machine.policy.has_witness = false;
            machine.witness = None;
        }
        PartnerLacksWitness => machine.confirmation.as_mut().unwrap().has_witness = false,
        Mode(synchronous) => {
            machine.policy.synchronous = synchronous;
            group.failover.is_synchronous = machine.policy.is_synchronous();
        }
        MadeSynchronous => machine.policy.synchronous = Synchronous::FallBack,
    }
}

#[test]
fn a_primary_is_fenced_by_the_witness_and_ends_a_stuck_switchover() {
    use Phase::{Active, Draining, Fenced, Held, Seeding};
    let rows: &[Row<'_>] = &[
        ("all is well", &[], Nothing),
        ("replaced", &[Witness(WEST_WON)], Enters(Fenced)),
        ("fenced already", &[In(Fenced), Away], Nothing),
        ("seeding", &[In(Seeding), Away], Nothing),
        ("draining in time", &[In(Draining), Age(74)], Nothing),
        (
            "draining too long",
            &[In(Draining), Age(75)],
            Enters(Active),
        ),
        ("held in time", &[In(Held), Age(29)], Nothing),
        ("held too long", &[In(Held), Age(30)], Enters(Active)),
        ("held, partner lost", &[In(Held), Away], Enters(Active)),
        (
            "held, no partner to lose",
            &[In(Held), Away, Alone],
            Nothing,
        ),
    ];
    check(EAST, rows);
}

#[test]
fn a_primary_pairs_step_by_step() {
    use Pairing::{CatchingUp, Joining, Leaving, Paired};
    let wait = Mode(Synchronous::Wait);
    let fall_back = Mode(Synchronous::FallBack);
    let only_north = Others(&[NORTH]);
    let by_north = Confirmed(NORTH, 7);
    let rows: &[Row<'_>] = &[
        ("for the witness", &[Alone], Becomes(Joining)),
        (
            "for synchronous writes",
            &[Alone, NoWitness, MadeSynchronous],
            Becomes(Joining),
        ),
        ("no witness here", &[Alone, NoWitness], Nothing),
        ("no witness there", &[Alone, PartnerLacksWitness], Nothing),
        ("the site has gone silent", &[Alone, Away], Nothing),
        ("the site was removed", &[Alone, only_north], Nothing),
        ("the partner is back", &[State(Leaving)], Becomes(Joining)),
        ("leases may still hold", &[State(Joining), Age(4)], Nothing),
        (
            "leases have run out",
            &[State(Joining)],
            Becomes(CatchingUp),
        ),
        (
            "confirmed too early",
            &[State(CatchingUp), Confirmed(WEST, 6)],
            Nothing,
        ),
        (
            "confirmed in another term",
            &[State(CatchingUp), Saw(2, 7)],
            Nothing,
        ),
        ("confirmed", &[State(CatchingUp)], Becomes(Paired)),
        ("another mode", &[MadeSynchronous], Becomes(Joining)),
        ("a third site confirms", &[wait, by_north], Nothing),
        (
            "`wait` replaces a removed partner",
            &[wait, only_north, by_north],
            Becomes(Joining),
        ),
        (
            "`fall_back` leaves a removed partner first",
            &[fall_back, only_north, by_north],
            Nothing,
        ),
    ];
    check(EAST, rows);
}

#[test]
fn a_primary_goes_on_alone_only_if_its_partner_cannot_take_over() {
    let leaving = State(Pairing::Leaving);
    let rows: &[Row<'_>] = &[
        ("the partner is away", &[Away], Becomes(Pairing::Leaving)),
        (
            "`wait` never leaves",
            &[Away, NoWitness, Mode(Synchronous::Wait)],
            Nothing,
        ),
        (
            "no witness there any more",
            &[PartnerLacksWitness],
            Becomes(Pairing::Leaving),
        ),
        ("no witness here any more", &[WitnessUnset], Nothing),
        (
            "no other site is left",
            &[Others(&[])],
            Becomes(Pairing::Alone),
        ),
        (
            "the witness is down",
            &[leaving, Away, WitnessDown],
            Nothing,
        ),
        (
            "the witness names the partner",
            &[leaving, Away, Witness(OLD_NAMED)],
            Publishes(3, None),
        ),
        (
            "the witness has an older generation",
            &[leaving, Away, Witness(OLD_UNNAMED)],
            Publishes(3, None),
        ),
        (
            "the witness agrees",
            &[leaving, Away, Witness(UNNAMED)],
            Becomes(Pairing::Alone),
        ),
        (
            "the partner can't ask the witness",
            &[leaving, PartnerLacksWitness],
            Becomes(Pairing::Alone),
        ),
    ];
    check(EAST, rows);
}

#[test]
fn a_primary_that_may_be_at_fault_keeps_its_successor() {
    let leaving = State(Pairing::Leaving);
    let rows: &[Row<'_>] = &[
        ("unhealthy", &[Away, Unhealthy], Nothing),
        (
            "not checked during the silence",
            &[Away, Passed(2)],
            Nothing,
        ),
        (
            "checked during the silence",
            &[Away, Passed(1)],
            Becomes(Pairing::Leaving),
        ),
        (
            "not checked, but no silence",
            &[State(Pairing::CatchingUp), Passed(9)],
            Becomes(Pairing::Paired),
        ),
        ("just recovered", &[Away, Excused(1)], Nothing),
        (
            "recovered a timeout ago",
            &[Away, Excused(2)],
            Becomes(Pairing::Leaving),
        ),
        (
            "about to name the successor",
            &[Unhealthy, Witness(OLD_UNNAMED)],
            Publishes(3, Some(WEST)),
        ),
        (
            "about to remove the successor",
            &[leaving, Away, Unhealthy, Witness(OLD_NAMED)],
            Nothing,
        ),
        (
            "the successor is removed already",
            &[leaving, Away, Unhealthy, Witness(UNNAMED)],
            Becomes(Pairing::Alone),
        ),
        (
            "no witness, so no successor",
            &[Away, Unhealthy, NoWitness],
            Becomes(Pairing::Leaving),
        ),
    ];
    check(EAST, rows);
}

#[test]
fn the_witness_is_written_only_when_it_is_behind() {
    let newer = value(3, EAST, 8, None);
    let rows: &[Row<'_>] = &[
        ("empty", &[WitnessEmpty], Publishes(3, Some(WEST))),
        (
            "empty, and the partner may ask another",
            &[State(Pairing::Leaving), Away, WitnessEmpty],
            Nothing,
        ),
        (
            "empty, and there is no partner",
            &[Alone, Away, WitnessEmpty],
            Publishes(3, None),
        ),
        (
            "an earlier term",
            &[Witness(EARLIER_TERM)],
            Publishes(3, Some(WEST)),
        ),
        (
            "another successor",
            &[Witness(OLD_UNNAMED)],
            Publishes(3, Some(WEST)),
        ),
        ("the same successor", &[Witness(OLD_NAMED)], Nothing),
        ("a newer generation", &[Witness(newer)], Nothing),
    ];
    check(EAST, rows);
}

#[test]
fn a_standby_site_takes_over_only_as_the_successor_and_after_the_wait() {
    let north_won = value(4, NORTH, 0, None);
    let won_before = value(2, WEST, 0, None);
    let won = Witness(WEST_WON);
    let rows: &[Row<'_>] = &[
        ("all is well", &[Age(30)], Nothing),
        ("the primary is away", &[Away], Suspects(true)),
        ("the term is new", &[Away, Saw(2, 7)], Nothing),
        ("not the successor", &[Away, Witness(UNNAMED)], Nothing),
        (
            "the successor of an earlier term",
            &[Away, Witness(EARLIER_TERM)],
            Nothing,
        ),
        ("fenced", &[Away, In(Phase::Fenced)], Nothing),
        ("unhealthy for long", &[Away, Unhealthy, Passed(3)], Nothing),
        (
            "one failed check",
            &[Away, Unhealthy, Passed(2)],
            Suspects(true),
        ),
        ("a slow check", &[Away, Passed(3)], Suspects(true)),
        ("the primary is back", &[Suspecting], Suspects(false)),
        (
            "one failed read of the witness",
            &[Suspecting, Away, WitnessDown],
            Nothing,
        ),
        (
            "the primary is back, but not the witness",
            &[Suspecting, WitnessDown],
            Suspects(false),
        ),
        ("a lease may hold", &[Suspecting, Away, Age(4)], Nothing),
        (
            "the suspicion is new",
            &[Suspecting, Away, Saw(3, 6)],
            Nothing,
        ),
        ("no lease holds", &[Suspecting, Away], Publishes(4, None)),
        ("won, and still giving leases", &[won], Suspects(true)),
        (
            "won, and a lease may hold",
            &[Suspecting, won, Age(4)],
            Nothing,
        ),
        ("won", &[Suspecting, won], TakesOver(4)),
        ("another site has won", &[Witness(north_won)], Nothing),
        ("won an earlier term", &[Witness(won_before)], Nothing),
        ("held in time", &[In(Phase::Held), Age(29)], Nothing),
        (
            "held too long",
            &[In(Phase::Held), Age(30)],
            Enters(Phase::Active),
        ),
    ];
    check(WEST, rows);
}
