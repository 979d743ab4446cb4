//! Counts the rows that an export of the present would have, and writes nothing.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_meta::CollectionMeta;
use holdfast_node_api::stream_node::CountShardRequest;
use holdfast_segment::QuerySpec;
use holdfast_storage::SegmentEntry;
use holdfast_types::{Failure, Lsn, ManifestVersion, PartitionId, Timestamp};
use parking_lot::Mutex;

use crate::{
    flush::Flusher,
    shard::{Shard, Unflushed},
};

/// Caches the count of a shard's live flushed rows, so that its files are not reread while nothing
/// changes.
#[derive(Debug, Default)]
pub(crate) struct LastCount(Mutex<Option<(Counted, u64)>>);

/// The cache key of a row count: everything that the count depends on.
#[derive(Debug, PartialEq)]
struct Counted {
    version: ManifestVersion,
    lsn: Lsn,
    /// The numbers of rows and deletes in memory. They are needed because the record at `lsn` may
    /// be half applied.
    unflushed: (usize, usize),
    partitions: BTreeSet<PartitionId>,
}

impl Flusher {
    /// The live rows of a shard; `None` if only a query can tell.
    pub(crate) async fn count(
        &self,
        meta: &CollectionMeta,
        shard: &Shard,
        request: &CountShardRequest,
    ) -> Result<Option<u64>, Failure> {
        if let Some(current) = self.manifests().current(shard.id).await? {
            self.learn(shard, current.version).await?;
        }
        let Ok(unflushed) = shard.unflushed_at(Timestamp::MAX) else {
            return Ok(None);
        };
        let spec = Arc::new(QuerySpec {
            filter: None,
            keys: None,
            fields: Vec::new(),
            limit: None,
            after: None,
            at: self.channel.state.last_ts(),
            ttl_before: None,
            one_per_namespace: false,
        });
        let partitions = meta.partitions.iter().map(|it| it.id);
        let partitions = partitions.filter(|id| request.partition.is_none_or(|only| only == id.0));
        let in_memory = unflushed.segments.iter().map(|it| it.rows.len()).sum();
        let state = Counted {
            version: unflushed.version,
            lsn: unflushed.lsn,
            unflushed: (in_memory, unflushed.deletes.len()),
            partitions: partitions.collect(),
        };
        let known = match &*shard.last_count.0.lock() {
            Some((counted, rows)) if *counted == state => Some(*rows),
            _ => None,
        };
        let flushed = match known {
            Some(rows) => Some(rows),
            None => {
                self.count_flushed(shard, &unflushed, &state.partitions, request)
                    .await?
            }
        };
        let Some(flushed) = flushed else {
            return Ok(None);
        };
        let mut fresh = unflushed.segments;
        fresh.retain(|it| state.partitions.contains(&it.partition));
        *shard.last_count.0.lock() = Some((state, flushed));
        let pool = &self.channel.node.components.pool;
        Ok(Some(
            flushed + holdfast_scan::count(pool, fresh, &spec).await?,
        ))
    }

    async fn count_flushed(
        &self,
        shard: &Shard,
        unflushed: &Unflushed,
        partitions: &BTreeSet<PartitionId>,
        request: &CountShardRequest,
    ) -> Result<Option<u64>, Failure> {
        if unflushed.version == ManifestVersion(0) {
            return Ok(Some(0));
        }
        let base = self.manifests().load(shard.id, unflushed.version).await?;
        let divides_segments =
            request.partition.is_some() && base.segments.iter().any(SegmentEntry::is_mixed);
        if divides_segments || !(request.reads_files || base.delete_logs.is_empty()) {
            return Ok(None);
        }
        let truncated = unflushed.truncated.max(base.truncated).unwrap_or_default();
        let deletes = self
            .deletes_since(&base, unflushed, truncated, Timestamp::MAX)
            .await?;
        let pool = &self.channel.node.components.pool;
        let mut rows = 0;
        for entry in &base.segments {
            if entry.retired_at.is_some()
                || !(entry.is_mixed() || partitions.contains(&entry.partition))
            {
                continue;
            }
            let bounds = self.store().bounds(entry).await?;
            let changed = match deletes.may_change(entry, &bounds) {
                false => None,
                true if request.reads_files => {
                    deletes.all.file_for(self.store(), pool, entry).await?
                }
                true => return Ok(None),
            };
            rows += changed.map_or(entry.live_rows(), |dead| entry.rows - dead.rows);
        }
        Ok(Some(rows))
    }
}
