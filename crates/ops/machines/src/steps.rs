//! Steps that several commands share.

use std::time::Duration;

use anyhow::ensure;
use holdfast_admin::verdict::{Safety, Verdict};
use tokio::time::{Instant, sleep};

use crate::{
    folder::Folder,
    inventory::{Machine, describe},
    record,
    running::RunningCluster,
    ssh,
};

/// Shows the operator one line of progress.
pub type Say<'a> = &'a dyn Fn(&str);

/// How long a step is repeated, which includes the time that an operator needs to copy a folder.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
/// How often the operator is told what a step waits for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(20);
const RETRY_EVERY: Duration = Duration::from_secs(1);
/// How long a cluster that has just started may take to judge its safety.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs these machines. One that fails does not keep the others from being installed.
pub(crate) async fn install(
    folder: &Folder,
    machines: &[Machine],
    say: Say<'_>,
) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for machine in machines {
        if let Err(error) = ssh::install(folder, machine, ssh::Services::All, say).await {
            let name = &machine.name;
            failures.push(format!(
                "{name}: {error:#}\nif {name} is lost: holdfast cluster replace {name} NEW_HOST"
            ));
        }
    }
    ensure!(
        failures.is_empty(),
        "not all machines have their new files. Remove the cause, and run: holdfast cluster renew\n{}",
        failures.join("\n")
    );
    Ok(())
}

/// Waits until these machines are ready, and records the folder's inventory in their cluster.
pub(crate) async fn wait_until_ready(
    folder: &mut Folder,
    machines: &[Machine],
    say: Say<'_>,
) -> anyhow::Result<RunningCluster> {
    let cluster = repeat("waiting until all machines are ready", say, || async {
        let cluster = RunningCluster::connect(folder).await?;
        for machine in machines {
            cluster.check_ready(machine).await?;
        }
        Ok(cluster)
    })
    .await?;
    folder.inventory.has_run = true;
    folder.save()?;
    record::store(folder, &cluster).await?;
    say(&format!("the cluster runs on {}", describe(machines)));
    Ok(cluster)
}

/// Asks a cluster that has just started whether its data would survive another disaster.
pub(crate) async fn verdict(folder: &Folder, cluster: &RunningCluster) -> anyhow::Result<Verdict> {
    let began = Instant::now();
    loop {
        let verdict = cluster.verdict(&folder.inventory.machines[0]).await;
        let is_known = verdict.as_ref().is_ok_and(|it| it.state != Safety::Unknown);
        if is_known || began.elapsed() >= VERDICT_TIMEOUT {
            return verdict;
        }
        sleep(RETRY_EVERY).await;
    }
}

/// Announces a step, and repeats it until it succeeds.
pub(crate) async fn repeat<T, F: Future<Output = anyhow::Result<T>>>(
    what: &str,
    say: Say<'_>,
    step: impl Fn() -> F,
) -> anyhow::Result<T> {
    repeat_for(STEP_TIMEOUT, what, say, step).await
}

/// Like [`repeat`], for a step that may take longer than usual.
pub(crate) async fn repeat_for<T, F: Future<Output = anyhow::Result<T>>>(
    limit: Duration,
    what: &str,
    say: Say<'_>,
    step: impl Fn() -> F,
) -> anyhow::Result<T> {
    say(what);
    let began = Instant::now();
    let mut explained = began;
    loop {
        let error = match Box::pin(step()).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        ensure!(
            began.elapsed() < limit,
            "gave up {what}: {error:#}. Remove the cause, and run this command again"
        );
        if explained.elapsed() >= EXPLAIN_EVERY {
            say(&format!("still {what}: {error:#}"));
            explained = Instant::now();
        }
        sleep(RETRY_EVERY).await;
    }
}
