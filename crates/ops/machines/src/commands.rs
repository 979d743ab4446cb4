//! The commands, as sequences of steps. A command that was interrupted continues when it is run again.

use std::{path::Path, time::Duration};

use anyhow::{Context, ensure};
use tokio::time::{Instant, sleep};

use crate::{
    NewCluster, files,
    folder::Folder,
    inventory::{Machine, PUBLIC_PORT},
    running::{RunningCluster, etcd_listens},
    ssh,
};

/// Shows the operator one line of progress.
pub type Say<'a> = &'a dyn Fn(&str);

/// How long a step is repeated, which includes the time that an operator needs to copy a folder.
const STEP_TIMEOUT: Duration = Duration::from_secs(900);
/// How often the operator is told what a step waits for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(20);
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// Writes the folder of a new cluster, and starts its machines if there is a user for ssh.
///
/// # Errors
/// The folder exists, a choice is invalid, or a machine does not become ready.
pub async fn init(dir: &Path, new: &NewCluster, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::create(dir, new)?;
    let dir = dir.display();
    say(&format!(
        "wrote {dir}/. Keep a secret copy of it: without {dir}/shared/root.key, neither the rows nor their backups can be read"
    ));
    install_all(&mut folder, say).await?;
    say(&format!(
        "to connect:\n  export HOLDFAST_SERVER={} HOLDFAST_CA_FILE={dir}/ca.pem HOLDFAST_TOKEN_FILE={dir}/root.token",
        folder.inventory.machines[0].address(PUBLIC_PORT)
    ));
    Ok(())
}

/// Gives all machines new certificates and the current settings, without a restart.
///
/// # Errors
/// The settings are invalid, or a machine can't be installed. The other machines are installed all the same.
pub async fn renew(dir: &Path, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open(dir)?;
    files::write_all(&folder)?;
    say("wrote certificates that are valid for a year");
    install_all(&mut folder, say).await
}

/// Adds a machine to a running cluster.
///
/// # Errors
/// The host is invalid or in use, or the machine does not become ready.
pub async fn add(dir: &Path, host: &str, zone: Option<&str>, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open(dir)?;
    let new = folder.inventory.add(host, zone, None)?;
    let cluster = RunningCluster::connect(&folder).await?;
    join(&mut folder, &cluster, &new, say).await?;
    folder.inventory.update(Machine {
        is_joining: false,
        ..new
    });
    finish(&mut folder, say).await
}

/// Replaces a machine, lost or running, by a new one in its zone.
///
/// # Errors
/// There is no such machine, etcd has no quorum, or the new machine does not become ready.
pub async fn replace(dir: &Path, old: &str, host: &str, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open(dir)?;
    let mut old = folder.inventory.find(old)?;
    let new = folder.inventory.add(host, None, Some(&old))?;
    let cluster = RunningCluster::connect(&folder).await?;
    let has_live_etcd = etcd_listens(&old).await;
    ensure!(
        old.host != host || !(has_live_etcd || cluster.is_member(&old).await?),
        "{} still runs at {host}: give its successor another host",
        old.name
    );
    if !has_live_etcd {
        // etcd takes no new member while it misses one.
        leave_etcd(&mut folder, &cluster, &mut old, say).await?;
    }
    join(&mut folder, &cluster, &new, say).await?;
    leave(&mut folder, &cluster, old, say).await?;
    folder.inventory.update(Machine {
        is_joining: false,
        ..new
    });
    finish(&mut folder, say).await
}

/// Removes a machine, lost or running.
///
/// # Errors
/// The cluster would no longer survive the loss of a zone, or the others can't take the machine's copies.
pub async fn remove(dir: &Path, old: &str, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open(dir)?;
    let old = folder.inventory.find(old)?;
    ensure!(
        old.is_joining || folder.inventory.has_enough_zones(Some(&old.name)),
        "without {0}, etcd would have members in fewer than three zones. Run instead: holdfast cluster replace {0} NEW_HOST",
        old.name
    );
    let cluster = RunningCluster::connect(&folder).await?;
    leave(&mut folder, &cluster, old, say).await?;
    finish(&mut folder, say).await
}

async fn join(
    folder: &mut Folder,
    cluster: &RunningCluster,
    new: &Machine,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let name = &new.name;
    folder.inventory.has_run = true;
    files::write_one(folder, new)?;
    folder.save()?;
    if new.has_etcd {
        repeat(&format!("adding {name} to etcd"), say, || {
            cluster.add_etcd_learner(new)
        })
        .await?;
    }
    ssh::install(folder, new, say).await.with_context(|| format!("{name} is not installed; repeat this command, or undo it with `holdfast cluster remove {name}`"))?;
    // The member gets its vote only when the machine has shown that the others reach it.
    repeat(&format!("waiting until {name} is ready"), say, || {
        cluster.check_ready(new)
    })
    .await?;
    if new.has_etcd {
        repeat(&format!("giving {name} a vote in etcd"), say, || {
            cluster.promote_etcd_learner(new)
        })
        .await?;
    }
    Ok(())
}

async fn leave(
    folder: &mut Folder,
    cluster: &RunningCluster,
    mut old: Machine,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let name = old.name.clone();
    repeat(
        &format!("moving the log's copies away from {name}"),
        say,
        || cluster.drain_log_node(&old),
    )
    .await?;
    let is_running =
        async || anyhow::Ok(cluster.is_member(&old).await? || etcd_listens(&old).await);
    if is_running().await? {
        // Holdfast and etcd hand over their work when they are stopped.
        ssh::uninstall(folder, &old, say).await?;
        repeat(
            &format!("waiting until {name} has stopped"),
            say,
            || async {
                ensure!(!is_running().await?, "it still runs");
                Ok(())
            },
        )
        .await?;
    } else {
        say(&format!(
            "{name} does not run. If its disk comes back, erase it: it has the cluster's keys"
        ));
    }
    leave_etcd(folder, cluster, &mut old, say).await?;
    repeat(&format!("removing the log-node of {name}"), say, || {
        cluster.forget(&old)
    })
    .await?;
    folder
        .inventory
        .machines
        .retain(|machine| machine.name != name);
    let dir = folder.of(&old);
    if dir.exists() {
        std::fs::remove_dir_all(&dir)
            .with_context(|| format!("cannot remove {}", dir.display()))?;
    }
    Ok(())
}

async fn leave_etcd(
    folder: &mut Folder,
    cluster: &RunningCluster,
    old: &mut Machine,
    say: Say<'_>,
) -> anyhow::Result<()> {
    if old.has_etcd {
        repeat(&format!("removing {} from etcd", old.name), say, || {
            cluster.remove_etcd_member(old)
        })
        .await?;
        old.has_etcd = false;
        folder.inventory.update(old.clone());
        folder.inventory.has_run = true;
        folder.save()?;
    }
    Ok(())
}

/// Saves a completed change, and gives all machines the new list of etcd's members.
async fn finish(folder: &mut Folder, say: Say<'_>) -> anyhow::Result<()> {
    folder.save()?;
    files::write_all(folder)?;
    install_all(folder, say).await
}

async fn install_all(folder: &mut Folder, say: Say<'_>) -> anyhow::Result<()> {
    let machines = &folder.inventory.machines;
    let mut failures = Vec::new();
    for machine in machines {
        if let Err(error) = ssh::install(folder, machine, say).await {
            failures.push(format!("{error:#}"));
        }
    }
    ensure!(
        failures.is_empty(),
        "not all machines have their new files. Remove the cause, and run: holdfast cluster renew\n{}",
        failures.join("\n")
    );
    if folder.inventory.ssh_user.is_none() {
        return Ok(());
    }
    RunningCluster::issue_certificate(folder)?;
    repeat("waiting until all machines are ready", say, || async {
        let cluster = RunningCluster::connect_as_operator(folder).await?;
        for machine in machines {
            cluster.check_ready(machine).await?;
        }
        Ok(())
    })
    .await?;
    let names: Vec<String> = machines
        .iter()
        .map(|it| format!("{} ({})", it.name, it.host))
        .collect();
    say(&format!("the cluster runs on {}", names.join(", ")));
    folder.inventory.has_run = true;
    folder.save()
}

/// Announces a step, and repeats it until it succeeds.
async fn repeat<F: Future<Output = anyhow::Result<()>>>(
    what: &str,
    say: Say<'_>,
    step: impl Fn() -> F,
) -> anyhow::Result<()> {
    say(what);
    let began = Instant::now();
    let mut explained = began;
    while let Err(error) = Box::pin(step()).await {
        ensure!(
            began.elapsed() < STEP_TIMEOUT,
            "gave up {what}: {error:#}. Remove the cause, and run this command again"
        );
        if explained.elapsed() >= EXPLAIN_EVERY {
            say(&format!("still {what}: {error:#}"));
            explained = Instant::now();
        }
        sleep(RETRY_EVERY).await;
    }
    Ok(())
}
