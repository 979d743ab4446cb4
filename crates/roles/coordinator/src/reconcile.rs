//! Finds out what a crash or a failed call left undone, and finishes it.

use std::{collections::BTreeSet, time::Duration};

use futures::StreamExt;
use holdfast_meta::{CollectionMeta, SegmentIndex};
use holdfast_runtime::Shutdown;
use holdfast_storage::{CommitError, Manifest, ManifestEvent, NextManifest};
use holdfast_types::{Coded, CollectionId, Failure, IndexId, PartitionId, ShardId, Timestamp};

use crate::CoordinatorService;

/// Pause before a broken watch is started again.
const WATCH_PAUSE: Duration = Duration::from_secs(1);

impl CoordinatorService {
    /// Finishes undone work, when notified and periodically, until `shutdown`.
    pub(crate) async fn run_reconciliation(&self, shutdown: &Shutdown) {
        loop {
            tokio::select! {
                () = shutdown.triggered() => return,
                () = self.reconcile_work.wait(&self.parts.catalog, self.options.scheduling_interval) => {}
            }
            tokio::select! {
                () = shutdown.triggered() => return,
                () = self.reconcile_changed() => {}
            }
        }
    }

    /// Announces work whenever a manifest changes, no matter which process changed it.
    pub(crate) async fn follow_manifests(&self, shutdown: &Shutdown) {
        loop {
            let followed = async {
                let mut events = self.parts.manifests.watch(None).await?;
                while let Some(event) = events.next().await {
                    let (ManifestEvent::Moved { shard, .. } | ManifestEvent::Removed { shard }) =
                        event?;
                    self.index_work.announce_commit(shard.collection);
                    self.merge_work.announce_commit(shard.collection);
                }
                Ok::<_, holdfast_storage::manifests::LoadError>(())
            };
            tokio::select! {
                () = shutdown.triggered() => return,
                followed = followed => if let Err(e) = followed {
                    tracing::warn!(
                        error = %e.to_failure(),
                        "manifests can't be followed; they are checked periodically until that \
                         works again"
                    );
                }
            }
            if shutdown.triggered_within(WATCH_PAUSE).await {
                return;
            }
        }
    }

    /// Finishes drops, loads collections on query-nodes, and removes data that the catalog does not
    /// know any more, in all collections. Failures are logged, and the work is found again the next
    /// time.
    pub async fn reconcile(&self) {
        self.reconcile_work.add_all();
        self.reconcile_changed().await;
    }

    /// Tells the query-nodes which collections are loaded, and leaves the rest of
    /// [`Self::reconcile`], which reads every manifest, to the background.
    pub async fn load_collections(&self) {
        let snapshot = self.parts.catalog.snapshot();
        for meta in snapshot.collections().filter(|meta| meta.load.is_some()) {
            if let Err(failure) = self.reload(meta.id).await {
                tracing::warn!(
                    collection = %meta.id,
                    error = %failure,
                    "a collection could not be loaded on the query-nodes yet; it is tried again"
                );
            }
        }
        self.reconcile_work.add_all();
        self.reconcile_work.wake();
    }

    /// Like [`Self::reconcile`], in the collections where something may have been left undone.
    async fn reconcile_changed(&self) {
        let snapshot = self.parts.catalog.snapshot();
        let mut dropping = snapshot.list_dropping();
        dropping.retain(|meta| snapshot.maintains(meta));
        for meta in dropping {
            if let Err(failure) = self.clean_up(&meta).await {
                tracing::warn!(
                    collection = %meta.id,
                    error = %failure,
                    "the data of a dropped collection could not be removed yet; it is tried again"
                );
            }
        }
        let metas = self.reconcile_work.take(&snapshot);
        // Load everything first, because clients wait for that.
        for id in metas.iter().map(|meta| meta.id) {
            if let Err(failure) = self.reload(id).await {
                self.reconcile_work.postpone([id]);
                tracing::warn!(
                    collection = %id,
                    error = %failure,
                    "a collection could not be loaded on the query-nodes yet; it is tried again"
                );
            }
        }
        let maintained = metas
            .iter()
            .filter(|meta| snapshot.maintains(meta) && !self.is_locked(meta));
        for id in maintained.map(|meta| meta.id).collect::<Vec<_>>() {
            if let Err(failure) = self.remove_dropped_data(id).await {
                self.reconcile_work.postpone([id]);
                tracing::warn!(
                    collection = %id,
                    error = %failure,
                    "dropped partitions or indexes of a collection could not be removed yet; it is \
                     tried again"
                );
            }
        }
    }

    /// Loads a collection on the query-nodes if the catalog says so. Most of the time it is loaded
    /// already.
    async fn reload(&self, id: CollectionId) -> Result<(), Failure> {
        let _loads = self.load_lock.lock().await;
        let snapshot = self.parts.catalog.snapshot();
        let is_loaded = snapshot.collection(id).is_some_and(|m| m.load.is_some());
        if is_loaded {
            self.parts.queries.load(id).await?;
        }
        Ok(())
    }

    /// Removes rows of partitions and files of indexes that the catalog does not know any more.
    async fn remove_dropped_data(&self, id: CollectionId) -> Result<(), Failure> {
        let Some(meta) = self.parts.catalog.snapshot().collection(id).cloned() else {
            return Ok(());
        };
        let fresh = self.parts.streams.fresh_segments(id.into()).await?;
        let manifests = self.manifests_of(&meta).await?;
        self.forget_stale_placements(&meta, &manifests).await?;
        let stored = manifests
            .iter()
            .flat_map(|m| &m.segments)
            .map(|s| s.partition);
        let mut dropped: BTreeSet<PartitionId> =
            stored.chain(fresh.iter().map(|s| s.partition)).collect();
        for partition in &meta.partitions {
            dropped.remove(&partition.id);
        }
        if dropped.is_empty() && !manifests.iter().any(|m| names_unknown_index(m, &meta)) {
            return Ok(());
        }
        // Data that the snapshot lacks may be new, if another coordinator has replaced this one. So
        // read the metadata store after the manifests: everything that they name was stored there
        // earlier.
        let Some(meta) = Box::pin(self.parts.catalog.latest(id)).await? else {
            return Ok(());
        };
        dropped.retain(|partition| meta.partition_by_id(*partition).is_none());
        for partition in dropped {
            self.parts
                .streams
                .drop_partition(id.into(), partition)
                .await?;
            tracing::info!(collection = %id, %partition, "rows of a dropped partition removed");
        }
        for manifest in &manifests {
            if names_unknown_index(manifest, &meta) {
                self.strip_indexes(manifest.shard).await?;
            }
        }
        Ok(())
    }

    async fn strip_indexes(&self, shard: ShardId) -> Result<(), Failure> {
        let created = self.wall_clock();
        let stripped = self.parts.manifests.update(shard, |current| {
            let snapshot = self.parts.catalog.snapshot();
            let meta = snapshot.collection(shard.collection);
            Ok::<_, CommitError>(
                current
                    .zip(meta.map(|m| &**m))
                    .and_then(|(m, meta)| without_unknown_indexes(m, meta, created)),
            )
        });
        stripped.await.map(drop).map_err(Failure::from)
    }
}

/// Whether an index exists, and was not replaced by one without files.
fn has_files(meta: &CollectionMeta, index: IndexId) -> bool {
    meta.segment_index(index).is_some_and(|index| match index {
        SegmentIndex::Defined(index) => index.kind.has_files(),
        SegmentIndex::Text(_) => true,
    })
}

fn names_unknown_index(manifest: &Manifest, meta: &CollectionMeta) -> bool {
    let mut named = manifest.segments.iter().flat_map(|s| &s.indexes);
    named.any(|entry| !has_files(meta, entry.index))
}

fn without_unknown_indexes(
    manifest: &Manifest,
    meta: &CollectionMeta,
    created: Timestamp,
) -> Option<NextManifest> {
    if !names_unknown_index(manifest, meta) {
        return None;
    }
    let mut next = manifest.next(created);
    for segment in &mut next.segments {
        segment.indexes.retain(|entry| has_files(meta, entry.index));
    }
    Some(next)
}
