//! Reads that one replica answers without the stream-nodes (docs/internals/reads-on-replicas.md).

use arrow_array::RecordBatch;
use async_trait::async_trait;
pub use holdfast_proto::internal::node::{
    ListSegmentsRequest, ListedSegment, ReplicaInfo, SegmentList,
};
use holdfast_segment::{Holder, merge_fetched};
use holdfast_types::{CollectionId, Failure, FieldId};

use crate::read::{Guarantee, HitLists, NodeFetch, NodeSearch, ReadPoint};

/// A search of a whole view.
#[derive(Clone, Debug)]
pub struct ReplicaSearch {
    /// What to find.
    pub search: NodeSearch,
    /// Whether rows that the view's versions lack are searched too.
    pub with_fresh: bool,
    /// The fields that the caller needs of all hits.
    pub fields: Vec<FieldId>,
}

/// What one node has found.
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

/// How a proxy of a cluster saves calls to other processes.
#[async_trait]
pub trait Replicas: Send + Sync {
    /// A point that satisfies `guarantee`, and that other reads may share. It has every write that
    /// was acknowledged through this process.
    ///
    /// # Errors
    /// As [`crate::StreamNode::read_point`].
    async fn read_point(
        &self,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure>;

    /// Makes the next read of a collection ask for a new point.
    fn forget_points(&self, collection: CollectionId);

    /// The hits of a search, and their fields if one node has found them all.
    ///
    /// # Errors
    /// As [`crate::Reader::search`].
    async fn search(
        &self,
        request: ReplicaSearch,
    ) -> Result<(HitLists, Option<RecordBatch>), Failure>;
}

impl NodeFetch {
    /// Fetches each row from the kind of node that has it.
    ///
    /// # Errors
    /// Those of the nodes.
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
        };
        let (a, b) =
            futures::future::try_join(fetch_fresh(part(&fresh)), fetch_flushed(part(&flushed)))
                .await?;
        merge_fetched(&[(fresh, a), (flushed, b)]).map_err(Failure::from)
    }
}
