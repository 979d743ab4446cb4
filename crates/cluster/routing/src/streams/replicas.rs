//! Reads fresh rows on the query-nodes that follow their channels, so that they scale with the
//! replicas. Stream-nodes answer for whatever a replica lacks.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use futures::future::{BoxFuture, try_join_all};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    Reader, StreamNode,
    read::{Guarantee, HitLists, ReadPoint, ReadView},
    replica::{ReplicaSearch, Replicas},
    stream_node::{ReadReport, Shards},
};
use holdfast_segment::{Holder, merge_hit_lists};
use holdfast_types::{CollectionId, Failure, ShardId};
use metrics::counter;
use tokio::time::{Instant, timeout};

use super::{
    StreamRouter,
    reads::{Answered, channels_of},
    restrict,
};
use crate::QueryRouter;

/// If a replica takes longer than this for fresh rows, stream-nodes are asked as well.
const REPLICA_WAIT: Duration = Duration::from_millis(300);
/// Timeout for reporting reads to a channel's owner.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Routes a proxy's reads, which need both fresh and flushed rows.
pub struct ReplicaRouter {
    streams: Arc<StreamRouter>,
    queries: QueryRouter,
}

impl ReplicaRouter {
    /// Combines a process's routers for stream-nodes and query-nodes.
    #[must_use]
    pub fn new(mut streams: StreamRouter, queries: QueryRouter) -> Self {
        streams.replicas = Some(queries.clone());
        Self {
            streams: Arc::new(streams),
            queries,
        }
    }

    /// The router that the process must write through, for its reads to see those writes.
    #[must_use]
    pub fn streams(&self) -> Arc<dyn StreamNode> {
        self.streams.clone()
    }
}

#[async_trait]
impl Replicas for ReplicaRouter {
    async fn read_point(
        &self,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure> {
        self.streams.shared_point(collection, guarantee).await
    }

    fn forget_points(&self, collection: CollectionId) {
        self.streams.shared_points.forget(collection);
    }

    async fn search(
        &self,
        request: ReplicaSearch,
    ) -> Result<(HitLists, Option<RecordBatch>), Failure> {
        let Self { streams, queries } = self;
        let search = &request.search;
        let meta = streams.meta(search.view.collection)?;
        if request.with_fresh && !queries.has_whole_replicas(meta.id) {
            let (fresh, flushed) = tokio::try_join!(
                streams.search(search.clone()),
                queries.search(search.clone())
            )?;
            return Ok((merge_hit_lists(vec![fresh, flushed], &search.spec), None));
        }
        let standbys = &streams.standbys;
        let lacks_fresh = |address: &str| {
            let now = Instant::now();
            meta.shards
                .iter()
                .any(|id| standbys.is_lagging(*id, address, now))
        };
        let (found, asked) = queries.search_with(&request, lacks_fresh).await?;
        match asked {
            _ if !request.with_fresh => {}
            Some(address) if found.has_fresh => {
                count_replica_read();
                streams.report_to_owners(&search.view, true);
                let hits = found.hits.iter().flatten();
                let fresh = hits.filter(|hit| hit.row.holder != Holder::QueryNode);
                standbys.found_in(fresh.map(|hit| hit.row.segment), &address, Instant::now());
            }
            asked => {
                if let Some(address) = asked {
                    standbys.set_lagging(&meta.shards, &address, Instant::now());
                }
                let hits = found.with_fresh_rows(&**streams, request.search).await?;
                return Ok((hits, None));
            }
        }
        Ok((found.hits, found.fields))
    }
}

impl StreamRouter {
    /// Reads each shard of a view at one node that has its fresh rows.
    pub(super) async fn read_in_view<'c, T: Send>(
        &self,
        view: &ReadView,
        call: impl Fn(Arc<dyn StreamNode>, ReadView) -> BoxFuture<'c, Result<T, Failure>> + Send + Sync,
    ) -> Result<Vec<Answered<T>>, Failure> {
        let meta = self.meta(view.collection)?;
        let now = Instant::now();
        self.report_to_owners(view, false);
        let mut parts: BTreeMap<Option<Arc<str>>, Vec<u32>> = BTreeMap::new();
        for part in view.shards.iter() {
            let channel = meta.shards.get(part.shard as usize);
            let replica = self
                .replicas
                .as_ref()
                .zip(channel)
                .and_then(|(replicas, id)| {
                    let mut followers = replicas.followers(meta.id, *id).into_iter();
                    followers.find(|address| !self.standbys.is_lagging(*id, address, now))
                });
            parts.entry(replica).or_default().push(part.shard);
        }
        let mut asked = Vec::with_capacity(parts.len());
        for (replica, shards) in parts {
            asked.push(self.read_at_replica(&meta, view, replica, shards, &call));
        }
        Ok(try_join_all(asked).await?.into_iter().flatten().collect())
    }

    /// Reads shards at a replica, or at stream-nodes if there is none or it does not answer.
    async fn read_at_replica<'c, T: Send>(
        &self,
        meta: &CollectionMeta,
        view: &ReadView,
        replica: Option<Arc<str>>,
        shards: Vec<u32>,
        call: &(
             impl Fn(Arc<dyn StreamNode>, ReadView) -> BoxFuture<'c, Result<T, Failure>> + Send + Sync
         ),
    ) -> Result<Vec<Answered<T>>, Failure> {
        let collection = meta.id;
        let only = Some(shards.as_slice().into());
        let view = restrict(view, &Shards { collection, only });
        let from_stream_nodes = self.read_at_stream_nodes(&view, call);
        let Some(address) = replica else {
            return from_stream_nodes.await;
        };
        let followed = ReadView {
            allows_standby: true,
            ..view.clone()
        };
        let mut from_replica = call(self.clients.stream_node(&address), followed);
        let answered = |answer: T| {
            count_replica_read();
            Ok(vec![(answer, Some(Arc::clone(&address)))])
        };
        let is_silent = match timeout(REPLICA_WAIT, &mut from_replica).await {
            Ok(Ok(answer)) => return answered(answer),
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "a replica did not answer for fresh rows; asking stream-nodes");
                false
            }
            Err(_) => true,
        };
        tokio::select! {
            answers = from_stream_nodes => {
                // Blame the replica only if the stream-nodes succeed. Otherwise the request may be
                // at fault.
                if answers.is_ok() {
                    self.standbys.set_lagging(&channels_of(meta, &shards), &address, Instant::now());
                }
                answers
            }
            Ok(answer) = from_replica, if is_silent => answered(answer),
        }
    }

    /// Periodically tells owners that replicas are reading their rows. Owners flush searched rows
    /// early, and keep flushed rows until reads have moved to the new version.
    pub(super) fn report_to_owners(&self, view: &ReadView, is_search: bool) {
        if self.replicas.is_none() {
            return;
        }
        let now = Instant::now();
        for part in view.shards.iter() {
            let shard = ShardId {
                collection: view.collection,
                index: part.shard,
            };
            let is_due = self.standbys.begin_report(shard, is_search, now);
            let Some(Ok(meta)) = is_due.then(|| self.meta(view.collection)) else {
                continue;
            };
            let channel = meta.shards.get(part.shard as usize);
            let Some(Ok(owner)) = channel.map(|id| self.owner_address(*id)) else {
                continue;
            };
            let owner = self.clients.stream_node(&owner);
            let report = ReadReport {
                collection: meta.id.0,
                shard: part.shard,
                version: part.version.0,
                is_search,
            };
            // Errors are ignored: no answer depends on the report, and the next one follows soon.
            drop(tokio::spawn(async move {
                timeout(REPORT_TIMEOUT, owner.report_read(&report)).await
            }));
        }
    }
}

fn count_replica_read() {
    counter!("holdfast_routing_fresh_reads_total", "at" => "replica").increment(1);
}
