//! Fixed seeds and all scenarios, each in a child process; the table of calls; and the model.

mod model;

use std::{path::Path, process::ExitCode};

use holdfast_sim::{
    Kind, Plan, Record, Scenario, Shape,
    coverage::{self, Coverage},
    run::{Case, Report},
    sweep::{describe_failure, run_child},
};
use libtest_mimic::{Arguments, Failed, Trial};

/// Seeds that draw a server with logins, one with a folder, and one with a bucket.
const SEEDS: &[u64] = &[102, 110, 114];
/// A seed that draws three combined nodes.
const REPEATED_SEEDS: &[u64] = &[101];
/// The layouts that the fixed seeds do not cover. Each runs with the shortest of its first plans
/// that have a fault. Plans with division come last, because their steps cost more.
const LAYOUTS: &[(&str, &[Shape])] = &[
    ("separate_roles", &[Shape::Separate]),
    ("two_sites", &[Shape::Folder, Shape::Bucket]),
    (
        "three_sites",
        &[Shape::Bucket, Shape::Folder, Shape::Folder],
    ),
    ("two_clusters", &[Shape::Combined, Shape::Combined]),
    ("cluster_as_primary", &[Shape::Combined, Shape::Folder]),
    ("cluster_as_standby", &[Shape::Folder, Shape::Combined]),
];

fn main() -> ExitCode {
    let mut trials = model::trials();
    trials.push(Trial::test(
        "every_call_is_drawn_or_excused",
        every_call_is_drawn_or_excused,
    ));
    trials.push(Trial::test("a_missing_event_names_its_operation", || {
        a_missing_event_names_its_operation();
        Ok(())
    }));
    for &seed in SEEDS {
        let case = Case {
            seed,
            ..Case::default()
        };
        trials.push(Trial::test(format!("seed::{seed}"), move || {
            pass(&case).map(drop)
        }));
    }
    for (name, sites) in LAYOUTS {
        trials.push(Trial::test(format!("layout::{name}"), || {
            short_seed_passes(sites)
        }));
    }
    for &seed in REPEATED_SEEDS {
        trials.push(Trial::test(format!("same_hash_twice::{seed}"), move || {
            same_hash_twice(seed)
        }));
    }
    for scenario in Scenario::all() {
        let case = Case {
            scenario: Some(scenario.name.to_owned()),
            ..Case::default()
        };
        trials.push(Trial::test(
            format!("scenario::{}", scenario.name),
            move || pass(&case).map(drop),
        ));
    }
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

fn short_seed_passes(sites: &[Shape]) -> Result<(), Failed> {
    let has_fault = |plan: &Plan| plan.steps.iter().any(|it| it.operation.kind == Kind::Fault);
    let seed = (0..10_000)
        .map(|seed| (seed, Plan::draw(seed)))
        .filter(|(_, plan)| plan.layout.sites == sites && has_fault(plan))
        .take(8)
        .min_by_key(|(_, plan)| (plan.layout.division, plan.steps.len()))
        .map(|(seed, _)| seed);
    let case = Case {
        seed: seed.ok_or("no seed draws this layout")?,
        ..Case::default()
    };
    pass(&case).map(drop)
}

fn same_hash_twice(seed: u64) -> Result<(), Failed> {
    let case = Case {
        seed,
        ..Case::default()
    };
    let first = pass(&case)?;
    let second = pass(&case)?;
    for (first, second) in first.record.lines.iter().zip(&second.record.lines) {
        assert_eq!(first, second);
    }
    assert_eq!(first.hash, second.hash);
    Ok(())
}

fn pass(case: &Case) -> Result<Report, Failed> {
    let report = run_child(Path::new(env!("CARGO_BIN_EXE_holdfast-sim")), case)?;
    describe_failure(case, &report, 80).map_or(Ok(report), |failure| Err(failure.into()))
}
