//! Estimates the bytes a day that are rewritten to keep the deadlines for erasure.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::{ErasureCost, ErasureReport};
use holdfast_storage::{Manifest, SegmentEntry, manifests::BULK_READS};
use holdfast_types::Failure;

use super::{has_expired_rows, stored_bytes};
use crate::{CoordinatorService, dead_rows::DeadRows, merge_plans::Mode, properties};

/// The most collections that a report names.
const LISTED_MAX: usize = 10;
const DAY_SECONDS: f64 = 86_400.0;

impl CoordinatorService {
    pub(crate) async fn erasure_costs(&self) -> Result<ErasureReport, Failure> {
        let dead_rows = &self.dead_rows().await?;
        let mut metas: Vec<_> = self
            .parts
            .catalog
            .snapshot()
            .collections()
            .cloned()
            .collect();
        metas.retain(|meta| properties::merges_automatically(&meta.properties));
        let costs = stream::iter(metas).map(move |meta| self.erasure_cost(meta, dead_rows));
        let mut costs = costs.buffer_unordered(BULK_READS).boxed();
        let mut report = ErasureReport::default();
        while let Some(cost) = costs.try_next().await? {
            report.bytes_per_day += cost.bytes_per_day;
            if cost.scattered_bytes_per_day > 0 {
                report.collections.push(cost);
                report
                    .collections
                    .sort_by_key(|it| Reverse((it.bytes_per_day, it.scattered_bytes_per_day)));
                report.collections.truncate(LISTED_MAX);
            }
        }
        Ok(report)
    }

    async fn erasure_cost(
        &self,
        meta: Arc<CollectionMeta>,
        dead_rows: &DeadRows,
    ) -> Result<ErasureCost, Failure> {
        let deadlines = self.deadlines(&meta);
        let limits = self.merge_limits(&meta, Mode::Requested, dead_rows);
        let mut present = 0.0;
        let mut scattered = 0.0;
        for shard in meta.shard_ids() {
            let Some(manifest) = self.parts.manifests.current_in_bulk(shard).await? else {
                continue;
            };
            let rows = manifest.active_segments().map(|entry| entry.rows).sum();
            for entry in manifest.active_segments() {
                let dead = expected_dead_rows(entry, &manifest, rows);
                let (chance, deadline) = if has_expired_rows(entry, limits) {
                    (1.0, deadlines.usual)
                } else {
                    (dead.min(1.0), deadlines.of(entry, dead as u64))
                };
                let bytes = per_day(entry, deadline.max(self.options.dead_rows_retention));
                present += chance * bytes;
                scattered += bytes;
            }
        }
        let snapshot = self.parts.catalog.snapshot();
        let database = snapshot
            .database_by_id(meta.database)
            .map_or("", |it| it.name.as_str());
        Ok(ErasureCost {
            collection: format!("{database}.{}", meta.name),
            after_seconds: deadlines.usual.as_secs(),
            few_after_seconds: deadlines.few.as_secs(),
            bytes_per_day: present as u64,
            scattered_bytes_per_day: scattered as u64,
        })
    }
}

/// The dead rows of a segment, if the deletes in logs are spread evenly over the shard's `rows`.
fn expected_dead_rows(entry: &SegmentEntry, manifest: &Manifest, rows: u64) -> f64 {
    let logs = manifest
        .delete_logs
        .iter()
        .filter(|log| log.last_lsn > entry.deletes_lsn);
    let pending: u64 = logs.map(|log| log.count).sum();
    entry.deleted_rows as f64 + pending as f64 * entry.rows as f64 / rows.max(1) as f64
}

/// The bytes a day that it takes to rewrite a segment once in each `period`.
fn per_day(entry: &SegmentEntry, period: Duration) -> f64 {
    stored_bytes(entry) as f64 * DAY_SECONDS / period.as_secs_f64()
}
