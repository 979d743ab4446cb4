//! Decides which shards are refined: their segments are merged into fewer, and get denser graphs.
//!
//! That takes several times as long as the first graphs did, and pays only if the result is searched
//! for long. So it waits until a shard rests and its collection is searched. A collection counts as
//! searched once the query-nodes have answered some hundred queries of it.

use std::collections::HashSet;

use holdfast_meta::{CollectionMeta, IndexMeta};
use holdfast_storage::Manifest;
use holdfast_types::{CollectionId, Timestamp};

use crate::{CoordinatorService, merges::CALM_INTERVALS};

/// Minimum number of rows of a refined segment. Walks in smaller graphs are short anyway.
pub(crate) const ROWS_MIN: u64 = 50_000;
/// A shard rests if its recent writes are fewer than its rows divided by this.
const RECENT_DIVISOR: u64 = 16;
/// A collection is searched once it has had this many queries.
const QUERIES_MIN: u64 = 300;

/// The collections that are known to be searched.
pub(crate) type Searched = HashSet<CollectionId>;

impl CoordinatorService {
    /// Whether a shard is refined now.
    pub(crate) fn is_refined(&self, meta: &CollectionMeta, manifest: &Manifest) -> bool {
        self.may_be_refined(meta, manifest) && self.searched.lock().contains(&meta.id)
    }

    /// Whether a shard is refined if its collection is searched.
    pub(crate) fn may_be_refined(&self, meta: &CollectionMeta, manifest: &Manifest) -> bool {
        let calm = self.options.scheduling_interval;
        let calm = calm.saturating_mul(CALM_INTERVALS);
        let recent = Timestamp::from_unix_ms(self.parts.clock.unix_ms_ago(calm));
        meta.load.is_some()
            && meta.indexes.iter().any(IndexMeta::is_automatic)
            && !self.churn.lock().contains_key(&meta.id)
            && is_large_and_rests(manifest, recent)
    }

    /// Asks the query-nodes whether a collection is searched, unless that is known.
    pub(crate) async fn learn_whether_searched(&self, collection: CollectionId) {
        if self.searched.lock().contains(&collection) {
            return;
        }
        match self.parts.queries.searched_queries(collection).await {
            Ok(QUERIES_MIN..) => {
                let catalog = self.parts.catalog.snapshot();
                let mut searched = self.searched.lock();
                searched.retain(|id| catalog.collection(*id).is_some());
                searched.insert(collection);
                drop(searched);
                self.merge_work.announce(collection);
            }
            Ok(_) => {}
            Err(failure) => {
                tracing::debug!(%collection, %failure, "could not find out whether a collection is searched, so it gets no denser graphs for now");
            }
        }
    }
}

/// Whether a shard has enough rows, and few that were written or deleted after `recent`.
fn is_large_and_rests(manifest: &Manifest, recent: Timestamp) -> bool {
    let segments = manifest.segments.iter();
    let rows: u64 = segments.clone().map(|it| it.live_rows()).sum();
    let written = segments.filter(|it| it.max_ts > recent).map(|it| it.rows);
    let deleted = manifest.delete_logs.iter().filter(|it| it.max_ts > recent);
    let changed: u64 = written.chain(deleted.map(|it| it.count)).sum();
    rows >= ROWS_MIN && changed < rows / RECENT_DIVISOR
}

#[cfg(test)]
mod tests {
    use holdfast_storage::SegmentEntry;
    use holdfast_types::PartitionId;

    use super::*;
    use crate::tests::fixtures::{SHARD, manifest, segment};

    #[test]
    fn a_shard_rests_while_few_of_its_rows_are_recent() {
        let rests = |old, new| {
            let written = |rows, ms| SegmentEntry {
                rows,
                max_ts: Timestamp::from_unix_ms(ms),
                ..segment(SHARD, PartitionId(7), ms.cast_signed())
            };
            let manifest = manifest(vec![written(old, 1_000), written(new, 3_000)]);
            is_large_and_rests(&manifest, Timestamp::from_unix_ms(2_000))
        };
        assert!(rests(60_000, 3_000));
        assert!(!rests(60_000, 5_000));
        assert!(!rests(40_000, 1));
    }
}
