//! What a bootstrap from an object store would give, without writing.

use std::sync::Arc;

use anyhow::Context;
use holdfast_backup::RecoveryPlan;
use holdfast_restore::plans::plan_store;
use holdfast_settings::Config;
use holdfast_storage::{Mirror, Store};
use holdfast_stores::StoreConfig;

use super::{directory::objects_of, store_of_cluster};

/// Plans [`super::from_store`].
///
/// # Errors
/// The store can't be read, or has no catalog.
pub async fn plan_from_store(from: &StoreConfig, config: &Config) -> anyhow::Result<RecoveryPlan> {
    let store = Store::without_cache(objects_of(from).context("--from")?);
    let mirror = Mirror::new(Arc::new(store)).verifying(config.scrub.at_bootstrap);
    let planned = Box::pin(plan_store(&mirror)).await?;
    let mut plan = planned.context("the object store has no complete copy of the catalog")?;
    let locked = holdfast_keys::locked_databases(&config.encryption, &plan.catalog).await?;
    plan.recovery.missing.extend(locked);
    Ok(plan.recovery)
}

/// Plans [`super::in_etcd`] for the case that the disks of the log-nodes are lost.
///
/// # Errors
/// `from` is not the configured store, can't be read, or has no catalog.
pub async fn plan_in_etcd(from: &str, config: &Config) -> anyhow::Result<RecoveryPlan> {
    let place = store_of_cluster(from, &config.store)?;
    plan_from_store(&place, config).await
}
