//! The coordinator's part in backups and restores, which `holdfast-restore` runs.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use holdfast_meta::{CollectionMeta, LoadSpec};
use holdfast_node_api::coordinator::{
    CollectionName, CopiesReport, DefinitionsReply, DefinitionsRequest, InspectCopiesRequest,
    KeyUsageReport, OpenMomentRequest, PurgeHistoryRequest, ScrubReport, ScrubRequest,
    TrimHistoryRequest, TrimmedHistory, UpdatedRowsReply, UpdatedRowsRequest,
};
use holdfast_node_api::stream_node::{CountShardRequest, ShardRows, count_shards};
use holdfast_proto::backup::{BackupJob, BackupTask};
use holdfast_restore::Collections;
use holdfast_runtime::Hlc;
use holdfast_storage::Manifest;
use holdfast_types::{ChannelId, CollectionId, Failure};

use crate::{Components, CoordinatorService, Options};

/// Creates the services that run beside `coordinator`.
pub(crate) fn services(
    options: &Options,
    parts: &Components,
    hlc: &Arc<Hlc>,
    coordinator: Weak<CoordinatorService>,
) -> holdfast_restore::Services {
    let options = holdfast_restore::Options {
        dead_rows_retention: options.dead_rows_retention,
        gc_grace: options.gc_grace,
        open_moments_max: options.open_moments_max,
        scheduling_interval: options.scheduling_interval,
    };
    let parts = holdfast_restore::Components {
        catalog: Arc::clone(&parts.catalog),
        manifests: Arc::clone(&parts.manifests),
        store: Arc::clone(&parts.store),
        wal: Arc::clone(&parts.wal),
        streams: Arc::clone(&parts.streams),
        queries: Arc::clone(&parts.queries),
        budget: Arc::clone(&parts.budget),
        graph_builder: parts.graph_builder,
        hlc: Arc::clone(hlc),
        clock: Arc::clone(&parts.clock),
        channels: parts.channels.clone(),
        locations: Arc::clone(&parts.locations),
        access: Arc::clone(&parts.access),
        release: parts.release.clone(),
        recovery: parts.recovery.clone(),
    };
    holdfast_restore::Services::new(&options, &parts, coordinator)
}

impl CoordinatorService {
    pub(crate) async fn key_usage(&self) -> Result<KeyUsageReport, Failure> {
        Box::pin(self.restore.scrub.key_usage()).await
    }

    pub(crate) async fn inspect_copies(
        &self,
        request: &InspectCopiesRequest,
    ) -> Result<CopiesReport, Failure> {
        Box::pin(self.restore.backups.inspect_copies(request)).await
    }

    pub(crate) async fn sources_of_task(&self, task: BackupTask) -> Result<Vec<String>, Failure> {
        self.restore.backups.sources_of(&task).await
    }

    pub(crate) async fn start_backup_task(&self, task: BackupTask) -> Result<BackupJob, Failure> {
        self.restore.backups.start_backup_task(task).await
    }

    pub(crate) async fn backup_job_state(
        &self,
        id: u64,
        cancel: bool,
    ) -> Result<BackupJob, Failure> {
        self.restore.backups.backup_job_state(id, cancel).await
    }

    pub(crate) async fn trim_history(
        &self,
        request: &TrimHistoryRequest,
    ) -> Result<TrimmedHistory, Failure> {
        Box::pin(
            self.restore
                .space
                .trim_history(Duration::from_millis(request.keep_ms)),
        )
        .await
    }

    pub(crate) async fn purge_history(
        &self,
        request: &PurgeHistoryRequest,
    ) -> Result<TrimmedHistory, Failure> {
        Box::pin(self.restore.space.purge_history(request)).await
    }

    pub(crate) async fn scrub(&self, request: &ScrubRequest) -> Result<ScrubReport, Failure> {
        Box::pin(self.restore.scrub.run(request)).await
    }

    pub(crate) async fn open_moment(&self, request: &OpenMomentRequest) -> Result<i64, Failure> {
        self.restore.backups.open_moment(request).await
    }

    pub(crate) async fn definitions(
        &self,
        request: &DefinitionsRequest,
    ) -> Result<DefinitionsReply, Failure> {
        self.restore.window.definitions(request).await
    }

    pub(crate) async fn updated_rows(
        &self,
        request: &UpdatedRowsRequest,
    ) -> Result<UpdatedRowsReply, Failure> {
        Box::pin(self.restore.window.updated_rows(request)).await
    }
}

#[async_trait]
impl Collections for CoordinatorService {
    fn choose_channels(
        &self,
        database: &str,
        shards: u32,
        among: Vec<ChannelId>,
    ) -> Result<Vec<ChannelId>, Failure> {
        self.choose_channels(database, shards, among)
    }

    fn check_group_sizes(&self, load: &LoadSpec) -> Result<(), Failure> {
        self.check_group_sizes(load)
    }

    fn announce_segments(&self, id: CollectionId) {
        self.announce_segments(id);
    }

    fn is_merging(&self) -> bool {
        self.compactions.lock().counts() != (0, 0)
    }

    async fn begin_load(&self, id: CollectionId) -> Result<(), Failure> {
        let _loads = self.load_lock.lock().await;
        self.parts.queries.load(id).await
    }

    fn retry_load(&self, id: CollectionId) {
        self.reconcile_work.announce(id);
    }

    async fn manifests_of(&self, meta: &CollectionMeta) -> Result<Vec<Arc<Manifest>>, Failure> {
        self.manifests_of(meta).await
    }

    async fn row_count(&self, name: &CollectionName) -> Result<u64, Failure> {
        let meta = self.resolve(name)?;
        let request = CountShardRequest {
            collection: meta.id.0,
            ..CountShardRequest::default()
        };
        match count_shards(&*self.parts.streams, &meta.shards, &request).await {
            Ok(ShardRows {
                rows: Some(rows), ..
            }) => Ok(rows),
            // An owner of an earlier release knows only the stored rows.
            Ok(_) | Err(_) => Ok(self.statistics(name, None).await?.rows),
        }
    }

    async fn create_partition(
        &self,
        name: &CollectionName,
        partition: &str,
    ) -> Result<(), Failure> {
        self.create_partition(name, partition).await
    }

    async fn drop_collection(&self, name: &CollectionName) -> Result<(), Failure> {
        self.drop_collection(name).await
    }

    async fn clean_up(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        self.clean_up(meta).await
    }
}
