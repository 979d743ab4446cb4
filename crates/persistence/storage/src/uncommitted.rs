//! The objects of one attempt at a flush or a job, which are deleted unless it succeeds.
//!
//! Garbage collection would take hours, in which each retry leaves another copy.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_types::{Code, Failure, ShardId};
use parking_lot::Mutex;

use crate::{Manifests, ObjectInfo, ObjectPath, StorageError, Store};

/// New objects that nothing names yet. Dropping it deletes them in the background.
#[derive(Debug)]
pub struct Uncommitted {
    store: Arc<Store>,
    paths: Mutex<Vec<ObjectPath>>,
}

impl Uncommitted {
    /// Begins an attempt.
    #[must_use]
    pub fn new(store: &Arc<Store>) -> Self {
        Self {
            store: Arc::clone(store),
            paths: Mutex::default(),
        }
    }

    /// Writes an object of the attempt.
    ///
    /// # Errors
    /// As [`Store::put`].
    pub async fn put(&self, path: &ObjectPath, bytes: Bytes) -> Result<ObjectInfo, StorageError> {
        let object = self.store.put(path, bytes).await?;
        self.add(&object);
        Ok(object)
    }

    /// Adds an object that the attempt has written.
    pub fn add(&self, object: &ObjectInfo) {
        self.paths.lock().push(object.path.clone());
    }

    /// Keeps the objects. Call it before anybody else can learn their names.
    pub fn keep(mut self) {
        self.paths.get_mut().clear();
    }

    /// Awaits the append of a log record that names the objects. Keeps the objects unless the
    /// append fails with `QuotaExceeded`.
    ///
    /// # Errors
    /// Those of `append`.
    pub async fn log<T>(
        mut self,
        append: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let paths = std::mem::take(self.paths.get_mut());
        append.await.inspect_err(|failure| {
            if failure.code == Code::QuotaExceeded {
                *self.paths.get_mut() = paths;
            }
        })
    }

    /// Runs the commit that names the objects, and keeps them unless it has certainly failed.
    ///
    /// # Errors
    /// Those of `commit`.
    ///
    /// # Cancel safety
    /// If the future is dropped, the objects stay.
    pub async fn commit<T>(
        mut self,
        manifests: &Manifests,
        shard: ShardId,
        commit: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let paths = std::mem::take(self.paths.get_mut());
        let failure = match commit.await {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        // A lost answer is `OutcomeUnknown`, and becomes `Conflict` only if another manifest has won.
        // A bootstrap may adopt the manifest of a writer that was replaced or has lost its metadata.
        let is_refused = matches!(
            failure.code,
            Code::QuotaExceeded | Code::Conflict | Code::CollectionNotFound
        );
        if is_refused
            && let Ok(current) = manifests.current(shard).await
            && current.is_none_or(|it| it.paths().all(|path| !paths.contains(path)))
        {
            *self.paths.get_mut() = paths;
        }
        Err(failure)
    }
}

impl Drop for Uncommitted {
    fn drop(&mut self) {
        let store = Arc::clone(&self.store);
        let paths = std::mem::take(self.paths.get_mut());
        if !paths.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            drop(runtime.spawn(async move {
                for path in paths {
                    if let Err(error) = store.delete(&path).await {
                        tracing::debug!(%error, "the files of a failed attempt are left to garbage collection");
                        return;
                    }
                }
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_meta::MemoryStore;
    use holdfast_types::{CollectionId, Epoch, FileRole, SegmentId};

    use super::*;
    use crate::paths;

    #[tokio::test]
    async fn files_go_only_if_their_commit_has_certainly_failed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open_local(dir.path()).unwrap());
        let manifests = Manifests::new(Arc::new(MemoryStore::new()), Arc::clone(&store));
        let shard = ShardId {
            collection: CollectionId(1),
            index: 0,
        };
        for (n, code, stays) in [
            (0, None, false),
            (1, Some(Code::QuotaExceeded), false),
            (2, Some(Code::OutcomeUnknown), true),
            (3, Some(Code::NotOwner), true),
        ] {
            let path = paths::segment_file(shard, SegmentId(1), Epoch(1), n, FileRole::Keys);
            let attempt = Uncommitted::new(&store);
            attempt.put(&path, "keys".into()).await.unwrap();
            match code {
                Some(code) => {
                    let failing = async { Err::<(), _>(Failure::new(code, "failed")) };
                    attempt
                        .commit(&manifests, shard, failing)
                        .await
                        .unwrap_err();
                }
                None => drop(attempt),
            }
            // The task that deletes holds the store.
            while Arc::strong_count(&store) > 2 {
                tokio::task::yield_now().await;
            }
            assert_eq!(store.exists(&path).await.unwrap(), stays, "{code:?}");
        }
    }
}
