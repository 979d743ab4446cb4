//! Disaster recovery drills. Each destroys data, recovers it with the commands that an operator
//! uses, and checks what is there afterwards.
//!
//! | module    | responsibility                                         |
//! |-----------|--------------------------------------------------------|
//! | `etcd`    | an etcd that is empty or old, with nothing else lost   |
//! | `bucket`  | only the bucket is left, the second one, or a copy     |
//! | `backups` | making backups under load, and restoring them          |
//! | `mistakes` | a wrong delete and a drop, undone without a backup    |
//! | `ballast` | a client that writes many bytes                        |
//! | `books`   | a collection whose definition and rows must come back  |

mod backups;
mod ballast;
mod books;
mod bucket;
mod etcd;
mod mistakes;

use std::{path::Path, time::Duration};

use holdfast_meta::{MetaStore, keys::TIMELINE};
use holdfast_meta_etcd::EtcdStore;
use holdfast_mock_s3::BUCKET;
use tokio::time::{Instant, timeout};

use crate::{
    disk::copy_folder,
    testbed::Testbed,
    topology::{ProcessKind, ProcessSpec},
};

/// Time between two checks of a condition.
const POLL_EVERY: Duration = Duration::from_millis(50);

/// A disaster recovery drill: a kind of data loss, or a use of backups.
#[derive(Clone, Copy, Debug)]
pub enum Recovery {
    /// etcd loses its data.
    EtcdLost,
    /// etcd gets an old copy of its data.
    EtcdOld,
    /// etcd and all log-nodes lose their data.
    LogDisksLost,
    /// Everything is lost but the bucket, and nothing was flushed.
    RegionLost,
    /// Everything is lost but the second bucket, and nothing was flushed.
    SecondBucket,
    /// Everything is lost but a copy of the bucket.
    BucketCopied,
    /// Backups are copied while clients are measured.
    BackupUnderLoad,
    /// A new server is created from a backup.
    RestoreElsewhere,
    /// A restore in place is undone.
    RestoreUndo,
    /// A backup is damaged in several ways.
    DamagedBackup,
    /// Rows are deleted by mistake, and the collection goes back to the moment before.
    WrongDelete,
    /// A collection is dropped by mistake, and comes back.
    DropByMistake,
}

impl Recovery {
    pub(crate) async fn inject(self, testbed: &mut Testbed) -> anyhow::Result<()> {
        match self {
            Self::EtcdLost => etcd::lost(testbed).await,
            Self::EtcdOld => etcd::old(testbed).await,
            Self::LogDisksLost => bucket::log_disks_lost(testbed).await,
            Self::RegionLost => bucket::region_lost(testbed).await,
            Self::SecondBucket => bucket::only_the_second_left(testbed).await,
            Self::BucketCopied => bucket::only_a_copy_left(testbed).await,
            Self::BackupUnderLoad => backups::under_load(testbed).await,
            Self::RestoreElsewhere => backups::restore_elsewhere(testbed).await,
            Self::RestoreUndo => backups::restore_undo(testbed).await,
            Self::DamagedBackup => backups::damaged(testbed).await,
            Self::WrongDelete => mistakes::wrong_delete(testbed).await,
            Self::DropByMistake => mistakes::drop_by_mistake(testbed).await,
        }
    }
}

fn is_etcd(spec: &ProcessSpec) -> bool {
    spec.kind == ProcessKind::Etcd
}

/// Kills etcd, and starts it again without data, or with the copies in this folder.
async fn replace_etcd(testbed: &mut Testbed, copies: Option<&Path>) -> anyhow::Result<()> {
    let members = testbed.cluster.indexes_of(is_etcd);
    for at in &members {
        testbed.cluster.members[*at].process.kill().await?;
    }
    for at in &members {
        let member = &testbed.cluster.members[*at];
        member.wipe()?;
        if let Some(copies) = copies {
            copy_folder(&copies.join(&member.spec.name), &member.data)?;
        }
        testbed.cluster.launch(*at)?;
    }
    testbed.until_back(&members).await
}

/// Runs `holdfast bootstrap`, and starts the stopped processes once the command waits for them.
/// Returns the command's output.
async fn bootstrap(testbed: &mut Testbed, flags: &[&str]) -> anyhow::Result<String> {
    let began = Instant::now();
    let operator = testbed.cluster.operator()?;
    let etcd = EtcdStore::connect_to_replace(testbed.cluster.etcd()).await?;
    let mut command = std::pin::pin!(operator.bootstrap(BUCKET, flags));
    let said = loop {
        if let Ok(said) = timeout(POLL_EVERY, &mut command).await {
            break said?;
        }
        testbed.cluster.restart_exited()?;
        // Until the bootstrap has written the timeline, new log-nodes would mistake the empty etcd
        // for another cluster.
        if matches!(etcd.get(TIMELINE).await, Ok(Some(_))) {
            testbed.cluster.launch_stopped()?;
        }
    };
    tracing::info!(%said, "bootstrapped the metadata");
    testbed.measure_time("command_ms", began.elapsed());
    testbed.mark_repaired();
    testbed.reconnect_etcd().await?;
    Ok(said)
}
