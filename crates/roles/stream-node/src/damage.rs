//! Shards whose manifest can't be read, or the files of an import that it does not cover. Their
//! collections are refused, and none of their data is deleted.
//!
//! Only the manifest says which segments such a shard has and from which position it needs the log.
//! So its records are not applied, and the channel's log is not trimmed and its checkpoint does not
//! advance past them. That lasts until the file is back, or the collection is dropped.

use std::{collections::BTreeMap, time::Duration};

use holdfast_runtime::Backoff;
use holdfast_storage::{Manifests, ObjectInfo};
use holdfast_types::{Code, CollectionId, Failure, ShardId};
use parking_lot::RwLock;

/// The shortest pause between checks of whether a lost file is back. [`LOOK_MAX`] is the longest.
const LOOK_MIN: Duration = Duration::from_secs(1);
const LOOK_MAX: Duration = Duration::from_secs(10);

/// The file that a damaged shard waits for.
#[derive(Clone, Debug)]
pub(crate) enum Lost {
    Manifest,
    Imported(ObjectInfo),
    /// No file is known to be lost: all have the right hashes, so no repair helps.
    Unknown,
}

/// The damaged shards of one channel, as found at its start.
#[derive(Debug, Default)]
pub(crate) struct Damage(RwLock<BTreeMap<ShardId, (Failure, Lost)>>);

impl Damage {
    /// Records that a shard is damaged, and why.
    pub(crate) fn note(&self, shard: ShardId, why: &Failure, lost: Lost) {
        let failure = Failure::new(
            why.code,
            format!(
                "shard {shard} can't be served: {why}; run `holdfast store scrub --repair`, put the file back, or \
                 drop the collection; until then nothing of it is deleted"
            ),
        );
        tracing::error!(
            %shard, error = %why,
            "a manifest or an imported file is damaged; its collection is refused, all else is served"
        );
        self.0.write().insert(shard, (failure, lost));
    }

    /// Waits until the file of a damaged shard is back. Its records were skipped, so the state of the
    /// channel has to be loaded again, as the returned failure says. Cancel safe.
    pub(crate) async fn repaired(&self, manifests: &Manifests) -> Failure {
        let mut backoff = Backoff::new(LOOK_MIN, LOOK_MAX);
        loop {
            backoff.wait().await;
            let shards = self.0.read().clone();
            for (shard, (_, lost)) in shards {
                let is_back = match &lost {
                    Lost::Manifest => matches!(manifests.current(shard).await, Ok(Some(_))),
                    Lost::Imported(object) => manifests.store().verify(object).await.is_ok(),
                    Lost::Unknown => false,
                };
                if is_back {
                    return Failure::new(
                        Code::Unavailable,
                        format!("shard {shard} was repaired, and its log is replayed"),
                    );
                }
            }
        }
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
        found.map(|(_, (failure, _))| failure.clone())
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
        shards.iter().map(|(id, (f, _))| (*id, f.clone())).collect()
    }
}
