//! Runs two drills. They count as ignored if etcd or the built server is missing. The other
//! drills need the machine for themselves: see `scripts/test release`.

use std::{process::ExitCode, time::Duration};

use holdfast_drill::{
    drills,
    programs::{built_binary, holdfast_binary},
    quorum_log::faults,
    testbed::{self, Plan},
};
use holdfast_meta_etcd::testing;
use libtest_mimic::{Arguments, Failed, Trial};

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let programs = [holdfast_binary(), built_binary("holdfast-drill")];
    let ready = testing::program().is_some() && programs.iter().all(Result::is_ok);
    if !ready {
        eprintln!(
            "etcd or the holdfast binary is missing: the drills are IGNORED. Install the package etcd-server, and build \
             holdfast or name it in HOLDFAST_BIN."
        );
    }
    let drill = Trial::test("nothing_is_lost_with_a_log_node", drill).with_ignored_flag(!ready);
    let log = Trial::test("nothing_is_lost_under_faults", log_faults).with_ignored_flag(!ready);
    libtest_mimic::run(&arguments, vec![drill, log]).exit_code()
}

fn drill() -> Result<(), Failed> {
    let drill = drills::ALL
        .iter()
        .find(|drill| drill.name == "kill-log-node");
    let drill = drill.ok_or("there is no drill with this name")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut plan = Plan::default();
    // Other tests run at the same time, and the drill goes on only once writes are answered in time.
    plan.profile.write_timeout *= 10;
    let outcome = runtime.block_on(testbed::run(drill, &plan));
    // Time limits are not checked here, because other tests run at the same time.
    if outcome.violations.counts.is_empty() && outcome.figures.len() == 1 {
        Ok(())
    } else {
        Err(format!("{:#}", outcome.to_json()).into())
    }
}

/// A short run of the quorum log alone, with every fault that this machine allows.
fn log_faults() -> Result<(), Failed> {
    let plan = faults::Plan {
        time: Duration::from_secs(45),
        seed: 1,
        nodes: 4,
        logs: 2,
        rate: 20,
        plain: false,
        dir: None,
        keep: false,
        only: Vec::new(),
    };
    let runtime = tokio::runtime::Runtime::new()?;
    let report = runtime.block_on(faults::run(&plan));
    let report = report.map_err(|e| format!("{e:#}"))?;
    eprint!("{}", report.to_table());
    if report.is_clean() && report.counts.acked > 0 {
        Ok(())
    } else {
        Err(format!("{:#}", report.to_json()).into())
    }
}
