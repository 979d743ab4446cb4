//! Follows pointers as they move.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_meta::{MetaError, MetaStore, WatchStream};
use holdfast_types::{ManifestVersion, ShardId};

use super::{LoadError, parse, shard_of};

/// What happened to a shard's pointer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManifestEvent {
    /// The pointer now names this version.
    Moved {
        /// The shard.
        shard: ShardId,
        /// The version.
        version: ManifestVersion,
    },
    /// The shard's collection was dropped.
    Removed {
        /// The shard.
        shard: ShardId,
    },
}

struct Watch {
    meta: Arc<dyn MetaStore>,
    prefix: String,
    /// The version last reported for each shard.
    reported: HashMap<ShardId, ManifestVersion>,
    queue: VecDeque<ManifestEvent>,
    changes: WatchStream,
}

/// Reports all pointers under a prefix, then every change.
pub(super) async fn watch(
    meta: Arc<dyn MetaStore>,
    prefix: String,
) -> Result<BoxStream<'static, Result<ManifestEvent, LoadError>>, LoadError> {
    let mut watch = Watch {
        meta,
        prefix,
        reported: HashMap::new(),
        queue: VecDeque::new(),
        changes: stream::empty().boxed(),
    };
    watch.list().await?;
    Ok(stream::try_unfold(watch, |mut watch| async move {
        Ok(watch.next().await?.map(|event| (event, watch)))
    })
    .boxed())
}

impl Watch {
    async fn next(&mut self) -> Result<Option<ManifestEvent>, LoadError> {
        loop {
            if let Some(event) = self.queue.pop_front() {
                return Ok(Some(event));
            }
            // After a listing, the queue has capacity for all shards.
            self.queue.shrink_to_fit();
            match self.changes.next().await {
                None => return Ok(None),
                Some(Ok(changes)) => {
                    for event in changes.events {
                        match event.value {
                            Some(value) => {
                                let (shard, pointer) = parse(&event.key, &value)?;
                                self.moved(shard, pointer.version);
                            }
                            None => {
                                if let Some(shard) = shard_of(&event.key) {
                                    self.removed(shard);
                                }
                            }
                        }
                    }
                }
                Some(Err(MetaError::Compacted { after, oldest })) => {
                    tracing::debug!(
                        after,
                        oldest,
                        "the metadata store has discarded changes of manifest pointers; listing them again"
                    );
                    self.list().await?;
                }
                Some(Err(e)) => return Err(e.into()),
            }
        }
    }

    /// Lists all pointers, reports what is new, and watches from there.
    async fn list(&mut self) -> Result<(), LoadError> {
        loop {
            let range = self.meta.range(&self.prefix).await?;
            let mut listed = HashSet::new();
            for item in &range.items {
                let (shard, pointer) = parse(&item.key, &item.value)?;
                listed.insert(shard);
                self.moved(shard, pointer.version);
            }
            let known: Vec<ShardId> = self.reported.keys().copied().collect();
            for shard in known.into_iter().filter(|s| !listed.contains(s)) {
                self.removed(shard);
            }
            match self.meta.watch(&self.prefix, range.revision).await {
                Ok(changes) => {
                    self.changes = changes;
                    return Ok(());
                }
                // Too many changes since the listing. The next attempt will be quicker.
                Err(MetaError::Compacted { .. }) => tokio::task::yield_now().await,
                Err(e) => return Err(e.into()),
            }
        }
    }

    fn moved(&mut self, shard: ShardId, version: ManifestVersion) {
        if self.reported.insert(shard, version) != Some(version) {
            self.queue
                .push_back(ManifestEvent::Moved { shard, version });
        }
    }

    fn removed(&mut self, shard: ShardId) {
        if self.reported.remove(&shard).is_some() {
            self.queue.push_back(ManifestEvent::Removed { shard });
        }
    }
}
