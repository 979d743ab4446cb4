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
use holdfast_meta::{
    Definition, MetaStore, ids_above, keys,
    topology::{Phase, Topology, WORKER_EPOCHS},
};
use holdfast_types::{CollectionId, Epoch, Lsn, ManifestVersion, ShardId};
use parking_lot::Mutex;

use crate::{
    Digest, Manifest, ObjectInfo, ObjectPath, StorageError, Store,
    codec::{self, Pointer},
    manifests::LoadError,
    mirror::bootstrap::write,
    parked::ParkedEntry,
    paths::{FOLDERS, ObjectName},
    timeline::LostManifests,
};

/// Shards whose manifests are read concurrently.
const READS: usize = 32;
/// Files of one shard that are read concurrently.
const FILE_READS: usize = 4;
/// The folder of manifests.
const MANIFESTS: &str = "man";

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
    whole: ManifestVersion,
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

/// The version that the pointer of each shard names.
async fn pointers(meta: &dyn MetaStore) -> Result<BTreeMap<ShardId, ManifestVersion>, LoadError> {
    let mut pointers = BTreeMap::new();
    for item in meta.range(keys::MANIFESTS).await?.items {
        let (shard, pointer) = super::parse(&item.key, &item.value)?;
        pointers.insert(shard, pointer.version);
    }
    Ok(pointers)
}

/// Whether a collection is visible to clients; also true if its definition is damaged. At a standby
/// site, a collection that is being dropped loses its pointers before the proof of the drop is
/// written.
async fn is_visible(meta: &dyn MetaStore, id: CollectionId) -> Result<bool, LoadError> {
    let key = keys::collection(id);
    let value = meta.get(&key).await?.map(|found| found.value);
    Ok(!matches!(
        Definition::decode(&key, value.as_ref()),
        Ok(None)
    ))
}

/// Finds the shards of visible collections that have a complete manifest more than `lead` versions
/// ahead of their pointer. Returns each with its pointer's version, and the highest id in any
/// object's name. Pointers are read after the objects, so concurrent commits are safe.
async fn ahead(
    store: &Store,
    meta: &dyn MetaStore,
    lead: u64,
) -> Result<(Vec<(ShardId, ManifestVersion, FoundShard)>, i64), LoadError> {
    let mut listed: BTreeMap<ShardId, BTreeSet<u64>> = BTreeMap::new();
    let names = store.list_named(MANIFESTS).await?;
    let announced = super::announced::list(meta).await?;
    for name in names.into_iter().filter(|it| !announced.contains(it)) {
        if let Some(ObjectName::Manifest { shard, version, .. }) = ObjectName::parse(&name) {
            listed.entry(shard).or_default().insert(version.0);
        }
    }
    let current = pointers(meta).await?;
    let mut known: BTreeSet<ShardId> = BTreeSet::new();
    let stored = meta.get(keys::TOPOLOGY).await?;
    let topology = stored.and_then(|it| Topology::from_bytes(&it.value).ok());
    for (shard, versions) in listed {
        let pointer = current.get(&shard).map_or(0, |version| version.0);
        if let Some(topology) = &topology {
            let group = topology.group_of_id(shard.collection.0);
            // A standby site leaves versions out, so the next one may have any number.
            let is_within_lead = group.primary != topology.me
                && (pointer == 0 || versions.contains(&pointer))
                && versions.range(pointer + 1..).count() as u64 <= lead;
            // Seeding replaces the manifests and then the pointers, and is repeated after an
            // interruption.
            if is_within_lead || group.phase == Phase::Seeding {
                continue;
            }
        }
        let is_ahead = versions.last().is_some_and(|last| *last > pointer + lead);
        if is_ahead && is_visible(meta, shard.collection).await? {
            known.insert(shard);
        }
    }
    if known.is_empty() {
        return Ok((Vec::new(), 0));
    }
    let found = find_some(store, Some(&known), false, LostManifests::of(meta).await?).await?;
    let current = pointers(meta).await?;
    let ahead = found.shards.into_iter().filter_map(|(shard, found)| {
        let pointer = current.get(&shard).copied().unwrap_or(ManifestVersion(0));
        (found.whole.0 > pointer.0 + lead).then_some((shard, pointer, found))
    });
    Ok((ahead.collect(), found.id))
}

/// A shard whose pointer went back in time, if there is one. A commit writes the next manifest before
/// it moves the pointer, so manifests are at most one version ahead otherwise, or announced.
///
/// # Errors
/// A store is unreachable, or a pointer is damaged.
pub async fn rolled_back(
    store: &Store,
    meta: &dyn MetaStore,
) -> Result<Option<ShardId>, LoadError> {
    let (ahead, _) = ahead(store, meta, 1).await?;
    Ok(ahead.first().map(|(shard, ..)| *shard))
}

/// Whether the pointer of some shard names a manifest that lacks objects.
///
/// # Errors
/// A store is unreachable, or a pointer is damaged.
pub async fn any_lacks_objects(store: &Store, meta: &dyn MetaStore) -> Result<bool, LoadError> {
    let current = pointers(meta).await?;
    let found = find(store).await?;
    Ok(found.shards.iter().any(|(shard, found)| {
        found.problem.is_some() && current.get(shard) == Some(&found.newest.version)
    }))
}

/// Finishes the commits that a crash interrupted between a manifest and its pointer. Returns
/// whether the pointers [went back in time](rolled_back) instead: then nothing is changed. Only
/// correct while nobody commits.
///
/// # Errors
/// A store is unreachable, or a pointer is damaged.
pub async fn catch_up(store: &Store, meta: &dyn MetaStore) -> Result<bool, LoadError> {
    let (ahead, id) = ahead(store, meta, 0).await?;
    if ahead.is_empty() {
        return Ok(false);
    }
    // A later version, even one that lacks objects, was based on a commit that the pointer has lost.
    let mut leads = ahead.iter();
    if leads.any(|(_, pointer, found)| found.newest.version > pointer.next()) {
        return Ok(true);
    }
    // A slightly outdated copy of the metadata looks the same and lacks the latest ids, so skip ids
    // too.
    let ids = meta.get(keys::NEXT_ID).await?.map(|ids| ids.value);
    let mut moved = vec![ids_above(ids.as_ref(), id)?];
    for (shard, _, FoundShard { newest, .. }) in ahead {
        tracing::info!(%shard, version = %newest.version, "a commit was interrupted: finishing it");
        moved.push((keys::manifest(shard), codec::encode_pointer(&newest)));
    }
    write(meta, moved).await?;
    Ok(false)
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
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use holdfast_meta::{
        Catalog, MemoryStore, Txn,
        testing::new_collection,
        topology::{Site, SiteId},
    };
    use holdfast_types::Timestamp;

    use super::*;
    use crate::{CommitError, Manifests, NextManifest, manifest::sample::SHARD, paths};

    async fn manifests(dir: &tempfile::TempDir) -> (Arc<dyn MetaStore>, Manifests) {
        let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
        let store = Arc::new(Store::open_local(dir.path()).unwrap());
        (Arc::clone(&meta), Manifests::new(meta, store))
    }

    async fn commit(manifests: &Manifests, covers: u64) -> Arc<Manifest> {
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
    async fn an_interrupted_commit_is_finished_and_old_pointers_are_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (meta, manifests) = manifests(&dir).await;
        let collection = keys::collection(SHARD.collection);
        let defined = Txn::new().put(collection, Bytes::new());
        meta.txn(defined).await.map(drop).unwrap();
        let mut pointers = Vec::new();
        for covers in 1..4 {
            commit(&manifests, covers).await;
            let pointer = meta.get(&keys::manifest(SHARD)).await.unwrap().unwrap();
            pointers.push(pointer.value);
        }
        for (found, went_back) in [(0, true), (1, false)] {
            let old = Txn::new().put(keys::manifest(SHARD), pointers[found].clone());
            meta.txn(old).await.map(drop).unwrap();
            let shard = rolled_back(manifests.store(), &*meta).await.unwrap();
            assert_eq!(shard, went_back.then_some(SHARD));
            let answer = catch_up(manifests.store(), &*meta).await.unwrap();
            assert_eq!(answer, went_back);
        }
        let pointer = meta.get(&keys::manifest(SHARD)).await.unwrap().unwrap();
        assert_eq!(pointer.value, pointers[2]);
    }

    #[tokio::test]
    async fn a_collection_that_is_being_dropped_needs_no_pointers() {
        let dir = tempfile::tempdir().unwrap();
        let (meta, manifests) = manifests(&dir).await;
        let store = manifests.store();
        let new = new_collection("books");
        let ts = Timestamp(1);
        let catalog = Catalog::open(Arc::clone(&meta), ts).await.unwrap();
        let created = catalog
            .create_collection("default", &new, ts)
            .await
            .unwrap();
        let shard = created.shard_ids().next().unwrap();
        for lsn in 1..3 {
            let update = manifests.update::<CommitError>(shard, |_| {
                Ok(Some(NextManifest {
                    covers_lsn: Lsn(lsn),
                    ..NextManifest::empty(ts)
                }))
            });
            update.await.unwrap();
        }
        manifests.delete_pointers(shard.collection).await.unwrap();
        assert!(catch_up(store, &*meta).await.unwrap());

        let dropping = catalog.begin_drop_collection("default", "books", Timestamp(2));
        dropping.await.unwrap();
        assert!(!catch_up(store, &*meta).await.unwrap());
        assert_eq!(rolled_back(store, &*meta).await.unwrap(), None);
    }

    #[tokio::test]
    async fn a_standby_site_gets_manifests_before_their_pointers() {
        for (primary, phase, absent, went_back) in [
            (1, Phase::Seeding, None, false),
            (1, Phase::Active, Some(1), false),
            (1, Phase::Active, None, true),
            (1, Phase::Active, Some(0), true),
            (0, Phase::Active, Some(1), true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (meta, manifests) = manifests(&dir).await;
            let store = manifests.store();
            let key = keys::manifest(SHARD);
            commit(&manifests, 1).await;
            let old = meta.get(&key).await.unwrap().unwrap().value;
            commit(&manifests, 2).await;
            commit(&manifests, 3).await;
            let mut names = store.list_named(MANIFESTS).await.unwrap();
            names.sort();
            if let Some(name) = absent.map(|index: usize| &names[index]) {
                store.delete_named(name).await.unwrap();
            }
            let mut topology = Topology::alone(Site::default());
            topology.sites.push(Site {
                id: SiteId(1),
                ..Site::default()
            });
            let group = &mut topology.groups[0];
            group.primary = SiteId(primary);
            group.phase = phase;
            let txn = Txn::new()
                .put(keys::collection(SHARD.collection), Bytes::new())
                .put(keys::TOPOLOGY, topology.to_bytes())
                .put(key, old);
            meta.txn(txn).await.map(drop).unwrap();
            let shard = rolled_back(store, &*meta).await.unwrap();
            assert_eq!(shard.is_some(), went_back, "{primary} {phase:?} {absent:?}");
        }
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
