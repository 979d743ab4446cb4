//! Copies the files of an import before the primary logs its record, so that no record waits for them.
//!
//! Any process of this site may get the request, and queues a metadata key for each segment. The
//! follower, which observes `region.bandwidth_max`, deletes the key once it has tried to copy the
//! files.

use std::time::Duration;

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{join_all, try_join_all},
};
use holdfast_meta::{MetaError, Txn};
use holdfast_proto::admin::{PrefetchReply, PrefetchRequest};
use holdfast_storage::imported;
use holdfast_types::{Code, Failure};

use super::Follower;
use crate::{Region, terms::known_group};

/// Pause after a failure.
const PAUSE: Duration = Duration::from_secs(1);

fn prefix(group: &str) -> String {
    format!("coordinator/prefetch/{group}/")
}

impl Region {
    /// Queues the segments that are not here, and says whether there are any.
    pub(crate) async fn answer_prefetch(
        &self,
        request: &PrefetchRequest,
    ) -> Result<PrefetchReply, Failure> {
        let (topology, group) = known_group(&self.catalog, &request.group)?;
        let followed = self.followed(&group.name).await?.unwrap_or_default();
        let is_away = !followed.is_connected && !followed.problem.is_empty();
        if !topology.follows(&group) || group.term != request.term || is_away {
            return Err(Failure::new(Code::Unavailable, "it does not follow"));
        }
        let mut checks = Vec::new();
        for segment in &request.segments {
            checks.push(self.queue_segment(request, segment));
        }
        Ok(PrefetchReply {
            is_done: !try_join_all(checks).await?.contains(&true),
            closed: followed.closed.0,
            pending_bytes: followed.pending_bytes,
        })
    }

    /// Queues a segment for copying if necessary. Returns whether it has yet to be copied.
    async fn queue_segment(
        &self,
        request: &PrefetchRequest,
        encoded: &Bytes,
    ) -> Result<bool, Failure> {
        let segment = imported::decode(encoded)?;
        let key = format!("{}{}", prefix(&request.group), segment.id.0);
        if self.meta.get(&key).await?.is_some() {
            return Ok(true);
        }
        if !request.is_poll {
            self.meta
                .txn(Txn::new().put(key, encoded.clone()))
                .await
                .map(drop)?;
            return Ok(true);
        }
        for file in &segment.files {
            if self.store.size(&file.object.path).await?.is_none() {
                let problem = format!("it has failed to copy {}", file.object.path);
                return Err(Failure::new(Code::Unavailable, problem));
            }
        }
        Ok(false)
    }
}

impl Follower {
    pub(super) async fn prefetch_imports(&self) -> ! {
        loop {
            if let Err(error) = self.prefetch_queued().await {
                tracing::warn!(%error, "the files of an import can't be copied ahead of its record");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Copies the segments that are queued, or waits for one.
    async fn prefetch_queued(&self) -> Result<(), Failure> {
        let meta = &self.region.meta;
        let prefix = prefix(&self.copier.group);
        let queued = meta.range(&prefix).await?;
        if queued.items.is_empty() {
            let mut changes = meta.watch(&prefix, queued.revision).await?;
            let ended = || MetaError::Closed("its watch has ended".to_owned());
            return match changes.next().await.ok_or_else(ended)? {
                Ok(_) | Err(MetaError::Compacted { .. }) => Ok(()),
                Err(error) => Err(error.into()),
            };
        }
        let mut copies = Vec::new();
        for item in queued.items {
            copies.push(async move {
                let copied = self.copy_segment(&item.value).await;
                meta.txn(Txn::new().delete(item.key)).await.map(drop)?;
                copied
            });
        }
        join_all(copies).await.into_iter().collect()
    }

    async fn copy_segment(&self, encoded: &Bytes) -> Result<(), Failure> {
        let objects: Vec<_> = imported::decode(encoded)?.objects().cloned().collect();
        let copying = self.copier.copy_lacking(&objects, &self.pending.missing);
        copying.await.map(drop)
    }
}
