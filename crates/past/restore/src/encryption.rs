//! The job that rewrites the files of a database which are plain or have an old key.
//!
//! Each segment is copied and committed on its own, like a merge of one source, so the job can stop
//! anywhere and needs no checkpoint. If a merge or an index build changes the segment meanwhile, the
//! copy is dropped and the next pass looks again.

use std::sync::Arc;

use async_trait::async_trait;
use holdfast_backup::{Progress, Reencryption};
use holdfast_crypto::DataKey;
use holdfast_jobs::{Claim, Executor};
use holdfast_meta::{Catalog, Job, Work};
use holdfast_node_api::StreamNode;
use holdfast_proto::backup::BackupJob;
use holdfast_runtime::Clock;
use holdfast_storage::{
    DeleteLogEntry, Manifest, Manifests, NextManifest, SegmentEntry, Store, Uncommitted, paths,
};
use holdfast_types::{Code, CollectionId, Epoch, Failure, SegmentId, ShardId, Timestamp};

use crate::{
    Backups, Components, backups::save_progress, components::Shared, coordinator::Coordinator,
    pinning::Pinning,
};

/// An entry of a manifest.
enum Entry {
    Segment(Box<SegmentEntry>),
    DeleteLog(DeleteLogEntry),
}

/// The executor of the jobs that encrypt databases.
pub(crate) struct Encryption {
    catalog: Arc<Catalog>,
    manifests: Arc<Manifests>,
    store: Arc<Store>,
    streams: Arc<dyn StreamNode>,
    clock: Arc<dyn Clock>,
    coordinator: Coordinator,
    pinning: Arc<Pinning>,
    backups: Arc<Backups>,
}

impl Encryption {
    pub(crate) fn new(parts: &Components, shared: &Shared, backups: &Arc<Backups>) -> Self {
        Self {
            catalog: Arc::clone(&parts.catalog),
            manifests: Arc::clone(&parts.manifests),
            store: Arc::clone(&parts.store),
            streams: Arc::clone(&parts.streams),
            clock: Arc::clone(&parts.clock),
            coordinator: shared.coordinator.clone(),
            pinning: Arc::clone(&shared.pinning),
            backups: Arc::clone(backups),
        }
    }

    async fn run_encryption(&self, database: &str, claim: &Claim) -> Result<(), Failure> {
        let progress = Progress::new(None);
        let encrypting = async {
            self.encrypt_database(database, &progress).await?;
            // A restore or a branch that is under way may have chosen the former key.
            self.backups.wait_for_restores(claim).await;
            self.encrypt_database(database, &progress).await
        };
        tokio::select! { done = Box::pin(encrypting) => done,
            lost = save_progress(claim, &progress) => Err(lost),
        }
    }

    async fn encrypt_database(&self, database: &str, progress: &Progress) -> Result<(), Failure> {
        let catalog = &self.catalog;
        catalog.wait_for_keyrings().await?;
        let mut damage: Vec<(CollectionId, Failure)> = Vec::new();
        loop {
            let mut outdated = Vec::new();
            for meta in catalog.snapshot().collections_of(database)? {
                if damage.iter().all(|(id, _)| *id != meta.id) {
                    let found = self.find_outdated(meta.id, progress, &mut outdated).await;
                    set_aside(found, meta.id, &mut damage)?;
                }
            }
            if outdated.is_empty() {
                return damage.pop().map_or(Ok(()), |(_, failure)| {
                    Err(failure.within("only the intact collections were encrypted"))
                });
            }
            for (shard, old) in outdated {
                match self.rewrite(shard, old, progress).await {
                    Err(failure) if failure.code == Code::Conflict => {}
                    done => set_aside(done, shard.collection, &mut damage)?,
                }
            }
        }
    }

    async fn find_outdated(
        &self,
        id: CollectionId,
        progress: &Progress,
        found: &mut Vec<(ShardId, Entry)>,
    ) -> Result<(), Failure> {
        let newest = Some(self.newest_key(id).await?.id());
        // This also waits for a flush that has begun with the former key.
        self.streams.flush(id.into()).await?;
        let snapshot = self.catalog.snapshot();
        for manifest in self
            .coordinator
            .get()?
            .manifests_of(snapshot.require_collection(id)?)
            .await?
        {
            for segment in &manifest.segments {
                if segment.objects().any(|object| object.key() != newest) {
                    segment
                        .objects()
                        .for_each(|object| progress.expect(1, object.size));
                    found.push((manifest.shard, Entry::Segment(Box::new(segment.clone()))));
                }
            }
            for log in manifest
                .delete_logs
                .iter()
                .filter(|log| log.object.key() != newest)
            {
                progress.expect(1, log.object.size);
                found.push((manifest.shard, Entry::DeleteLog(log.clone())));
            }
        }
        Ok(())
    }

    async fn newest_key(&self, id: CollectionId) -> Result<DataKey, Failure> {
        let snapshot = self.catalog.snapshot();
        if !snapshot.maintains(snapshot.require_collection(id)?) {
            return Err(Failure::new(
                Code::Unavailable,
                "another site is the primary of the database",
            ));
        }
        let key = self.store.keys().write_key(id).await?;
        key.ok_or_else(|| Failure::invalid("the database is not encrypted"))
    }

    async fn rewrite(
        &self,
        shard: ShardId,
        old: Entry,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let store = &self.store;
        let manifests = &self.manifests;
        let key = &self.newest_key(shard.collection).await?;
        let current = manifests.current(shard).await?.ok_or_else(changed)?;
        old.position(&current).ok_or_else(changed)?;
        let _pin = self.pinning.pins.manifest(&current);
        let id = self.catalog.allocate_ids(1).await?;
        let attempt = Uncommitted::new(store);
        let new = match &old {
            Entry::Segment(segment) => {
                // Query-nodes would go on reading the old files of a segment that they have open.
                let mut copy = segment.clone();
                copy.id = SegmentId(id);
                let reencryption = Reencryption {
                    store,
                    from: None,
                    key,
                    progress,
                    attempt: &attempt,
                };
                reencryption.copy(shard, &mut copy).await?;
                Entry::Segment(copy)
            }
            Entry::DeleteLog(log) => {
                // No flush has epoch 0.
                let path =
                    paths::delete_log(shard, log.first_lsn, log.last_lsn, Epoch(0), id as u32);
                let object = store
                    .reencrypt(&log.object, None, path, key, progress)
                    .await?;
                attempt.add(&object);
                Entry::DeleteLog(DeleteLogEntry {
                    object,
                    ..log.clone()
                })
            }
        };
        let commit = manifests.update(shard, |current| {
            let current = current.ok_or_else(changed)?;
            let mut next = current.next(Timestamp::from_unix_ms(self.clock.unix_ms()));
            new.put_at(old.position(current).ok_or_else(changed)?, &mut next);
            Ok(Some(next))
        });
        attempt
            .commit(manifests, shard, Box::pin(commit))
            .await
            .map(drop)
    }
}

#[async_trait]
impl Executor for Encryption {
    fn executes(&self, work: &Work) -> bool {
        matches!(work, Work::Encryption(_))
    }

    async fn execute(&self, claim: &Claim) -> Result<Option<BackupJob>, Failure> {
        let Work::Encryption(database) = &claim.job().work else {
            return Err(Failure::internal("this job is not about encryption"));
        };
        claim
            .retry(|_| self.run_encryption(database, claim))
            .await?;
        Ok(None)
    }

    async fn give_up(&self, job: &Job, failure: &Failure) -> String {
        tracing::warn!(job = job.id, error = %failure.message, "a job has failed");
        failure.message.clone()
    }
}

impl Entry {
    fn position(&self, manifest: &Manifest) -> Option<usize> {
        match self {
            Self::Segment(segment) => manifest.segments.iter().position(|it| *it == **segment),
            Self::DeleteLog(log) => manifest.delete_logs.iter().position(|it| it == log),
        }
    }

    fn put_at(&self, position: usize, next: &mut NextManifest) {
        match self {
            Self::Segment(segment) => next.segments[position].clone_from(segment),
            Self::DeleteLog(log) => next.delete_logs[position].clone_from(log),
        }
    }
}

fn changed() -> Failure {
    Failure::new(Code::Conflict, "the manifest has changed")
}

/// Records a failure that concerns only one collection in `damage`, so that the job can continue.
fn set_aside(
    outcome: Result<(), Failure>,
    id: CollectionId,
    damage: &mut Vec<(CollectionId, Failure)>,
) -> Result<(), Failure> {
    match outcome {
        Err(failure) if failure.code == Code::Corrupt => damage.push((id, failure)),
        Err(failure) if failure.code == Code::CollectionNotFound => {}
        other => return other,
    }
    Ok(())
}
