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
/// With this many seeds, each mishap is in an attempt to refute the verdict.
const REFUTATIONS: u64 = 96;

/// The runs of the first tier: some of each kind. The second tier has all others.
const FIRST_TIER: &[&str] = &[
    "seed::102",
    "seed::110",
    "same_hash_twice::114",
    "layout::separate_roles",
    "layout::two_sites",
    "layout::cluster_as_primary",
    "refutation::0",
    "refutation::5",
    "refutation::8",
    "refutation::13",
    "refutation::15",
    "refutation::26",
    "scenario::a_standbys_second_bucket_has_the_history_of_branches",
    "scenario::a_second_bucket_that_is_behind_is_scrubbed",
    "scenario::a_change_of_model_goes_on_at_the_next_primary",
    "scenario::a_bootstrap_takes_no_tail_of_a_replaced_owner",
    "scenario::a_drop_during_a_trim_keeps_its_past",
    "scenario::a_moment_is_read_throughout_a_truncate",
    "scenario::a_moment_has_a_field_in_doubt",
    "scenario::an_undo_goes_on_while_fields_are_added",
    "scenario::a_site_takes_over_parked_records",
    "scenario::a_moment_before_the_encryption_is_restored_encrypted",
    "scenario::a_partner_that_starts_empty_is_paired_again",
    "scenario::a_salvage_fills_a_field_whose_drop_is_lost",
    "scenario::the_report_of_a_salvage_outlives_its_server",
    "scenario::a_first_flush_that_a_failover_loses_drops_no_collection",
    "scenario::a_switchover_ends_the_jobs_of_the_former_primary",
    "scenario::a_standby_that_rejoins_keeps_its_past",
    "scenario::a_command_ends_when_its_server_loses_power",
    "scenario::snapshots_during_a_restore_stay_with_the_name",
    "scenario::a_bootstrap_with_intact_logs_reports_a_lost_import",
    "scenario::a_copy_that_lacks_a_partition_reports_later_writes",
    "scenario::a_strong_read_shows_nothing_that_a_failover_takes_back",
    "scenario::a_session_read_misses_no_write_of_the_next_primary",
    "scenario::a_lagging_proxy_reads_no_replaced_collection",
    "scenario::start_from_snapshot",
    "scenario::start_empty_successor",
    "scenario::late_records_of_a_lost_history_stay_lost",
    "scenario::recover_by_verdict",
    "scenario::service_returns_over_slow_links_to_etcd",
    "scenario::the_verdict_sees_each_way_to_lose_a_backup",
    "scenario::a_repeated_truncate_spares_later_rows",
    "scenario::writes_resume_within_a_second_after_an_owner_is_killed",
    "scenario::a_repeated_drop_spares_a_new_collection",
    "scenario::a_server_knows_its_bucket_after_a_power_loss",
    "scenario::a_partial_upsert_brings_no_truncated_row_back",
    "scenario::a_namespace_is_dropped_and_restored_alone",
    "scenario::a_primary_that_went_back_in_time_gets_no_confirmation",
    "scenario::garbage_goes_after_a_boot_with_a_clock_that_is_behind",
];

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
