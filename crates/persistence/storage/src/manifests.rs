//! The newest manifest of each shard, moved by compare-and-set.
//!
//! A commit writes the new manifest as an object, then moves the shard's pointer in the metadata
//! store, provided that the pointer has not changed since it was read. A crash between the two
//! leaves an object that nothing names; garbage collection deletes it. A commit that loses a race
//! must be based on the winner's version: [`Manifests::update`] does that in a loop.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use futures::stream::BoxStream;
use holdfast_meta::{Compare, MetaError, MetaStore, Txn, TxnOutcome, Versioned, keys};
use holdfast_types::{CollectionId, ManifestVersion, ShardId};
use parking_lot::Mutex;

use crate::{
    Manifest, ObjectInfo, ObjectPath, StorageError, Store,
    codec::{self, Pointer},
    mirror::{Mirror, Position},
    paths,
};

mod announced;
mod branch;
mod bulk;
mod error;
pub(crate) mod found;
mod moves;
mod next;
pub mod pointers;
mod recent;
mod watch;

pub use bulk::BULK_READS;
pub use error::{CommitError, LoadError};
pub use next::NextManifest;
use next::successor;
pub use watch::ManifestEvent;

/// Attempts of [`Manifests::update`] before it gives up. An attempt fails only when another commit
/// got there first, so this many mean that something is wrong.
const UPDATE_TRIES_MAX: u32 = 100;

/// Maximum size of a manifest: some 200 000 segments.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// Number of locks by which commits of this process to one shard take turns instead of racing.
/// Shards are assigned by hash.
const COMMIT_LOCKS: usize = 64;

/// The manifests of all shards.
pub struct Manifests {
    meta: Arc<dyn MetaStore>,
    store: Arc<Store>,
    recent: Mutex<recent::RecentManifests>,
    commit_locks: Vec<tokio::sync::Mutex<()>>,
    /// Limits the reads of all passes over many shards together.
    bulk_reads: tokio::sync::Semaphore,
}

/// A pointer as it was read, to be compared when it is moved.
struct StoredPointer {
    pointer: Pointer,
    key: Versioned,
}

impl Manifests {
    /// Keeps manifests as objects of `store`, and pointers in `meta`.
    #[must_use]
    pub fn new(meta: Arc<dyn MetaStore>, store: Arc<Store>) -> Self {
        Self {
            bulk_reads: tokio::sync::Semaphore::new(BULK_READS),
            meta,
            store,
            recent: Mutex::default(),
            commit_locks: (0..COMMIT_LOCKS)
                .map(|_| tokio::sync::Mutex::new(()))
                .collect(),
        }
    }

    /// Returns a view that uses the same pointers, but reads the objects from a copy in `store`.
    #[must_use]
    pub fn in_store(&self, store: Arc<Store>) -> Self {
        Self::new(Arc::clone(&self.meta), store)
    }

    /// The store that has the objects.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// The store that has the pointers.
    #[must_use]
    pub fn meta(&self) -> &dyn MetaStore {
        &*self.meta
    }

    /// The newest manifest, or `None` if the shard has none yet. Asks the metadata store on each
    /// call, but reads the object only if it has changed.
    ///
    /// # Errors
    /// The pointer or the manifest is missing, damaged or unreachable.
    pub async fn current(&self, shard: ShardId) -> Result<Option<Arc<Manifest>>, LoadError> {
        match self.pointer(shard).await? {
            Some(read) => self.committed(&read.pointer.manifest).await.map(Some),
            None => Ok(None),
        }
    }

    /// The newest version, or 0 if the shard has none yet.
    ///
    /// # Errors
    /// The pointer is damaged or unreachable.
    pub async fn version(&self, shard: ShardId) -> Result<ManifestVersion, LoadError> {
        let read = self.pointer(shard).await?;
        Ok(read.map_or(ManifestVersion(0), |r| r.pointer.version))
    }

    /// One version. Reads every version between it and the newest that is not in memory.
    ///
    /// # Errors
    /// [`LoadError::NotRetained`] if the version does not exist yet or has been deleted. Otherwise
    /// as [`Self::current`].
    pub async fn load(
        &self,
        shard: ShardId,
        version: ManifestVersion,
    ) -> Result<Arc<Manifest>, LoadError> {
        let missing = || LoadError::NotRetained { shard, version };
        if let Some(manifest) = self.recent.lock().version(shard, version) {
            return Ok(manifest);
        }
        let mut manifest = self.current(shard).await?.ok_or_else(missing)?;
        while manifest.version > version {
            let previous = manifest.previous.as_ref().ok_or_else(missing)?;
            manifest = match self.committed(&previous.object).await {
                // Versions are deleted oldest first, so no earlier one is left either.
                Err(LoadError::Storage(StorageError::NotFound { .. })) => return Err(missing()),
                other => other?,
            };
        }
        if manifest.version == version {
            return Ok(manifest);
        }
        Err(missing())
    }

    /// Makes `next` the newest manifest, provided that `base` is still the newest (`None`: that
    /// there is none).
    ///
    /// # Errors
    /// After [`CommitError::Unknown`], the commit may or may not have happened. After any other
    /// error, it has not.
    ///
    /// # Cancel safety
    /// Not cancel safe: if the future is dropped, the outcome is unknown.
    pub async fn commit(
        &self,
        shard: ShardId,
        base: Option<ManifestVersion>,
        next: NextManifest,
    ) -> Result<Arc<Manifest>, CommitError> {
        let read = self.pointer(shard).await?;
        let found = read.as_ref().map(|r| r.pointer.version);
        if found != base {
            return Err(CommitError::Conflict { shard, base, found });
        }
        let before = match &read {
            Some(read) => Some(self.manifest(&read.pointer.manifest).await?),
            None => None,
        };
        self.commit_onto(shard, read, before.as_deref(), next, None)
            .await
    }

    /// Reads the newest manifest, calls `change` for the next one, and commits that. Retries if
    /// another commit came first. `change` returns `None` if there is nothing to do. Returns the
    /// newest manifest; `None` if there is none and nothing was committed.
    ///
    /// # Errors
    /// Those of `change` and [`Self::commit`].
    ///
    /// # Cancel safety
    /// As [`Self::commit`].
    pub async fn update<E: From<CommitError>>(
        &self,
        shard: ShardId,
        change: impl FnMut(Option<&Manifest>) -> Result<Option<NextManifest>, E>,
    ) -> Result<Option<Arc<Manifest>>, E> {
        self.update_if(None, shard, change).await
    }

    /// As [`Self::update`], but commits only while `condition` holds in the metadata store. Once
    /// what it compares has changed, no such commit can succeed, however late it arrives.
    ///
    /// # Errors
    /// As [`Self::update`], and [`CommitError::Superseded`] if the condition does not hold.
    ///
    /// # Cancel safety
    /// As [`Self::commit`].
    pub async fn update_while<E: From<CommitError>>(
        &self,
        condition: &Compare,
        shard: ShardId,
        change: impl FnMut(Option<&Manifest>) -> Result<Option<NextManifest>, E>,
    ) -> Result<Option<Arc<Manifest>>, E> {
        self.update_if(Some(condition), shard, change).await
    }

    async fn update_if<E: From<CommitError>>(
        &self,
        condition: Option<&Compare>,
        shard: ShardId,
        mut change: impl FnMut(Option<&Manifest>) -> Result<Option<NextManifest>, E>,
    ) -> Result<Option<Arc<Manifest>>, E> {
        // Commits of one process take turns: all but one would write a manifest for nothing.
        let stripe = holdfast_types::Pk::Int(shard.collection.0).stable_hash();
        let stripe = (stripe ^ u64::from(shard.index)) % COMMIT_LOCKS as u64;
        let stripe = usize::try_from(stripe).expect("the remainder is below COMMIT_LOCKS");
        let _turn = self.commit_locks[stripe].lock().await;
        let mut tries = 0;
        loop {
            let read = self.pointer(shard).await.map_err(CommitError::from)?;
            let before = match &read {
                Some(read) => Some(
                    self.manifest(&read.pointer.manifest)
                        .await
                        .map_err(CommitError::from)?,
                ),
                None => None,
            };
            let Some(next) = change(before.as_deref())? else {
                return Ok(before);
            };
            tries += 1;
            let committed = self.commit_onto(shard, read, before.as_deref(), next, condition);
            match committed.await {
                Err(CommitError::Conflict { .. }) if tries < UPDATE_TRIES_MAX => {
                    tracing::debug!(%shard, tries, "another commit came first; trying again");
                }
                other => return Ok(Some(other?)),
            }
        }
    }

    async fn commit_onto(
        &self,
        shard: ShardId,
        read: Option<StoredPointer>,
        before: Option<&Manifest>,
        next: NextManifest,
        condition: Option<&Compare>,
    ) -> Result<Arc<Manifest>, CommitError> {
        let manifest = successor(shard, read.as_ref(), before, next)?;
        // Only a branch's first manifest may introduce ancestors, because only its commit writes
        // their notes.
        let ancestors = before.map(Manifest::ancestors).unwrap_or_default();
        let checked = manifest.check_ancestors(&ancestors);
        checked.map_err(|problem| CommitError::Refused { shard, problem })?;
        self.write(manifest, read, condition).await
    }

    /// Writes a manifest, and moves the pointer from where it was read.
    async fn write(
        &self,
        manifest: Manifest,
        read: Option<StoredPointer>,
        condition: Option<&Compare>,
    ) -> Result<Arc<Manifest>, CommitError> {
        let shard = manifest.shard;
        if read.is_none() && self.is_dropped(shard.collection).await? {
            return Err(CommitError::Dropped { shard });
        }
        let object = self.put(&manifest).await?;
        self.point_to(manifest, object, read, condition).await
    }

    async fn put(&self, manifest: &Manifest) -> Result<ObjectInfo, LoadError> {
        let (nonce, _) = uuid::Uuid::new_v4().as_u64_pair();
        let path = paths::manifest(manifest.shard, manifest.version, manifest.epoch, nonce);
        let bytes = codec::encode_manifest(manifest);
        Ok(self.store.put(&path, bytes).await?)
    }

    /// Moves the pointer from where it was read to a manifest that was written as `object`.
    async fn point_to(
        &self,
        manifest: Manifest,
        object: ObjectInfo,
        read: Option<StoredPointer>,
        condition: Option<&Compare>,
    ) -> Result<Arc<Manifest>, CommitError> {
        let shard = manifest.shard;
        let path = object.path.clone();
        let cost = object.size;
        let pointer = Pointer {
            version: manifest.version,
            epoch: manifest.epoch,
            manifest: object,
        };
        let key = keys::manifest(shard);
        let mut txn = Txn::new()
            .expect_unchanged(key.clone(), read.as_ref().map(|r| &r.key))
            .put(key, codec::encode_pointer(&pointer));
        txn.compares.extend(condition.cloned());
        match self.meta.txn(txn).await {
            Ok(TxnOutcome::Done { .. }) => {}
            Ok(TxnOutcome::Failed) => {
                let base = read.map(|r| r.pointer.version);
                let found = self.pointer(shard).await?.map(|r| r.pointer.version);
                // The pointer has not moved, so it was the condition that failed.
                if found == base {
                    return Err(CommitError::Superseded { shard });
                }
                return Err(CommitError::Conflict { shard, base, found });
            }
            Err(unknown @ MetaError::OutcomeUnknown { .. }) => {
                self.resolve_outcome(&pointer, shard, read.as_ref(), unknown)
                    .await?;
            }
            Err(full @ MetaError::StorageFull { .. }) => {
                // Each retry would leave another manifest behind. If this fails too, garbage
                // collection deletes it.
                drop(self.store.delete(&path).await);
                return Err(LoadError::from(full).into());
            }
            Err(refused) => return Err(LoadError::from(refused).into()),
        }
        let manifest = Arc::new(manifest);
        let mut recent = self.recent.lock();
        recent.insert(path.clone(), cost, Arc::clone(&manifest));
        recent.mark_committed(&path);
        drop(recent);
        tracing::debug!(
            %shard, version = %manifest.version, covers_lsn = %manifest.covers_lsn,
            segments = manifest.segments.len(), "manifest committed"
        );
        Ok(manifest)
    }

    /// Finds out whether a commit of unknown outcome happened. `Ok` if it did.
    async fn resolve_outcome(
        &self,
        ours: &Pointer,
        shard: ShardId,
        base: Option<&StoredPointer>,
        unknown: MetaError,
    ) -> Result<(), CommitError> {
        let Ok(found) = self.pointer(shard).await else {
            return Err(CommitError::Unknown {
                shard,
                source: unknown,
            });
        };
        let base = base.map(|r| r.pointer.version);
        let Some(StoredPointer {
            pointer: newest, ..
        }) = found
        else {
            // No pointer: the commit may still arrive, or the collection was dropped.
            return Err(CommitError::Unknown {
                shard,
                source: unknown,
            });
        };
        if Some(newest.version) == base {
            return Err(CommitError::Unknown {
                shard,
                source: unknown,
            });
        }
        // Our version or a later one exists: our manifest is in the chain now, or never will be.
        let mut object = newest.manifest.clone();
        let mut version = newest.version;
        while version > ours.version {
            let Ok(manifest) = self.manifest(&object).await else {
                return Err(CommitError::Unknown {
                    shard,
                    source: unknown,
                });
            };
            let Some(previous) = &manifest.previous else {
                break;
            };
            (object, version) = (previous.object.clone(), previous.version);
        }
        if object == ours.manifest {
            return Ok(());
        }
        Err(CommitError::Conflict {
            shard,
            base,
            found: Some(newest.version),
        })
    }

    /// Deletes the pointers of a dropped collection, and writes the proof that garbage collection
    /// needs before it deletes the objects. Can be repeated.
    ///
    /// # Errors
    /// Part of it may have been done; call it again.
    pub async fn delete_all(&self, collection: CollectionId) -> Result<(), LoadError> {
        let proof = paths::dropped(collection);
        match self.store.put(&proof, codec::encode_dropped()).await {
            Ok(_) => {}
            // A bucket gives the same answer if the name is taken, and if another writer was just
            // using it. That writer may have failed, so check.
            Err(StorageError::AlreadyExists { .. }) if self.is_dropped(collection).await? => {}
            Err(e) => return Err(e.into()),
        }
        self.delete_pointers(collection).await
    }

    pub(crate) async fn delete_pointers(&self, collection: CollectionId) -> Result<(), LoadError> {
        let prefix = keys::manifests(collection);
        loop {
            let found = self.meta.range(&prefix).await?.items;
            if found.is_empty() {
                break;
            }
            let chunk = found
                .into_iter()
                .take(holdfast_meta::store::MAX_TXN_OPERATIONS);
            let txn = chunk.fold(Txn::new(), |txn, item| txn.delete(item.key));
            match self.meta.txn(txn).await? {
                TxnOutcome::Done { .. } | TxnOutcome::Failed => {}
            }
        }
        self.recent.lock().remove_collection(collection);
        Ok(())
    }

    /// Reports every pointer as it is, then every one that moves or is deleted. Versions may be
    /// skipped, but the newest is always reported. The stream ends when the metadata store is
    /// closed, and after an error.
    ///
    /// # Errors
    /// The metadata store is unreachable.
    pub async fn watch(
        &self,
        shard: Option<ShardId>,
    ) -> Result<BoxStream<'static, Result<ManifestEvent, LoadError>>, LoadError> {
        let prefix = shard.map_or_else(|| keys::MANIFESTS.to_owned(), keys::manifest);
        watch::watch(Arc::clone(&self.meta), prefix).await
    }

    /// Reports the shard of each pointer that moves from now on. If changes were missed, it reports
    /// all shards that have a pointer. Pointers are not read, so a damaged one does not end the
    /// stream. The stream ends when the metadata store is closed, and after an error.
    ///
    /// # Errors
    /// The metadata store is unreachable.
    pub async fn follow_moves(
        &self,
    ) -> Result<BoxStream<'static, Result<ShardId, LoadError>>, LoadError> {
        moves::follow(Arc::clone(&self.meta)).await
    }

    /// The object of every shard's newest manifest.
    pub(crate) async fn pointers(&self) -> Result<Vec<(ShardId, ObjectInfo)>, LoadError> {
        let range = self.meta.range(keys::MANIFESTS).await?;
        let mut found = Vec::with_capacity(range.items.len());
        for item in &range.items {
            let (shard, pointer) = parse(&item.key, &item.value)?;
            found.push((shard, pointer.manifest));
        }
        Ok(found)
    }

    /// Whether the metadata were bootstrapped elsewhere, so that the pointers here are out of date.
    pub(crate) async fn are_superseded(&self) -> Result<bool, LoadError> {
        let timeline = Position::of(&*self.meta).await?.timeline;
        let successor = Mirror::new(Arc::clone(&self.store))
            .successor(timeline)
            .await?;
        Ok(successor.is_some())
    }

    /// The bytes of a manifest's object, if this process has it in memory.
    #[must_use]
    pub fn cached_bytes(&self, object: &ObjectInfo) -> Option<Bytes> {
        let manifest = self.recent.lock().get(&object.path)?;
        Some(codec::encode_manifest(&manifest))
    }

    /// Removes a manifest from memory before its object is deleted.
    pub(crate) fn evict(&self, path: &ObjectPath) {
        self.recent.lock().remove(path);
    }

    async fn is_dropped(&self, collection: CollectionId) -> Result<bool, LoadError> {
        Ok(self.store.exists(&paths::dropped(collection)).await?)
    }

    async fn pointer(&self, shard: ShardId) -> Result<Option<StoredPointer>, LoadError> {
        let Some(key) = self.meta.get(&keys::manifest(shard)).await? else {
            return Ok(None);
        };
        let (_, pointer) = parse(&key.key, &key.value)?;
        Ok(Some(StoredPointer { pointer, key }))
    }

    /// Loads a manifest that its shard's pointer leads to, and makes it available for lookups by
    /// version.
    async fn committed(&self, object: &ObjectInfo) -> Result<Arc<Manifest>, LoadError> {
        let manifest = self.manifest(object).await?;
        self.recent.lock().mark_committed(&object.path);
        Ok(manifest)
    }

    /// The manifest in an object. Reads the object only if it is not in memory.
    pub(crate) async fn manifest(&self, object: &ObjectInfo) -> Result<Arc<Manifest>, LoadError> {
        if let Some(manifest) = self.recent.lock().get(&object.path) {
            return Ok(manifest);
        }
        let path = &object.path;
        if object.size > MANIFEST_BYTES_MAX {
            let problem = format!("no manifest has {} bytes", object.size);
            return Err(StorageError::damaged(path, problem).into());
        }
        let bytes = self.store.read(object).await?;
        let manifest = codec::decode_manifest(&bytes)
            .map_err(|problem| StorageError::damaged(path, problem))?;
        let named = path.name();
        if !matches!(named, paths::ObjectName::Manifest { shard, version, epoch, .. }
            if shard == manifest.shard && version == manifest.version && epoch == manifest.epoch)
        {
            let problem = format!(
                "it is manifest {}.{} of shard {}",
                manifest.version, manifest.epoch, manifest.shard
            );
            return Err(StorageError::damaged(path, problem).into());
        }
        let manifest = Arc::new(manifest);
        let cost = bytes.len() as u64;
        self.recent
            .lock()
            .insert(path.clone(), cost, Arc::clone(&manifest));
        Ok(manifest)
    }
}

impl fmt::Debug for Manifests {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Manifests")
            .field("store", &self.store)
            .finish_non_exhaustive()
    }
}

/// The shard of a pointer's key.
fn shard_of(key: &str) -> Option<ShardId> {
    let (collection, index) = key.strip_prefix(keys::MANIFESTS)?.split_once('/')?;
    let shard = ShardId {
        collection: CollectionId(collection.parse().ok()?),
        index: index.parse().ok()?,
    };
    (keys::manifest(shard) == key).then_some(shard)
}

pub(crate) fn parse(key: &str, value: &Bytes) -> Result<(ShardId, Pointer), LoadError> {
    let damaged = |problem: String| MetaError::Damaged {
        what: format!("metadata key {key}"),
        problem,
    };
    let shard = shard_of(key).ok_or_else(|| damaged("it names no shard".to_owned()))?;
    let pointer = codec::decode_pointer(shard, value).map_err(damaged)?;
    Ok((shard, pointer))
}

#[cfg(test)]
mod tests;
