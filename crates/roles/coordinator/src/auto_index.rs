//! Keeps choosing what `AUTOINDEX` builds for each segment. [`plan`] divides the memory.
//!
//! A segment first gets IVF lists, which take a sixth of the time of a graph. The graph follows once no
//! merge is likely to replace the segment, so a row of a bulk load gets its graph once. A denser graph
//! replaces that if the shard is [refined](crate::refinement), and is walked by [`blocks`] if they fit.
//!
//! Nothing is stored but the files themselves. A new coordinator learns what the collections need
//! from its first pass over them, before any rebuild is due.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_index::{DerivedBytes, HnswLayout, HnswParams, IvfParams, build_bytes};
use holdfast_meta::{CollectionMeta, GraphLayout, IndexKind, SegmentIndex};
use holdfast_node_api::worker::IndexJob;
use holdfast_scan::GRAPH_ROWS_MIN;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{CollectionId, Failure, IndexId, SegmentId};

use self::{
    blocks::{Grants, Request},
    plan::{Demand, Demands, File, Tier},
};
use crate::{CoordinatorService, index_jobs, properties, refinement};

mod blocks;
mod plan;

/// A file is rebuilt when another kind has been chosen for it for this many scheduling periods. In a
/// shard at rest, graphs replace lists without this delay.
const REBUILD_PERIODS: u32 = 3;
/// A segment gets no larger index while its shard has a number of rows on the move that is at least its
/// own divided by this. A merge with those rows is then likely.
const MOVING_DIVISOR: u64 = 4;
/// How long a pass waits for the number of a collection's unflushed rows.
const FRESH_WAIT: Duration = Duration::from_secs(1);
/// The memory of a query-node that has left counts for this many periods, because it may be restarting.
const RESTART_PERIODS: u32 = 60;

/// What the coordinator remembers between its passes. Times are monotonic.
#[derive(Default)]
pub(crate) struct AutoIndex {
    demands: Demands,
    grants: Grants,
    /// The memory of the query-nodes, and when that much was last seen.
    memory: (Memory, Duration),
    collections: HashMap<CollectionId, LastPass>,
}

/// The memory of all query-nodes, in bytes.
#[derive(Clone, Copy, Default)]
struct Memory {
    for_indexes: u64,
    budgets: u64,
}

struct LastPass {
    reason: String,
    /// The index files whose kind differs from the current choice, and since when.
    outdated: HashMap<(SegmentId, IndexId), Duration>,
}

impl AutoIndex {
    /// Forgets the collections for which `keep` returns false.
    pub(crate) fn retain(&mut self, keep: impl Fn(CollectionId) -> bool) {
        self.collections.retain(|id, _| keep(*id));
        self.grants.retain(&keep);
        self.demands.retain(keep);
    }

    /// The figures behind the last choice for a collection.
    pub(crate) fn reason(&self, collection: CollectionId) -> Option<&str> {
        Some(self.collections.get(&collection)?.reason.as_str())
    }
}

/// The builds that replace existing index files of a collection.
#[derive(Default)]
pub(crate) struct Rebuilds {
    /// The builds that may start now.
    pub(crate) due: Vec<IndexJob>,
    /// The builds of all graphs that are to replace lists, due or not.
    pub(crate) graphs: Vec<IndexJob>,
    /// The builds of all graphs that get denser, or gain or lose blocks, due or not.
    pub(crate) denser: Vec<IndexJob>,
}

/// The index kind chosen for one index file.
struct Choice {
    job: IndexJob,
    /// The rows of the segment.
    rows: u64,
    /// Whether the segment has no file at all for the index, and so many vectors that a graph takes long.
    needs_lists: bool,
    /// Whether the segment has a graph that a refinement would replace.
    may_be_denser: bool,
    /// The blocks of the segment's graph. `None` if it has none, and a refinement would build none.
    blocks: Option<Request>,
    file: File,
    tier: Tier,
}

impl Choice {
    fn key(&self) -> (SegmentId, IndexId) {
        (self.job.segment, self.job.index)
    }

    /// The tier that is built if the file is missing.
    fn first_tier(&self) -> Tier {
        if self.needs_lists {
            Tier::Lists
        } else {
            self.tier
        }
    }
}

impl CoordinatorService {
    /// Sets the kinds in the jobs for a collection's `missing` indexes, and finds the files that are to
    /// be replaced.
    pub(crate) async fn choose_kinds(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        missing: &mut [IndexJob],
    ) -> Rebuilds {
        let (choices, mut reason) = self.choose(meta, manifests);
        let refined = self.refined_shards(meta, manifests, &choices).await;
        if !refined.is_empty() && choices.iter().all(|it| it.tier == Tier::Graph) {
            reason = "the collection is searched, and its rows rest".to_owned();
        }
        let refinements = self.refinements(meta, &choices, &refined);
        let gets_denser = |it: &Choice| refinements.contains_key(&it.key());
        let before = self
            .auto_index
            .lock()
            .collections
            .get_mut(&meta.id)
            .map(|it| std::mem::take(&mut it.outdated));
        let before = before.unwrap_or_default();
        let may_grow =
            |it: &Choice| it.file.has.is_some_and(|has| has < it.tier) || gets_denser(it);
        let moving = if choices.iter().any(may_grow) {
            self.moving_rows(meta, manifests, missing).await
        } else {
            HashMap::new()
        };
        let now = self.parts.clock.monotonic();
        let delay = self
            .options
            .scheduling_interval
            .saturating_mul(REBUILD_PERIODS);
        let mut first = HashMap::new();
        let mut outdated = HashMap::new();
        let mut rebuilds = Rebuilds::default();
        for choice in &choices {
            let key = choice.key();
            let gets_denser = gets_denser(choice);
            let kind = refinements.get(&key).cloned();
            let kind = kind.unwrap_or(choice.tier.kind());
            let chosen = IndexJob {
                kind: Some(kind.encode()),
                ..choice.job.clone()
            };
            let has = choice.file.has.unwrap_or(choice.first_tier());
            let gets_graph = has == Tier::Lists && choice.tier > has;
            rebuilds.graphs.extend(gets_graph.then(|| chosen.clone()));
            rebuilds.denser.extend(gets_denser.then(|| chosen.clone()));
            let moving = moving.get(&chosen.shard.index).copied().unwrap_or(0);
            let grows = gets_graph || gets_denser;
            let is_unsettled = grows && moving >= choice.rows.div_ceil(MOVING_DIVISOR);
            if choice.file.has.is_none() {
                first.insert(key, has);
            } else if (grows || (has != choice.tier && meta.load.is_some())) && !is_unsettled {
                let since = before.get(&key).copied().unwrap_or(now);
                outdated.insert(key, since);
                // A few moving rows may be the beginning of many, which only waiting shows.
                if (gets_graph && moving == 0) || now.saturating_sub(since) >= delay {
                    rebuilds.due.push(chosen);
                }
            }
        }
        for job in missing {
            if let Some(tier) = first.get(&(job.segment, job.index)) {
                job.kind = Some(tier.kind().encode());
            }
        }
        let collections = &mut self.auto_index.lock().collections;
        if choices.is_empty() {
            collections.remove(&meta.id);
        } else {
            collections.insert(meta.id, LastPass { reason, outdated });
        }
        rebuilds
    }

    /// The graphs that get more links, gain blocks or lose them, each with its new kind.
    fn refinements(
        &self,
        meta: &CollectionMeta,
        choices: &[Choice],
        refined: &HashSet<u32>,
    ) -> HashMap<(SegmentId, IndexId), IndexKind> {
        let graphs = choices.iter().filter(|it| it.tier == Tier::Graph);
        let graphs = graphs.filter(|_| meta.load.is_some());
        let is_refined = |it: &Choice| refined.contains(&it.job.shard.index);
        let denser = graphs
            .clone()
            .filter(|it| it.may_be_denser && is_refined(it));
        let mut kinds = HashMap::from_iter(denser.map(|it| (it.key(), IndexKind::AUTO_DENSE)));
        let (keys, requests): (Vec<_>, Vec<_>) = graphs
            .filter_map(|it| {
                let request = it
                    .blocks
                    .filter(|request| request.has_blocks || is_refined(it))?;
                Some((it.key(), request))
            })
            .unzip();
        let budgets = self.memory().budgets;
        let granted = self
            .auto_index
            .lock()
            .grants
            .choose(meta.id, &requests, budgets);
        for ((key, request), is_granted) in keys.into_iter().zip(requests).zip(granted) {
            if is_granted && !request.has_blocks {
                kinds.insert(key, IndexKind::AUTO_DERIVED);
            } else if request.has_blocks && !is_granted {
                kinds.insert(key, IndexKind::AUTO_DENSE);
            }
        }
        kinds
    }

    /// The shards of a collection that are refined now.
    async fn refined_shards(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        choices: &[Choice],
    ) -> HashSet<u32> {
        let may_gain = |it: &Choice| it.may_be_denser || it.blocks.is_some_and(|it| !it.has_blocks);
        let has_work = choices.len() > manifests.len() || choices.iter().any(may_gain);
        if has_work && manifests.iter().any(|it| self.may_be_refined(meta, it)) {
            self.learn_whether_searched(meta.id).await;
        }
        let refined = manifests.iter().filter(|it| self.is_refined(meta, it));
        refined.map(|it| it.shard.index).collect()
    }

    /// The rows of each shard that may soon be part of a merge: those that are not flushed, wait for one of
    /// the `missing` indexes, or are merged now or next.
    async fn moving_rows(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        missing: &[IndexJob],
    ) -> HashMap<u32, u64> {
        // While the stream-nodes don't answer, no rows arrive either.
        let asking = self.parts.streams.fresh_segments(meta.id.into());
        let fresh = tokio::time::timeout(FRESH_WAIT, asking).await;
        let mut moving = HashMap::new();
        for segment in fresh.into_iter().flatten().flatten() {
            *moving.entry(segment.shard).or_default() += segment.rows;
        }
        // The commit that has caused this pass may also allow a merge that is not planned yet.
        let mut busy = HashSet::new();
        if properties::merges_automatically(&meta.properties)
            && let Ok(dead_rows) = self.dead_rows().await
        {
            let merges = self.large_merges(meta, manifests, &dead_rows);
            busy.extend(merges.into_iter().flat_map(|merge| merge.job.sources));
        }
        busy.extend(self.compactions.lock().sources());
        let failures = self.index_failures.lock();
        // An index that can't be built must not hold up the others.
        let waiting = missing.iter().map(|job| (job.segment, job.index));
        busy.extend(
            waiting
                .filter(|key| !failures.has_failed(*key))
                .map(|key| key.0),
        );
        for manifest in manifests {
            let segments = manifest.segments.iter().filter(|it| busy.contains(&it.id));
            *moving.entry(manifest.shard.index).or_default() +=
                segments.map(|it| it.rows).sum::<u64>();
        }
        moving
    }

    /// Chooses the kind to store in a new index's definition, with the reason. `None` for a compact
    /// graph. The kind decides how large segments get.
    pub(crate) async fn first_choice(
        &self,
        meta: &CollectionMeta,
        index: IndexId,
    ) -> Result<Option<(IndexKind, String)>, Failure> {
        let manifests = self.manifests_of(meta).await?;
        let (choices, reason) = self.choose(meta, &manifests);
        let own = choices.iter().filter(|it| it.job.index == index);
        let lowest = own.map(|it| it.tier).min();
        let lowest = lowest.filter(|it| *it == Tier::Lists);
        Ok(lowest.map(|tier| (tier.kind(), reason)))
    }

    /// Chooses the kinds of all index files of a collection as if it were loaded, and returns the
    /// reason too.
    fn choose(&self, meta: &CollectionMeta, manifests: &[Arc<Manifest>]) -> (Vec<Choice>, String) {
        let memory = self.memory().for_indexes;
        let nodes = self.parts.queries.memory_budgets().len().max(1) as u64;
        let copies = meta
            .load
            .as_ref()
            .map_or(1, |load| u64::from(load.replicas).min(nodes));
        let mut choices = self.automatic_files(meta, manifests, copies);
        let files: Vec<File> = choices.iter().map(|it| it.file).collect();
        let chosen: Vec<_> = meta
            .indexes
            .iter()
            .filter(|it| it.is_automatic())
            .map(|it| it.id)
            .collect();
        let stored = manifests
            .iter()
            .flat_map(|m| &m.segments)
            .flat_map(|s| &s.indexes);
        let fixed: u64 = stored
            .filter(|it| !chosen.contains(&it.index))
            .map(|it| it.object.size)
            .sum();
        let demands = &mut self.auto_index.lock().demands;
        let own = Demand::of(&files, fixed * copies);
        demands.set(meta.id, own);
        let tiers = demands.choose(&files, own, memory);
        let reason = format!(
            "loaded indexes take {} MiB with compact graphs, and there are {} MiB for them",
            demands.with_graphs().div_ceil(1 << 20),
            memory >> 20
        );
        if meta.load.is_none() {
            demands.set(meta.id, Demand::default());
        }
        for (choice, tier) in choices.iter_mut().zip(tiers) {
            choice.tier = tier;
        }
        (choices, reason)
    }

    /// The memory of the query-nodes, including those that may be restarting.
    fn memory(&self) -> Memory {
        let mut budgets = self.parts.queries.memory_budgets();
        budgets.resize(budgets.len().max(1), 0);
        let of_node = |budget: &u64| match *budget {
            0 => self.parts.budget.total(),
            bytes => bytes,
        };
        let total = budgets.iter().map(of_node).fold(0, u64::saturating_add);
        let present = Memory {
            for_indexes: match self.options.index_memory_bytes {
                0 => total,
                each => each.saturating_mul(budgets.len() as u64),
            },
            budgets: total,
        };
        let now = self.parts.clock.monotonic();
        let patience = self
            .options
            .scheduling_interval
            .saturating_mul(RESTART_PERIODS);
        let (memory, seen) = &mut self.auto_index.lock().memory;
        if present.for_indexes >= memory.for_indexes || now.saturating_sub(*seen) >= patience {
            *memory = present;
            *seen = now;
        }
        *memory
    }

    /// The files whose kind is left to the server, each with the tier that it gets if there is enough memory.
    fn automatic_files(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        copies: u64,
    ) -> Vec<Choice> {
        let mut choices = Vec::new();
        let budget = self.parts.budget.total();
        let rows_min = self.options.index_rows_min;
        for index in meta.indexes.iter().filter(|it| it.is_automatic()) {
            let field = meta.schema.field_by_id(index.field);
            let dim = field.and_then(|field| field.dim).unwrap_or(0) as usize;
            let Some(field) = field.filter(|_| dim <= IvfParams::DIM_MAX) else {
                continue;
            };
            let needs_file = |it: &SegmentEntry| {
                index_jobs::needs_file(&meta.schema, SegmentIndex::Defined(index), it, rows_min)
            };
            let segments = manifests
                .iter()
                .flat_map(|m| m.segments.iter().map(move |it| (m.shard, it)));
            let segments: Vec<_> = segments.filter(|(_, it)| needs_file(it)).collect();
            let vectors_of = |it: &SegmentEntry| holdfast_scan::indexed_vectors(field, it);
            let kept_lists = segments.iter().filter(|(_, it)| {
                index_jobs::built_kind(index, it) == Some(IndexKind::AUTO_KEPT_LISTS)
            });
            let largest_kept = kept_lists.map(|(_, it)| vectors_of(it)).max().unwrap_or(0);
            for (shard, segment) in segments {
                let vectors = vectors_of(segment);
                let kind = index_jobs::built_kind(index, segment);
                let has = kind.as_ref().and_then(Tier::of);
                let is_too_large_for = |layout| {
                    let builder = self.parts.graph_builder;
                    budget / 2 < build_bytes(vectors, dim, HnswParams::TYPICAL, layout, builder)
                };
                let is_too_large = is_too_large_for(HnswLayout::Compact);
                let layout = match kind {
                    Some(IndexKind::Hnsw { layout, .. }) => Some(layout),
                    _ => None,
                };
                let may_get_blocks = has == Some(Tier::Graph)
                    && layout == Some(GraphLayout::Compact)
                    && !is_too_large_for(HnswLayout::Derived)
                    && vectors >= refinement::ROWS_MIN;
                let blocks = Request {
                    bytes: DerivedBytes::of(vectors as usize, dim).kept as u64 * copies,
                    has_blocks: layout == Some(GraphLayout::Derived),
                };
                // Only segments that were sized for IVF lists can be too large for a graph.
                let had_lists =
                    matches!(index.first_kind(), IndexKind::Ivf { .. }) || has == Some(Tier::Lists);
                // Where one graph did not pay, those of similar segments are not tried.
                let is_like_kept = vectors / 2 < largest_kept;
                let highest = if is_like_kept || (had_lists && is_too_large) {
                    Tier::Lists
                } else {
                    Tier::Graph
                };
                let is_dense = |it: &IndexKind| it.has_links_for(&IndexKind::AUTO_DENSE);
                let highest = highest.max(has.unwrap_or(highest));
                let is_unindexed = segment.indexes.iter().all(|it| it.index != index.id);
                choices.push(Choice {
                    job: IndexJob {
                        shard,
                        segment: segment.id,
                        index: index.id,
                        kind: None,
                    },
                    rows: segment.rows,
                    needs_lists: is_unindexed && vectors >= GRAPH_ROWS_MIN,
                    may_be_denser: has == Some(Tier::Graph)
                        && !kind.as_ref().is_some_and(is_dense)
                        && !is_too_large
                        && vectors >= refinement::ROWS_MIN,
                    blocks: (blocks.has_blocks || may_get_blocks).then_some(blocks),
                    file: File {
                        vectors: vectors * copies,
                        dim: dim as u64,
                        has,
                        has_blocks: layout == Some(GraphLayout::Fast),
                        highest,
                    },
                    tier: highest,
                });
            }
        }
        choices
    }
}
