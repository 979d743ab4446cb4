//! Moves flushed segments between nodes by hand. The new placement is stored in the catalog, and
//! the nodes follow it.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::{CollectionMeta, LoadSpec, collection_not_loaded};
use holdfast_node_api::{
    coordinator::RelocateRequest,
    query_node::{LoadedSegment, node_names},
};
use holdfast_storage::Manifest;
use holdfast_types::{Code, Failure, PinnedSegments, SegmentId};
use tokio::time::timeout;

use crate::{CoordinatorService, collections::with_client_name};

/// Maximum segments per collection that are placed by hand. The list is part of every read.
const PLACED_MAX: usize = 256;
/// Pause between two checks whether the new nodes have opened the segments.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// Maximum wait for the new nodes.
const WAIT_MAX: Duration = Duration::from_secs(120);

impl CoordinatorService {
    pub(crate) async fn relocate(&self, what: &RelocateRequest) -> Result<(), Failure> {
        let name = &what.name;
        let id = self.resolve(name)?.id;
        let loads = self.parts.catalog.take_turn(&self.load_lock).await?;
        let meta = self.resolve(name)?;
        let load = meta
            .load
            .as_ref()
            .ok_or_else(|| collection_not_loaded(&name.collection))?;
        let (to, copies) = self.destinations(load, what)?;
        if !self.is_fully_loaded(&meta).await? {
            return Err(not_fully_loaded());
        }
        let segments = self.parts.queries.segments(id).await?;
        let placed = plan(&segments, what, &to, copies)?;
        if placed.is_empty() {
            return Ok(());
        }
        let changed = self.parts.catalog.update_collection(id, None, |old| {
            let mut new = old.clone();
            let load = new.load.as_mut().ok_or_else(|| collection_not_loaded(&name.collection))?;
            let mut all = PinnedSegments::clone(&load.placed);
            all.extend(placed.clone());
            if all.len() > PLACED_MAX {
                return Err(Failure::invalid(format!(
                    "{} segments of the collection would be kept where they were put by hand, and {PLACED_MAX} can be: change \
                     the weight of nodes, or drain one",
                    all.len()
                )));
            }
            load.placed = Arc::new(all);
            Ok(new)
        });
        changed.await.map_err(|e| with_client_name(e, name))?;
        drop(loads);
        tracing::info!(
            collection = %id,
            from = what.from,
            ?to,
            segments = placed.len(),
            "segments are being moved by hand"
        );
        let opened = async {
            while !self.is_fully_loaded(&meta).await? {
                tokio::time::sleep(CHECK_PERIOD).await;
            }
            Ok::<_, Failure>(())
        };
        timeout(WAIT_MAX, opened).await.unwrap_or_else(|_| {
            Err(Failure::new(
                Code::DeadlineExceeded,
                "the new nodes are still opening the segments; the move continues in the \
                 background",
            ))
        })
    }

    /// The nodes that segments can move to, and the number of copies of each segment.
    fn destinations(
        &self,
        load: &LoadSpec,
        what: &RelocateRequest,
    ) -> Result<(Vec<String>, usize), Failure> {
        let snapshot = self.parts.catalog.snapshot();
        let nodes = node_names(&*self.parts.queries);
        let assignment = snapshot.resource_groups().assign_nodes(&nodes);
        let serving = assignment.serving(load);
        let missing = |why: &str, node: &str| {
            let text = format!("{why}: node not found[node={node}]");
            Failure::new(Code::NodeNotFound, text)
        };
        let replica = serving
            .iter()
            .find(|part| part.nodes.contains(&&*what.from));
        let replica =
            replica.ok_or_else(|| missing("source node not found in any replica", &what.from))?;
        let outsider = what.to.iter().find(|to| !replica.nodes.contains(&&***to));
        if let Some(node) = outsider {
            let why = "destination node not found in the same replica";
            return Err(missing(why, node));
        }
        let mut to = what.to.clone();
        if to.is_empty() {
            to.extend(replica.nodes.iter().map(|&node| node.to_owned()));
        }
        to.retain(|node| *node != what.from);
        let all: BTreeSet<&str> = serving.iter().flat_map(|part| part.nodes.clone()).collect();
        Ok((to, all.len().min(load.replicas as usize)))
    }

    /// Whether every node has opened all its segments.
    async fn is_fully_loaded(&self, meta: &CollectionMeta) -> Result<bool, Failure> {
        let progress = self.parts.queries.progress(meta.id).await?;
        Ok(progress.loaded >= progress.total)
    }

    /// Removes the manual placement of segments that do not exist any more. `manifests` must have
    /// been read after `meta`.
    pub(crate) async fn forget_stale_placements(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
    ) -> Result<(), Failure> {
        let placed = meta.load.iter().flat_map(|load| load.placed.keys());
        let mut gone: BTreeSet<SegmentId> = placed.copied().collect();
        for segment in manifests.iter().flat_map(|m| &m.segments) {
            gone.remove(&segment.id);
        }
        if gone.is_empty() {
            return Ok(());
        }
        let changed = self.parts.catalog.update_collection(meta.id, None, |old| {
            let mut new = old.clone();
            if let Some(load) = &mut new.load {
                Arc::make_mut(&mut load.placed).retain(|id, _| !gone.contains(id));
            }
            Ok(new)
        });
        changed.await.map(drop)
    }
}

fn not_fully_loaded() -> Failure {
    Failure::new(
        Code::Unavailable,
        "can't balance segments of not fully loaded collection",
    )
}

/// The nodes of each moved segment. The old node is replaced by the one that has the least data of
/// the collection, and no copy of this segment yet.
fn plan(
    segments: &[LoadedSegment],
    what: &RelocateRequest,
    to: &[String],
    copies: usize,
) -> Result<PinnedSegments, Failure> {
    let mut bytes: HashMap<&String, u64> = HashMap::new();
    let mut on_source: HashMap<SegmentId, &LoadedSegment> = HashMap::new();
    for segment in segments {
        for node in &segment.nodes {
            *bytes.entry(node).or_default() += segment.bytes;
        }
        if segment.nodes.contains(&what.from) {
            on_source.insert(segment.id, segment);
        }
    }
    let size = |node: &String| bytes.get(node).copied().unwrap_or(0);
    let mut sizes: Vec<(u64, &String)> = to.iter().map(|node| (size(node), node)).collect();
    let mut wanted: BTreeSet<SegmentId> = what.segments.iter().copied().map(SegmentId).collect();
    if wanted.is_empty() {
        wanted.extend(on_source.keys());
    }
    let served = |id: SegmentId| {
        on_source.get(&id).copied().ok_or_else(|| {
            let text = format!("segment not found in source node: segment not found[segment={id}]");
            Failure::new(Code::SegmentNotFound, text)
        })
    };
    let wanted: Vec<_> = wanted.into_iter().map(served).collect::<Result<_, _>>()?;
    if to.is_empty() {
        return Err(Failure::invalid(
            "no destination query node other than source",
        ));
    }
    let mut placed = PinnedSegments::new();
    for segment in wanted {
        let id = segment.id;
        // Some node has not reported its segments.
        if segment.nodes.len() < copies {
            return Err(not_fully_loaded());
        }
        let free = sizes
            .iter_mut()
            .filter(|(_, node)| !segment.nodes.contains(node));
        let (size, node) = free.min().ok_or_else(|| {
            Failure::invalid(format!(
                "segment {id} can't be moved: each of the destination nodes has another copy of it"
            ))
        })?;
        *size += segment.bytes;
        let nodes = segment.nodes.iter().map(|old| {
            if *old == what.from {
                node.as_str().into()
            } else {
                old.as_str().into()
            }
        });
        placed.insert(id, nodes.collect());
    }
    Ok(placed)
}
