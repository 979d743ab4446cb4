//! A fenced site saves what only it has, and then lets itself be seeded.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_history::{Change, Decoder, Rows};
use holdfast_meta::{
    CatalogSnapshot, CollectionMeta, Work, collection_to_bytes, database_to_bytes,
    topology::{Fork, Group, Topology},
};
use holdfast_proto::persisted::salvage::{self as pb, Summary};
use holdfast_storage::salvage::encode_summary;
use holdfast_storage::{
    archive::{
        ArchivedRecord,
        codec::{RecordFile, encode_records},
    },
    imported::is_import,
    salvage::Salvages,
};
use holdfast_types::{
    ChannelId, Code, CollectionId, Epoch, Failure, Lsn, Pk, Timestamp, shell::operand,
};
use holdfast_wal::{
    WalError,
    record::{
        EncodedRecord, EncodedRows, EncryptedRecord, ImportRecord, Record, WriteCounts, WritePart,
        rows_bytes,
    },
};

use super::{BATCH_BYTES, database_of, decode, missing_records, rows::keys_of};
use crate::Region;

/// A salvage that is being written.
pub(super) struct Saver<'r> {
    pub(super) region: &'r Region,
    pub(super) snapshot: Arc<CatalogSnapshot>,
    pub(super) summary: Summary,
    pub(super) collections: BTreeMap<CollectionId, pb::Collection>,
    /// The collections of which all rows are saved.
    pub(super) whole: BTreeSet<CollectionId>,
    /// Whether records are missing for another reason than a trimmed log.
    pub(super) has_gap: bool,
    /// The keys that the saved records update.
    pub(super) updated: BTreeMap<CollectionId, BTreeSet<Pk>>,
    /// The records of the next file, and their bytes.
    records: Vec<ArchivedRecord>,
    bytes: usize,
}

impl Region {
    /// Saves what this fenced site has after `diverged`, and stores that it is to be seeded.
    pub(crate) async fn salvage(
        &self,
        topology: &Topology,
        group: &Group,
        diverged: &Fork,
    ) -> Result<(), Failure> {
        let site = topology.site(topology.me).map_or("", |it| &it.name);
        let name = format!("{site}-{}-{}", group.name, diverged.term);
        let (id, saved) = self.saved_before(&name, diverged).await?;

        let summary = match saved {
            Some(it) if missing_records(&it) == 0 || it.has_tried_copies => it,
            _ => {
                Salvages(&self.store).delete(&id).await?;
                let saver = Saver {
                    region: self,
                    snapshot: self.catalog.snapshot(),
                    summary: Summary {
                        id,
                        group: group.name.clone(),
                        site: site.to_owned(),
                        term: diverged.term,
                        forked: group.since.0,
                        is_fork_dated: group.term == diverged.term + 1,
                        has_tried_copies: true,
                        ..Summary::default()
                    },
                    collections: BTreeMap::new(),
                    whole: BTreeSet::new(),
                    has_gap: false,
                    updated: BTreeMap::new(),
                    records: Vec::new(),
                    bytes: 0,
                };
                Box::pin(saver.save(topology, group, diverged)).await?
            }
        };
        if missing_records(&summary) > 0 {
            let id = summary.id;
            return Err(Failure::new(
                Code::Unavailable,
                format!(
                    "salvage {id} lacks records that are older than the archive, so this site stays fenced with its rows: \
                     read what you need from it with the consistency level Eventually, then run `holdfast region salvage discard {}`",
                    operand(&id)
                ),
            ));
        }
        self.begin_seeding(&group.name, group.term).await
    }

    /// The id for the salvage of this fork, and its summary if it was saved. A site that rejoins after
    /// a bootstrap can leave the same term more than once.
    async fn saved_before(
        &self,
        name: &str,
        diverged: &Fork,
    ) -> Result<(String, Option<Summary>), Failure> {
        let salvages = Salvages(&self.store);
        let ids = salvages.ids().await?;
        let mut id = name.to_owned();
        let mut count = 1;
        while ids.contains(&id) {
            let summary = decode(&salvages.get(&id, None).await?)?;
            let fork = |channel| {
                diverged
                    .positions
                    .get(&ChannelId(channel))
                    .map_or(0, |it| it.0)
            };
            if summary.logs.iter().all(|log| log.fork == fork(log.channel)) {
                return Ok((id, Some(summary)));
            }
            count += 1;
            id = format!("{name}-{count}");
        }
        Ok((id, None))
    }
}

impl Saver<'_> {
    async fn save(
        mut self,
        topology: &Topology,
        group: &Group,
        diverged: &Fork,
    ) -> Result<Summary, Failure> {
        let region = self.region;
        self.whole = Box::pin(region.restored_only_here(topology, group, diverged)).await?;
        let is_damaged = match self.save_rows(group, diverged).await {
            Err(error) if error.code == Code::Corrupt && !self.whole.is_empty() => {
                tracing::error!(%error, "the rows of a restored collection can't be salvaged");
                self.whole.clear();
                self.save_rows(group, diverged).await?;
                true
            }
            saved => saved.map(|()| false)?,
        };
        if self.summary.is_fork_dated && missing_records(&self.summary) > 0 {
            Box::pin(self.replace_missing(group, diverged)).await?;
        }
        // Count the damage as a missing record, so that this site stays fenced and keeps its files.
        if let Some(log) = self.summary.logs.first_mut().filter(|_| is_damaged) {
            log.missing += 1;
        }
        self.list_imports().await?;
        let is_redefined = self
            .list_definitions(topology, group, diverged.revision)
            .await?;
        // The new primary may never have heard of a keyring, or of its last key.
        let keys = region.store.keys();
        for (id, saved) in &mut self.collections {
            saved.has_replaced = region.catalog.id_replaced_by(*id).await?.is_some();
            let snapshots = region.catalog.collection_snapshots(Some(*id)).await?;
            saved.snapshots = snapshots.iter().map(|it| it.id).collect();
            if self.snapshot.collection(*id).is_some()
                && let Some(key) = keys.write_key_id(*id)?
                && let Some(wrapped) = keys.wrapped(key.keyring)
            {
                saved.keyring = wrapped.0.into();
            }
        }
        let mut summary = self.summary;
        summary.collections = self.collections.into_values().collect();
        summary.existing = self.snapshot.collections().map(|it| it.id.0).collect();
        let is_incomplete = missing_records(&summary) > 0;
        if !summary.collections.is_empty() || is_redefined || is_incomplete {
            Salvages(&region.store)
                .put(&summary.id, None, encode_summary(&summary))
                .await?;
            tracing::warn!(
                id = summary.id,
                rows = summary.collections.iter().map(|it| it.rows).sum::<u64>(),
                definitions = summary.definitions.len(),
                "this site has saved changes that the new primary lacks: see `holdfast region salvage list`"
            );
        }
        Ok(summary)
    }

    /// Writes the salvage's record files, replacing those of an earlier call.
    async fn save_rows(&mut self, group: &Group, diverged: &Fork) -> Result<(), Failure> {
        let region = self.region;
        self.summary.files = 0;
        self.bytes = 0;
        self.summary.logs.clear();
        self.collections.clear();
        self.records.clear();
        self.updated.clear();
        for channel in region.channels_of(group) {
            let fork = diverged
                .positions
                .get(&channel)
                .copied()
                .unwrap_or_default();
            // The owner has stopped writing when it answers this.
            let last = region.log_end(channel).await?;
            let missing = self.save_log(channel, fork, last).await?;
            self.end_file(channel).await?;
            self.summary.logs.push(pb::Log {
                channel: channel.0,
                fork: fork.0,
                last: last.0,
                missing,
            });
        }
        for id in self.whole.clone() {
            if let Some(meta) = self.snapshot.collection(id).cloned() {
                Box::pin(self.save_copy(&meta)).await?;
            }
        }
        // An update is relative to a row that the new primary may lack, so the whole row follows.
        for (id, keys) in std::mem::take(&mut self.updated) {
            if let Some(meta) = self.snapshot.collection(id).cloned() {
                Box::pin(self.save_present(&meta, Some(keys.into_iter().collect()))).await?;
            }
        }
        Ok(())
    }

    /// Starts over, with all rows of the collections whose records are missing.
    async fn replace_missing(&mut self, group: &Group, diverged: &Fork) -> Result<(), Failure> {
        let before = self.whole.clone();
        let more = self.with_missing_records().await?;
        self.whole.extend(more);
        match self.save_rows(group, diverged).await {
            Ok(()) => {
                self.summary.logs.iter_mut().for_each(|log| log.missing = 0);
                if let Some(ts) = self.went_back_to(group, diverged).await? {
                    self.summary.forked = self.summary.forked.min(ts.0);
                }
            }
            Err(error) if error.code == Code::Corrupt => {
                tracing::error!(%error, "the rows of missing records can't be salvaged either");
                self.whole = before;
                self.save_rows(group, diverged).await?;
            }
            Err(failure) => return Err(failure),
        }
        Ok(())
    }

    async fn list_imports(&mut self) -> Result<(), Failure> {
        for job in self.region.catalog.jobs().await? {
            if let Work::Import(import) = &job.work
                && self.collections.contains_key(&import.collection)
            {
                self.summary.imports.push(pb::Import {
                    job: job.id,
                    collection: import.collection.0,
                    keys: import.keys.clone(),
                    rows: import.rows_total(),
                    has_ended: job.has_ended(),
                });
            }
        }
        Ok(())
    }

    /// Saves the records after `fork` up to `last`. Returns how many of them are gone.
    async fn save_log(&mut self, channel: ChannelId, fork: Lsn, last: Lsn) -> Result<u64, Failure> {
        let mut next = fork.next();
        let mut missing = 0;
        while next <= last {
            match self.region.own_records(None, channel, next, last).await {
                Ok(payloads) => {
                    for payload in payloads {
                        missing += u64::from(!self.add(channel, payload).await?);
                        next = next.next();
                    }
                }
                Err(failure) if failure.code == Code::SnapshotTooOld => {
                    let first = match self.region.wal.tail(channel, next).await {
                        Err(WalError::Trimmed { first }) => first.clamp(next.next(), last.next()),
                        _ => {
                            self.has_gap = true;
                            last.next()
                        }
                    };
                    missing += first.0 - next.0;
                    next = first;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(missing)
    }

    /// Adds a log record to the salvage. Returns false if the record's rows are gone.
    async fn add(&mut self, channel: ChannelId, payload: Bytes) -> Result<bool, Failure> {
        let mut wanted = None;
        if let Some(record) = EncryptedRecord::parse(&payload)?
            && let Some(meta) = self.snapshot.collection(record.collection()).cloned()
            && record.shards().next().is_some()
        {
            // Save the record without decrypting it, so that a locked database does not keep this
            // site fenced. That is not possible for updates, whose rows must be read.
            let WriteCounts {
                rows,
                deletes,
                updates,
            } = record.counts();
            if !self.whole.contains(&meta.id) && !is_import(&payload) && updates == 0 {
                let entry = self.entry(&meta);
                entry.rows += rows;
                entry.deletes += deletes;
                return self.push(channel, payload).await.map(|()| true);
            }
            wanted = Some(meta.id);
        }
        let keys = self.region.store.keys();
        let record = Decoder::decode_one(keys, &payload, wanted.as_slice()).await?;
        let change = Change::of(&record);
        // The rows of a collection that was dropped afterwards are not wanted.
        let meta = self.snapshot.collection(change.collection).cloned();
        let Some(meta) = meta.filter(|_| !change.is_empty()) else {
            return Ok(true);
        };
        // Of a collection that is saved whole, only what its rows don't show is needed.
        let is_whole = self.whole.contains(&meta.id);
        if let Record::Import(import) = &record {
            return Ok(is_whole || self.add_import(channel, &meta, import).await?);
        }
        for updates in change
            .parts
            .iter()
            .filter_map(|part| part.updates)
            .filter(|_| !is_whole)
        {
            let keys = keys_of(&meta, updates)?;
            self.updated.entry(meta.id).or_default().extend(keys);
        }
        let entry = self.entry(&meta);
        let mut deletes = Vec::new();
        entry.truncates += u64::from(change.truncates);
        for part in &change.parts {
            let rows = match part.rows {
                Some(Rows::Logged(rows)) => rows.num_rows(),
                Some(Rows::Imported(_)) | None => 0,
            };
            if rows == 0 {
                entry.deletes += part.deletes.map_or(0, |keys| keys.len() as u64);
            }
            match part.deletes {
                _ if !is_whole => entry.rows += rows as u64,
                None => {}
                Some(keys) => deletes.push(WritePart {
                    shard: part.shard.index,
                    partition: part.partition,
                    rows: None,
                    deletes: Some(keys.clone()),
                    updates: None,
                }),
            }
        }
        if !is_whole {
            self.push(channel, payload).await?;
        } else if !deletes.is_empty() {
            let record = EncodedRecord::write(meta.id, None, &deletes);
            self.push_new(channel, &meta, record, change.ts).await?;
        }
        Ok(true)
    }

    /// Saves an import as writes, because its files will be collected.
    async fn add_import(
        &mut self,
        channel: ChannelId,
        meta: &CollectionMeta,
        import: &ImportRecord,
    ) -> Result<bool, Failure> {
        let store = &self.region.store;
        let pool = self.region.proxy.pool();
        for part in &import.parts {
            let batches =
                match holdfast_history::imported_rows(store, pool, &part.segments, meta).await {
                    Err(failure) if failure.code == Code::Corrupt => return Ok(false),
                    batches => batches?,
                };
            for batch in batches {
                let count = batch.num_rows();
                let pieces = rows_bytes(&batch) as usize / BATCH_BYTES + 1;
                let step = count.div_ceil(pieces).max(1);
                for at in (0..count).step_by(step) {
                    let rows = EncodedRows::encode(batch.slice(at, step.min(count - at)));
                    let write = WritePart {
                        shard: part.shard,
                        partition: part.partition,
                        rows: Some(rows.map_err(|it| Failure::internal(it.to_string()))?),
                        deletes: None,
                        updates: None,
                    };
                    let record = EncodedRecord::write(meta.id, import.request, &[write]);
                    self.push_new(channel, meta, record, import.ts).await?;
                }
                self.entry(meta).rows += count as u64;
            }
        }
        Ok(true)
    }

    pub(super) fn entry(&mut self, meta: &CollectionMeta) -> &mut pb::Collection {
        self.collections
            .entry(meta.id)
            .or_insert_with(|| pb::Collection {
                database: database_of(&self.snapshot, meta),
                definition: collection_to_bytes(meta),
                database_definition: self
                    .snapshot
                    .database_by_id(meta.database)
                    .map(|it| database_to_bytes(it))
                    .unwrap_or_default(),
                ..pb::Collection::default()
            })
    }

    /// Saves a record that no log has, encrypted like those of its collection.
    pub(super) async fn push_new(
        &mut self,
        channel: ChannelId,
        meta: &CollectionMeta,
        record: EncodedRecord,
        ts: Timestamp,
    ) -> Result<(), Failure> {
        let key = self.region.store.keys().write_key(meta.database).await?;
        let record = record.encrypted(key.as_ref(), meta.next_field_id);
        self.push(channel, record.with_timestamp(ts)).await
    }

    async fn push(&mut self, channel: ChannelId, payload: Bytes) -> Result<(), Failure> {
        self.bytes += payload.len();
        self.records.push(ArchivedRecord {
            lsn: Lsn(self.records.len() as u64 + 1),
            epoch: Epoch(0),
            payload,
        });
        if self.bytes >= BATCH_BYTES {
            self.end_file(channel).await
        } else {
            Ok(())
        }
    }

    pub(super) async fn end_file(&mut self, channel: ChannelId) -> Result<(), Failure> {
        if self.records.is_empty() {
            return Ok(());
        }
        let bytes = encode_records(&RecordFile {
            channel,
            server: None,
            timeline: 0,
            records: std::mem::take(&mut self.records),
        });
        let id = &self.summary.id;
        let file = Some(self.summary.files);
        Salvages(&self.region.store).put(id, file, bytes).await?;
        self.summary.files += 1;
        self.bytes = 0;
        Ok(())
    }
}

impl Region {
    /// Records of a channel from `first` on: at least one, and none after `last`. See
    /// [`Self::records_of`] for `only`.
    pub(crate) async fn own_records(
        &self,
        only: Option<&[CollectionId]>,
        channel: ChannelId,
        first: Lsn,
        last: Lsn,
    ) -> Result<Vec<Bytes>, Failure> {
        let (topology, _) = self.fence.stored().await?;
        if !self
            .channels_of(topology.group_of(channel))
            .contains(&channel)
        {
            return Err(Failure::invalid(format!("there is no channel {channel}")));
        }
        let mut records = self.records_of(only, channel, first).await?;
        let mut payloads = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = records.next().await {
            let entry = match entry {
                // Return what was read. The next call reports the error.
                Err(_) if !payloads.is_empty() => break,
                entry => entry?,
            };
            bytes += entry.payload.len();
            payloads.push(entry.payload);
            if entry.lsn >= last || bytes >= BATCH_BYTES {
                break;
            }
        }
        Ok(payloads)
    }
}
