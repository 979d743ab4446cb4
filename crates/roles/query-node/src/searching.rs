//! Searches the segments of a read: all of them, or the near ones if they were placed by their vectors.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_node_api::read::HitLists;
use holdfast_scan::NearSegments;
use holdfast_segment::{SearchSpec, SegmentCentroids, merge_hit_lists, merge_hits};
use holdfast_types::{Failure, FileRole, SegmentId};
use metrics::counter;

use crate::{
    loader::AT_ONCE_BY_RANGES,
    node::Node,
    reader::later,
    reading::{Place, Reading},
};

/// A segment that was placed by the vectors that a search compares.
struct Placed<'a> {
    place: Place,
    id: SegmentId,
    centroids: &'a SegmentCentroids,
}

impl Node {
    /// The best hits of each query vector in the segments of a read.
    pub(crate) async fn search(
        self: &Arc<Self>,
        reading: Reading,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
        let has_placed = reading
            .segments()
            .any(|(_, entry, _)| entry.file(FileRole::Centroids).is_some());
        if has_placed && NearSegments::applies_to(spec) && reading.meta().divides_by_vector() {
            Box::pin(self.search_near(&reading, spec)).await
        } else {
            self.search_all(reading, spec).await
        }
    }

    async fn search_all(
        self: &Arc<Self>,
        mut reading: Reading,
        spec: &Arc<SearchSpec>,
    ) -> Result<HitLists, Failure> {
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
            self.calibrate_later(&segments, &spec);
            found.push(holdfast_scan::search(&self.components.pool, segments, &spec).await?);
        }
        Ok(merge_hit_lists(found, spec))
    }

    /// Searches the segments that are not placed, and then the near ones of each query vector.
    async fn search_near(
        self: &Arc<Self>,
        reading: &Reading,
        spec: &SearchSpec,
    ) -> Result<HitLists, Failure> {
        self.load_centroids(reading).await?;
        let mut placed = Vec::new();
        let mut others = Vec::new();
        for (place, entry, outline) in reading.segments() {
            match outline.centroids() {
                Some(centroids)
                    if centroids.field == spec.field && centroids.metric == spec.metric =>
                {
                    placed.push(Placed {
                        place,
                        id: entry.id,
                        centroids,
                    });
                }
                _ => others.push(place),
            }
        }
        let within = Arc::new(if placed.is_empty() {
            spec.clone()
        } else {
            NearSegments::search_within(spec)
        });
        let mut lists = self.search_all(reading.only(&others), &within).await?;
        for (query, hits) in spec.queries.iter().zip(&mut lists) {
            let alone = Arc::new(SearchSpec {
                queries: [query.clone()].into(),
                ..SearchSpec::clone(&within)
            });
            let mut near =
                NearSegments::new(spec, query, placed.iter().map(|it| (it.id, it.centroids)));
            loop {
                let round: Vec<Place> = near
                    .next_round(hits)
                    .into_iter()
                    .map(|at| placed[at].place)
                    .collect();
                if round.is_empty() {
                    break;
                }
                let mut found = self.search_all(reading.only(&round), &alone).await?;
                found.push(std::mem::take(hits));
                *hits = merge_hits(found, alone.top_k, None);
            }
            hits.truncate(spec.top_k);
        }
        Ok(lists)
    }

    async fn load_centroids(&self, reading: &Reading) -> Result<(), Failure> {
        let mut loads = Vec::new();
        for (_, entry, outline) in reading.segments() {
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
