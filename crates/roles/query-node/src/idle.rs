//! Idle collections: loaded ones of which the node keeps nothing but the id. A read wakes them.

use std::{cmp::Reverse, sync::Arc, time::Duration};

use holdfast_meta::{CatalogSnapshot, collection_not_loaded};
use holdfast_types::{CollectionId, Failure};
use metrics::gauge;

use crate::{node::Node, policy::is_kept_warm, shard::ServedShard};

impl Node {
    /// At startup, marks the loaded collections as idle, except for the newest
    /// `active_collections_max` and those that are kept warm.
    pub(crate) fn begin_idle(&self, catalog: &CatalogSnapshot) {
        let loaded = catalog.collections().filter(|meta| meta.load.is_some());
        let loaded = loaded.filter(|meta| !is_kept_warm(meta));
        let mut ids: Vec<CollectionId> = loaded.map(|meta| meta.id).collect();
        ids.sort_unstable_by_key(|id| Reverse(*id));
        let idle = ids.into_iter().skip(self.options.active_collections_max);
        self.collections.write().idle.extend(idle);
    }

    pub(crate) fn is_idle(&self, collection: CollectionId) -> bool {
        self.collections.read().idle.contains(&collection)
    }

    /// The shards of a collection that is about to be read.
    pub(crate) fn shards_to_read(
        self: &Arc<Self>,
        collection: CollectionId,
    ) -> Result<Vec<Arc<ServedShard>>, Failure> {
        let now = self.components.clock.monotonic();
        // Under the lock, so that the collection does not become idle in between.
        let touch = |shards: &Vec<Arc<ServedShard>>| {
            shards.iter().for_each(|shard| shard.touch(now));
            shards.clone()
        };
        if let Some(shards) = self.collections.read().active.get(&collection) {
            return Ok(touch(shards));
        }
        if let Ok(meta) = self.meta(collection) {
            let mut collections = self.collections.write();
            if collections.idle.remove(&collection) {
                self.activate(&mut collections, &meta);
            }
            if let Some(shards) = collections.active.get(&collection) {
                return Ok(touch(shards));
            }
        }
        Err(collection_not_loaded(&collection))
    }

    /// Wakes a collection whose properties ask for loading in advance.
    pub(crate) fn wake_if_kept_warm(self: &Arc<Self>, collection: CollectionId) {
        if self.is_idle(collection) && self.meta(collection).is_ok_and(|m| is_kept_warm(&m)) {
            // The collection may have been released meanwhile.
            drop(self.shards_to_read(collection));
        }
    }

    /// Makes the least recently read collections idle while too many are active.
    pub(crate) fn retire_idle(&self) {
        let now = self.components.clock.monotonic();
        let unread_for = |shards: &[Arc<ServedShard>]| -> Duration {
            let last = shards.iter().map(|shard| shard.last_read()).max();
            now.saturating_sub(last.unwrap_or_default())
        };
        let catalog = self.components.catalog.snapshot();
        let collections = self.collections.read();
        gauge!("holdfast_query_node_idle_collections").set(collections.idle.len() as f64);
        let active = &collections.active;
        let excess = active
            .len()
            .saturating_sub(self.options.active_collections_max);
        if excess == 0 {
            return;
        }
        let may_retire = |id: CollectionId, shards: &[Arc<ServedShard>]| {
            unread_for(shards) >= self.options.idle_after
                && !catalog
                    .collection(id)
                    .is_some_and(|meta| is_kept_warm(meta))
                && !shards.iter().any(|s| s.warm_up.lock().is_prewarmed())
        };
        let mut unread: Vec<_> = active
            .iter()
            .filter(|(id, shards)| may_retire(**id, shards))
            .map(|(id, shards)| (Reverse(unread_for(shards)), *id))
            .collect();
        drop(collections);
        unread.sort_unstable();
        for (_, id) in unread.into_iter().take(excess) {
            let mut collections = self.collections.write();
            let shards = collections.active.get(&id);
            if shards.is_some_and(|shards| may_retire(id, shards)) {
                collections.idle.insert(id);
                for shard in collections.active.remove(&id).into_iter().flatten() {
                    shard.released.cancel();
                }
            }
        }
    }
}
