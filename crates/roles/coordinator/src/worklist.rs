//! Tracks which collections a coordinator loop must visit: those that changed, and all others
//! round-robin.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::{Catalog, CatalogSnapshot, CollectionMeta};
use holdfast_storage::Manifest;
use holdfast_types::CollectionId;
use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// Maximum number of collections visited round-robin per scheduling period. Work can appear without
/// a change, for example when rows expire.
const IN_TURN_MAX: usize = 1_000;
/// One more commit is batched between passes for every this many segments. A pass examines all
/// segments, so this keeps the planning cost per commit constant.
const SEGMENTS_PER_COMMIT: usize = 512;

/// Collections that a loop has yet to look at.
pub(crate) struct Worklist {
    waiting: Mutex<Waiting>,
    announced: Notify,
}

#[derive(Default)]
struct Waiting {
    /// Collections in which something changed.
    changed: BTreeSet<CollectionId>,
    /// For each collection with many segments, how many more commits do not wake the loop.
    batches: HashMap<CollectionId, usize>,
    /// Whether all collections must be visited, as after a start.
    all: bool,
    /// The last collection that was visited round-robin.
    turn: Option<CollectionId>,
    /// When the wait for the next turn began.
    since: Option<Instant>,
}

impl Worklist {
    /// Creates a worklist that contains every collection.
    pub(crate) fn new() -> Self {
        Self {
            waiting: Mutex::new(Waiting {
                all: true,
                ..Waiting::default()
            }),
            announced: Notify::new(),
        }
    }

    /// Adds a collection, and wakes the loop.
    pub(crate) fn announce(&self, collection: CollectionId) {
        self.postpone([collection]);
        self.announced.notify_one();
    }

    /// Adds a collection of which a manifest has changed. If it has many segments, the loop looks at
    /// it after several such changes, or when it wakes anyway: within a period.
    pub(crate) fn announce_commit(&self, collection: CollectionId) {
        let mut waiting = self.waiting.lock();
        waiting.changed.insert(collection);
        match waiting.batches.get_mut(&collection) {
            Some(left) if *left > 0 => *left -= 1,
            _ => self.announced.notify_one(),
        }
    }

    /// Records a pass over the manifests of a collection, which begins the next batch of commits.
    pub(crate) fn looked_at(&self, collection: CollectionId, manifests: &[Arc<Manifest>]) {
        let segments: usize = manifests.iter().map(|m| m.segments.len()).sum();
        let batches = &mut self.waiting.lock().batches;
        match segments / SEGMENTS_PER_COMMIT {
            0 => batches.remove(&collection),
            commits => batches.insert(collection, commits),
        };
    }

    /// Whether the collection has so many segments that its commits are planned for in batches.
    pub(crate) fn is_batched(&self, collection: CollectionId) -> bool {
        self.waiting.lock().batches.contains_key(&collection)
    }

    /// Adds collections for the next pass, without waking the loop.
    pub(crate) fn postpone(&self, collections: impl IntoIterator<Item = CollectionId>) {
        self.waiting.lock().changed.extend(collections);
    }

    /// Adds all collections.
    pub(crate) fn add_all(&self) {
        self.waiting.lock().all = true;
    }

    /// Wakes the loop.
    pub(crate) fn wake(&self) {
        self.announced.notify_one();
    }

    /// Waits until something is announced, or it is time to add the next collections in turn. That
    /// happens once per `period`, however often others are announced. Cancel safe.
    pub(crate) async fn wait(&self, catalog: &Catalog, period: Duration) {
        let since = *self.waiting.lock().since.get_or_insert_with(Instant::now);
        let left = period.saturating_sub(since.elapsed());
        let announced = self.announced.notified();
        if left.is_zero() || tokio::time::timeout(left, announced).await.is_err() {
            self.waiting.lock().since = None;
            self.add_in_turn(&catalog.snapshot());
        }
    }

    /// Adds the next collections in turn, sorted by id.
    pub(crate) fn add_in_turn(&self, catalog: &CatalogSnapshot) {
        let ids = catalog.collections().map(|meta| meta.id).collect();
        let mut waiting = self.waiting.lock();
        let next = next_in_turn(ids, waiting.turn);
        waiting.turn = next.last().copied();
        waiting.changed.extend(next);
        waiting
            .batches
            .retain(|id, _| catalog.collection(*id).is_some());
    }

    /// Like [`Self::take`], without the collections that another site maintains.
    pub(crate) fn take_maintained(&self, catalog: &CatalogSnapshot) -> Vec<Arc<CollectionMeta>> {
        let mut metas = self.take(catalog);
        metas.retain(|meta| catalog.maintains(meta));
        metas
    }

    /// Takes the collections to look at, sorted by id. Leaves out those that do not exist any more,
    /// and hidden branches, which last too briefly for any work to pay off.
    pub(crate) fn take(&self, catalog: &CatalogSnapshot) -> Vec<Arc<CollectionMeta>> {
        let Waiting { changed, all, .. } = &mut *self.waiting.lock();
        let changed = std::mem::take(changed);
        if !std::mem::take(all) {
            let existing = changed.iter().filter_map(|id| catalog.collection(*id));
            return existing
                .filter(|meta| meta.moment.is_none())
                .cloned()
                .collect();
        }
        let mut metas: Vec<_> = catalog.collections().cloned().collect();
        metas.sort_unstable_by_key(|meta| meta.id);
        metas
    }
}

/// The collections after `last` in order of ids, and then those from the start.
fn next_in_turn(mut ids: Vec<CollectionId>, last: Option<CollectionId>) -> Vec<CollectionId> {
    ids.sort_unstable();
    let first = ids.partition_point(|id| Some(*id) <= last);
    ids.rotate_left(first);
    ids.truncate(IN_TURN_MAX);
    ids
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_collection_has_its_turn_also_while_others_come_and_go() {
        let count = 2 * IN_TURN_MAX as i64 + 7;
        let ids = || (0..count).map(CollectionId);
        let first = next_in_turn(ids().rev().collect(), None);
        let changed = ids().filter(|id| Some(id) != first.last());
        let second = next_in_turn(
            changed.chain([CollectionId(count)]).collect(),
            first.last().copied(),
        );
        let third = next_in_turn(ids().collect(), second.last().copied());
        let looked_at: BTreeSet<_> = first.iter().chain(&second).chain(&third).copied().collect();
        assert_eq!(looked_at, ids().collect());
        assert_eq!(
            (first.len(), second.len(), third.len()),
            (IN_TURN_MAX, IN_TURN_MAX, IN_TURN_MAX)
        );
    }

    #[test]
    fn few_collections_are_all_looked_at_each_time() {
        let ids: Vec<_> = (1..=3).map(CollectionId).collect();
        let mut found = next_in_turn(ids.clone(), Some(CollectionId(2)));
        found.sort_unstable();
        assert_eq!(found, ids);
    }
}
