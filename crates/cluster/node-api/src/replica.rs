//! Reads that one replica answers without the stream-nodes (docs/internals/reads-on-replicas.md).

use std::sync::Arc;

use arrow_array::RecordBatch;
use async_trait::async_trait;
pub use holdfast_proto::internal::node::{
    ListSegmentsRequest, ListedSegment, ReplicaInfo, SegmentList,
};
use holdfast_segment::{Holder, merge_fetched, merge_hit_lists};
use holdfast_types::{CollectionId, Failure, FieldId};

use crate::{
    QueryNode, StreamNode,
    read::{Guarantee, HitLists, NodeFetch, NodeSearch, ReadPoint},
};

/// A request for one replica to search a whole view.
#[derive(Clone, Debug)]
pub struct ReplicaSearch {
    /// The search to run.
    pub search: NodeSearch,
    /// Whether to also search the fresh rows, which are not in the view's manifest versions.
    pub with_fresh: bool,
    /// The output fields to return for every hit.
    pub fields: Vec<FieldId>,
}

/// A node's answer to a [`ReplicaSearch`].
#[derive(Clone, Debug, Default)]
pub struct ReplicaHits {
    /// The best hits of each query vector.
    pub hits: HitLists,
    /// Whether fresh rows were searched. A node that lacks them leaves them to the stream-nodes.
    pub has_fresh: bool,
    /// The requested fields, with a row for each hit. If absent, the caller fetches them.
    pub fields: Option<RecordBatch>,
    /// How many other searches were running on the node.
    pub other_searches: u32,
}

/// The path of a proxy's reads: their points in time, and searches of both fresh and flushed rows.
#[async_trait]
pub trait Replicas: Send + Sync {
    /// Returns a read point that satisfies `guarantee`, and that other reads may share. It includes
    /// every write that was acknowledged through this process. If the guarantee names a time, it also
    /// includes all other acknowledged writes, as long as the channels' owners answer.
    ///
    /// # Errors
    /// As [`crate::StreamNode::read_point`].
    async fn read_point(
        &self,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure>;

    /// Discards a collection's cached read points, so that the next read requests a new one.
    fn forget_points(&self, collection: CollectionId);

    /// Returns the hits of a search. Also returns their output fields if a single node found all
    /// hits.
    ///
    /// # Errors
    /// As [`crate::Reader::search`].
    async fn search(
        &self,
        request: ReplicaSearch,
    ) -> Result<(HitLists, Option<RecordBatch>), Failure>;
}

/// The nodes of a standalone server, which are its only replica.
pub struct LocalReplica {
    /// The owner of all channels.
    pub streams: Arc<dyn StreamNode>,
    /// The server of all segments.
    pub queries: Arc<dyn QueryNode>,
}

#[async_trait]
impl Replicas for LocalReplica {
    async fn read_point(
        &self,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure> {
        self.streams.read_point(collection.into(), guarantee).await
    }

    /// No point is cached, because a new one costs no remote call.
    fn forget_points(&self, _: CollectionId) {}

    async fn search(
        &self,
        request: ReplicaSearch,
    ) -> Result<(HitLists, Option<RecordBatch>), Failure> {
        let of_fresh_rows = request.with_fresh.then(|| request.search.clone());
        let found = self.queries.search_replica(request).await?;
        match of_fresh_rows {
            Some(search) if !found.has_fresh => {
                let hits = found.with_fresh_rows(&*self.streams, search).await?;
                Ok((hits, None))
            }
            _ => Ok((found.hits, found.fields)),
        }
    }
}

impl ReplicaHits {
    /// Completes the hits of a replica that has left the fresh rows of `search` to the stream-nodes.
    ///
    /// # Errors
    /// As [`crate::Reader::search`].
    pub async fn with_fresh_rows(
        self,
        streams: &dyn StreamNode,
        search: NodeSearch,
    ) -> Result<HitLists, Failure> {
        let spec = Arc::clone(&search.spec);
        let fresh = streams.search(search).await?;
        Ok(merge_hit_lists(vec![fresh, self.hits], &spec))
    }
}

impl NodeFetch {
    /// Fetches fresh rows with `fetch_fresh` and flushed rows with `fetch_flushed`, and combines
    /// the results.
    ///
    /// # Errors
    /// Any error of either fetch.
    pub async fn split<A, B>(
        self,
        fetch_fresh: impl FnOnce(Self) -> A,
        fetch_flushed: impl FnOnce(Self) -> B,
    ) -> Result<RecordBatch, Failure>
    where
        A: Future<Output = Result<RecordBatch, Failure>>,
        B: Future<Output = Result<RecordBatch, Failure>>,
    {
        let (flushed, fresh): (Vec<usize>, Vec<usize>) =
            (0..self.rows.len()).partition(|at| self.rows[*at].holder == Holder::QueryNode);
        if fresh.is_empty() {
            return fetch_flushed(self).await;
        }
        if flushed.is_empty() {
            return fetch_fresh(self).await;
        }
        let part = |places: &[usize]| Self {
            view: self.view.clone(),
            rows: places.iter().map(|at| self.rows[*at]).collect(),
            fields: self.fields.clone(),
            at: self.at,
        };
        let (a, b) =
            futures::future::try_join(fetch_fresh(part(&fresh)), fetch_flushed(part(&flushed)))
                .await?;
        merge_fetched(&[(fresh, a), (flushed, b)]).map_err(Failure::from)
    }
}
