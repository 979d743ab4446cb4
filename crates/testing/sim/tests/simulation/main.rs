//! The runs of the first tier, the table of calls, what a sweep must reach, and the model.

mod model;
mod runs;

use std::{collections::BTreeSet, process::ExitCode};

use holdfast_sim::{
    Plan, Record, Refutation,
    coverage::{self, Coverage},
};
use libtest_mimic::{Arguments, Failed, Trial};

fn main() -> ExitCode {
    let mut trials = model::trials();
    trials.push(Trial::test(
        "every_call_is_drawn_or_excused",
        every_call_is_drawn_or_excused,
    ));
    let checks: [(&str, fn()); 3] = [
        (
            "a_missing_event_names_its_operation",
            a_missing_event_names_its_operation,
        ),
        ("every_step_is_drawn_often", every_step_is_drawn_often),
        (
            "a_hundred_seeds_draw_every_mishap",
            a_hundred_seeds_draw_every_mishap,
        ),
    ];
    for (name, check) in checks {
        trials.push(Trial::test(name, move || {
            check();
            Ok(())
        }));
    }
    trials.extend(runs::by_tier().0);
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}

fn every_call_is_drawn_or_excused() -> Result<(), Failed> {
    let calls = coverage::unaccounted_calls()?;
    assert!(
        calls.is_empty(),
        "give these an operation, or a reason in EXCUSED: {calls:?}"
    );
    Ok(())
}

fn a_missing_event_names_its_operation() {
    for (event, operation) in [
        ("replace_standby", Some("replace_standby")),
        ("rows are salvaged", Some("failover")),
        ("merge", None),
    ] {
        let mut coverage = Coverage::default();
        let mut others = coverage.missing_events();
        assert!(others.remove(event), "{event}");
        coverage.add(&Record {
            events: others.into_iter().map(|it| (it.to_owned(), 1)).collect(),
            ..Record::default()
        });
        assert_eq!(coverage.missing_operation(), operation);
    }
}

/// A step may be refused or disturbed, so a sweep reaches it only if several of its plans have it.
fn every_step_is_drawn_often() {
    let plans = Vec::from_iter((0..1000).map(Plan::draw));
    let mut steps = Coverage::default().missing_steps();
    assert!(steps.contains("start_from_snapshot"));
    steps.retain(|name| {
        let has_step = |plan: &&Plan| plan.steps.iter().any(|it| it.operation.name == *name);
        plans.iter().filter(has_step).count() < 6
    });
    assert!(steps.is_empty(), "give these more weight: {steps:?}");
}

fn a_hundred_seeds_draw_every_mishap() {
    for first in [0, 1001] {
        let seeds = first..first + 100;
        let drawn = Vec::from_iter(seeds.map(|seed| Refutation::draw(seed).to_string()));
        let mut mishaps = Coverage::default().missing_mishaps();
        assert!(mishaps.contains("lost Archive in the second bucket"));
        mishaps.retain(|mishap| drawn.iter().all(|it| !it.contains(mishap)));
        assert_eq!(mishaps, BTreeSet::new());
    }
}
