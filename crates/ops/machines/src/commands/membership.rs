//! `holdfast cluster add`, `replace` and `remove`: changes of the machines while etcd has its quorum.

use std::{path::Path, slice};

use anyhow::{Context, bail, ensure};
use holdfast_meta_etcd::health::MemberState;

use crate::{
    Say, files,
    folder::Folder,
    inventory::{Machine, describe},
    record,
    running::{RunningCluster, silent_machines},
    ssh::{self, KEPT_KEYS, Services},
    steps::{self, repeat},
};

/// Adds a machine to a running cluster.
///
/// # Errors
/// The folder is outdated, the host is invalid or in use, or the machine does not become ready.
pub async fn add(dir: &Path, host: &str, zone: Option<&str>, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open_settled(dir)?;
    let connected = record::compare(&folder).await?;
    let new = folder.inventory.add(host, zone, None)?;
    let mut change = Change::new(folder, connected, say).await?;
    change.folder.require_signers()?;
    if new.has_etcd {
        change.require_etcd_members(None).await?;
    }
    change.join(&new).await?;
    change.finish(Some(new)).await
}

fn retirement(old: &Machine) -> String {
    format!(
        "This retires {} at {}, which can never join the cluster again.",
        old.name, old.host
    )
}

/// Replaces a machine, lost or running, by a new one in its zone. `confirm` gets the effect, and says whether to go on.
///
/// # Errors
/// The folder is outdated, there is no such machine, etcd has no quorum or misses another member, or the
/// new machine does not become ready.
pub async fn replace(
    dir: &Path,
    old: &str,
    host: &str,
    confirm: impl FnOnce(&str) -> anyhow::Result<bool>,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let mut folder = Folder::open_settled(dir)?;
    let connected = record::compare(&folder).await?;
    let mut old = folder.inventory.find(old)?;
    let new = folder.inventory.add(host, None, Some(&old))?;
    if !confirm(&format!(
        "{} {} at {host} takes its place.",
        retirement(&old),
        new.name
    ))? {
        return Ok(());
    }
    let mut change = Change::new(folder, connected, say).await?;
    change.folder.require_signers()?;
    change.require_etcd_members(Some(&old)).await?;
    ensure!(
        old.host != host || !change.runs(&old).await?,
        "{} still runs at {host}: give its successor another host",
        old.name
    );
    if !change.has_working_etcd(&old).await? {
        // etcd takes no new member while it misses one.
        change.leave_etcd(&mut old).await?;
    }
    change.join(&new).await?;
    change.leave(old).await?;
    change.finish(Some(new)).await
}

/// Removes a machine, lost or running. `confirm` gets the effect, and says whether to go on.
///
/// # Errors
/// The folder is outdated, the cluster would no longer survive the loss of a zone, or the others can't
/// take the machine's copies.
pub async fn remove(
    dir: &Path,
    old: &str,
    confirm: impl FnOnce(&str) -> anyhow::Result<bool>,
    say: Say<'_>,
) -> anyhow::Result<()> {
    let folder = Folder::open_settled(dir)?;
    let connected = record::compare(&folder).await?;
    let old = folder.inventory.find(old)?;
    ensure!(
        old.is_joining || folder.inventory.has_enough_zones(Some(&old.name)),
        "without {0}, etcd would have members in fewer than three zones. Run instead: holdfast cluster replace {0} NEW_HOST",
        old.name
    );
    if !confirm(&retirement(&old))? {
        return Ok(());
    }
    let mut change = Change::new(folder, connected, say).await?;
    if change.has_working_etcd(&old).await? {
        // Stopping this member too could cost the quorum.
        change.require_etcd_members(Some(&old)).await?;
    }
    change.leave(old).await?;
    change.finish(None).await
}

/// A change of the machines that is under way.
struct Change<'s> {
    folder: Folder,
    cluster: RunningCluster,
    say: Say<'s>,
}

impl<'s> Change<'s> {
    async fn new(
        mut folder: Folder,
        connected: anyhow::Result<RunningCluster>,
        say: Say<'s>,
    ) -> anyhow::Result<Self> {
        match connected {
            Ok(cluster) => {
                folder.inventory.has_run = true;
                Ok(Self {
                    folder,
                    cluster,
                    say,
                })
            }
            Err(problem) => {
                folder.inventory.machines.retain(|it| !it.is_joining);
                Err(record::without_etcd(&folder, problem).await)
            }
        }
    }

    /// Writes the inventory into the folder, into those of the machines, and into the cluster.
    async fn save(&mut self) -> anyhow::Result<()> {
        files::write_all(&mut self.folder)?;
        repeat_quietly(|| record::store(&self.folder, &self.cluster)).await
    }

    /// Fails if a member of etcd is down, other than that of `old`.
    async fn require_etcd_members(&self, old: Option<&Machine>) -> anyhow::Result<()> {
        let inventory = &self.folder.inventory;
        let down = self
            .cluster
            .with_etcd_state(&inventory.machines, MemberState::Down);
        let mut down = down.await?;
        down.retain(|it| old.is_none_or(|old| old.name != it.name));
        let Some(Machine { name, .. }) = down.first() else {
            return Ok(());
        };
        let next = if inventory.has_enough_zones(Some(name)) {
            format!("holdfast cluster remove {name}")
        } else {
            format!("holdfast cluster replace {name} NEW_HOST")
        };
        bail!(
            "etcd can't change its members while it misses that of {}. Start holdfast-etcd there. If the machine is lost, first run: {next}",
            describe(&down)
        )
    }

    async fn has_working_etcd(&self, machine: &Machine) -> anyhow::Result<bool> {
        let machines = slice::from_ref(machine);
        let working = self.cluster.with_etcd_state(machines, MemberState::Ok);
        Ok(!working.await?.is_empty())
    }

    /// Whether the node or the etcd member of a machine works.
    async fn runs(&self, machine: &Machine) -> anyhow::Result<bool> {
        Ok(self.cluster.incarnation(machine).await?.is_some()
            || self.has_working_etcd(machine).await?)
    }

    async fn join(&mut self, new: &Machine) -> anyhow::Result<()> {
        self.save().await?;
        let Self {
            folder,
            cluster,
            say,
        } = &*self;
        let name = &new.name;
        if new.has_etcd {
            let adding = || cluster.add_etcd_learner(new);
            repeat(&format!("adding {name} to etcd"), *say, adding).await?;
        }
        ssh::install(folder, new, Services::All, *say).await.with_context(|| format!("{name} is not installed; repeat this command, or undo it with `holdfast cluster remove {name}`"))?;
        // The member gets its vote only when the machine has shown that the others reach it.
        let checking = || cluster.check_ready(new);
        repeat(&format!("waiting until {name} is ready"), *say, checking).await?;
        if new.has_etcd {
            let promoting = || cluster.promote_etcd_learner(new);
            repeat(&format!("giving {name} a vote in etcd"), *say, promoting).await?;
        }
        Ok(())
    }

    async fn leave(&mut self, mut old: Machine) -> anyhow::Result<()> {
        let say = self.say;
        let name = old.name.clone();
        let moving = format!("moving the log's copies away from {name}");
        repeat(&moving, say, || self.drain(&old)).await?;
        // Holdfast and etcd hand over their work when they are stopped.
        let is_uninstalled = (old.is_joining || self.runs(&old).await?)
            && ssh::uninstall(&self.folder, &old, say)
                .await
                .inspect_err(|error| say(&format!("{name} can't be stopped: {error:#}")))
                .is_ok();
        let retiring = format!("retiring {name}, so that it gets no work if it starts again");
        repeat(&retiring, say, || async {
            record::retire(&self.cluster, &name).await?;
            ensure!(
                self.cluster.incarnation(&old).await?.is_none(),
                "it still runs: switch {} off",
                old.host
            );
            Ok(())
        })
        .await?;
        self.leave_etcd(&mut old).await?;
        let forgetting = || self.cluster.forget(&old);
        repeat(&format!("removing the log-node of {name}"), say, forgetting).await?;
        say(&if is_uninstalled {
            format!(
                "{name} still has its data, and the root key in {KEPT_KEYS}: erase its disk before you give it away"
            )
        } else {
            format!(
                "{name} still has the cluster's keys. If you can't erase its disk, run: holdfast cluster renew --new-authority"
            )
        });
        self.folder.inventory.remove(&name);
        Ok(())
    }

    /// Fails while the log needs the copies of a machine. The error names other machines that are silent.
    async fn drain(&self, old: &Machine) -> anyhow::Result<()> {
        let Err(error) = self.cluster.drain_log_node(old).await else {
            return Ok(());
        };
        let silent = silent_machines(&self.folder.inventory.machines).await;
        if silent.iter().all(|it| it.name == old.name) {
            return Err(error);
        }
        let losses = Vec::from_iter(silent.iter().map(|it| format!("{}=NEW_HOST", it.name)));
        bail!(
            "{error:#}, and there is no answer from {}. If this does not end and they are lost for good, run: holdfast cluster recover {}",
            describe(&silent),
            losses.join(" ")
        )
    }

    async fn leave_etcd(&mut self, old: &mut Machine) -> anyhow::Result<()> {
        if old.has_etcd {
            let removing = || self.cluster.remove_etcd_member(old);
            repeat(
                &format!("removing {} from etcd", old.name),
                self.say,
                removing,
            )
            .await?;
            old.has_etcd = false;
            self.folder.inventory.update(old.clone());
            self.save().await?;
        }
        Ok(())
    }

    /// Saves the completed change, and gives the machines the new list of etcd's members.
    async fn finish(mut self, joined: Option<Machine>) -> anyhow::Result<()> {
        if let Some(machine) = joined {
            self.folder.inventory.update(Machine {
                is_joining: false,
                ..machine
            });
        }
        self.save().await?;
        let Self {
            mut folder, say, ..
        } = self;
        let mut machines = folder.inventory.machines.clone();
        for Machine { name, host, .. } in silent_machines(&machines).await {
            say(&format!(
                "{name} ({host}) does not answer. Once it runs: holdfast cluster renew. If it is lost: holdfast cluster replace {name} NEW_HOST"
            ));
            machines.retain(|it| it.name != name);
        }
        steps::install(&folder, &machines, say).await?;
        steps::wait_until_ready(&mut folder, &machines, say)
            .await
            .map(drop)
    }
}

/// Tries a write once more, because etcd loses one if its leader has just been removed.
async fn repeat_quietly<F: Future<Output = anyhow::Result<()>>>(
    step: impl Fn() -> F,
) -> anyhow::Result<()> {
    match Box::pin(step()).await {
        Ok(()) => Ok(()),
        Err(_) => Box::pin(step()).await,
    }
}
