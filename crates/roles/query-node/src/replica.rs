//! Searches that this node answers alone, and what a router must know to send them here.

use std::sync::{Arc, OnceLock};

use holdfast_node_api::{
    Reader, StreamNode,
    read::NodeFetch,
    replica::{ListSegmentsRequest, ListedSegment, ReplicaHits, ReplicaSearch, SegmentList},
};
use holdfast_segment::merge_hit_lists;
use holdfast_types::{Code, CollectionId, Failure, FileRole, ManifestVersion, Namespace};

use crate::{QueryNodeService, node::Node};

#[derive(Default)]
pub(crate) struct Replica {
    /// The stream-node in this process that has the unflushed rows.
    fresh: OnceLock<Arc<dyn StreamNode>>,
    /// Counts running searches, each of which holds a clone.
    searches: Arc<()>,
}

impl QueryNodeService {
    /// Sets the in-process stream-node that serves unflushed rows. Only the first call has an
    /// effect.
    pub fn set_fresh_rows(&self, follower: Arc<dyn StreamNode>) {
        self.0.replica.fresh.get_or_init(|| follower);
    }

    pub(crate) async fn search_alone(
        &self,
        request: ReplicaSearch,
    ) -> Result<ReplicaHits, Failure> {
        let ReplicaSearch {
            mut search,
            with_fresh,
            fields,
        } = request;
        search.view.allows_standby = true;
        let running = Arc::clone(&self.0.replica.searches);
        let follower = self.0.replica.fresh.get();
        let (hits, has_fresh) = match follower.filter(|_| with_fresh) {
            None => (self.search(search.clone()).await?, false),
            Some(follower) => {
                let fresh = async {
                    // Errors can be ignored here: if the request is invalid, the owner reports that too.
                    let found = follower.search(search.clone()).await.inspect_err(|error| {
                        tracing::debug!(%error, "leaving the fresh rows of a search to the stream-nodes");
                    });
                    Ok(found.ok())
                };
                match tokio::try_join!(fresh, self.search(search.clone()))? {
                    (Some(fresh), flushed) => {
                        (merge_hit_lists(vec![fresh, flushed], &search.spec), true)
                    }
                    (None, flushed) => (flushed, false),
                }
            }
        };
        let mut found = ReplicaHits {
            hits,
            has_fresh,
            fields: None,
            other_searches: u32::try_from(Arc::strong_count(&running) - 2).unwrap_or(u32::MAX),
        };
        if found.has_fresh == with_fresh && !fields.is_empty() {
            let fetch = NodeFetch {
                at: search.spec.at,
                view: search.view,
                rows: found.hits.iter().flatten().map(|hit| hit.row).collect(),
                fields,
            };
            let fetched = match follower {
                Some(fresh) => {
                    fetch
                        .split(|rows| fresh.fetch(rows), |rows| self.fetch(rows))
                        .await
                }
                None => self.fetch(fetch).await,
            };
            found.fields = Some(fetched.map_err(|failure| match failure.code {
                // The fresh rows were dropped meanwhile, so the read starts over.
                Code::NotOwner => Failure::new(Code::Conflict, failure.message),
                _ => failure,
            })?);
        }
        Ok(found)
    }
}

impl Node {
    pub(crate) async fn list_segments(
        &self,
        request: &ListSegmentsRequest,
    ) -> Result<SegmentList, Failure> {
        let shards = self.shards(CollectionId(request.collection))?;
        let shard = shards.get(request.shard as usize).ok_or_else(|| {
            Failure::invalid(format!(
                "shard {} is not in 0..{}",
                request.shard,
                shards.len()
            ))
        })?;
        let version = ManifestVersion(request.version);
        let view = shard.view(version, self.components.clock.monotonic());
        let view = view.ok_or_else(|| shard.not_served(version))?;
        if view.entries().len() > request.limit as usize {
            return Ok(SegmentList::default());
        }
        let has_namespaces = self.meta(shard.id.collection)?.schema.has_namespaces();
        let mut segments = Vec::new();
        for entry in view.entries() {
            let mut namespace_hashes = Vec::new();
            if has_namespaces {
                let bounds = self.components.store.bounds(entry).await?;
                let ends = [&bounds.pk_min, &bounds.pk_max]
                    .into_iter()
                    .filter_map(Namespace::of_key);
                namespace_hashes.extend(ends.map(|namespace| namespace.stable_hash()));
            }
            segments.push(ListedSegment {
                id: entry.id.0,
                partition: (!entry.is_mixed()).then_some(entry.partition.0),
                namespace_hashes,
                has_centroids: entry.file(FileRole::Centroids).is_some(),
            });
        }
        Ok(SegmentList {
            segments,
            is_complete: true,
        })
    }
}
