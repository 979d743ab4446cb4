//! Makes the plan of a recovery from a copy, with the steps of the recovery that write nothing.
//! `--dry-run` prints such a plan, and the verdict compares it with the server.

pub(crate) mod definitions;

use std::{collections::BTreeMap, sync::Arc};

use holdfast_access::{Access, access::Export};
use holdfast_backup::{Backup, Planner, RecoveryPlan, RestorePlan};
use holdfast_history::Replay;
use holdfast_meta::{CatalogSnapshot, MemoryStore};
use holdfast_storage::{
    Mirror,
    mirror::bootstrap::{BootstrapError, Completeness, Recovered},
};
use holdfast_types::Failure;

use self::definitions::{define_access, define_collection, define_database};
use crate::users_of;

/// The plan of a bootstrap from an object store, and the definitions that it would give.
pub struct StorePlan {
    /// What the bootstrap would give. The caller adds what it knows about root keys.
    pub recovery: RecoveryPlan,
    /// The databases, collections and keyrings.
    pub catalog: Arc<CatalogSnapshot>,
    /// The users and roles, unless one of them can't be read.
    pub(crate) users: Option<Export>,
}

/// Plans the restore of a whole backup, with or without its users.
///
/// # Errors
/// The location is unreachable.
pub async fn plan_backup(
    planner: &Planner<'_>,
    backup: &Backup,
    with_users: bool,
) -> Result<RestorePlan, Failure> {
    let mut plan = Box::pin(planner.plan(backup)).await?;
    let recovery = &mut plan.recovery;
    for database in &backup.databases {
        define_database(recovery, database);
    }
    for collection in &backup.collections {
        define_collection(recovery, &collection.meta);
    }
    let access = Access::open(Arc::new(MemoryStore::new())).await?;
    if with_users {
        match users_of(backup) {
            Ok(Some(users)) => {
                access.restore_export(&users).await?;
                access.refresh().await?;
                recovery.users = Some(users.user_names().map(str::to_owned).collect());
            }
            Ok(None) => {}
            Err(damaged) => recovery.missing.push(damaged.message),
        }
    }
    define_access(recovery, &access.directory());
    Ok(plan)
}

/// Plans a bootstrap from an object store whose logs are lost. `None` if the store has no complete
/// copy of the catalog.
///
/// # Errors
/// The store is unreachable, or its catalog is damaged or of a later release.
pub async fn plan_store(mirror: &Mirror) -> Result<Option<StorePlan>, Failure> {
    let rehearsed = Box::pin(mirror.rehearse()).await;
    let Some(recovered) = rehearsed.map_err(BootstrapError::into_failure)? else {
        return Ok(None);
    };
    let mut logs = BTreeMap::new();
    for channel in recovered.used_channels() {
        let archive = recovered.archive(channel).await?;
        let covered = recovered.covered.get(&channel).copied().unwrap_or_default();
        let replay = Box::pin(Replay::plan(&recovered, channel, &archive, covered.lsn)).await?;
        logs.insert(channel, replay.map(|it| it.remains).unwrap_or_default());
    }
    let judged = Box::pin(recovered.judge_shards(&logs, true)).await;
    let mut outcome = judged.map_err(BootstrapError::into_failure)?;
    let detached = recovered.detach(&logs, &mut outcome);
    detached.map_err(BootstrapError::into_failure)?;

    let catalog = recovered.catalog();
    let mut recovery = RecoveryPlan::of_catalog(&catalog);
    recovery.collections.retain(|_, it| {
        let completeness = outcome.collections.get(&it.name);
        !matches!(completeness, Some(Completeness::Damaged { .. }))
    });
    recovery.objects = Some(recovered.needed_objects());
    recovery.last_records = logs.iter().map(|(id, log)| (*id, log.last)).collect();
    let losses = recovered.losses(&outcome).into_iter();
    recovery.missing = losses.filter(|it| it.is_damage).map(|it| it.text).collect();
    let users = add_users(&recovered, &mut recovery).await?;
    Ok(Some(StorePlan {
        recovery,
        catalog,
        users,
    }))
}

async fn add_users(
    recovered: &Recovered,
    plan: &mut RecoveryPlan,
) -> Result<Option<Export>, Failure> {
    let access = Access::open(recovered.definitions()).await?;
    plan.users = Some(user_names(&access).into_iter().collect());
    Ok(access.export().await.ok())
}

/// The names of a server's users.
pub(crate) fn user_names(access: &Access) -> Vec<String> {
    let directory = access.directory();
    let names = directory.accounts().map(|it| it.user.name.clone());
    names.collect()
}
