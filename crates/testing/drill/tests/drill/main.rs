//! Runs one drill. The test counts as ignored if etcd or the built server is missing. The other
//! drills need the machine for themselves: see `scripts/test`.

use std::process::ExitCode;

use holdfast_drill::{
    drills,
    programs::{built_binary, holdfast_binary},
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
            "etcd or the holdfast binary is missing: the drill is IGNORED. Install the package etcd-server, and build \
             holdfast or name it in HOLDFAST_BIN."
        );
    }
    let drill = Trial::test("nothing_is_lost_with_a_log_node", drill).with_ignored_flag(!ready);
    libtest_mimic::run(&arguments, vec![drill]).exit_code()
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
    // For the same reason, times are not checked here.
    match outcome.violations.counts.is_empty() && outcome.figures.len() == 1 {
        true => Ok(()),
        false => Err(format!("{:#}", outcome.to_json()).into()),
    }
}
