//! Tests under random faults that two sites never acknowledge at once, and that nothing is lost.

use super::{Mode, World};
use crate::terms::rules::{BROKEN, Rule};

#[track_caller]
fn check(mode: Mode, seeds: u64) {
    let takeovers = (0..seeds).map(|seed| match World::new(seed, mode).run() {
        Ok(takeovers) => takeovers,
        Err(problem) => panic!("{mode:?}, seed {seed}: {problem}"),
    });
    let takeovers: usize = takeovers.sum();
    println!("{mode:?}: {takeovers} takeovers under {seeds} seeds");
    assert!(takeovers as u64 >= seeds / 8, "only {takeovers} takeovers");
}

/// Returns the number of seeds to run, which `HOLDFAST_SEEDS` overrides.
#[expect(clippy::disallowed_methods, reason = "a test has no settings")]
pub(super) fn seeds() -> u64 {
    std::env::var("HOLDFAST_SEEDS").map_or(40, |seeds| seeds.parse().unwrap())
}

#[test]
fn with_a_witness_two_sites_never_acknowledge() {
    check(Mode::Asynchronous, seeds());
}

#[test]
fn a_synchronous_pair_loses_nothing() {
    check(Mode::Synchronous, seeds());
}

#[test]
fn after_forced_failovers_one_primary_is_left_and_the_rest_is_salvaged() {
    check(Mode::Forced, seeds());
}

#[test]
fn each_broken_rule_is_noticed() {
    for (rule, mode, expect) in [
        (Rule::LeaseBeforeAck, Mode::Asynchronous, "two sites"),
        (Rule::PartnerBeforeAck, Mode::Synchronous, "is lost"),
        (
            Rule::NoLeaseWhileSuspecting,
            Mode::Asynchronous,
            "two sites",
        ),
        (Rule::WaitBeforeTakeover, Mode::Asynchronous, "two sites"),
        (Rule::SuccessorOnly, Mode::Asynchronous, "two sites"),
        (Rule::WitnessBeforeAlone, Mode::Asynchronous, "two sites"),
        (Rule::WaitBeforePairing, Mode::Synchronous, "is lost"),
        (Rule::FenceDiverged, Mode::Forced, "differs"),
        (Rule::FenceBeforeStoring, Mode::Forced, "knows a later"),
    ] {
        BROKEN.set(Some(rule));
        let shows = |seed: &u64| {
            World::new(*seed, mode)
                .run()
                .is_err_and(|it| it.contains(expect))
        };
        let seed = (0..2_000).find(shows);
        BROKEN.set(None);
        println!("{rule:?}: seed {seed:?}");
        assert!(seed.is_some(), "no seed shows that {rule:?} is broken");
    }
}
