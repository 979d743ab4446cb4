//! `holdfast cluster renew`: new certificates and settings, or a new authority.

use std::path::Path;

use anyhow::ensure;
use holdfast_meta_etcd::health::MemberState;

use crate::{
    Say, Trust,
    authorities::Stage,
    files,
    folder::Folder,
    inventory::{Machine, describe},
    record,
    running::{RunningCluster, silent_machines},
    ssh::{self, Services},
    steps::{self, repeat},
};

/// Gives all machines new certificates and the current settings, without a restart. It needs no
/// etcd, because it also repairs expired certificates and a failed first installation.
///
/// # Errors
/// The folder is outdated, the settings are invalid, or a machine can't be installed. The other
/// machines are installed all the same.
pub async fn renew(dir: &Path, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open_settled(dir)?;
    let connected = record::compare(&folder).await?;
    folder.require_signers()?;
    refuse_half_replaced_authority(&folder)?;
    folder.inventory.has_run |= connected.is_ok();
    files::write_all(&mut folder)?;
    match &connected {
        Ok(cluster) => record::store(&folder, cluster).await?,
        Err(_) => {
            say("etcd does not answer, so each machine checks that this folder is not outdated");
        }
    }
    say("wrote certificates that are valid for a year");
    let machines = folder.inventory.machines.clone();
    steps::install(&folder, &machines, say).await?;
    if folder.inventory.ssh_user.is_some() {
        let cluster = steps::wait_until_ready(&mut folder, &machines, say).await?;
        cluster.save_certificate(&folder)?;
    }
    Ok(())
}

fn refuse_half_replaced_authority(folder: &Folder) -> anyhow::Result<()> {
    for (trust, stage) in &folder.inventory.new_authorities {
        ensure!(
            *stage == Stage::Trusted,
            "the replacement of an authority has not finished. Run: {}",
            trust.command()
        );
    }
    Ok(())
}

/// Replaces an authority, so that no certificate of the old one is accepted any more. The machines
/// restart one at a time, in three rounds: etcd reads its authorities only when it starts, and open
/// connections must end too.
///
/// For the authority of clients, the first call ends after one round, so that the operator can give
/// them the new one.
///
/// # Errors
/// The folder is outdated, or a machine does not answer or does not become ready.
pub async fn replace_authority(dir: &Path, trust: Trust, say: Say<'_>) -> anyhow::Result<()> {
    let mut folder = Folder::open_settled(dir)?;
    let begun = folder.inventory.new_authorities.get(&trust).copied();
    if let Some(stage) = begun {
        folder.enter_stage(trust, stage)?;
    }
    if let Err(problem) = record::compare(&folder).await? {
        return Err(record::without_etcd(&folder, problem).await);
    }
    folder.inventory.has_run = true;
    if begun.is_none() {
        let silent = silent_machines(&folder.inventory.machines).await;
        ensure!(
            silent.is_empty(),
            "there is no answer from {}, so the cluster can't spare another machine. Start it, or run first: holdfast cluster replace NAME NEW_HOST",
            describe(&silent)
        );
    }
    if matches!(begun, None | Some(Stage::Trusting)) {
        say("round 1 of 3: the machines trust the new authority too");
        restart_all(&mut folder, trust, Stage::Trusting, say).await?;
        folder.enter_stage(trust, Stage::Trusted)?;
        if trust == Trust::Clients {
            record::store(&folder, &RunningCluster::connect(&folder).await?).await?;
            say(&format!(
                "{}/ca.pem now has the old and the new authority. Give it to all applications and load balancers, and then run again: {}",
                dir.display(),
                trust.command()
            ));
            return Ok(());
        }
    }
    if begun != Some(Stage::Dropping) {
        say("round 2 of 3: the machines get certificates of the new authority");
        restart_all(&mut folder, trust, Stage::Signing, say).await?;
    }
    say("round 3 of 3: the machines stop trusting the old authority");
    restart_all(&mut folder, trust, Stage::Dropping, say).await?;
    folder.end_replacement(trust)?;
    files::write_all(&mut folder)?;
    let machines = folder.inventory.machines.clone();
    let cluster = steps::wait_until_ready(&mut folder, &machines, say).await?;
    cluster.save_certificate(&folder)?;
    say(&match trust {
        Trust::Peers => "nodes and etcd refuse all earlier certificates".to_owned(),
        Trust::Clients => format!(
            "{}/ca.pem now has only the new authority. Clients refuse all earlier certificates once they have it",
            dir.display()
        ),
    });
    say(&format!("renew your secret copy of {}/", dir.display()));
    Ok(())
}

/// Gives each machine in turn the files of a stage, and restarts it.
async fn restart_all(
    folder: &mut Folder,
    trust: Trust,
    stage: Stage,
    say: Say<'_>,
) -> anyhow::Result<()> {
    folder.enter_stage(trust, stage)?;
    files::write_all(folder)?;
    let folder = &*folder;
    let cluster = &RunningCluster::connect(folder).await?;
    record::store(folder, cluster).await?;
    let mut machines = folder.inventory.machines.clone();
    // An interrupted round may have left a machine stopped. The others must not wait for that one.
    let silent = silent_machines(&machines).await;
    machines.sort_by_key(|machine| silent.iter().all(|it| it.name != machine.name));
    for machine in &machines {
        let name = &machine.name;
        if silent.iter().all(|it| it.name != *name) {
            let checking = || check_all_work(cluster, &machines);
            repeat(
                &format!("waiting until the cluster can spare {name}"),
                say,
                checking,
            )
            .await?;
        }
        let before = cluster.incarnation(machine).await?;
        ssh::install(folder, machine, Services::Restarted, say).await?;
        repeat(
            &format!("waiting until {name} has restarted"),
            say,
            || async {
                let now = cluster.incarnation(machine).await?;
                ensure!(now.is_some() && now != before, "it has not");
                cluster.check_ready(machine).await
            },
        )
        .await?;
    }
    Ok(())
}

async fn check_all_work(cluster: &RunningCluster, machines: &[Machine]) -> anyhow::Result<()> {
    for machine in machines {
        cluster.check_ready_for_restart(machine).await?;
    }
    // A node of an earlier release does not look at etcd.
    let down = cluster.with_etcd_state(machines, MemberState::Down).await?;
    ensure!(down.is_empty(), "etcd is down on {}", describe(&down));
    Ok(())
}
