//! Opens etcd and the object store of a cluster process, checks that they belong together, and
//! keeps the records that a bootstrap needs.

use std::{future::pending, sync::Arc, time::Duration};

use anyhow::Context;
use futures::StreamExt;
use holdfast_meta::{FormatLevel, MetaError, MetaStore, keys::FORMAT_LEVEL};
use holdfast_meta_etcd::{
    EtcdStore,
    history::{is_outdated, outdated_message},
};
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_runtime::{Clock, Shutdown};
use holdfast_settings::Config;
use holdfast_storage::{Mirror, MirroredStore, Store, mirror::AttachError};
use holdfast_stores::{Claimant, DataDir};
use holdfast_wal_protocol::messages::ClusterId;
use object_store::ObjectStore;

use crate::{
    MetadataProblem,
    bootstrap::{disks, wait_for_metadata},
    history,
    last_change::report_rollback,
    last_change_in_bucket,
    standalone::warn_of_failed_copy,
};

/// Time between attempts to use a store that does not answer, or that went back in time.
const RETRY_EVERY: Duration = Duration::from_secs(1);

/// etcd went back in time, and this process had already read from it. It must restart, because what
/// it knows may be wrong.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct EtcdWentBack(String);

/// The metadata of a cluster.
#[derive(Clone)]
pub struct Metadata {
    /// Direct access to etcd.
    pub etcd: Arc<EtcdStore>,
    /// etcd behind a wrapper that mirrors definitions to the object store.
    pub mirrored: MirroredStore,
    /// The id of the cluster.
    pub cluster: ClusterId,
    bucket: Option<Arc<dyn ObjectStore>>,
}

impl Metadata {
    /// Opens the cluster's metadata, after waiting for any running bootstrap to finish.
    ///
    /// # Errors
    /// etcd or the journal can't be read, or the format level is unknown.
    pub async fn open(
        etcd: Arc<EtcdStore>,
        config: &Config,
        data: &DataDir,
        problem: &MetadataProblem,
    ) -> anyhow::Result<Self> {
        FormatLevel::of(&*etcd).await.context("etcd")?;
        wait_for_metadata(&*etcd, config, data, problem).await?;
        // Check the format level after the wait, because a bootstrap takes it from the object
        // store.
        FormatLevel::of(&*etcd).await.context("etcd")?;
        let mirrored = MirroredStore::in_cluster(Arc::clone(&etcd) as Arc<dyn MetaStore>);
        let cluster = cluster_id(&mirrored).await.context("etcd")?;
        Ok(Self {
            etcd,
            mirrored,
            cluster,
            bucket: None,
        })
    }

    /// Opens the object store, and mirrors definitions to it from then on. Waits while its bucket
    /// does not answer, because running processes also continue without it. Does not return if etcd
    /// went back in time.
    ///
    /// # Errors
    /// The store is unusable, or belongs to other metadata.
    pub async fn open_store(
        &mut self,
        config: &Config,
        data: &DataDir,
        problem: &MetadataProblem,
    ) -> anyhow::Result<Arc<Store>> {
        let store = loop {
            match self.try_open_store(config, data).await {
                Err(error) if config.store.is_unavailable(&error) => wait_for_store(&error).await,
                opened => break Arc::new(opened.context("store")?),
            }
        };
        history::wait_until_current(&self.etcd, &store, &config.member_roles(), problem).await;
        loop {
            match self.mirrored.attach(Mirror::new(Arc::clone(&store))).await {
                Ok(()) => return Ok(store),
                Err(AttachError::Outdated { mirrored, .. }) => {
                    let what = format!("revision {}", mirrored.revision);
                    let text = outdated_message("the object store", &what);
                    report_rollback(&self.etcd, &text).await;
                }
                Err(error) => wait_for_store(&error.into()).await,
            }
        }
    }

    async fn try_open_store(&mut self, config: &Config, data: &DataDir) -> anyhow::Result<Store> {
        let claimant = Claimant {
            meta: &*self.etcd,
            cluster: self.cluster,
            is_shared: true,
        };
        let folder = data.objects();
        let store = config.store.open(&folder, data.cache(), claimant).await?;
        if config.store.kind.is_bucket() {
            let bucket = config.store.bucket()?;
            last_change_in_bucket::compare(&*bucket, self.cluster, &self.etcd).await?;
            self.bucket = Some(bucket);
        }
        Ok(store)
    }

    /// Compacts etcd and keeps its records in the object store up to date, until `term` ends. The
    /// active coordinator calls this before it answers.
    pub fn maintain(&self, store: &Arc<Store>, clock: Arc<dyn Clock>, term: &Shutdown) {
        // The previous coordinator may have died between a change and its copy.
        self.mirrored.demand_copy();
        let mirrored = self.mirrored.clone();
        let ends = term.token();
        drop(term.spawn(async move {
            if let Err(error) = mirrored.copy_all().await {
                warn_of_failed_copy(&error.into());
            }
            ends.run_until_cancelled(mirrored.run_upkeep()).await;
        }));
        let etcd = Arc::clone(&self.etcd);
        let mirror = Mirror::new(Arc::clone(store));
        drop(term.spawn(disks::keep_noted(Arc::clone(&etcd), mirror, term.clone())));
        if let Some(bucket) = self.bucket.clone() {
            let cluster = self.cluster;
            let etcd = Arc::clone(&etcd);
            let recording =
                last_change_in_bucket::keep_updated(bucket, cluster, etcd, term.clone());
            drop(term.spawn(recording));
        }
        let compacting = async move { etcd.run_compaction(|| clock.unix_ms()).await };
        drop(term.spawn(term.token().run_until_cancelled_owned(compacting)));
    }
}

async fn wait_for_store(error: &anyhow::Error) {
    tracing::warn!(error = format!("{error:#}"), "waiting for the object store");
    tokio::time::sleep(RETRY_EVERY).await;
}

/// Connects to etcd. Waits while it is unreachable or has gone back in time.
///
/// # Errors
/// Any other error of the connection.
pub async fn connect(
    options: &holdfast_meta_etcd::Options,
    problem: &MetadataProblem,
) -> anyhow::Result<EtcdStore> {
    let mut last_error = String::new();
    loop {
        let error = match EtcdStore::connect(options.clone()).await {
            Ok(store) => {
                problem.send_replace(None);
                return Ok(store);
            }
            Err(error @ MetaError::Unreachable { .. }) => error,
            Err(error) => return Err(error).context("etcd"),
        };
        let older = is_outdated(&error);
        let error = format!("{:#}", anyhow::Error::new(error));
        problem.send_replace(Some(error.as_str().into()));
        match older {
            true if error == last_error => {}
            true => tracing::error!(
                error,
                "etcd went back in time: waiting until the right one is back"
            ),
            false => tracing::warn!(error, "waiting for etcd"),
        }
        last_error = error;
        if older {
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }
}

/// Returns an error once a later release has raised the format level. That can happen only while
/// this process is not a member, such as when it is starting or cut off.
pub async fn until_unknown_level(etcd: &EtcdStore) -> anyhow::Error {
    let until_change = async || {
        let listed = etcd.range(FORMAT_LEVEL).await?;
        FormatLevel::decode(listed.items.first().map(|item| &item.value))?;
        let mut changes = etcd.watch(FORMAT_LEVEL, listed.revision).await?;
        changes.next().await.transpose()
    };
    loop {
        match until_change().await {
            Ok(Some(_)) => {}
            Err(unknown @ MetaError::UnknownLevel(_)) => {
                return anyhow::Error::new(unknown).context("etcd");
            }
            // The code that needs etcd reports what is wrong with it.
            Ok(None) | Err(_) => tokio::time::sleep(RETRY_EVERY).await,
        }
    }
}

/// Reports problems of the connected etcd. Returns if this process has already used an etcd that
/// had gone back in time.
pub async fn watch_etcd(etcd: &EtcdStore, problem: &MetadataProblem) -> EtcdWentBack {
    let reporting = async {
        let mut refused = etcd.outdated_reason();
        loop {
            let reason = refused.borrow_and_update().clone();
            match &reason {
                Some(problem) => tracing::error!(
                    %problem,
                    "etcd is refused: this process continues without it until the right one is back"
                ),
                None => {
                    tracing::debug!(
                        "etcd is accepted: it has every change that this process knows"
                    );
                }
            }
            problem.send_replace(reason);
            if refused.changed().await.is_err() {
                return pending().await;
            }
        }
    };
    tokio::select! {
        text = etcd.wait_until_outdated() => {
            tracing::error!(problem = text, "this process restarts, because it has used an etcd that went back in time");
            EtcdWentBack(text)
        }
        never = reporting => never,
    }
}
