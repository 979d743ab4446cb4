//! Follows which pointers move, without reading them.

use std::{collections::VecDeque, sync::Arc};

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_meta::{MetaError, MetaStore, WatchStream, keys};
use holdfast_types::ShardId;

use super::{LoadError, shard_of};

struct Moves {
    meta: Arc<dyn MetaStore>,
    queue: VecDeque<ShardId>,
    changes: WatchStream,
}

/// Reports the shard of each pointer that changes from now on.
pub(super) async fn follow(
    meta: Arc<dyn MetaStore>,
) -> Result<BoxStream<'static, Result<ShardId, LoadError>>, LoadError> {
    let mut moves = Moves {
        meta,
        queue: VecDeque::new(),
        changes: stream::empty().boxed(),
    };
    moves.list().await?;
    moves.queue.clear();
    Ok(stream::try_unfold(moves, |mut moves| async move {
        Ok(moves.next().await?.map(|shard| (shard, moves)))
    })
    .boxed())
}

impl Moves {
    async fn next(&mut self) -> Result<Option<ShardId>, LoadError> {
        loop {
            if let Some(shard) = self.queue.pop_front() {
                return Ok(Some(shard));
            }
            // After a listing, the queue has capacity for all shards.
            self.queue.shrink_to_fit();
            match self.changes.next().await {
                None => return Ok(None),
                Some(Ok(changes)) => {
                    let keys = changes.events.iter().map(|event| &event.key);
                    self.queue.extend(keys.filter_map(|key| shard_of(key)));
                }
                // Any pointer may have moved meanwhile.
                Some(Err(MetaError::Compacted { .. })) => self.list().await?,
                Some(Err(e)) => return Err(e.into()),
            }
        }
    }

    /// Queues the shards of all pointers, and watches from there.
    async fn list(&mut self) -> Result<(), LoadError> {
        loop {
            let range = self.meta.range(keys::MANIFESTS).await?;
            let listed = range.items.iter();
            self.queue = listed.filter_map(|item| shard_of(&item.key)).collect();
            match self.meta.watch(keys::MANIFESTS, range.revision).await {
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
}
