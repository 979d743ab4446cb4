//! Measures what the objects of shards are kept for.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use holdfast_types::{Code, Coded, ShardId, Timestamp};

use super::{Collector, listing::all_objects};
use crate::{
    Manifest, ObjectPath,
    history::{Fingerprint, Needs},
    imported,
    manifests::LoadError,
    space::{CollectionBytes, Usage},
};

/// The sizes of the objects of a listing, mostly without their names.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    by_shard: HashMap<Option<ShardId>, Vec<(Fingerprint, u64)>>,
    /// The imported files, whose names tell whether a replay needs them.
    imported: Vec<ObjectPath>,
}

impl Sizes {
    pub(super) fn add(&mut self, path: &ObjectPath, size: u64) {
        let of_shard = self.by_shard.entry(path.name().shard()).or_default();
        of_shard.push((Fingerprint::of(path), size));
        if imported::written_after(path).is_some() {
            self.imported.push(path.clone());
        }
    }

    pub(super) fn remove(&mut self, deleted: &HashSet<Fingerprint>) {
        for of_shard in self.by_shard.values_mut() {
            of_shard.retain(|(object, _)| !deleted.contains(object));
        }
    }
}

impl Collector {
    /// Measures the objects of shards by purpose. Also returns the bytes that only the `window` needs,
    /// by the last base that needs them. For a bucket, sizes that no manifest records come from the
    /// last pass.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn measure(
        &mut self,
        backups: &[ObjectPath],
        window: &Needs,
    ) -> Result<(Usage, BTreeMap<Timestamp, u64>), LoadError> {
        if self.sizes.is_none() || self.manifests.store().is_local() {
            let mut sizes = Sizes::default();
            let mut listed = all_objects(self.manifests.store());
            while let Some(object) = listed.try_next().await? {
                sizes.add(&object.path, object.size);
            }
            self.sizes = Some(sizes);
        }
        let sizes = &*self.sizes.get_or_insert_default();
        let mut usage = Usage::default();
        // A collection that exists now and has no pointer afterwards has flushed nothing.
        if let Some(catalog) = self.manifests.store().catalog() {
            let empty = Some(CollectionBytes::default());
            usage.by_collection = catalog.collections().map(|it| (it.id, empty)).collect();
        }
        let mut live = HashSet::new();
        let pointers = self.manifests.pointers().await?;
        let mut reads = self.manifests.read_each(pointers);
        while let Some((shard, newest, read)) = reads.next().await {
            match read {
                Ok(manifest) => {
                    let (bytes, rows) = usage.collections.entry(shard.collection).or_default();
                    let all: u64 = manifest.objects().map(|it| it.size).sum();
                    *bytes += all;
                    *rows += manifest
                        .segments
                        .iter()
                        .map(|it| it.live_rows())
                        .sum::<u64>();
                    let indexes = manifest.segments.iter().flat_map(|it| &it.indexes);
                    let indexes: u64 = indexes.map(|it| it.object.size).sum();
                    usage.count_for(shard.collection, |bytes| {
                        bytes.rows += all - indexes + newest.size;
                        bytes.indexes += indexes;
                    });
                    let objects = manifest.objects().chain([&newest]);
                    // Branches share files.
                    let own = objects.filter(|it| live.insert(Fingerprint::of(&it.path)));
                    let own: u64 = own.map(|it| it.size).sum();
                    usage.live += own;
                    usage.dead_rows += dead_share(&manifest, own);
                }
                // Nothing of such a shard is collected.
                Err(error) if error.code() == Code::Corrupt => {
                    usage.by_collection.insert(shard.collection, None);
                    let objects = sizes.by_shard.get(&Some(shard)).into_iter().flatten();
                    let own = objects.filter(|(object, _)| live.insert(*object));
                    usage.live += own.map(|(_, size)| size).sum::<u64>();
                }
                Err(error) => return Err(error),
            }
        }
        usage.live = usage.live.saturating_sub(usage.dead_rows);
        let backups: HashSet<_> = backups.iter().map(Fingerprint::of).collect();
        let mut counted = live;
        let mut by_base: BTreeMap<Timestamp, u64> = BTreeMap::new();
        for (object, size, last_base, id) in window.sizes.iter().filter(|it| counted.insert(it.0)) {
            if backups.contains(object) {
                usage.backups += size;
            } else {
                usage.window += size;
                usage.count_for(*id, |bytes| bytes.window += size);
                *by_base.entry(*last_base).or_default() += size;
            }
        }
        let replayed = sizes.imported.iter().filter(|path| window.keeps(path));
        let replayed: HashSet<_> = replayed.map(Fingerprint::of).collect();
        for (shard, listed) in &sizes.by_shard {
            for (object, size) in listed.iter().filter(|it| !counted.contains(&it.0)) {
                if backups.contains(object) {
                    usage.backups += size;
                } else if let Some(shard) = shard.filter(|_| replayed.contains(object)) {
                    usage.window += size;
                    usage.count_for(shard.collection, |bytes| bytes.window += size);
                } else {
                    usage.garbage += size;
                }
            }
        }
        Ok((usage, by_base))
    }
}

/// Estimates how many of `bytes` belong to dead rows, assuming that rows have equal size and each
/// pending delete hits one row.
fn dead_share(manifest: &Manifest, bytes: u64) -> u64 {
    let rows: u64 = manifest.segments.iter().map(|it| it.rows).sum();
    let pending: u64 = manifest.delete_logs.iter().map(|it| it.count).sum();
    // Segments that are newer than all delete logs keep their rows.
    let last = manifest.delete_logs.last().map(|it| it.last_lsn);
    let older = manifest
        .segments
        .iter()
        .filter(|it| Some(it.deletes_lsn) < last);
    let deleted: u64 = manifest.segments.iter().map(|it| it.deleted_rows).sum();
    let dead = deleted + pending.min(older.map(|it| it.live_rows()).sum());
    (u128::from(bytes) * u128::from(dead) / u128::from(rows.max(1))) as u64
}
