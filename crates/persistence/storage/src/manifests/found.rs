//! Finds the newest manifest of each shard from the objects alone, for when the pointers are lost.
//!
//! Versions are consecutive, so the highest one is the newest. Several manifests may have that
//! version: only one became the shard's, and the others lost a race or were left by a crash.
//! Nothing in the store says which. But each was self-contained, was based on the version before,
//! and described the same log, so any of them is valid if all its objects exist. Rows may be gone
//! from the log up to the position that the true one covers, so the one that covers most is taken.
//!
//! In a copy of a store, or after damage, the newest manifests may lack objects. Then the search
//! continues to the newest state that has all its rows.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::topology::WORKER_EPOCHS;
use holdfast_types::{CollectionId, Epoch, Lsn, ManifestVersion, ShardId};
use parking_lot::Mutex;

use crate::{
    Digest, Manifest, ObjectInfo, ObjectPath, StorageError, Store,
    codec::{self, Pointer},
    parked::ParkedEntry,
    paths::{FOLDERS, ObjectName},
    timeline::LostManifests,
};

/// Shards whose manifests are read concurrently.
const READS: usize = 32;
/// Files of one shard that are read concurrently.
const FILE_READS: usize = 4;
/// The folder of manifests.
pub(super) const MANIFESTS: &str = "man";

/// What is known about the objects of the store.
#[derive(Default)]
struct Objects {
    sizes: HashMap<ObjectPath, u64>,
    lost: LostManifests,
    /// Whether hashes are compared in addition to sizes.
    verifies: bool,
    /// The objects that were read, each with its damage, if any.
    verified: Mutex<HashMap<ObjectPath, Option<String>>>,
}

impl Objects {
    /// Reads the objects of a manifest that were not read yet.
    async fn verify(&self, store: &Store, manifest: &Manifest) -> Result<(), StorageError> {
        let mut reads = Vec::new();
        for object in manifest.objects() {
            if self.verifies
                && check_object(object, self).is_ok()
                && !self.verified.lock().contains_key(&object.path)
            {
                reads.push(self.verify_one(store, object));
            }
        }
        stream::iter(reads)
            .buffer_unordered(FILE_READS)
            .try_collect()
            .await
    }

    async fn verify_one(&self, store: &Store, object: &ObjectInfo) -> Result<(), StorageError> {
        let problem = match store.verify(object).await {
            Ok(()) => None,
            Err(StorageError::Damaged { problem, .. }) => Some(problem),
            Err(error) => return Err(error),
        };
        self.verified.lock().insert(object.path.clone(), problem);
        Ok(())
    }
}

/// What the names and manifests in an object store say about its shards.
#[derive(Debug, Default)]
pub(crate) struct FoundManifests {
    /// The shards that have a manifest, unless their collection was dropped.
    pub(crate) shards: BTreeMap<ShardId, FoundShard>,
    /// The collections with a proof that they were dropped.
    pub(crate) dropped: BTreeSet<CollectionId>,
    /// The shards with files that came from a backup or an ancestor. No log has their rows.
    pub(crate) restored: BTreeSet<ShardId>,
    /// The highest epoch in the name of any object.
    pub(crate) epoch: Epoch,
    /// The highest id in the name of any object.
    pub(crate) id: i64,
}

/// What is left of a shard.
#[derive(Debug)]
pub(crate) struct FoundShard {
    /// A pointer to the shard's newest manifest.
    pub(crate) newest: Pointer,
    /// What is wrong with the newest manifest, or with an object that it names.
    pub(crate) problem: Option<String>,
    /// The last position that the newest manifest covers; `None` if that manifest can't be read.
    pub(crate) covers_lsn: Option<Lsn>,
    /// The newest manifest whose row data is complete, with any missing indexes removed.
    pub(crate) state: Option<Manifest>,
    /// The first manifest, if no manifest has all its rows.
    pub(crate) first: Option<FirstManifest>,
    /// The newest version that lacks nothing; 0 if there is none.
    pub(super) whole: ManifestVersion,
}

/// A shard's first manifest, when some of its row data is missing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FirstManifest {
    /// Whether a flush wrote the manifest, so that the shard was empty before.
    pub(crate) is_flush: bool,
    /// Whether any of the manifest's objects exist.
    pub(crate) has_objects: bool,
}

/// Finds the newest manifest of each shard.
///
/// # Errors
/// The store is unreachable.
pub(crate) async fn find(store: &Store) -> Result<FoundManifests, StorageError> {
    find_some(store, None, false, LostManifests::default()).await
}

/// Like [`find`], for the given `shards` or all. With `verifies`, reads every byte, so that a
/// damaged object counts as missing.
pub(crate) async fn find_some(
    store: &Store,
    shards: Option<&BTreeSet<ShardId>>,
    verifies: bool,
    lost: LostManifests,
) -> Result<FoundManifests, StorageError> {
    let mut objects = Objects {
        verifies,
        lost,
        ..Objects::default()
    };
    let mut versions: BTreeMap<ShardId, BTreeMap<ManifestVersion, Vec<ObjectPath>>> =
        BTreeMap::new();
    let mut found = FoundManifests::default();
    // Manifests first: their objects were written before them, so none seems to be missing because
    // somebody commits meanwhile.
    let others = FOLDERS.into_iter().filter(|folder| *folder != MANIFESTS);
    let folders: Vec<&str> = std::iter::once(MANIFESTS).chain(others).collect();
    for folder in folders {
        let mut listed = std::pin::pin!(store.list(folder));
        while let Some(object) = listed.try_next().await? {
            found.note(object.path.name());
            match object.path.name() {
                ObjectName::Dropped { collection } => drop(found.dropped.insert(collection)),
                ObjectName::Manifest { shard, version, .. } => {
                    let of_shard = versions.entry(shard).or_default();
                    of_shard.entry(version).or_default().push(object.path);
                }
                _ => drop(objects.sizes.insert(object.path, object.size)),
            }
        }
    }
    versions.retain(|shard, _| {
        !found.dropped.contains(&shard.collection) && shards.is_none_or(|some| some.contains(shard))
    });
    let objects = &objects;
    let reads = versions.into_iter().map(|(shard, versions)| async move {
        let found = find_shard(store, &versions, objects).await?;
        Ok::<_, StorageError>(found.map(|found| (shard, found)))
    });
    let reads = stream::iter(reads).buffer_unordered(READS);
    let shards: Vec<Option<(ShardId, FoundShard)>> = reads.try_collect().await?;
    found.shards = shards.into_iter().flatten().collect();
    Ok(found)
}

impl FoundManifests {
    fn note(&mut self, name: ObjectName) {
        let (epoch, id) = match name {
            ObjectName::SegmentFile { segment, epoch, .. } => (epoch, segment.0),
            ObjectName::Index { segment, build, .. } => {
                // Builds are ids too.
                (Epoch(0), segment.0.max(i64::try_from(build).unwrap_or(0)))
            }
            ObjectName::DeleteLog { epoch, .. } | ObjectName::Manifest { epoch, .. } => (epoch, 0),
            ObjectName::Ancestor { ancestor, .. } => (Epoch(0), ancestor.0),
            ObjectName::Dropped { collection } => (Epoch(0), collection.0),
        };
        if let ObjectName::SegmentFile { shard, .. } | ObjectName::Ancestor { shard, .. } = name
            && epoch == Epoch(0)
        {
            self.restored.insert(shard);
        }
        // Ignore the epochs of workers at sites other than the first: they are too high for a log
        // to continue above them.
        if epoch.0 < WORKER_EPOCHS || matches!(name, ObjectName::Manifest { .. }) {
            self.epoch = self.epoch.max(epoch);
        }
        self.id = self.id.max(id).max(name.collection().0);
    }
}

/// One manifest of a shard, compared with the existing objects.
struct Candidate {
    pointer: Pointer,
    /// `None` if the manifest can't be read.
    manifest: Option<Manifest>,
    problem: Option<String>,
    has_rows: bool,
}

/// Reads the manifests of a shard, back to the newest one that lacks nothing. `None` if all were
/// deleted since they were listed.
async fn find_shard(
    store: &Store,
    versions: &BTreeMap<ManifestVersion, Vec<ObjectPath>>,
    objects: &Objects,
) -> Result<Option<FoundShard>, StorageError> {
    let mut found: Option<FoundShard> = None;
    for paths in versions.values().rev() {
        let mut candidates = Vec::new();
        for path in paths {
            candidates.extend(load(store, path, objects).await?);
        }
        let best = candidates.into_iter().max_by_key(|candidate| {
            let manifest = candidate.manifest.as_ref();
            let rank = manifest.map(|m| (m.last_lsn(), m.truncated, m.epoch, m.created));
            (candidate.problem.is_none(), candidate.has_rows, rank)
        });
        let Some(best) = best else { continue };
        let shard = found.get_or_insert_with(|| FoundShard {
            newest: best.pointer.clone(),
            problem: best.problem.clone(),
            covers_lsn: best.manifest.as_ref().map(Manifest::last_lsn),
            state: None,
            first: None,
            whole: ManifestVersion(0),
        });
        let Some(mut manifest) = best.manifest else {
            continue;
        };
        let is_there = |object: &ObjectInfo| check_object(object, objects).is_ok();
        let covered = shard.state.as_ref().map(Manifest::last_lsn);
        if best.has_rows && covered < Some(manifest.last_lsn()) {
            for segment in &mut manifest.segments {
                segment.indexes.retain(|index| is_there(&index.object));
            }
            shard.state = Some(manifest);
        } else if covered.is_none() && manifest.previous.is_none() {
            shard.first = Some(FirstManifest {
                is_flush: manifest.epoch > Epoch(0),
                has_objects: manifest
                    .paths()
                    .any(|path| objects.sizes.contains_key(path)),
            });
        }
        if best.problem.is_none() {
            shard.whole = best.pointer.version;
            break;
        }
    }
    Ok(found)
}

/// Reads a manifest. `None` if it was deleted since it was listed, or belongs to a lost history.
async fn load(
    store: &Store,
    path: &ObjectPath,
    objects: &Objects,
) -> Result<Option<Candidate>, StorageError> {
    let ObjectName::Manifest {
        shard,
        version,
        epoch,
        ..
    } = path.name()
    else {
        return Ok(None);
    };
    let bytes = match store.get_named(path.as_str()).await {
        Err(StorageError::NotFound { .. }) => return Ok(None),
        read => read?,
    };
    let object = ObjectInfo {
        path: path.clone(),
        size: bytes.len() as u64,
        blake3: Digest::of(&bytes),
        encryption: None,
    };
    let mut candidate = Candidate {
        pointer: Pointer {
            version,
            epoch,
            manifest: object,
        },
        manifest: None,
        problem: None,
        has_rows: false,
    };
    let checked = match codec::decode_manifest(&bytes) {
        Ok(read) if objects.lost.contains(&read) => return Ok(None),
        Ok(read) if (read.shard, read.version, read.epoch) == (shard, version, epoch) => {
            objects.verify(store, &read).await?;
            let check = |object: &ObjectInfo| check_object(object, objects);
            let files = read.segments.iter().flat_map(|segment| &segment.files);
            let deletes = read.delete_logs.iter().map(|log| &log.object);
            let rows = files
                .map(|file| &file.object)
                .chain(deletes)
                .chain(read.parked.iter().flat_map(ParkedEntry::objects))
                .try_for_each(check);
            candidate.has_rows = rows.is_ok();
            let all = rows.and_then(|()| read.objects().try_for_each(check));
            candidate.manifest = Some(read);
            all
        }
        Ok(_) => {
            let problem = "it was written under another name".to_owned();
            Err(StorageError::damaged(path, problem))
        }
        Err(problem) => Err(StorageError::damaged(path, problem)),
    };
    candidate.problem = checked.err().map(|error| error.to_string());
    Ok(Some(candidate))
}

/// Checks that an object exists with its size, and was not found damaged.
fn check_object(object: &ObjectInfo, objects: &Objects) -> Result<(), StorageError> {
    if let Some(Some(problem)) = objects.verified.lock().get(&object.path) {
        return Err(StorageError::damaged(&object.path, problem.clone()));
    }
    match objects.sizes.get(&object.path) {
        Some(size) if *size == object.size => Ok(()),
        Some(size) => {
            let problem = format!("it has {size} bytes, not {}", object.size);
            Err(StorageError::damaged(&object.path, problem))
        }
        None => {
            let path = object.path.to_string();
            Err(StorageError::NotFound { path })
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::sync::Arc;

    use holdfast_meta::{MemoryStore, MetaStore, keys};
    use holdfast_types::Timestamp;

    use super::*;
    use crate::{
        CommitError, Manifests, NextManifest, manifest::sample::SHARD,
        manifests::pointers::catch_up, paths,
    };

    pub(crate) async fn manifests(dir: &tempfile::TempDir) -> (Arc<dyn MetaStore>, Manifests) {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let store = Arc::new(Store::open_local(dir.path()).unwrap());
        (Arc::clone(&meta), Manifests::new(meta, store))
    }

    pub(crate) async fn commit(manifests: &Manifests, covers: u64) -> Arc<Manifest> {
        let covers_lsn = Lsn(covers);
        let update = manifests.update::<CommitError>(SHARD, |before| {
            let next = before.map_or_else(
                || NextManifest::empty(Timestamp(1)),
                |before| before.next(Timestamp(1)),
            );
            Ok(Some(NextManifest { covers_lsn, ..next }))
        });
        update.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn the_newest_pointers_are_found_without_metadata() {
        let dir = tempfile::tempdir().unwrap();
        let (meta, manifests) = manifests(&dir).await;
        for covers in 1..4 {
            commit(&manifests, covers).await;
        }
        let pointer = meta.get(&keys::manifest(SHARD)).await.unwrap().unwrap();
        let found = find(manifests.store()).await.unwrap();
        let shard = &found.shards[&SHARD];
        assert_eq!(codec::encode_pointer(&shard.newest), pointer.value);
        assert!(!catch_up(manifests.store(), &*meta).await.unwrap());
        assert_eq!(shard.problem, None);
        assert_eq!(found.id, SHARD.collection.0);
        manifests.delete_all(SHARD.collection).await.unwrap();
        assert!(find(manifests.store()).await.unwrap().shards.is_empty());
    }

    #[tokio::test]
    async fn a_damaged_collection_does_not_keep_the_others_from_being_found() {
        let dir = tempfile::tempdir().unwrap();
        let (_, manifests) = manifests(&dir).await;
        let manifest = crate::manifest::sample::manifest();
        let path = paths::manifest(SHARD, manifest.version, manifest.epoch, 1);
        let bytes = codec::encode_manifest(&manifest);
        manifests.store().put(&path, bytes).await.unwrap();
        let found = find(manifests.store()).await.unwrap();
        let shard = &found.shards[&SHARD];
        assert_eq!((&shard.newest.manifest.path, &shard.state), (&path, &None));
        assert!(shard.problem.as_ref().unwrap().ends_with("is missing"));
    }

    /// A commit that lost a race or was interrupted leaves a manifest of the same version.
    #[tokio::test]
    async fn of_several_manifests_the_complete_one_that_covers_most_is_taken() {
        let dir = tempfile::tempdir().unwrap();
        let (_, manifests) = manifests(&dir).await;
        commit(&manifests, 1).await;
        let newest = commit(&manifests, 9).await;
        let write = async |version: u64, covers, nonce, segments| {
            let manifest = Manifest {
                version: ManifestVersion(version),
                covers_lsn: Lsn(covers),
                segments,
                ..(*newest).clone()
            };
            let path = paths::manifest(SHARD, manifest.version, manifest.epoch, nonce);
            let bytes = codec::encode_manifest(&manifest);
            manifests.store().put(&path, bytes).await.unwrap();
        };
        write(2, 5, 1, Vec::new()).await;
        let found = find(manifests.store()).await.unwrap();
        assert_eq!(found.shards[&SHARD].state.as_ref(), Some(&*newest));
        // Its segment was never written, or was collected since.
        write(2, 20, 2, vec![crate::manifest::sample::segment(5)]).await;
        let found = find(manifests.store()).await.unwrap();
        assert_eq!(found.shards[&SHARD].state.as_ref(), Some(&*newest));
    }
}
