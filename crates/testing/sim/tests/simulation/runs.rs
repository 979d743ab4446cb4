//! Fixed seeds and all scenarios, each in a child process, and the tier that runs each.

use std::path::Path;

use holdfast_sim::{
    Kind, Plan, Scenario, Shape,
    run::{Case, Report},
    sweep::{describe_failure, run_child},
};
use libtest_mimic::{Failed, Trial};

/// Seeds that draw a server with logins, and one with a folder.
const SEEDS: &[u64] = &[102, 110];
/// Seeds that draw three combined nodes, and a server with a bucket.
const REPEATED_SEEDS: &[u64] = &[101, 114];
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
/// With this many seeds, each mishap comes first in an attempt to refute the verdict.
const REFUTATIONS: u64 = 96;

/// The runs of the first tier: some of each kind. The second tier has all others.
const FIRST_TIER: &[&str] = &[];

/// Returns the runs of the first tier, and those of the second.
pub(crate) fn by_tier() -> (Vec<Trial>, Vec<Trial>) {
    let all = trials();
    for name in FIRST_TIER {
        assert!(all.iter().any(|it| it.name() == *name), "{name} is no run");
    }
    all.into_iter()
        .partition(|trial| FIRST_TIER.contains(&trial.name()))
}

fn trials() -> Vec<Trial> {
    let passes = |name: String, case: Case| Trial::test(name, move || pass(&case).map(drop));
    let mut trials = Vec::new();
    for &seed in SEEDS {
        let case = Case {
            seed,
            ..Case::default()
        };
        trials.push(passes(format!("seed::{seed}"), case));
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
        trials.push(passes(format!("scenario::{}", scenario.name), case));
    }
    for seed in 0..REFUTATIONS {
        let case = Case {
            seed,
            refutes: true,
            ..Case::default()
        };
        trials.push(passes(format!("refutation::{seed}"), case));
    }
    trials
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
