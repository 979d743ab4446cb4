//! Merges a bulk load that fits into one segment back into one, although it was flushed in several
//! steps.
//!
//! Only the first step gets indexes by itself. Later ones are merged into it, which adds their rows
//! to its graph. That is little more work than one build of all rows, and begins earlier.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, IndexKind};
use holdfast_node_api::worker::{CompactionJob, IndexJob};
use holdfast_storage::{Manifest, SegmentEntry};
use holdfast_types::SegmentId;

use crate::{CoordinatorService, index_jobs, merge_plans::Limits, properties};

/// Minimum rows of the first segment of a bulk load: roughly its first flush, with the
/// stream-node's default settings.
const FIRST_ROWS_MIN: u64 = 20_000;
const FIRST_BYTES_MIN: u64 = 24 << 20;
/// Maximum number of flushes of a bulk load that fits into one segment.
const STEPS_MAX: usize = 4;

impl CoordinatorService {
    /// Plans the merge of the segments of a bulk load, once the first segment has its indexes.
    pub(crate) fn merge_of_steps(
        &self,
        meta: &CollectionMeta,
        manifest: &Arc<Manifest>,
        limits: Limits,
    ) -> Option<CompactionJob> {
        let sources = self.steps(meta, manifest)?;
        let shard = std::slice::from_ref(manifest);
        let missing = index_jobs::missing(meta, shard, self.options.index_rows_min);
        let is_ready = !missing.is_empty() && missing.iter().all(|job| job.segment != sources[0]);
        is_ready.then_some(CompactionJob {
            shard: manifest.shard,
            sources,
            drop_deleted_before: limits.drop_deleted_before,
            expired_before: limits.expired_before,
            parts: 1,
            retires_sources: false,
            division: None,
        })
    }

    /// Removes the builds that [`Self::merge_of_steps`] will do.
    pub(crate) fn leave_steps_to_merges(
        &self,
        meta: &CollectionMeta,
        manifests: &[Arc<Manifest>],
        jobs: &mut Vec<IndexJob>,
    ) {
        for steps in manifests.iter().filter_map(|it| self.steps(meta, it)) {
            jobs.retain(|job| !steps[1..].contains(&job.segment));
        }
    }

    /// All segments of a shard, the oldest first, if they look like the steps of a load.
    fn steps(&self, meta: &CollectionMeta, manifest: &Manifest) -> Option<Vec<SegmentId>> {
        let has_graph = meta
            .indexes
            .iter()
            .any(|it| matches!(it.kind, IndexKind::Hnsw { .. }));
        if !has_graph
            || meta.schema.has_namespaces()
            || !(2..=STEPS_MAX).contains(&manifest.segments.len())
            || !manifest.delete_logs.is_empty()
            || !properties::merges_automatically(&meta.properties)
        {
            return None;
        }
        let mut all: Vec<&SegmentEntry> = manifest.segments.iter().collect();
        all.sort_by_key(|it| (it.min_ts, it.id));
        let first = all[0];
        let rows: u64 = all.iter().map(|it| it.rows).sum();
        let bytes = all.iter().map(|it| it.bytes).fold(0, u64::saturating_add);
        let size_max = holdfast_scan::segment_size_max(
            meta,
            self.parts.budget.total(),
            self.parts.graph_builder,
        );
        let is_load = first.rows >= FIRST_ROWS_MIN
            && first.bytes >= FIRST_BYTES_MIN
            // The first segment is not rewritten to add just a few rows.
            && rows - first.rows >= first.rows / 4
            && rows <= size_max.rows
            && bytes <= size_max.bytes.min(self.options.segment_bytes)
            && all[1..].iter().all(|it| it.level == 0 && it.indexes.is_empty())
            && all.iter().all(|it| it.deleted_rows == 0 && it.partition_span() == first.partition_span());
        // After a failure each segment gets its own indexes.
        let merge_failed = self.merge_failures.lock().has_failed((meta.id, first.id));
        let failures = self.index_failures.lock();
        let build_failed = meta
            .segment_indexes()
            .any(|index| failures.has_failed((first.id, index.id())));
        (is_load && !merge_failed && !build_failed).then(|| all.iter().map(|it| it.id).collect())
    }
}
