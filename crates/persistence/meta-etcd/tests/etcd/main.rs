//! Tests of the store against real etcd members, and against their mock. Without etcd the former
//! count as ignored.
#![expect(
    clippy::unwrap_used,
    reason = "these are tests, which the lint does not see without #[test]"
)]

mod access;
mod compaction;
mod contract;
mod either;
mod faults;
mod health;
mod history;
mod large;
mod mock;
mod model;
mod slow;

use std::process::ExitCode;

use holdfast_meta_etcd::testing;
use libtest_mimic::{Arguments, Trial};

use crate::either::Etcd;

/// Each test with its name.
macro_rules! tests {
    ($($module:ident::$test:ident),* $(,)?) => {
        vec![$(test(concat!(stringify!($module), "::", stringify!($test)), $module::$test)),*]
    };
}

/// Each test against etcd, and against the mock.
macro_rules! with_both {
    ($($module:ident::$test:ident),* $(,)?) => {
        [$(
            test(concat!(stringify!($module), "::", stringify!($test)), || async {
                $module::$test(Etcd::real().await).await;
            }),
            test(concat!("mock::", stringify!($test)), || async {
                $module::$test(Etcd::mock().await).await;
            })
            .with_ignored_flag(false)
        ),*]
    };
}

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let mut tests = tests![
        large::a_range_of_large_values_is_read_in_smaller_pages,
        large::a_transaction_too_large_for_this_etcd_is_refused,
        faults::the_leader_is_killed,
        faults::the_leader_is_paused,
        faults::a_silent_member_is_left_before_it_gets_a_change,
        faults::all_members_start_again,
        faults::a_member_without_a_leader_is_left,
        faults::a_session_outlives_the_leader,
        faults::no_member_answers,
        health::a_dead_member_is_seen_and_the_others_are_learned,
        health::members_behind_another_address_are_not_called_down,
        slow::a_slow_member_is_reached_again_with_few_connections,
        model::random_transactions_under_faults,
        compaction::a_full_etcd_says_what_to_do,
        access::a_password_is_asked_for,
        access::certificates_are_asked_for,
        mock::random_requests_get_the_answers_of_etcd,
        mock::a_write_whose_reply_is_lost_reaches_a_late_watch,
    ];
    tests.extend(with_both![
        contract::the_contract_holds,
        contract::the_contract_of_sessions_holds,
        contract::clusters_that_share_an_etcd_do_not_see_each_other,
        contract::a_key_that_is_not_text_is_damage,
        large::a_range_of_many_pages_is_of_one_revision,
        large::transactions_that_etcd_cuts_are_delivered_whole,
        faults::history_is_compacted,
        faults::a_session_without_a_cluster_ends,
        history::an_outdated_etcd_is_refused,
        history::a_bootstrap_between_connecting_and_watching_is_noticed,
        history::lost_heartbeats_do_no_harm,
        history::an_outdated_etcd_is_reported_to_all_processes,
        compaction::old_history_is_compacted_and_young_history_stays,
    ]);
    if testing::program().is_none() {
        eprintln!(
            "etcd is not installed: {} tests are IGNORED. Install the package etcd-server, or name the program \
             in HOLDFAST_ETCD.",
            tests.iter().filter(|test| test.has_ignored_flag()).count()
        );
    }
    libtest_mimic::run(&arguments, tests).exit_code()
}

fn test<F: Future<Output = ()>>(name: &str, run: impl FnOnce() -> F + Send + 'static) -> Trial {
    Trial::test(name, move || {
        tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()?
            .block_on(run());
        Ok(())
    })
    .with_ignored_flag(testing::program().is_none())
}
