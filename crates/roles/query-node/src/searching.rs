//! Searches the segments of a read: all of them, or the near ones if they were placed by their vectors.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_index::Centroids;
use holdfast_node_api::{
    near_segments::{self, SegmentRanking},
    placement::SegmentFilter,
    read::{HitLists, NodeSearch},
    shares,
};
use holdfast_scan::KeyScope;
use holdfast_segment::{SearchSpec, merge_hit_lists};
use holdfast_types::{Failure, FileRole, SegmentId};
use metrics::counter;

use crate::{loader::AT_ONCE_BY_RANGES, node::Node, reader::later, reading::Reading};

/// The segments of a search that this node both ranks and visits.
struct OwnSegments<'a> {
    node: &'a Arc<Node>,
    reading: &'a Reading,
}

#[async_trait]
impl near_segments::Segments for OwnSegments<'_> {
    fn queries_at_once(&self) -> usize {
        1
    }

    async fn rank(&self, spec: Arc<SearchSpec>) -> Result<SegmentRanking, Failure> {
        self.node.rank(self.reading, &spec).await
    }

    async fn visit(
        &self,
        ids: BTreeSet<SegmentId>,
        spec: Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let reading = self.reading.only(|id| ids.contains(&id));
        self.node.search_all(reading, &spec).await
    }
}

impl Node {
    /// The segments that may have hits of a search.
    pub(crate) async fn read_for(
        self: &Arc<Self>,
        search: &NodeSearch,
    ) -> Result<Reading, Failure> {
        let NodeSearch {
            view,
            segment_filter,
            spec,
        } = search;
        // The segments of other nodes are left out last, because their rows count too.
        let of_all_nodes = SegmentFilter {
            choices: Vec::new(),
            only: segment_filter.only.clone(),
        };
        let mut reading = self
            .read(view, &of_all_nodes, spec.at, Some(spec.field))
            .await?;
        reading
            .narrow(&KeyScope::of_search(spec, &reading.meta().schema))
            .await?;
        reading.keep_share(&segment_filter.choices);
        Ok(reading)
    }

    /// The best hits of each query vector in the segments of a read.
    pub(crate) async fn search(
        self: &Arc<Self>,
        reading: Reading,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let has_placed = reading
            .segments()
            .any(|(entry, _)| entry.file(FileRole::Centroids).is_some());
        if has_placed && near_segments::applies_to(spec) && reading.meta().divides_by_vector() {
            let segments = OwnSegments {
                node: self,
                reading: &reading,
            };
            if let Some(hits) = Box::pin(near_segments::search(&segments, spec)).await? {
                return Ok(hits);
            }
        }
        self.search_all(reading, spec).await
    }

    /// Searches all segments of a read, and then those again that have more than their share of the hits.
    async fn search_all(
        self: &Arc<Self>,
        reading: Reading,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        if spec.params.is_part {
            return self.search_once(reading, spec).await;
        }
        let all = reading.only(|_| true);
        let hits = self.search_once(reading, spec).await?;
        let search_alone = |segment, spec| {
            let reading = all.only(|id| id == segment);
            async move { self.search_once(reading, &spec).await }
        };
        shares::complete(hits, spec, search_alone).await
    }

    async fn search_once(
        self: &Arc<Self>,
        mut reading: Reading,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let rows = reading.rows();
        let mut found = Vec::new();
        while let Some((truncated, segments)) = reading.next().await? {
            let spec = match truncated {
                None => Arc::clone(spec),
                Some(_) => Arc::new(SearchSpec {
                    ttl_before: later(spec.ttl_before, truncated),
                    ..SearchSpec::clone(spec)
                }),
            };
            counter!("holdfast_query_node_searched_segments_total")
                .increment((segments.len() * spec.queries.len()) as u64);
            self.complete_indexes_later(&segments, &spec);
            found.push(holdfast_scan::search(&self.components.pool, segments, &spec, rows).await?);
        }
        Ok(merge_hit_lists(found, spec))
    }

    /// Ranks the segments of a read by their nearest centroid to the only query vector of `spec`.
    pub(crate) async fn rank(
        &self,
        reading: &Reading,
        spec: &SearchSpec,
    ) -> Result<SegmentRanking, Failure> {
        let [query] = &spec.queries[..] else {
            return Err(Failure::invalid(
                "segments are ranked for one query vector at a time",
            ));
        };
        self.load_centroids(reading).await?;
        let mut placed = Vec::new();
        let mut sets = Vec::new();
        let mut others = Vec::new();
        for (entry, outline) in reading.segments() {
            match outline.centroids() {
                Some(file) if file.field == spec.field && file.metric == spec.metric => {
                    placed.push(entry.id.0);
                    sets.push(&file.centroids);
                }
                _ => others.push(entry.id.0),
            }
        }
        let distances = Centroids::distances(&sets, query, spec.metric);
        let mut ranked: Vec<(f32, i64)> = distances.into_iter().zip(placed).collect();
        ranked.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        Ok(SegmentRanking {
            placed: ranked.into_iter().map(|(_, id)| id).collect(),
            others,
        })
    }

    async fn load_centroids(&self, reading: &Reading) -> Result<(), Failure> {
        let mut loads = Vec::new();
        for (entry, outline) in reading.segments() {
            if outline.centroids().is_none() && entry.file(FileRole::Centroids).is_some() {
                loads.push(Box::pin(
                    outline.load_centroids(&self.components.store, entry),
                ));
            }
        }
        stream::iter(loads)
            .buffer_unordered(AT_ONCE_BY_RANGES)
            .try_collect()
            .await
    }
}
