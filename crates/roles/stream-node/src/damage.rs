//! Shards whose manifest can't be read, or the files of an import that it does not cover. Their
//! collections are refused, and none of their data is deleted.
//!
//! Only the manifest says which segments such a shard has and from which position it needs the log.
//! So its records are not applied, and the channel's log is not trimmed and its checkpoint does not
//! advance past them. That lasts until the file is back at a start, or the collection is dropped.

use std::collections::BTreeMap;

use holdfast_types::{CollectionId, Failure, ShardId};
use parking_lot::RwLock;

/// The damaged shards of one channel, as found at its start.
#[derive(Debug, Default)]
pub(crate) struct Damage(RwLock<BTreeMap<ShardId, Failure>>);

impl Damage {
    /// Records that a shard is damaged, and why.
    pub(crate) fn note(&self, shard: ShardId, why: &Failure) {
        let failure = Failure::new(
            why.code,
            format!(
                "shard {shard} can't be served: {why}; put the file back from a backup and restart the server, or \
                 drop the collection; until then nothing of it is deleted"
            ),
        );
        tracing::error!(
            %shard, error = %why,
            "a manifest or an imported file is damaged; its collection is refused, all else is served"
        );
        self.0.write().insert(shard, failure);
    }

    /// Whether any shard of this channel is damaged.
    pub(crate) fn is_any(&self) -> bool {
        !self.0.read().is_empty()
    }

    /// Whether this shard is damaged.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.0.read().contains_key(&shard)
    }

    /// Why the collection can't be read or written, if it has a damaged shard here.
    pub(crate) fn of(&self, collection: CollectionId) -> Option<Failure> {
        let shards = self.0.read();
        let found = shards.iter().find(|(id, _)| id.collection == collection);
        found.map(|(_, failure)| failure.clone())
    }

    /// Forgets the shards of collections that no longer exist.
    pub(crate) fn retain(&self, exists: impl Fn(CollectionId) -> bool) {
        if self.is_any() {
            self.0.write().retain(|id, _| exists(id.collection));
        }
    }

    /// All damaged shards, and why.
    pub(crate) fn list(&self) -> Vec<(ShardId, Failure)> {
        let shards = self.0.read();
        shards.iter().map(|(id, f)| (*id, f.clone())).collect()
    }
}
