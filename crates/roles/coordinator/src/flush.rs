//! Flush, and statistics of stored segments.

use holdfast_node_api::coordinator::{
    CollectionName, FlushReport, PartitionBytes, Statistics, StoredSegment,
};
use holdfast_node_api::worker::CompactionJob;
use holdfast_restore::STORE_WAIT;
use holdfast_types::{Failure, PartitionId, Timestamp};

use crate::{CoordinatorService, functions, partitions::partition_not_found};

impl CoordinatorService {
    pub(crate) async fn flush(&self, name: &CollectionName) -> Result<FlushReport, Failure> {
        let meta = self.resolve(name)?;
        let flushing = self.parts.streams.flush(meta.id.into());
        let flushed = self.parts.store.unless_down(STORE_WAIT, flushing).await?;
        // The maximum timestamp means that nothing was ever written.
        if flushed.ts != Timestamp::MAX {
            self.hlc.observe(flushed.ts);
        }
        self.announce_segments(meta.id);
        let manifests = self.manifests_of(&meta).await?;
        let all = manifests.iter().flat_map(|m| &m.segments);
        Ok(FlushReport {
            collection: meta.id.0,
            segments: flushed.segments.iter().map(|id| id.0).collect(),
            all_segments: all.map(|s| s.id.0).collect(),
            ts: flushed.ts.0,
        })
    }

    /// Flushes a collection before a merge that drops expired rows or computes the output of a function,
    /// once for each definition. The log may have updates of the fields that decide about those, from
    /// before they did.
    pub(crate) async fn flush_earlier_updates(&self, job: &CompactionJob) -> Result<(), Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let Some(meta) = snapshot.collection(job.shard.collection) else {
            return Ok(());
        };
        let known = self.flushed_definitions.lock().get(&meta.id).copied();
        if known.unwrap_or(meta.created) >= meta.updated {
            return Ok(());
        }
        let outputs = functions::outputs(&meta.schema);
        let manifest = self.parts.manifests.current(job.shard).await?;
        let mut sources = job
            .sources
            .iter()
            .filter_map(|id| manifest.as_ref()?.segment(*id));
        if job.expired_before.is_some() || sources.any(|entry| functions::lacks(entry, &outputs)) {
            let flushing = self.parts.streams.flush(meta.id.into());
            self.parts.store.unless_down(STORE_WAIT, flushing).await?;
            let mut flushed = self.flushed_definitions.lock();
            flushed.retain(|id, _| snapshot.collection(*id).is_some());
            flushed.insert(meta.id, meta.updated);
        }
        Ok(())
    }

    pub(crate) async fn stored_segments(
        &self,
        name: &CollectionName,
    ) -> Result<Vec<StoredSegment>, Failure> {
        let meta = self.resolve(name)?;
        let manifests = self.manifests_of(&meta).await?;
        let compactions = self.compactions.lock();
        let mut found = Vec::new();
        for manifest in &manifests {
            found.extend(manifest.segments.iter().map(|s| {
                let parts = s.by_partition(s.bytes).filter(|_| s.is_mixed());
                let part = |(PartitionId(partition), bytes)| PartitionBytes { partition, bytes };
                StoredSegment {
                    id: s.id.0,
                    partition: s.partition.0,
                    mixed: parts.map(part).collect(),
                    shard: manifest.shard.index,
                    rows: s.rows,
                    deleted_rows: s.deleted_rows,
                    bytes: s.bytes,
                    level: s.level,
                    indexes: s.indexes.iter().map(|i| i.index.0).collect(),
                    merged_from: compactions
                        .merged_from(s.id)
                        .iter()
                        .map(|id| id.0)
                        .collect(),
                }
            }));
        }
        Ok(found)
    }

    pub(crate) async fn statistics(
        &self,
        name: &CollectionName,
        partition: Option<&str>,
    ) -> Result<Statistics, Failure> {
        let meta = self.resolve(name)?;
        self.parts.catalog.snapshot().check_complete(&meta)?;
        let only = match partition {
            None => None,
            Some(name) => Some(
                meta.partition(name)
                    .ok_or_else(|| partition_not_found(name))?
                    .id,
            ),
        };
        let counts = |p: PartitionId| only.is_none_or(|only| only == p);
        let fresh = self.parts.streams.fresh_segments(meta.id.into()).await?;
        let fresh = fresh.iter().filter(|s| counts(s.partition)).map(|s| s.rows);
        let manifests = self.manifests_of(&meta).await?;
        let stored = manifests
            .iter()
            .flat_map(|m| &m.segments)
            .flat_map(|s| s.by_partition(s.live_rows()))
            .filter(|(partition, _)| counts(*partition))
            .map(|(_, rows)| rows);
        Ok(Statistics {
            rows: fresh.chain(stored).sum(),
            indexing: self.indexing(meta.id),
        })
    }
}
