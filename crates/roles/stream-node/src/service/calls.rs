//! The calls of other roles.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    Reader, StreamNode, Topology,
    live_keys::LiveKeys,
    read::{
        Guarantee, HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, ReadPoint, RowSet, SortedRows, TermStatistics,
    },
    stream_node::{
        ChannelCheck, ChannelHealth, ChannelPoint, CountShardRequest, ExportedShard,
        FlushChannelRequest, Flushed, FlushedChannel, FollowedEnd, FollowedRecords, FreshSegment,
        LaterTerm, PositionsReply, PositionsRequest, ReadReport, ShardRows, Shards,
    },
    write::{LoggedWrite, Receipt, WriteAck, WriteLookup, WriteRequest},
};
use holdfast_scan::{CancelOnDrop, Summarizer};
use holdfast_segment::{Groups, Summary, TopRows};
use holdfast_storage::encode_manifest;
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Lsn, ManifestVersion, Namespace, PartitionId, PkList,
    SegmentId, ShardId, Timestamp,
};

use super::{StreamNodeService, live_keys::live_keys, writes::can_hold};
use crate::{
    live_rows::Counted,
    shard::{Lifecycle, MemorySegment},
};

impl Topology for StreamNodeService {}

#[async_trait]
impl StreamNode for StreamNodeService {
    async fn write(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        self.write_rows(request, None).await
    }

    async fn write_once(
        &self,
        request: WriteRequest,
        receipt: Receipt,
    ) -> Result<LoggedWrite, Failure> {
        self.write_with_receipt(request, receipt).await
    }

    async fn find_write(&self, request: WriteLookup) -> Result<Option<LoggedWrite>, Failure> {
        self.acknowledged_write(request).await
    }

    async fn write_segments(&self, request: WriteRequest) -> Result<WriteAck, Failure> {
        let known = |meta: &CollectionMeta| can_hold(meta, &request);
        let meta = self.meta(request.collection, known).await?;
        let Some(index) = request.parts.first().map(|part| part.shard) else {
            return Err(Failure::invalid("a write without any part"));
        };
        let owned = self.channel_of(&meta, index)?;
        let shard = owned.channel.state.shard_of(&meta, index)?;
        let waiting = CancelOnDrop::new();
        let abandoned = waiting.flag();
        // Run in a separate task, so that a record that is being logged gets its outcome before a
        // flush.
        let writing = async move {
            let term = owned.channel.admit().await?;
            let _turn = owned.check_keys(&meta, &request).await?;
            let write = |request| owned.flusher.write_segments(&shard, request, &abandoned);
            let ack = owned.write_with_room(request, write).await?;
            owned.channel.acknowledge(term, ack).await
        };
        self.run_to_its_end(writing).await
    }

    async fn drop_namespace(
        &self,
        request: WriteRequest,
        namespace: Namespace,
    ) -> Result<WriteAck, Failure> {
        self.drop_namespace_in_shards(request, namespace).await
    }

    async fn read_point(&self, shards: Shards, guarantee: Guarantee) -> Result<ReadPoint, Failure> {
        loop {
            let meta = self.meta(shards.collection, |_| true).await?;
            let channels = self.channels_of(&meta, &shards)?;
            let were_current = channels.iter().all(|owned| !owned.channel.is_outdated());
            match self.point_in(&meta, &shards, &channels, guarantee).await {
                // The primary site has changed meanwhile.
                Err(_) if were_current && channels.iter().any(|it| it.channel.is_outdated()) => {}
                point => return point,
            }
        }
    }

    async fn applied_point(&self, shards: Shards) -> Result<ReadPoint, Failure> {
        let collection = shards.collection;
        let meta = self.meta(collection, |_| true).await?;
        self.check_complete(&meta)?;
        let mut ts = None;
        let mut points = Vec::new();
        for (index, _) in Self::requested(&meta, &shards) {
            let applied = self.supervisor_of(&meta, index)?.applied(collection)?;
            ts = Some(applied.ts.min(ts.unwrap_or(Timestamp::MAX)));
            let shard = ShardId { collection, index };
            // The router may choose an earlier timestamp.
            points.push(
                applied
                    .state
                    .shard_point(shard, applied.lsn, Timestamp::ZERO),
            );
        }
        Ok(ReadPoint {
            ts: ts.unwrap_or_default(),
            shards: points,
            is_leased: false,
        })
    }

    async fn report_read(&self, report: &ReadReport) -> Result<(), Failure> {
        let collection = CollectionId(report.collection);
        let index = report.shard;
        let meta = self.meta(collection, |_| true).await?;
        let owned = self.channel_of(&meta, index)?;
        let Some(shard) = owned.channel.state.shard(ShardId { collection, index }) else {
            return Ok(());
        };
        let partitions: Vec<PartitionId> = meta.partitions.iter().map(|p| p.id).collect();
        let now = self.node.components.clock.monotonic();
        // Reading keeps the flushed segments that the version lacks in memory.
        let read = shard.read(
            ManifestVersion(report.version),
            Timestamp::MAX,
            &partitions,
            now,
        );
        if report.is_search {
            read.iter()
                .flatten()
                .for_each(|segment| segment.mark_searched());
        }
        Ok(())
    }

    async fn flush(&self, shards: Shards) -> Result<Flushed, Failure> {
        let collection = shards.collection;
        // After its flush, the job that resumes a paused field relies on this node to refuse rows without it.
        let current = self.meta(collection, |it| {
            it.schema.shadows().all(|(_, field)| !field.is_paused())
        });
        let meta = current.await?;
        let mut flushed = Flushed {
            segments: Vec::new(),
            ts: Timestamp::MAX,
        };
        for (index, id) in Self::requested(&meta, &shards) {
            let owned = self.owned_channel(id)?;
            let applied = owned.channel.applied().ts;
            let done = match owned.channel.state.shard(ShardId { collection, index }) {
                Some(shard) => {
                    let done = owned.flusher.flush(&shard).await?;
                    shard.check_unlocked().map(|()| done)?
                }
                None => Flushed {
                    segments: Vec::new(),
                    ts: applied,
                },
            };
            flushed.segments.extend(done.segments);
            flushed.ts = flushed.ts.min(done.ts);
        }
        Ok(flushed)
    }

    async fn truncate(&self, shards: Shards) -> Result<Timestamp, Failure> {
        self.truncate_shards(shards, None).await
    }

    async fn truncate_once(&self, shards: Shards, request: u64) -> Result<Timestamp, Failure> {
        self.truncate_shards(shards, Some(request)).await
    }

    async fn drop_partition(&self, shards: Shards, partition: PartitionId) -> Result<(), Failure> {
        let collection = shards.collection;
        // Only the store can tell a dropped partition from one that the caller has not heard of.
        let meta = self.meta(collection, |_| false).await?;
        if meta.partition_by_id(partition).is_some() {
            return Err(Failure::invalid(format!(
                "partition {partition} is not dropped, so its rows stay"
            )));
        }
        for (index, id) in Self::requested(&meta, &shards) {
            let owned = self.owned_channel(id)?;
            let id = ShardId { collection, index };
            if let Some(shard) = owned.channel.state.shard(id) {
                let _no_flush_meanwhile = shard.flushing.lock().await;
                shard.drop_partition(partition)?;
            }
            let Some(current) = self.node.components.manifests.current(id).await? else {
                continue;
            };
            if current.segments.iter().any(|s| s.partition == partition) {
                let created = Timestamp::from_unix_ms(self.node.components.clock.unix_ms());
                let unchanged = owned.channel.claim.unchanged();
                self.node
                    .components
                    .manifests
                    .update_while(&unchanged, id, |current| {
                        Ok::<_, Failure>(current.map(|m| {
                            let mut next = m.next(created);
                            next.segments.retain(|s| s.partition != partition);
                            next
                        }))
                    })
                    .await?;
            }
        }
        Ok(())
    }

    async fn drop_collection(&self, collection: CollectionId) -> Result<(), Failure> {
        for owned in self.owned() {
            owned.channel.state.forget_collection(collection);
        }
        Ok(())
    }

    async fn keys_in_partition(
        &self,
        shards: Shards,
        partition: PartitionId,
        keys: PkList,
    ) -> Result<PkList, Failure> {
        let live = self.live_rows_of(&shards, keys).await?;
        let inside = live.into_iter().filter(|row| row.partition == partition);
        Ok(inside.map(|row| row.key).collect())
    }

    async fn find_live_keys(&self, shards: Shards, keys: PkList) -> Result<LiveKeys, Failure> {
        self.live_rows_of(&shards, keys).await.map(live_keys)
    }

    async fn fresh_segments(&self, shards: Shards) -> Result<Vec<FreshSegment>, Failure> {
        let collection = shards.collection;
        let meta = self.meta(collection, |_| true).await?;
        let mut fresh = Vec::new();
        for (index, id) in Self::requested(&meta, &shards) {
            let Some(shard) = self
                .owned_channel(id)?
                .channel
                .state
                .shard(ShardId { collection, index })
            else {
                continue;
            };
            fresh.extend(
                shard
                    .all_segments()
                    .into_iter()
                    .filter(|(_, l)| *l != Lifecycle::Lingering)
                    .map(|(s, lifecycle)| FreshSegment {
                        id: s.id,
                        partition: s.partition,
                        shard: index,
                        oldest: s.rows.ts_range().map(|(oldest, _)| oldest),
                        rows: s.rows.len() as u64,
                        bytes: s.bytes(),
                        growing: lifecycle == Lifecycle::Growing,
                    }),
            );
        }
        Ok(fresh)
    }

    async fn point_of_channel(
        &self,
        id: ChannelId,
        ts: Timestamp,
    ) -> Result<ChannelPoint, Failure> {
        self.site_roles_settled().await;
        let owned = self.owned_channel(id)?;
        let mut point = if owned.channel.is_followed() {
            owned.channel.applied()
        } else {
            owned.channel.read_point(Guarantee::Strong).await?
        };
        if point.ts < ts {
            point = owned.channel.issued_point(ts).await?;
        }
        Ok(ChannelPoint {
            lsn: point.lsn,
            ts: point.ts,
        })
    }

    async fn check_channel(&self, check: &ChannelCheck) -> Result<ChannelHealth, Failure> {
        let owned = self.owned_channel(ChannelId(check.channel))?;
        Ok(owned.channel.health(check.wait_ms).await)
    }

    async fn fence_channel(&self, later: &LaterTerm) -> Result<(), Failure> {
        if let Some(guard) = self.node.guard.get() {
            guard.fence(later);
        }
        Ok(())
    }

    async fn channel_positions(
        &self,
        request: &PositionsRequest,
    ) -> Result<PositionsReply, Failure> {
        let channel = &self.owned_channel(ChannelId(request.channel))?.channel;
        let id = CollectionId(request.collection);
        let catalog = self.node.components.catalog.snapshot();
        let changed = match catalog.collection(id) {
            Some(meta) if channel.state.damage.of(id).is_none() => {
                let shards = meta.shard_ids().filter_map(|id| channel.state.shard(id));
                shards.map(|it| it.last_lsn()).max().unwrap_or_default()
            }
            _ => channel.applied().lsn,
        };
        Ok(PositionsReply {
            archived: channel.backlog.as_ref().map_or(0, |it| it.archived().0),
            changed: changed.0,
        })
    }

    async fn flush_channel(
        &self,
        request: &FlushChannelRequest,
    ) -> Result<FlushedChannel, Failure> {
        self.site_roles_settled().await;
        let owned = self.owned_channel(ChannelId(request.channel))?;
        // The caller wants to free space or to erase rows, and neither waits for clients to retry.
        owned.channel.state.release_receipts(Lsn(request.upto));
        // The only proxy ends with this process, so it retries nothing after a restart.
        if self.is_alone {
            owned.channel.state.release_retries(Lsn(request.upto));
        }
        owned.flush_all(request).await
    }

    async fn append_followed(&self, records: &FollowedRecords) -> Result<FollowedEnd, Failure> {
        self.site_roles_settled().await;
        let owned = self.owned_channel(ChannelId(records.channel))?;
        let records = records.clone();
        // Run in a separate task, so that the append continues if the caller disconnects.
        let appending = tokio::spawn(async move { owned.channel.append_followed(records).await });
        let stopped = |_| Failure::new(Code::OutcomeUnknown, "the server is shutting down");
        let lsn = appending.await.map_err(stopped)??.0;
        Ok(FollowedEnd { lsn })
    }

    async fn count_shard(&self, request: &CountShardRequest) -> Result<ShardRows, Failure> {
        let counted = Counted {
            partition: request.partition.map(PartitionId),
            namespace: request
                .namespace
                .as_deref()
                .map(Namespace::new)
                .transpose()?,
        };
        let is_current = |meta: &CollectionMeta| {
            let has = |partition| meta.partition_by_id(partition).is_some();
            meta.updated.0 >= request.updated && counted.partition.is_none_or(has)
        };
        let meta = self
            .meta(CollectionId(request.collection), is_current)
            .await?;
        self.check_complete(&meta)?;
        let owned = self.owned_channel(ChannelId(request.channel))?;
        let shard = owned.channel.state.shard_of(&meta, request.shard)?;
        Ok(ShardRows {
            rows: Some(owned.flusher.count(&meta, &shard, &counted).await?),
            is_exact: true,
        })
    }

    async fn export(&self, shards: Shards, at: Timestamp) -> Result<Vec<ExportedShard>, Failure> {
        let meta = self.meta(shards.collection, |_| true).await?;
        self.check_complete(&meta)?;
        let at = if at == Timestamp::MAX {
            self.node.hlc.next()
        } else {
            let catalog = self.node.components.catalog.snapshot();
            catalog.check_complete_at(&meta, at)?;
            for owned in self.channels_of(&meta, &shards)? {
                owned.channel.issued_point(at).await?;
            }
            at
        };
        let mut exported = Vec::new();
        for (index, id) in Self::requested(&meta, &shards) {
            let owned = self.owned_channel(id)?;
            let shard = owned.channel.state.shard_of(&meta, index)?;
            let manifest = owned.flusher.export(&shard, at).await?;
            exported.push(ExportedShard {
                shard: index,
                manifest: manifest.map(|manifest| encode_manifest(&manifest)),
            });
        }
        Ok(exported)
    }
}

impl StreamNodeService {
    /// Accumulates the rows that match a query into `summary`, and converts it with `result`.
    async fn summarize<T: Summary, R: Send + 'static>(
        &self,
        query: NodeQuery,
        summary: T,
        result: fn(T) -> R,
    ) -> Result<R, Failure> {
        let meta = self.meta(query.view.collection, |_| true).await?;
        let segments = self.read(&query.view, query.spec.at).await?;
        let components = &self.node.components;
        let total = Summarizer::new(summary, &meta.schema, &components.budget);
        let total = total.with_rows(&components.pool, segments, &query.spec);
        total.await?.finish(&components.pool, result).await
    }
}

#[async_trait]
impl Reader for StreamNodeService {
    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        let segments = self.read(&search.view, search.spec.at).await?;
        holdfast_scan::search(&self.node.components.pool, segments, &search.spec, 0).await
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let meta = self.meta(query.view.collection, |_| true).await?;
        let segments = self.read(&query.view, query.spec.at).await?;
        let components = &self.node.components;
        let scan = holdfast_scan::Query {
            spec: query.spec,
            schema: Arc::clone(&meta.schema),
            bytes_max: query.bytes_max,
            budget: Arc::clone(&components.budget),
        };
        scan.run(&components.pool, segments).await
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        let segments = self.read(&query.view, query.spec.at).await?;
        holdfast_scan::count(&self.node.components.pool, segments, &query.spec).await
    }

    async fn sort(&self, sort: NodeSort) -> Result<SortedRows, Failure> {
        let rows = TopRows::new(sort.keys, sort.query.spec.limit.unwrap_or(usize::MAX));
        self.summarize(sort.query, rows, TopRows::into_rows).await
    }

    async fn aggregate(&self, aggregate: NodeAggregate) -> Result<PartialGroups, Failure> {
        let NodeAggregate { query, spec } = aggregate;
        self.summarize(query, Groups::new(spec), Groups::into_groups)
            .await
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        let segments = self.read(&terms.view, terms.spec.at).await?;
        holdfast_scan::term_statistics(&self.node.components.pool, segments, &terms.spec).await
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let NodeFetch {
            view,
            rows,
            fields,
            at,
        } = fetch;
        let meta = self.meta(view.collection, |_| true).await?;
        let wanted: HashSet<SegmentId> = rows.iter().map(|row| row.segment).collect();
        let mut segments: HashMap<SegmentId, Arc<MemorySegment>> = HashMap::new();
        // Some of these shards may have other owners: a shard moved, or the proxy's version names
        // all shards. If a segment is missing then, the caller starts the read over.
        let mut owned_here = 0;
        let mut elsewhere = None;
        for at in view.shards.iter() {
            let state = if view.allows_standby {
                self.supervisor_of(&meta, at.shard)
                    .and_then(|supervisor| supervisor.applied(meta.id))
                    .map(|applied| applied.state)
            } else {
                self.channel_of(&meta, at.shard)
                    .map(|owned| Arc::clone(&owned.channel.state))
            };
            let state = match state {
                Err(failure) if failure.code == Code::NotOwner => {
                    elsewhere = Some(failure);
                    continue;
                }
                state => state?,
            };
            owned_here += 1;
            let id = ShardId {
                collection: meta.id,
                index: at.shard,
            };
            if let Some(shard) = state.shard(id) {
                let found = shard.all_segments().into_iter().map(|(s, _)| (s.id, s));
                segments.extend(found.filter(|(id, _)| wanted.contains(id)));
            }
        }
        if let Some(failure) = elsewhere.filter(|_| owned_here == 0) {
            return Err(failure);
        }
        holdfast_scan::fetch(
            &self.node.components.pool,
            segments,
            rows,
            fields,
            at,
            Arc::clone(&meta.schema),
        )
        .await
    }
}
