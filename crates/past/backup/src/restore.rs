//! Creates a collection, not yet visible to clients, from a backup or from an exported state.
//!
//! Segments and indexes keep their bytes and get new ids, so nothing is rebuilt. Files that are in
//! the store already stay where they are, and the collection is a **branch**. Others are copied and
//! verified. Nothing of the new collection is visible before the catalog publishes it.
//!
//! Files are shared only within a keyring. Others are copied under the key of their new database.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    Catalog, CollectionMeta, CollectionState, IndexMeta, LoadSpec, PartitionMeta, SegmentIndex,
    band_above_keys,
};
use holdfast_storage::{
    IndexEntry, Manifest, Manifests, NextManifest, ObjectInfo, ObjectPath, SegmentEntry, Store,
    Uncommitted,
};
use holdfast_types::{
    ChannelId, CollectionId, Failure, IndexId, Lsn, Namespace, NewFeature, PartitionId, SegmentId,
    ShardId, Timestamp, shell::operand,
};

use crate::{
    BackedUpCollection, BackedUpState, Backup, ExportedCollection, Location, Progress,
    Reencryption, create::COPIES, location::REQUESTS,
};

/// Where collections are restored to.
#[derive(Clone)]
pub struct RestoreTarget {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The manifest store, backed by the object store that receives the restored objects.
    pub manifests: Arc<Manifests>,
}

/// The name, database and channels that a restored collection gets.
#[derive(Clone, Debug)]
pub struct Placement {
    /// The name of the target database. An encrypted one must already exist.
    pub database: String,
    /// The name of the restored collection.
    pub name: String,
    /// The channel of each shard, with the position of its last record.
    pub shards: Vec<(ChannelId, Lsn)>,
    /// The present time.
    pub now: Timestamp,
}

/// The segments of a collection in a backup that a restore needs.
pub struct BackedUpPart<'b> {
    backup: &'b Backup,
    meta: &'b CollectionMeta,
    manifests: Vec<Option<Manifest>>,
}

impl BackedUpPart<'_> {
    /// The manifest of each shard that has one of the segments.
    #[must_use]
    pub fn manifests(&self) -> Vec<&Manifest> {
        self.manifests.iter().flatten().collect()
    }

    /// The objects of the segments.
    pub fn objects(&self) -> impl Iterator<Item = &ObjectInfo> {
        self.manifests.iter().flatten().flat_map(Manifest::objects)
    }
}

/// A collection at one timestamp, from which a new one is created.
#[derive(Clone, Copy)]
struct Source<'s> {
    meta: &'s CollectionMeta,
    manifests: &'s [Option<Manifest>],
    ts: Timestamp,
    /// All generated keys are below this, if it is known.
    next_id: Option<i64>,
    files: Files<'s>,
}

/// How the new collection gets its files.
#[derive(Clone, Copy)]
enum Files<'s> {
    Shared,
    Copied(&'s Location, &'s Progress),
}

/// The new ids of a restored collection and its parts.
struct NewIds {
    collection: CollectionId,
    partitions: HashMap<PartitionId, PartitionId>,
    indexes: HashMap<IndexId, IndexId>,
    /// The build id in the names of all index files. Unique in the cluster.
    build: u64,
}

/// An object to copy: as the backup names it, and under its new name.
struct Copy {
    from: ObjectInfo,
    to: ObjectInfo,
}

impl Location {
    /// Tells `progress` how much [`Self::restore`] will copy for all these collections.
    pub fn announce_restore<'b>(
        &self,
        backup: &Backup,
        collections: impl IntoIterator<Item = &'b BackedUpCollection>,
        progress: &Progress,
    ) {
        // The files of a backup in the server's own store are shared, not copied.
        if self.is_own() {
            return;
        }
        let (mut objects, mut bytes) = (0_u64, 0_u64);
        for collection in collections {
            objects = objects.saturating_add(collection.objects);
            bytes = bytes.saturating_add(collection.bytes);
            // Manifests are written anew.
            for manifest in collection.manifests.iter().flatten() {
                objects = objects.saturating_sub(1);
                bytes = bytes.saturating_sub(manifest.size);
            }
            for model in backup.models_of(&collection.meta).filter(|it| it.size > 0) {
                objects = objects.saturating_add(1);
                bytes = bytes.saturating_add(model.size);
            }
        }
        progress.announce(objects, bytes);
    }

    /// Restores a collection. Returns its definition, to be published. From the server's own store
    /// it becomes a branch.
    ///
    /// # Errors
    /// `Corrupt` if the backup is damaged; or a store is unreachable. Then what was copied is
    /// removed.
    pub async fn restore(
        &self,
        backup: &Backup,
        collection: &BackedUpCollection,
        target: &RestoreTarget,
        placement: &Placement,
        progress: &Progress,
    ) -> Result<CollectionMeta, Failure> {
        let part = self
            .part(backup, collection, None, target.manifests.store())
            .await
            .map_err(|failure| restoring(&collection.meta, failure))?;
        self.restore_models(backup, &collection.meta, target.manifests.store(), progress)
            .await
            .map_err(|failure| restoring(&collection.meta, failure))?;
        self.restore_part(&part, target, placement, progress).await
    }

    /// Selects all segments of a collection, or, without their indexes, those that may have rows of
    /// `namespace`. `store` gets their keys.
    ///
    /// # Errors
    /// `Corrupt` if a manifest is damaged; `Locked`; or the location is unreachable.
    pub async fn part<'b>(
        &self,
        backup: &'b Backup,
        collection: &'b BackedUpCollection,
        namespace: Option<&Namespace>,
        store: &Store,
    ) -> Result<BackedUpPart<'b>, Failure> {
        let manifests = self.manifests(collection).await.into_iter();
        let mut manifests: Vec<_> = manifests.collect::<Result<_, _>>()?;
        backup.unwrap_keys(&manifests, store.keys()).await?;
        if let Some(namespace) = namespace {
            for slot in &mut manifests {
                let Some(manifest) = slot else { continue };
                for mut segment in std::mem::take(&mut manifest.segments) {
                    segment.indexes.clear();
                    let bounds = store.bounds(&segment).await?.into_owned();
                    if namespace.overlaps(&bounds.pk_min, &bounds.pk_max) {
                        manifest.segments.push(segment);
                    }
                }
                slot.take_if(|it| it.segments.is_empty());
            }
        }
        Ok(BackedUpPart {
            backup,
            meta: &collection.meta,
            manifests,
        })
    }

    /// Like [`Self::restore`], with only the segments of `part`.
    ///
    /// # Errors
    /// As [`Self::restore`].
    pub async fn restore_part(
        &self,
        part: &BackedUpPart<'_>,
        target: &RestoreTarget,
        placement: &Placement,
        progress: &Progress,
    ) -> Result<CollectionMeta, Failure> {
        let source = Source {
            meta: part.meta,
            manifests: &part.manifests,
            ts: part.backup.ts,
            next_id: part.backup.next_id,
            files: if self.kept_in.is_some() {
                Files::Shared
            } else {
                Files::Copied(self, progress)
            },
        };
        target
            .restore(source, placement)
            .await
            .map_err(|failure| restoring(part.meta, failure))
    }

    async fn restore_objects(
        &self,
        copies: Vec<Copy>,
        store: &Store,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let bytes = copies.iter().map(|copy| copy.from.size).sum();
        progress.expect(copies.len() as u64, bytes);
        progress.enter("copying");
        let copies = copies.into_iter();
        let copies: Vec<_> = copies
            .map(|copy| self.restore_object(copy, store, progress))
            .collect();
        let copies = stream::iter(copies).buffer_unordered(COPIES);
        copies.try_collect().await
    }

    async fn restore_object(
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

impl RestoreTarget {
    /// Makes a branch of a collection of `state`, whose objects must be kept until this returns.
    /// Returns its definition, to be published.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn branch(
        &self,
        state: &BackedUpState,
        collection: &ExportedCollection,
        placement: &Placement,
    ) -> Result<CollectionMeta, Failure> {
        let source = Source {
            meta: &collection.meta,
            manifests: &collection.manifests,
            ts: state.ts,
            next_id: Some(state.next_id),
            files: Files::Shared,
        };
        self.restore(source, placement).await
    }

    async fn restore(
        &self,
        source: Source<'_>,
        placement: &Placement,
    ) -> Result<CollectionMeta, Failure> {
        let meta = source.meta;
        let mut manifests = source.manifests.iter().flatten();
        if manifests.any(|manifest| manifest.has_updates()) {
            let level = self.catalog.snapshot().format_level();
            level.check(NewFeature::Updates)?;
        }
        // A generated key that already exists in the collection would overwrite its row.
        let generates_keys = meta.moment.is_none() && meta.schema.fields.iter().any(|f| f.auto_id);
        let floor = if generates_keys {
            band_above_keys(meta.id, source.next_id)
        } else {
            0
        };
        let (channel, _) = placement.shards.first().copied().unwrap_or_default();
        let id = self.catalog.begin_restore(channel, floor).await?;
        let restored = self.restore_as(id, source, placement).await;
        if restored.is_err()
            && let Err(error) = self.give_up(id).await
        {
            tracing::warn!(collection = %id, %error, "the data of a failed restore could not be removed yet; the next restore, or the next coordinator, tries again");
        }
        restored
    }

    async fn restore_as(
        &self,
        id: CollectionId,
        source: Source<'_>,
        placement: &Placement,
    ) -> Result<CollectionMeta, Failure> {
        let meta = source.meta;
        if placement.shards.len() != meta.shards.len() {
            let got = placement.shards.len();
            let wanted = meta.shards.len();
            return Err(Failure::internal(format!(
                "{got} channels for {wanted} shards"
            )));
        }
        let ids = NewIds::allocate(&self.catalog, id, meta).await?;
        let mut shards = Vec::new();
        for (manifest, (_, lsn)) in source.manifests.iter().zip(&placement.shards) {
            let Some(manifest) = manifest else {
                continue;
            };
            let empty = NextManifest {
                covers_lsn: *lsn,
                covers_ts: source.ts,
                complete_from: source.ts,
                ..NextManifest::empty(placement.now)
            };
            shards.push(self.restore_shard(manifest, empty, source, &ids, &placement.database));
        }
        let at_once = match source.files {
            Files::Shared => REQUESTS,
            Files::Copied(..) => 1,
        };
        let shards = stream::iter(shards).buffer_unordered(at_once);
        shards.try_collect::<()>().await?;
        // A hidden branch only answers reads, and can be made again.
        if meta.moment.is_none() {
            self.catalog.wait_for_standby(id).await?;
        }
        Ok(ids.renamed(meta, placement))
    }

    /// Restores the segments of `manifest`, and commits them in `first`, the new shard's first
    /// manifest.
    async fn restore_shard(
        &self,
        manifest: &Manifest,
        mut first: NextManifest,
        source: Source<'_>,
        ids: &NewIds,
        database: &str,
    ) -> Result<(), Failure> {
        let shard = ShardId {
            collection: ids.collection,
            ..manifest.shard
        };
        let count = u32::try_from(manifest.segments.len())
            .map_err(|_| Failure::invalid("the collection has too many segments"))?;
        let first_id = self.catalog.allocate_ids(count).await?;
        for (segment, id) in manifest.segments.iter().zip(first_id..) {
            let renumbered = ids.segment(segment, SegmentId(id), first.covers_lsn);
            first.segments.extend(renumbered);
        }
        // A hidden branch shows the past of its own collection.
        let reencrypted = match source.meta.moment {
            Some(_) => HashSet::new(),
            None => {
                Box::pin(self.reencrypt(shard, &mut first.segments, source.files, database)).await?
            }
        };
        match source.files {
            Files::Shared => self.manifests.commit_branch(shard, first).await?,
            Files::Copied(location, progress) => {
                let segments = first
                    .segments
                    .iter_mut()
                    .filter(|s| !reencrypted.contains(&s.id));
                let copies = segments.flat_map(|s| rename_files(shard, s)).collect();
                let store = self.manifests.store();
                location.restore_objects(copies, store, progress).await?;
                self.manifests.commit(shard, None, first).await?
            }
        };
        Ok(())
    }

    /// Copies the segments whose files lack the key of `database`, and returns their ids.
    async fn reencrypt(
        &self,
        shard: ShardId,
        segments: &mut [SegmentEntry],
        files: Files<'_>,
        database: &str,
    ) -> Result<HashSet<SegmentId>, Failure> {
        let store = self.manifests.store();
        let wanted = match self.catalog.snapshot().database(database) {
            Ok(found) => store.keys().write_key_id(found.id)?,
            Err(_) => None,
        };
        let fits = |object: &ObjectInfo| match files {
            Files::Shared => object.key().map(|it| it.keyring) == wanted.map(|it| it.keyring),
            Files::Copied(..) => object.key() == wanted,
        };
        let others: Vec<_> = segments
            .iter_mut()
            .filter(|it| !it.objects().all(fits))
            .collect();
        let ids: HashSet<_> = others.iter().map(|it| it.id).collect();
        if others.is_empty() {
            return Ok(ids);
        }
        let wanted = wanted.ok_or_else(|| Failure::invalid(format!(
"its rows are encrypted, and database {database} is not: choose another database, or run `holdfast encryption encrypt {}` first", operand(database))))?;
        // Whoever copies from a location has reserved the space for all its files.
        let bytes = match files {
            Files::Shared => others
                .iter()
                .flat_map(|it| it.objects())
                .map(|it| it.size)
                .sum(),
            Files::Copied(..) => 0,
        };
        let reserved = store.reserve_space(bytes).await;
        let _space = reserved.map_err(|f| f.within("the encrypted copy does not fit"))?;
        let key = store.keys().key(wanted).await?;
        let unlimited = Progress::new(None);
        let attempt = Uncommitted::new(store);
        let (from, progress) = match files {
            Files::Shared => (None, &unlimited),
            Files::Copied(location, progress) => (Some(location), progress),
        };
        let reencryption = Reencryption {
            store,
            from,
            key: &key,
            progress,
            attempt: &attempt,
        };
        let mut copies = Vec::new();
        for segment in others {
            segment
                .objects()
                .for_each(|object| progress.expect(1, object.size));
            copies.push(reencryption.copy(shard, segment));
        }
        progress.enter("copying");
        stream::iter(copies)
            .buffer_unordered(COPIES)
            .try_collect::<()>()
            .await?;
        attempt.keep();
        Ok(ids)
    }

    /// Removes the data of a collection, unless it was published. After this it can't be published.
    /// Returns whether the data was removed.
    ///
    /// # Errors
    /// The removal may be incomplete; call this again.
    pub async fn give_up(&self, id: CollectionId) -> Result<bool, Failure> {
        // Stop the restore first: a cancelled transaction, or another coordinator, could still
        // publish the collection.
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
        // The id of a text index is derived from its field's id, which does not change.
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

    /// Returns a segment's entry with new ids but the same objects, for a log that ends at
    /// `covered`. Returns `None` if its partition was dropped.
    fn segment(&self, old: &SegmentEntry, id: SegmentId, covered: Lsn) -> Option<SegmentEntry> {
        let indexes = old.indexes.iter().filter_map(|old| {
            Some(IndexEntry {
                index: *self.indexes.get(&old.index)?,
                build: self.build,
                ..old.clone()
            })
        });
        let renumbered = |(id, rows): &(PartitionId, u64)| Some((*self.partitions.get(id)?, *rows));
        let mixed = old.mixed.iter().map(renumbered).collect::<Option<_>>()?;
        let entry = SegmentEntry {
            id,
            partition: *self.partitions.get(&old.partition)?,
            indexes: indexes.collect(),
            deletes_lsn: covered,
            // If an export has a retired segment, rows of it were live at its moment.
            retired_at: None,
            ..old.clone()
        };
        Some(entry.in_partitions(mixed))
    }

    /// The definition under its new ids and its new name.
    fn renamed(&self, old: &CollectionMeta, placement: &Placement) -> CollectionMeta {
        // Partitions keep their creation times, which `CollectionMeta::is_restored` relies on.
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
                // The old placement names nodes and segments from the time of the backup.
                placed: Arc::default(),
                ..load.clone()
            }
        });
        CollectionMeta {
            id: self.collection,
            name: placement.name.clone(),
            shards: placement
                .shards
                .iter()
                .map(|(channel, _)| *channel)
                .collect(),
            partitions: partitions.collect(),
            indexes: indexes.collect(),
            load,
            created: placement.now,
            updated: placement.now,
            redefined: placement.now,
            state: CollectionState::Active,
            truncated: Timestamp::ZERO,
            // A copy has none of the grants of its source.
            assigned_id: None,
            ..old.clone()
        }
    }
}

fn restoring(meta: &CollectionMeta, failure: Failure) -> Failure {
    failure.within(format_args!("restoring collection {}", meta.name))
}

/// Names the objects of a segment after its ids, and returns what has to be copied for that.
fn rename_files(shard: ShardId, segment: &mut SegmentEntry) -> Vec<Copy> {
    let rename = |(object, path): (&mut ObjectInfo, ObjectPath)| {
        let from = object.clone();
        object.path = path;
        let to = object.clone();
        Copy { from, to }
    };
    segment.copy_names(shard).into_iter().map(rename).collect()
}
