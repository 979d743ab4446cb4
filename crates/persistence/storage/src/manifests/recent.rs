//! Manifests that were read or written recently, within a byte budget.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use holdfast_types::{CollectionId, ManifestVersion, ShardId};

use crate::{Manifest, ObjectPath};

/// Maximum encoded size of all manifests in memory. Decoded, they take a small multiple of it.
const BYTES_MAX: u64 = 32 << 20;

/// A cache of decoded manifests. Manifests never change and paths are never reused, so no entry can
/// be out of date.
#[derive(Debug, Default)]
pub(super) struct RecentManifests {
    entries: HashMap<ObjectPath, Entry>,
    committed: HashMap<(ShardId, ManifestVersion), ObjectPath>,
    /// The paths of `entries` by their last use.
    by_use: BTreeMap<u64, ObjectPath>,
    bytes: u64,
    uses: u64,
}

#[derive(Debug)]
struct Entry {
    manifest: Arc<Manifest>,
    bytes: u64,
    last_use: u64,
}

impl RecentManifests {
    pub(super) fn get(&mut self, path: &ObjectPath) -> Option<Arc<Manifest>> {
        self.uses += 1;
        let entry = self.entries.get_mut(path)?;
        let path = self.by_use.remove(&entry.last_use)?;
        self.by_use.insert(self.uses, path);
        entry.last_use = self.uses;
        Some(Arc::clone(&entry.manifest))
    }

    /// A version, if it is in memory and [marked](Self::mark_committed).
    pub(super) fn version(
        &mut self,
        shard: ShardId,
        version: ManifestVersion,
    ) -> Option<Arc<Manifest>> {
        let path = self.committed.get(&(shard, version))?.clone();
        self.get(&path)
    }

    /// Notes that the shard's pointer leads to this manifest. Others may have the same version: the
    /// history can name one that a failover has left behind.
    pub(super) fn mark_committed(&mut self, path: &ObjectPath) {
        if let Some(Entry { manifest, .. }) = self.entries.get(path) {
            self.committed
                .insert((manifest.shard, manifest.version), path.clone());
        }
    }

    pub(super) fn insert(&mut self, path: ObjectPath, bytes: u64, manifest: Arc<Manifest>) {
        if self.get(&path).is_some() {
            return;
        }
        self.uses += 1;
        self.bytes += bytes;
        self.by_use.insert(self.uses, path.clone());
        self.entries.insert(
            path,
            Entry {
                manifest,
                bytes,
                last_use: self.uses,
            },
        );
        // The newest one stays even if it exceeds the budget on its own: it is in use.
        while self.bytes > BYTES_MAX && self.entries.len() > 1 {
            let Some((_, path)) = self.by_use.pop_first() else {
                break;
            };
            self.remove(&path);
        }
    }

    pub(super) fn remove_collection(&mut self, collection: CollectionId) {
        let all = self.entries.iter();
        let own = all.filter(|(_, entry)| entry.manifest.shard.collection == collection);
        let paths: Vec<_> = own.map(|(path, _)| path.clone()).collect();
        for path in paths {
            self.remove(&path);
        }
    }

    pub(super) fn remove(&mut self, path: &ObjectPath) {
        if let Some(Entry {
            manifest,
            bytes,
            last_use,
        }) = self.entries.remove(path)
        {
            self.bytes -= bytes;
            self.by_use.remove(&last_use);
            let version = (manifest.shard, manifest.version);
            if self.committed.get(&version) == Some(path) {
                self.committed.remove(&version);
            }
        }
    }
}
