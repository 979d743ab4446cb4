//! Copies a collection from a backup to a store, as a new collection that clients do not see yet.
//!
//! Segments and indexes keep their bytes and get new ids, so nothing is built again. Nothing of the
//! new collection is visible before the catalog publishes it, and every object is verified before
//! that.

use std::{collections::HashMap, sync::Arc};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    Catalog, CollectionMeta, CollectionState, FormatLevel, IndexMeta, LoadSpec, PartitionMeta,
    SegmentIndex, band_above_keys,
};
use holdfast_storage::{
    FileEntry, IndexEntry, Manifest, Manifests, NextManifest, ObjectInfo, ObjectPath, SegmentEntry,
    Store, paths,
};
use holdfast_types::{
    ChannelId, Code, CollectionId, Epoch, Failure, IndexId, Lsn, PartitionId, SegmentId, ShardId,
    Timestamp,
};

use crate::{BackedUpCollection, Backup, Location, Progress, create::COPIES, location::REQUESTS};

/// Where collections are imported to.
#[derive(Clone)]
pub struct ImportTarget {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The manifests, over the store that gets the objects.
    pub manifests: Arc<Manifests>,
}

/// How a collection is imported.
#[derive(Clone, Debug)]
pub struct Import {
    /// Its new name.
    pub name: String,
    /// The channel of each shard, with the position of its last record.
    pub shards: Vec<(ChannelId, Lsn)>,
    /// The present time.
    pub now: Timestamp,
}

/// New ids for what a collection consists of.
struct NewIds {
    collection: CollectionId,
    partitions: HashMap<PartitionId, PartitionId>,
    indexes: HashMap<IndexId, IndexId>,
    /// For the names of all index files: unique in the cluster.
    build: u64,
}

/// An object to copy: as the backup names it, and under its new name.
struct Copy {
    from: ObjectInfo,
    to: ObjectInfo,
}

impl Location {
    /// Looks whether every object of these collections is there with its size, and returns them. That
    /// is quick, and finds most damage before anything is copied.
    ///
    /// # Errors
    /// `Corrupt` with the first object that is missing or truncated; or the place is unreachable.
    pub async fn check_objects(
        &self,
        backup: &Backup,
        collections: &[&BackedUpCollection],
    ) -> Result<Vec<ObjectPath>, Failure> {
        let mut needed: Vec<(ObjectInfo, &BackedUpCollection)> = Vec::new();
        for collection in collections {
            for manifest in self.manifests(collection).await {
                let manifest =
                    manifest.map_err(|f| f.within(self.whole_name(backup, collection)))?;
                let objects = manifest.iter().flat_map(Manifest::objects);
                needed.extend(objects.map(|object| (object.clone(), *collection)));
            }
        }
        let objects: Vec<&ObjectInfo> = needed.iter().map(|(object, _)| object).collect();
        let sizes = self.sizes(&objects).await?;
        for ((object, collection), size) in needed.iter().zip(sizes) {
            let problem = match size {
                Some(size) if size == object.size => continue,
                Some(size) => format!("has {size} bytes, not {}", object.size),
                None => "is missing: somebody has deleted it, or a lifecycle rule of its bucket"
                    .to_owned(),
            };
            let problem = format!("{} ({}) {problem}", object.path, object.blake3);
            let of = self.whole_name(backup, collection);
            return Err(Failure::new(Code::Corrupt, problem).within(of));
        }
        Ok(needed.into_iter().map(|(object, _)| object.path).collect())
    }

    fn whole_name(&self, backup: &Backup, collection: &BackedUpCollection) -> String {
        let (backup, name) = (&backup.name, &collection.meta.name);
        format!("backup {backup} in {}, collection {name}", self.name())
    }

    /// The sizes that objects have; `None` if one is missing.
    async fn sizes(&self, objects: &[&ObjectInfo]) -> Result<Vec<Option<u64>>, Failure> {
        let Some(store) = &self.kept_in else {
            let present = self.contents().await?;
            let objects = objects.iter();
            return Ok(objects.map(|o| present.size(o.blake3)).collect());
        };
        let looks: Vec<_> = objects.iter().map(|o| store.size(&o.path)).collect();
        let sizes = stream::iter(looks).buffered(REQUESTS);
        sizes.try_collect().await.map_err(Failure::from)
    }

    /// Imports a collection. Returns its definition, to be published.
    ///
    /// # Errors
    /// `Corrupt` if the backup is damaged; or a store is unreachable. Then what was copied is
    /// removed.
    pub async fn import(
        &self,
        backup: &Backup,
        collection: &BackedUpCollection,
        target: &ImportTarget,
        import: &Import,
        progress: &Progress,
    ) -> Result<CollectionMeta, Failure> {
        let meta = &collection.meta;
        let restoring = format!("the restore of collection {}", meta.name);
        let snapshot = target.catalog.snapshot();
        snapshot.require_level(FormatLevel::needed_by(meta), &restoring)?;
        // A generated key that the collection has already would replace its row.
        let floor = match meta.schema.fields.iter().any(|field| field.auto_id) {
            true => band_above_keys(meta.id, backup.next_id),
            false => 0,
        };
        let id = target.catalog.begin_restore(floor).await?;
        let imported = self.import_as(id, backup, collection, target, import, progress);
        let failure = match imported.await {
            Ok(meta) => return Ok(meta),
            Err(failure) => failure,
        };
        if let Err(error) = target.give_up(id).await {
            tracing::warn!(collection = %id, %error, "the data of a failed restore could not be removed yet; the next restore, or the next coordinator, tries again");
        }
        let name = &meta.name;
        Err(failure.within(format_args!("restoring collection {name}")))
    }

    async fn import_as(
        &self,
        id: CollectionId,
        backup: &Backup,
        collection: &BackedUpCollection,
        target: &ImportTarget,
        import: &Import,
        progress: &Progress,
    ) -> Result<CollectionMeta, Failure> {
        let meta = &collection.meta;
        if import.shards.len() != meta.shards.len() {
            let (got, wanted) = (import.shards.len(), meta.shards.len());
            return Err(Failure::internal(format!(
                "{got} channels for {wanted} shards"
            )));
        }
        let ids = NewIds::allocate(&target.catalog, id, meta).await?;
        let shards = self.manifests(collection).await.into_iter();
        for ((index, manifest), (_, lsn)) in (0_u32..).zip(shards).zip(&import.shards) {
            let Some(manifest) = manifest? else {
                continue;
            };
            let shard = ShardId {
                collection: id,
                index,
            };
            let segments = self.copy_segments((shard, *lsn), &manifest, target, &ids, progress);
            let next = NextManifest {
                covers_lsn: *lsn,
                covers_ts: backup.ts,
                segments: segments.await?,
                complete_from: backup.ts,
                ..NextManifest::empty(import.now)
            };
            target.manifests.commit(shard, None, next).await?;
        }
        Ok(ids.renamed(meta, import))
    }

    async fn copy_segments(
        &self,
        (shard, covered): (ShardId, Lsn),
        manifest: &Manifest,
        target: &ImportTarget,
        ids: &NewIds,
        progress: &Progress,
    ) -> Result<Vec<SegmentEntry>, Failure> {
        let count = u32::try_from(manifest.segments.len())
            .map_err(|_| Failure::invalid("the backup has too many segments"))?;
        let first = target.catalog.allocate_ids(count).await?;
        let mut segments = Vec::with_capacity(manifest.segments.len());
        let mut copies = Vec::new();
        for (segment, id) in manifest.segments.iter().zip(first..) {
            let moved = ids.segment(shard, segment, SegmentId(id), &mut copies);
            segments.extend(moved.map(|moved| SegmentEntry {
                deletes_lsn: covered,
                ..moved
            }));
        }
        let bytes = copies.iter().map(|copy| copy.from.size).sum();
        progress.expect(copies.len() as u64, bytes);
        progress.enter("copying");
        let store = target.manifests.store();
        let copies = copies.into_iter();
        let copies: Vec<_> = copies
            .map(|copy| self.import_object(copy, store, progress))
            .collect();
        let copies = stream::iter(copies).buffer_unordered(COPIES);
        copies.try_collect::<()>().await?;
        Ok(segments)
    }

    async fn import_object(
        &self,
        Copy { from, to }: Copy,
        store: &Store,
        progress: &Progress,
    ) -> Result<(), Failure> {
        if self.kept_in.is_some() {
            let was_read = store.copy_within(&from, &to, progress).await?;
            progress.done(if was_read { 0 } else { from.size });
            return Ok(());
        }
        let path = self.path_of(&from);
        store.copy_from(self.place(&path), &to, progress).await?;
        progress.done(0);
        Ok(())
    }
}

impl ImportTarget {
    /// Removes the data of a collection, unless it was published. It never will be then. Returns
    /// whether the data was removed.
    ///
    /// # Errors
    /// Part of it may have been done; call it again.
    pub async fn give_up(&self, id: CollectionId) -> Result<bool, Failure> {
        // First of all: a cancelled transaction, or another coordinator, may still publish it.
        if !self.catalog.stop_restore(id).await? {
            return Ok(false);
        }
        self.manifests.delete_all(id).await?;
        self.catalog.forget_restore(id).await?;
        Ok(true)
    }
}

impl NewIds {
    async fn allocate(
        catalog: &Catalog,
        collection: CollectionId,
        meta: &CollectionMeta,
    ) -> Result<Self, Failure> {
        let count = meta.partitions.len() + meta.indexes.len() + 1;
        let count = u32::try_from(count)
            .map_err(|_| Failure::invalid("the collection has too many partitions"))?;
        let build = catalog.allocate_ids(count).await?;
        let mut next = build + 1..;
        let partitions = meta.partitions.iter().map(|partition| partition.id);
        let partitions = partitions.zip(next.by_ref().map(PartitionId)).collect();
        let defined = meta
            .indexes
            .iter()
            .map(|index| index.id)
            .zip(next.map(IndexId));
        // The id of a text index follows from its field, which keeps its own.
        let texts = meta
            .segment_indexes()
            .filter(|index| matches!(index, SegmentIndex::Text(_)));
        let texts = texts.map(|index| (index.id(), index.id()));
        Ok(Self {
            collection,
            partitions,
            indexes: defined.chain(texts).collect(),
            build: build.unsigned_abs(),
        })
    }

    /// The entry of a segment under its new ids, and what has to be copied for it. `None` if its
    /// partition was dropped.
    fn segment(
        &self,
        shard: ShardId,
        old: &SegmentEntry,
        id: SegmentId,
        copies: &mut Vec<Copy>,
    ) -> Option<SegmentEntry> {
        let partition = *self.partitions.get(&old.partition)?;
        let mut moved = |from: &ObjectInfo, path| {
            let to = ObjectInfo {
                path,
                size: from.size,
                blake3: from.blake3,
            };
            copies.push(Copy {
                from: from.clone(),
                to: to.clone(),
            });
            to
        };
        let files = old
            .files
            .iter()
            .map(|FileEntry { role, object }| FileEntry {
                role: *role,
                object: moved(object, paths::segment_file(shard, id, Epoch(0), 0, *role)),
            });
        let files = files.collect();
        let indexes = old.indexes.iter().filter_map(|old| {
            let index = *self.indexes.get(&old.index)?;
            let path = paths::index_file(shard, id, index, self.build);
            Some(IndexEntry {
                index,
                build: self.build,
                object: moved(&old.object, path),
                ..old.clone()
            })
        });
        Some(SegmentEntry {
            id,
            partition,
            indexes: indexes.collect(),
            files,
            ..old.clone()
        })
    }

    /// The definition under its new ids and its new name.
    fn renamed(&self, old: &CollectionMeta, import: &Import) -> CollectionMeta {
        let partitions = old.partitions.iter().map(|partition| PartitionMeta {
            id: self.partitions[&partition.id],
            ..partition.clone()
        });
        let indexes = old.indexes.iter().map(|index| IndexMeta {
            id: self.indexes[&index.id],
            ..index.clone()
        });
        let load = old.load.as_ref().map(|load| {
            let partitions = load.partitions.iter();
            let partitions = partitions.filter_map(|id| self.partitions.get(id).copied());
            LoadSpec {
                partitions: partitions.collect(),
                // Nodes and segments of that time.
                placed: Arc::default(),
                ..load.clone()
            }
        });
        CollectionMeta {
            id: self.collection,
            name: import.name.clone(),
            shards: import.shards.iter().map(|(channel, _)| *channel).collect(),
            partitions: partitions.collect(),
            indexes: indexes.collect(),
            load,
            created: import.now,
            updated: import.now,
            state: CollectionState::Active,
            truncated: Timestamp::ZERO,
            ..old.clone()
        }
    }
}
