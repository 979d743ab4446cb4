//! Keeps choosing what `AUTOINDEX` builds for each segment. [`plan`] has the rules.
//!
//! Nothing is stored but the files themselves. A new coordinator learns what the collections need
//! from its first pass over them, before any rebuild is due.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_index::{HnswLayout, HnswParams, IvfParams, build_bytes};
use holdfast_meta::{CollectionMeta, IndexKind, SegmentIndex};
use holdfast_node_api::worker::IndexJob;
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::{CollectionId, Failure, IndexId, SegmentId};

use self::plan::{Demand, Demands, File, Tier};
use crate::{CoordinatorService, index_jobs};

mod plan;

/// A file is rebuilt when another kind has been chosen for it for this many scheduling periods. By
/// then, short-lived segments are merged. A full segment is not short-lived, so it gets the fast layout
/// without this delay.
const REBUILD_PERIODS: u32 = 6;
/// The memory of a query-node that has left counts for this many periods, because it may be restarting.
const RESTART_PERIODS: u32 = 60;
/// Minimum number of vectors for the fast graph layout, which halves the time of a memory-bound
/// traversal. Smaller graphs mostly stay in the CPU cache.
const FAST_VECTORS_MIN: u64 = 50_000;
/// The HNSW parameters that `AUTOINDEX` uses.
const GRAPH: HnswParams = HnswParams {
    m: 16,
    ef_construction: 200,
};

/// What the coordinator remembers between its passes. Times are monotonic.
#[derive(Default)]
pub(crate) struct AutoIndex {
    demands: Demands,
    /// The total index memory of all query-nodes, and when that much was last seen.
    memory: (u64, Duration),
    collections: HashMap<CollectionId, LastPass>,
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
        self.demands.retain(keep);
    }

    /// The figures behind the last choice for a collection.
    pub(crate) fn reason(&self, collection: CollectionId) -> Option<&str> {
        Some(self.collections.get(&collection)?.reason.as_str())
    }
}

/// The index kind chosen for one index file.
struct Choice {
    job: IndexJob,
    file: File,
    tier: Tier,
}

impl CoordinatorService {
    /// Sets the kinds in the jobs for a collection's missing indexes, and adds the rebuilds that are due.
    pub(crate) fn choose_kinds(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        jobs: &mut Vec<IndexJob>,
    ) {
        let (choices, reason) = self.choose(meta, manifests);
        let collections = &mut self.auto_index.lock().collections;
        // During the first pass, what the other collections need may still be unknown.
        let is_first_pass = !collections.contains_key(&meta.id);
        let before = collections
            .remove(&meta.id)
            .map(|it| it.outdated)
            .unwrap_or_default();
        if choices.is_empty() {
            return;
        }
        let now = self.parts.clock.monotonic();
        let delay = self
            .options
            .scheduling_interval
            .saturating_mul(REBUILD_PERIODS);
        let segments = manifests.iter().flat_map(|m| &m.segments);
        let full = segments.filter(|it| it.bytes >= self.options.segment_bytes / 2);
        let full: HashSet<SegmentId> = full.map(|it| it.id).collect();
        let mut first = HashMap::new();
        let mut outdated = HashMap::new();
        for Choice { job, file, tier } in choices {
            let key = (job.segment, job.index);
            if file.has.is_none() {
                first.insert(key, tier);
            } else if file.has != Some(tier) && meta.load.is_some() {
                let since = before.get(&key).copied().unwrap_or(now);
                outdated.insert(key, since);
                let skips_delay =
                    tier == Tier::Fast && full.contains(&job.segment) && !is_first_pass;
                if skips_delay || now.saturating_sub(since) >= delay {
                    let kind = Some(tier.kind().encode());
                    jobs.push(IndexJob { kind, ..job });
                }
            }
        }
        for job in jobs {
            if let Some(tier) = first.get(&(job.segment, job.index)) {
                job.kind = Some(tier.kind().encode());
            }
        }
        collections.insert(meta.id, LastPass { reason, outdated });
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
        let (memory, nodes) = self.index_memory();
        let copies = meta
            .load
            .as_ref()
            .map_or(1, |load| u64::from(load.replicas).min(nodes));
        let (jobs, files) = self.automatic_files(meta, manifests, copies);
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
        let choices = jobs.into_iter().zip(files).zip(tiers);
        let choices = choices.map(|((job, file), tier)| Choice { job, file, tier });
        (choices.collect(), reason)
    }

    /// Returns the total index memory of all query-nodes in bytes, and the number of nodes.
    fn index_memory(&self) -> (u64, u64) {
        let mut budgets = self.parts.queries.memory_budgets();
        budgets.resize(budgets.len().max(1), 0);
        let of_node = |budget: &u64| match (self.options.index_memory_bytes, *budget) {
            (0, 0) => self.parts.budget.total(),
            (0, bytes) | (bytes, _) => bytes,
        };
        let present = budgets.iter().map(of_node).fold(0, u64::saturating_add);
        let now = self.parts.clock.monotonic();
        let patience = self
            .options
            .scheduling_interval
            .saturating_mul(RESTART_PERIODS);
        let (memory, seen) = &mut self.auto_index.lock().memory;
        if present >= *memory || now.saturating_sub(*seen) >= patience {
            *memory = present;
            *seen = now;
        }
        (*memory, budgets.len() as u64)
    }

    /// The files whose kind is left to the server, and a job without a kind for each.
    fn automatic_files(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        copies: u64,
    ) -> (Vec<IndexJob>, Vec<File>) {
        let mut jobs = Vec::new();
        let mut files = Vec::new();
        let budget = self.parts.budget.total();
        let rows_min = self.options.index_rows_min;
        // The fast layout is larger than the rows, and would be written again with each merge.
        let is_churning = self.churn.lock().contains_key(&meta.id);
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
            let all: u64 = segments.iter().map(|(_, it)| vectors_of(it)).sum();
            for (shard, segment) in segments {
                let vectors = vectors_of(segment);
                let has = index_jobs::built_kind(index, segment).and_then(|kind| Tier::of(&kind));
                let build =
                    |layout| build_bytes(vectors, dim, GRAPH, layout, self.parts.graph_builder);
                let is_large = all >= FAST_VECTORS_MIN && vectors >= FAST_VECTORS_MIN.min(all / 8);
                // Only segments that were sized for IVF lists can be too large for a graph.
                let had_lists =
                    matches!(index.first_kind(), IndexKind::Ivf { .. }) || has == Some(Tier::Lists);
                let highest = if had_lists && build(HnswLayout::Compact) > budget / 2 {
                    Tier::Lists
                } else if is_large && !is_churning && build(HnswLayout::Fast) <= budget / 4 {
                    Tier::Fast
                } else {
                    Tier::Compact
                };
                files.push(File {
                    vectors: vectors * copies,
                    dim: dim as u64,
                    has,
                    highest: highest.max(has.unwrap_or(highest)),
                });
                jobs.push(IndexJob {
                    shard,
                    segment: segment.id,
                    index: index.id,
                    kind: None,
                });
            }
        }
        (jobs, files)
    }
}
