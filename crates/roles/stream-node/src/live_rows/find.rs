//! Finds the live rows of some keys.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_types::{Failure, ManifestVersion, PartitionId, Pk, RowIdx, Timestamp, TtlCutoff};

use super::{
    facts::{FactFields, RowFacts},
    flushed::FlushedShard,
    sought::{KeysInSegment, LOOKUP_BYTES, SoughtKeys},
};
use crate::{
    flush::Flusher,
    shard::{Shard, Unflushed},
};

/// A row that is not deleted, replaced or expired.
pub(crate) struct LiveRow {
    pub(crate) key: Pk,
    /// The partition of the row's segment. A mixed segment has rows of others too.
    pub(crate) partition: PartitionId,
    /// The row's value in the partition key, if the collection has one.
    pub(crate) partition_key: Option<Pk>,
}

impl Flusher {
    /// The live rows of the sought keys, as of one moment during the call. Keys that have no flushed row
    /// cost only the tests of Bloom filters, and wait for no other call.
    pub(crate) async fn find_live(
        &self,
        meta: &CollectionMeta,
        shard: &Shard,
        sought: &Arc<SoughtKeys>,
    ) -> Result<Vec<LiveRow>, Failure> {
        // The shard of a restored collection has a manifest that this node may never have heard of.
        // Later ones are announced, so writes do not depend on the metadata store.
        if shard.versions().1 == ManifestVersion(0) {
            let learning = || Box::pin(self.learn_current(shard));
            shard.looked_for_manifest.get_or_try_init(learning).await?;
        }
        let unflushed = shard.unflushed_rows()?;
        let flushed = self.flushed_at(shard.id, unflushed.version).await?;
        let found = self.find_flushed(&flushed.segments, sought).await?;
        if found.is_empty() {
            return self.find_fresh(meta, &unflushed, sought).await;
        }
        Box::pin(self.find_everywhere(meta, shard, sought, (unflushed.version, found))).await
    }

    /// Like [`Self::find_live`], for keys of which some are in the segments of a manifest version.
    async fn find_everywhere(
        &self,
        meta: &CollectionMeta,
        shard: &Shard,
        sought: &Arc<SoughtKeys>,
        (version, mut found): (ManifestVersion, Vec<KeysInSegment>),
    ) -> Result<Vec<LiveRow>, Failure> {
        let _marking = shard.marking.lock().await;
        let unflushed = shard.unflushed_at(Timestamp::MAX)?;
        let flushed = self.flushed_at(shard.id, unflushed.version).await?;
        if unflushed.version != version {
            found = self.find_flushed(&flushed.segments, sought).await?;
        }
        found.retain(|it| has_partition(meta, it.segment.entry.partition));
        let segments = Vec::from_iter(found.iter().map(|it| Arc::clone(&it.segment)));
        self.mark_dead_rows(meta, &flushed, &unflushed, &segments)
            .await?;
        let cutoff = self.cutoff_of_flushed(meta, &flushed, &unflushed);
        let mut live = self.find_fresh(meta, &unflushed, sought).await?;
        for found in found {
            live.extend(self.live_among(meta, found, sought, cutoff).await?);
        }
        Ok(live)
    }

    /// The live rows in memory.
    async fn find_fresh(
        &self,
        meta: &CollectionMeta,
        unflushed: &Unflushed,
        sought: &Arc<SoughtKeys>,
    ) -> Result<Vec<LiveRow>, Failure> {
        let mut segments = unflushed.segments.clone();
        segments.retain(|it| has_partition(meta, it.partition));
        let at = unflushed.ts;
        let cutoff = self.ttl_cutoff(meta).unwrap_or_default();
        let fields = FactFields::of(meta);
        let schema = Arc::clone(&meta.schema);
        let bytes = (segments.len() * sought.keys.len()) as u64 * LOOKUP_BYTES;
        let sought = Arc::clone(sought);
        let finding = move || {
            let mut live = Vec::new();
            for segment in segments {
                let (positions, rows): (Vec<usize>, Vec<RowIdx>) = segment
                    .rows
                    .visible_rows(&sought.keys, at)
                    .into_iter()
                    .unzip();
                if rows.is_empty() {
                    continue;
                }
                segment.rows.update_schema(&schema);
                let facts = RowFacts::of(fields, &[segment.rows.fetch(&rows, &fields.ids(), at)?])?;
                for (row, position) in positions.into_iter().enumerate() {
                    if !facts.has_expired(row, cutoff) {
                        live.push(LiveRow {
                            key: sought.keys[position].clone(),
                            partition: segment.partition,
                            partition_key: facts.partition_key(row).cloned(),
                        });
                    }
                }
            }
            Ok::<_, Failure>(live)
        };
        let pool = &self.channel.node.components.pool;
        pool.run_sized(bytes, finding).await?
    }

    /// The live ones of the rows that were found in a segment, whose dead rows are up to date.
    async fn live_among(
        &self,
        meta: &CollectionMeta,
        KeysInSegment { segment, rows }: KeysInSegment,
        sought: &Arc<SoughtKeys>,
        cutoff: TtlCutoff,
    ) -> Result<Vec<LiveRow>, Failure> {
        self.read_dead_rows(&segment).await?;
        let mut undeleted = Vec::new();
        for (position, versions) in rows {
            // Only the newest row of a key can be live.
            let newest = versions.end - 1;
            if !segment.dead.lock().has(newest) {
                undeleted.push((position, newest));
            }
        }
        let needs_facts = meta.schema.partition_key().is_some() || segment.may_have_expired(cutoff);
        let facts = if needs_facts && !undeleted.is_empty() {
            Some(self.facts(meta, &segment).await?)
        } else {
            None
        };
        let facts = facts.as_deref();
        undeleted.retain(|(_, row)| !facts.is_some_and(|it| it.has_expired(*row, cutoff)));
        let live = undeleted.into_iter().map(|(position, row)| LiveRow {
            key: sought.keys[position].clone(),
            partition: segment.entry.partition,
            partition_key: facts.and_then(|it| it.partition_key(row)).cloned(),
        });
        Ok(live.collect())
    }

    /// The rows that have expired by now.
    pub(super) fn ttl_cutoff(&self, meta: &CollectionMeta) -> Option<TtlCutoff> {
        meta.expired(|age| self.clock().unix_ms_ago(age))
    }

    /// The flushed rows that have expired by now, or were removed by a truncation.
    pub(super) fn cutoff_of_flushed(
        &self,
        meta: &CollectionMeta,
        flushed: &FlushedShard,
        unflushed: &Unflushed,
    ) -> TtlCutoff {
        let mut cutoff = self.ttl_cutoff(meta).unwrap_or_default();
        let truncated = flushed.truncated.max(unflushed.truncated);
        cutoff.written = cutoff.written.max(truncated);
        cutoff
    }
}

/// False for a partition that was dropped, whose rows may not be removed yet.
fn has_partition(meta: &CollectionMeta, partition: PartitionId) -> bool {
    meta.partition_by_id(partition).is_some()
}
