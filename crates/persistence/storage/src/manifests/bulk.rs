//! Reads the manifests of many shards concurrently, within limits that the whole process shares.

use std::sync::Arc;

use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use holdfast_types::ShardId;

use super::{LoadError, Manifests};
use crate::{Manifest, ObjectInfo};

/// The most manifests that passes over many shards read from a bucket at once.
pub const BULK_READS: usize = 256;
/// Like [`BULK_READS`] for a folder, where each read takes a thread.
const LOCAL_READS: usize = 16;
/// A manifest counts as one read for every so many bytes, so that at most 32 MiB are in flight.
const BYTES_PER_READ: u64 = 128 << 10;

/// A shard, the object of one of its manifests, and the outcome of reading it.
type Read = (ShardId, ObjectInfo, Result<Arc<Manifest>, LoadError>);

impl Manifests {
    /// Like [`Self::current`], for a caller that reads [`BULK_READS`] shards at once.
    ///
    /// # Errors
    /// As [`Self::current`].
    pub async fn current_in_bulk(
        &self,
        shard: ShardId,
    ) -> Result<Option<Arc<Manifest>>, LoadError> {
        let Some(read) = self.pointer(shard).await? else {
            return Ok(None);
        };
        let object = &read.pointer.manifest;
        let manifest = self.manifest_in_bulk(object).await?;
        self.recent.lock().mark_committed(&object.path);
        Ok(Some(manifest))
    }

    /// Reads these manifests, and yields them in any order. The caller must not wait for anything
    /// else between two items, because unfinished reads hold back those of other passes.
    pub fn read_each(&self, objects: Vec<(ShardId, ObjectInfo)>) -> BoxStream<'_, Read> {
        let reads = stream::iter(objects).map(move |(shard, object)| async move {
            let read = self.manifest_in_bulk(&object).await;
            (shard, object, read)
        });
        reads.buffer_unordered(BULK_READS).boxed()
    }

    /// Like [`Self::manifest`], but waits until the limits allow the read.
    pub(crate) async fn manifest_in_bulk(
        &self,
        object: &ObjectInfo,
    ) -> Result<Arc<Manifest>, LoadError> {
        if let Some(manifest) = self.recent.lock().get(&object.path) {
            return Ok(manifest);
        }
        let least = if self.store.is_local() {
            BULK_READS / LOCAL_READS
        } else {
            1
        };
        let weight = object
            .size
            .div_ceil(BYTES_PER_READ)
            .clamp(least as u64, BULK_READS as u64);
        let turn = self.bulk_reads.acquire_many(weight as u32).await;
        let _turn = turn.expect("the semaphore is never closed");
        Box::pin(self.manifest(object)).await
    }
}
