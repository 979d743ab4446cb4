//! Undoes one delete: restores its rows as they were just before it, and changes nothing else.
//!
//! The log shows which keys the delete named, and which of them were written or deleted since.
//! Changed keys are skipped, even if they change during the undo, because each write is conditional
//! on its keys being unchanged. A second run therefore writes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arrow_array::RecordBatch;
use holdfast_backup::{ExportedCollection, Progress};
use holdfast_jobs::Claim;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::{BackupReport, RestoredRows, UndoDelete};
use holdfast_runtime::CpuPool;
use holdfast_segment::{QuerySpec, Rows};
use holdfast_types::{
    ChannelId, Code, Failure, Namespace, PartitionId, Pk, Timestamp, columns, counted,
    namespace::name_of_key,
};

use super::{FieldMap, PAGE_ROWS, Throttle, bytes_of, encode, keys_of, partition_left_out};
use crate::{backups::Backups, window::DeletedKeys};

/// Maximum number of states that are read. There is more than one only if rows were written between
/// the requests of the delete, and then deleted by it.
const MOMENTS_MAX: usize = 64;
/// Maximum number of namespaces that a note names.
const NAMES_MAX: usize = 10;
/// How often a write is tried while clients write the same keys.
const CONFLICTS_MAX: u32 = 32;

/// An undo in progress.
struct Undo<'u> {
    backups: &'u Backups,
    today: Arc<CollectionMeta>,
    namespace: Option<Namespace>,
    deleted: BTreeMap<ChannelId, DeletedKeys>,
    is_dry_run: bool,
    throttle: Throttle<'u>,
    /// A separate pool, so that searches are not slowed down.
    pool: Arc<CpuPool>,
    counts: RestoredRows,
    /// The size of the rows that a dry run would have written.
    bytes: u64,
    notes: BTreeSet<String>,
    left_out: BTreeSet<String>,
}

impl Backups {
    pub(crate) async fn undo_delete(
        &self,
        task: &UndoDelete,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let name = CollectionName {
            database: task.database.clone(),
            collection: task.collection.clone(),
        };
        let today = self.resolve(&name)?;
        let namespace = self.namespace_in(&today, task.namespace.as_deref()).await?;
        let id = task.delete_id()?;
        if today.created > id.first {
            return Err(Failure::invalid(format!(
                "collection {} was created or restored after this delete: restore the rows with --filter and --at",
                today.name
            )));
        }
        progress.enter("reading the history");
        let mut deleted = BTreeMap::new();
        let mut moments: BTreeMap<Timestamp, Vec<(u32, Vec<Pk>)>> = BTreeMap::new();
        let channels: BTreeSet<ChannelId> = today.shards.iter().copied().collect();
        for channel in channels {
            let keys = Box::pin(self.window.keys_of_delete(&today, channel, id)).await?;
            for ((moment, shard), mut keys) in keys.grouped(&today) {
                keys.retain(|key| namespace.as_ref().is_none_or(|it| it.contains(key)));
                if !keys.is_empty() {
                    moments.entry(moment).or_default().push((shard, keys));
                }
            }
            deleted.insert(channel, keys);
        }
        if moments.is_empty() {
            let within = namespace.map_or("", |_| " in this namespace");
            return Err(Failure::invalid(format!(
                "collection {} has no delete {id}{within}: `holdfast history COLLECTION` shows its deletes",
                today.name
            )));
        }
        if moments.len() > MOMENTS_MAX {
            return Err(Failure::invalid(format!(
                "{id} stands for more than {MOMENTS_MAX} deletes with writes of the same keys between them: restore the rows with --filter and --at"
            )));
        }
        let keys = moments.values().flatten().flat_map(|(_, keys)| keys);
        let notes = BTreeSet::from_iter(self.about_namespaces(&today, keys));
        let mut undo = Undo {
            backups: self,
            today,
            namespace,
            deleted,
            is_dry_run: task.is_dry_run,
            throttle: Throttle {
                claim,
                bytes_per_second: task.bytes_per_second,
            },
            pool: CpuPool::new(1).map_err(|e| Failure::internal(e.to_string()))?,
            counts: RestoredRows::default(),
            bytes: 0,
            notes,
            left_out: BTreeSet::new(),
        };
        progress.enter("restoring rows");
        for (moment, shards) in moments {
            let restored = Box::pin(undo.restore_moment(&name, moment, shards)).await;
            restored.map_err(|failure| match undo.counts.deleted {
                rows if rows == 0 || undo.is_dry_run => failure,
                rows => failure.within(format_args!(
                    "after restoring {} (run it again for the others)",
                    counted(rows, "row")
                )),
            })?;
        }
        if undo.is_dry_run {
            let space = self.reserve_space_for_rows(undo.bytes).await;
            undo.notes.extend(space.err().map(|it| it.message));
        }
        Ok(BackupReport {
            rows: Some(undo.counts),
            notes: undo.notes.into_iter().collect(),
            damage: undo.left_out.into_iter().collect(),
            ..BackupReport::default()
        })
    }

    /// Warns if these keys belong to several namespaces, whose deletes share a line of the history.
    fn about_namespaces<'k>(
        &self,
        meta: &CollectionMeta,
        keys: impl Iterator<Item = &'k Pk>,
    ) -> Option<String> {
        if !meta.schema.has_namespaces() {
            return None;
        }
        let names = BTreeSet::from_iter(keys.filter_map(|key| match key {
            Pk::Str(stored) => name_of_key(stored),
            Pk::Int(_) => None,
        }));
        if names.len() < 2 {
            return None;
        }
        // The report of a job is stored without encryption.
        let snapshot = self.catalog.snapshot();
        let first = if snapshot.keyrings().of(meta.database).is_some() {
            String::new()
        } else {
            let first = Vec::from_iter(names.iter().take(NAMES_MAX));
            format!(", such as {first:?}")
        };
        Some(format!(
            "this undoes deletes in {} namespaces{first}; --namespace limits it to one",
            names.len()
        ))
    }
}

impl Undo<'_> {
    async fn restore_moment(
        &mut self,
        name: &CollectionName,
        at: Timestamp,
        shards: Vec<(u32, Vec<Pk>)>,
    ) -> Result<(), Failure> {
        let (past, _) = self
            .backups
            .window
            .collection_at(name, at, &*self.backups.scrub)
            .await?;
        let then = past.only()?;
        if then.meta.id != self.today.id {
            let problem = "another collection got the name meanwhile: try again";
            return Err(Failure::new(Code::Conflict, problem));
        }
        if self.is_dry_run {
            return self.restore_shards(then, &shards).await;
        }
        let backups = self.backups;
        if backups.store.is_local() {
            // A dry run finds out how much there is to write.
            let counts = self.counts;
            self.is_dry_run = true;
            let measured = Box::pin(self.restore_shards(then, &shards)).await;
            self.is_dry_run = false;
            self.counts = counts;
            measured?;
        }
        let bytes = std::mem::take(&mut self.bytes);
        let _space = backups.reserve_space_for_rows(bytes).await?;
        Box::pin(self.restore_shards(then, &shards)).await
    }

    async fn restore_shards(
        &mut self,
        then: &ExportedCollection,
        shards: &[(u32, Vec<Pk>)],
    ) -> Result<(), Failure> {
        // The segments of a partition key may be mixed.
        let partitions: Vec<Option<PartitionId>> = match then.meta.schema.partition_key() {
            Some(_) => vec![None],
            None => then.meta.partitions.iter().map(|it| Some(it.id)).collect(),
        };
        for (shard, keys) in shards {
            for partition in &partitions {
                self.restore_keys(then, *shard, *partition, keys).await?;
            }
        }
        Ok(())
    }

    /// Restores the rows that `keys` had in one shard and partition. `keys` must be sorted.
    async fn restore_keys(
        &mut self,
        then: &ExportedCollection,
        shard: u32,
        partition: Option<PartitionId>,
        mut keys: &[Pk],
    ) -> Result<(), Failure> {
        let backups = self.backups;
        let today = Arc::clone(&self.today);
        let fields = FieldMap::new(&then.meta, &today)?;
        self.notes.extend(fields.notes());
        let was = partition.and_then(|id| then.meta.partition_by_id(id));
        let is = was
            .and_then(|was| today.partition(&was.name))
            .map(|is| is.id);
        let expired = today.expired(|age| backups.clock.unix_ms_ago(age));
        let segments = backups
            .open_rows(then, shard, partition, self.namespace.as_ref(), &self.pool)
            .await?;
        while !keys.is_empty() && !segments.is_empty() {
            let asked = &keys[..keys.len().min(PAGE_ROWS)];
            let spec = QuerySpec {
                filter: None,
                keys: Some(asked.iter().cloned().collect()),
                fields: fields.read_then(),
                limit: Some(PAGE_ROWS),
                after: None,
                // An export has only the rows of its moment.
                at: self.deleted_on(shard).read_until,
                ttl_before: expired.filter(|_| fields.had_expiry(&today)),
                one_per_namespace: false,
            };
            let rows = backups
                .read_page(spec, &then.meta, &segments, &self.pool)
                .await?;
            let read = match rows.last_key()?.filter(|_| rows.is_cut) {
                Some(last) => asked.partition_point(|key| *key <= last),
                None => asked.len(),
            };
            keys = &keys[read..];
            match (was, is) {
                _ if rows.is_empty() => {}
                (Some(was), None) => {
                    self.left_out.insert(partition_left_out(&was.name));
                }
                _ => self.write(shard, is, &then.meta, &rows).await?,
            }
        }
        Ok(())
    }

    /// Writes those of the rows whose keys nobody has changed since the delete.
    async fn write(
        &mut self,
        shard: u32,
        partition: Option<PartitionId>,
        then: &CollectionMeta,
        rows: &Rows,
    ) -> Result<(), Failure> {
        let backups = self.backups;
        let keys = keys_of(rows)?;
        let mut conflicts = 0;
        let restored = loop {
            let deleted = self.deleted_on(shard);
            let since = deleted.read_until;
            let wanted: Vec<_> = (0..keys.len())
                .filter(|row| deleted.is_last(&keys.get(*row)))
                .map(|row| (row, None))
                .collect();
            let count = wanted.len();
            if count == 0 {
                break count;
            }
            let today = Arc::clone(&self.today);
            let fields = FieldMap::new(then, &today)?;
            self.notes.extend(fields.notes());
            let meta = Arc::clone(&today);
            let old = rows.batch.clone();
            let encoding = self.pool.run(move || {
                let none = RecordBatch::new_empty(columns::row_schema(&meta.schema));
                encode(&meta, partition, &fields.convert(&old, &none, &wanted)?)
            });
            let encoded = encoding.await??;
            if self.is_dry_run {
                self.bytes += bytes_of(&encoded);
                break count;
            }
            match backups
                .write_rows(&today, shard, encoded, Some(since), self.throttle)
                .await
            {
                Ok(()) => break count,
                Err(failure) if failure.code == Code::Conflict && conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                    Box::pin(backups.window.catch_up(&today, self.deleted_on(shard))).await?;
                    // The owner also refuses rows that lack a field which was added meanwhile. Other
                    // conflicts pass without the metadata store.
                    if let Ok(Some(meta)) = backups.catalog.latest(today.id).await {
                        self.today = meta;
                    }
                }
                Err(failure) => return Err(failure),
            }
        };
        self.counts.deleted += restored as u64;
        self.counts.changed += (keys.len() - restored) as u64;
        Ok(())
    }

    fn deleted_on(&mut self, shard: u32) -> &mut DeletedKeys {
        let found = self.deleted.get_mut(&self.today.shards[shard as usize]);
        found.expect("every channel was read")
    }
}
