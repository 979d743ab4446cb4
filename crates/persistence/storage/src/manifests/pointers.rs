//! Compares the shards' pointers with the manifests in the store. At a start, that tells a commit
//! that a crash has interrupted from metadata that went back in time.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_meta::{
    Definition, MetaStore, ids_above, keys,
    topology::{Phase, Topology},
};
use holdfast_types::{CollectionId, ManifestVersion, ShardId};

use super::{
    LoadError,
    found::{FoundShard, MANIFESTS, find, find_some},
};
use crate::{Store, codec, mirror::bootstrap::write, paths::ObjectName, timeline::LostManifests};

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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use holdfast_meta::{
        Catalog, Txn,
        testing::new_collection,
        topology::{Site, SiteId},
    };
    use holdfast_types::{Lsn, Timestamp};

    use super::*;
    use crate::{
        CommitError, NextManifest,
        manifest::sample::SHARD,
        manifests::found::tests::{commit, manifests},
    };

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
}
