//! The rows that a collection has on one channel, from a moment on. Records of the log are applied to
//! them in memory, so they can be read at any timestamp up to the last record.

use std::{collections::BTreeMap, sync::Arc};

use arrow_array::RecordBatch;
use holdfast_backup::ExportedCollection;
use holdfast_history::{Change, Rows, ShardChange};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::{CpuPool, MemoryBudget};
use holdfast_scan::{Query, open_by_ranges};
use holdfast_segment::{GrowingSegment, QuerySpec, SealedSegment};
use holdfast_storage::Store;
use holdfast_types::{ChannelId, Failure, Lsn, PartitionId, PkList, SegmentId, Timestamp};

/// The segments of one partition of a shard.
#[derive(Clone, Default)]
struct Segments {
    sealed: Vec<Arc<SealedSegment>>,
    /// The rows that were written after the moment.
    growing: Option<Arc<GrowingSegment>>,
}

/// The segments by shard and partition. A clone shares them.
#[derive(Clone)]
pub(super) struct ChannelRows {
    meta: Arc<CollectionMeta>,
    shards: BTreeMap<u32, BTreeMap<PartitionId, Segments>>,
}

impl ChannelRows {
    /// Opens the segments of the shards on a channel. Only their keys are fetched in advance.
    pub(super) async fn open(
        store: &Store,
        pool: &CpuPool,
        ExportedCollection { meta, manifests }: ExportedCollection,
        channel: ChannelId,
    ) -> Result<Self, Failure> {
        let mut shards: BTreeMap<u32, BTreeMap<PartitionId, Segments>> = BTreeMap::new();
        let primary = [meta.schema.primary().id];
        for manifest in manifests.into_iter().flatten() {
            let shard = manifest.shard.index;
            if meta.shards[shard as usize] != channel {
                continue;
            }
            for mut entry in manifest.segments {
                entry.indexes.clear();
                let opening = open_by_ranges(store, pool, &entry, &meta, Some(&primary));
                let segment = Box::pin(opening).await?;
                let of_partition = shards.entry(shard).or_default().entry(entry.partition);
                of_partition.or_default().sealed.push(segment);
            }
        }
        Ok(Self { meta, shards })
    }

    /// The memory of the rows, the deletes and the updates.
    pub(super) fn bytes(&self) -> u64 {
        let all = self.shards.values().flat_map(BTreeMap::values);
        let bytes = all.map(|segments| {
            let sealed = segments.sealed.iter().map(|it| it.memory_bytes());
            sealed.sum::<usize>() + segments.growing.as_ref().map_or(0, |it| it.bytes())
        });
        bytes.sum::<usize>() as u64
    }

    /// Whether [`Self::apply`] takes a record of the collection. It takes no truncation and no import,
    /// and nothing that needs a later definition.
    pub(super) fn can_apply(&self, change: &Change<'_>) -> bool {
        let is_import = |part: &ShardChange<'_>| matches!(part.rows, Some(Rows::Imported(_)));
        !change.truncates && !change.parts.iter().any(is_import) && change.is_known_to(&self.meta)
    }

    /// Applies the next record of the collection.
    pub(super) fn apply(&mut self, lsn: Lsn, change: &Change<'_>) -> Result<(), Failure> {
        let (schema, ts) = (&self.meta.schema, change.ts);
        for part in &change.parts {
            let shard = self.shards.entry(part.shard.index).or_default();
            let (deleted, updates) = (part.keys(schema.primary().id)?, part.updates_at(ts)?);
            for Segments { sealed, growing } in shard.values() {
                for keys in &deleted {
                    for segment in sealed {
                        segment.delete(keys, ts);
                    }
                    if let Some(segment) = growing {
                        segment.delete(keys, ts);
                    }
                }
                if let Some(updates) = &updates {
                    sealed.iter().for_each(|segment| segment.update(updates));
                    if let Some(segment) = growing {
                        segment.update(updates);
                    }
                }
            }
            if let Some(Rows::Logged(rows)) = part.rows {
                let begin = || {
                    GrowingSegment::new(
                        SegmentId(0),
                        part.shard.index,
                        part.partition,
                        Arc::clone(schema),
                    )
                    .into()
                };
                let segments = shard.entry(part.partition).or_default();
                segments
                    .growing
                    .get_or_insert_with(begin)
                    .append(rows, ts, lsn)?;
            }
        }
        Ok(())
    }

    /// The rows of a shard with these keys at `at`, without the outputs of BM25 functions. A partition may
    /// have several batches.
    pub(super) async fn read(
        &self,
        pool: &CpuPool,
        budget: &Arc<MemoryBudget>,
        (shard, keys): (u32, PkList),
        at: Timestamp,
    ) -> Result<Vec<(PartitionId, RecordBatch)>, Failure> {
        let schema = &self.meta.schema;
        let fields = schema.visible_fields().map(|field| field.id);
        let mut missing = keys.len();
        let query = Query {
            spec: Arc::new(QuerySpec {
                filter: None,
                keys: Some(keys),
                fields: fields.filter(|id| schema.bm25_of(*id).is_none()).collect(),
                limit: None,
                after: None,
                at,
                ttl_before: None,
                one_per_namespace: false,
            }),
            schema: Arc::clone(schema),
            bytes_max: None,
            budget: Arc::clone(budget),
        };
        let mut batches = Vec::new();
        for (partition, segments) in self.shards.get(&shard).into_iter().flatten() {
            if missing == 0 {
                break;
            }
            let sealed = query.clone().run(pool, segments.sealed.clone()).await?;
            let growing = query
                .clone()
                .run(pool, Vec::from_iter(segments.growing.clone()))
                .await?;
            for rows in [sealed, growing].into_iter().filter(|it| !it.is_empty()) {
                missing = missing.saturating_sub(rows.batch.num_rows());
                batches.push((*partition, rows.batch));
            }
        }
        Ok(batches)
    }
}
