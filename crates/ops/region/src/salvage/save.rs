//! A fenced site saves what only it has, and then lets itself be seeded.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{
    CatalogSnapshot, CollectionMeta, collection_to_bytes, keys,
    topology::{Fork, Group, Topology, group_of_key},
};
use holdfast_proto::persisted::salvage::{self as pb, Summary};
use holdfast_storage::{
    archive::{
        ArchivedRecord,
        codec::{RecordFile, encode_records},
    },
    salvage::Salvages,
};
use holdfast_types::{ChannelId, Code, CollectionId, Epoch, Failure, Lsn};
use holdfast_wal::{
    WalError,
    record::{EncodedRecord, EncodedRows, ImportRecord, Record, WritePart, rows_bytes},
};

use super::{BATCH_BYTES, database_of, decode, encode};
use crate::{Region, terms::transitions::UNKNOWN_REVISION};

/// What keys begin with, and what their definitions are called.
const KINDS: [(&str, &str); 7] = [
    (keys::DATABASES, "database"),
    (keys::SCHEDULES, "schedule"),
    (keys::FILE_RESOURCES, "file resource"),
    (keys::IMPORTS, "import"),
    ("access/user/", "user"),
    ("access/role/", "role"),
    ("access/privilege-group/", "privilege group"),
];

/// A salvage that is being written.
struct Saver<'r> {
    region: &'r Region,
    snapshot: Arc<CatalogSnapshot>,
    summary: Summary,
    collections: BTreeMap<CollectionId, pb::Collection>,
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
        let id = format!("{site}-{}-{}", group.name, diverged.term);
        let salvages = Salvages(&self.store);
        let summary = match salvages.ids().await?.contains(&id) {
            true => decode(&salvages.get(&id, None).await?)?,
            false => {
                let saver = Saver {
                    region: self,
                    snapshot: self.catalog.snapshot(),
                    summary: Summary {
                        id,
                        group: group.name.clone(),
                        site: site.to_owned(),
                        term: diverged.term,
                        forked: group.since.0,
                        ..Summary::default()
                    },
                    collections: BTreeMap::new(),
                    records: Vec::new(),
                    bytes: 0,
                };
                Box::pin(saver.save(topology, group, diverged)).await?
            }
        };
        if summary.logs.iter().any(|log| log.missing > 0) {
            let id = summary.id;
            return Err(Failure::new(
                Code::Unavailable,
                format!(
                    "salvage {id} lacks records that are older than the archive, so this site stays fenced with its rows: \
                     read what you need from it with the consistency level Eventually, then run holdfast region salvage discard {id}"
                ),
            ));
        }
        self.begin_seeding(&group.name, group.term).await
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
        let is_redefined = self
            .list_definitions(topology, group, diverged.revision)
            .await?;
        let mut summary = self.summary;
        summary.collections = self.collections.into_values().collect();
        summary.existing = self.snapshot.collections().map(|it| it.id.0).collect();
        let is_incomplete = summary.logs.iter().any(|log| log.missing > 0);
        if !summary.collections.is_empty() || is_redefined || is_incomplete {
            Salvages(&region.store)
                .put(&summary.id, None, encode(&summary))
                .await?;
            tracing::warn!(
                id = summary.id,
                rows = summary.collections.iter().map(|it| it.rows).sum::<u64>(),
                definitions = summary.definitions.len(),
                "this site has saved changes that the new primary lacks: see holdfast region salvage list"
            );
        }
        Ok(summary)
    }

    /// Saves the records after `fork` up to `last`. Returns how many of them are gone.
    async fn save_log(&mut self, channel: ChannelId, fork: Lsn, last: Lsn) -> Result<u64, Failure> {
        let (mut next, mut missing) = (fork.next(), 0);
        while next <= last {
            match self.region.own_records(channel, next, last).await {
                Ok(payloads) => {
                    for payload in payloads {
                        missing += u64::from(!self.add(channel, payload).await?);
                        next = next.next();
                    }
                }
                Err(failure) if failure.code == Code::SnapshotTooOld => {
                    let first = match self.region.wal.tail(channel, next).await {
                        Err(WalError::Trimmed { first }) => first.clamp(next.next(), last.next()),
                        _ => last.next(),
                    };
                    missing += first.0 - next.0;
                    next = first;
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(missing)
    }

    /// False if the rows of the record are gone.
    async fn add(&mut self, channel: ChannelId, payload: Bytes) -> Result<bool, Failure> {
        let record = Record::decode(payload.clone())?;
        let id = match &record {
            Record::Write(write) => write.collection,
            Record::Import(import) => import.collection,
            Record::Truncate { collection, .. } => *collection,
        };
        let ends_segments = matches!(&record, Record::Write(write)
            if write.parts.iter().all(|it| it.rows.is_none() && it.deletes.is_none()));
        // The rows of a collection that was dropped afterwards are not wanted.
        let Some(meta) = self
            .snapshot
            .collection(id)
            .cloned()
            .filter(|_| !ends_segments)
        else {
            return Ok(true);
        };
        match record {
            Record::Import(import) => return self.add_import(channel, &meta, &import).await,
            Record::Truncate { .. } => self.entry(&meta).truncates += 1,
            Record::Write(write) => {
                let entry = self.entry(&meta);
                for part in write.parts {
                    match (part.rows, part.deletes) {
                        (Some(rows), _) => entry.rows += rows.num_rows() as u64,
                        (None, keys) => entry.deletes += keys.map_or(0, |it| it.len() as u64),
                    }
                }
            }
        }
        self.push(channel, payload).await?;
        Ok(true)
    }

    /// Saves an import as writes, because its files will be collected.
    async fn add_import(
        &mut self,
        channel: ChannelId,
        meta: &CollectionMeta,
        import: &ImportRecord,
    ) -> Result<bool, Failure> {
        let (store, pool) = (&self.region.store, self.region.proxy.pool());
        for part in &import.parts {
            let batches =
                match holdfast_history::imported_rows(store, pool, &part.segments, meta).await {
                    Err(failure) if failure.code == Code::Corrupt => return Ok(false),
                    batches => batches?,
                };
            for batch in batches {
                let (count, pieces) = (
                    batch.num_rows(),
                    rows_bytes(&batch) as usize / BATCH_BYTES + 1,
                );
                let step = count.div_ceil(pieces).max(1);
                for at in (0..count).step_by(step) {
                    let rows = EncodedRows::encode(batch.slice(at, step.min(count - at)));
                    let write = WritePart {
                        shard: part.shard,
                        partition: part.partition,
                        rows: Some(rows.map_err(|it| Failure::internal(it.to_string()))?),
                        deletes: None,
                    };
                    let record = EncodedRecord::write(meta.id, None, &[write]);
                    self.push(channel, record.with_timestamp(import.ts)).await?;
                }
                self.entry(meta).rows += count as u64;
            }
        }
        Ok(true)
    }

    fn entry(&mut self, meta: &CollectionMeta) -> &mut pb::Collection {
        self.collections
            .entry(meta.id)
            .or_insert_with(|| pb::Collection {
                database: database_of(&self.snapshot, meta),
                definition: collection_to_bytes(meta),
                ..pb::Collection::default()
            })
    }

    async fn push(&mut self, channel: ChannelId, payload: Bytes) -> Result<(), Failure> {
        self.bytes += payload.len();
        self.records.push(ArchivedRecord {
            lsn: Lsn(self.records.len() as u64 + 1),
            epoch: Epoch(0),
            payload,
        });
        match self.bytes >= BATCH_BYTES {
            true => self.end_file(channel).await,
            false => Ok(()),
        }
    }

    async fn end_file(&mut self, channel: ChannelId) -> Result<(), Failure> {
        if self.records.is_empty() {
            return Ok(());
        }
        let bytes = encode_records(&RecordFile {
            channel,
            era: 0,
            records: std::mem::take(&mut self.records),
        });
        let (id, file) = (&self.summary.id, Some(self.summary.files));
        Salvages(&self.region.store).put(id, file, bytes).await?;
        (self.summary.files, self.bytes) = (self.summary.files + 1, 0);
        Ok(())
    }

    /// Lists the definitions that were changed after a revision. Returns whether any was changed or
    /// dropped.
    async fn list_definitions(
        &mut self,
        topology: &Topology,
        group: &Group,
        revision: u64,
    ) -> Result<bool, Failure> {
        if revision == UNKNOWN_REVISION {
            self.collections
                .values_mut()
                .for_each(|it| it.is_new = true);
            return Ok(false);
        }
        let mut changed = self.region.meta.range("").await?.items;
        changed.retain(|item| item.mod_revision > revision);
        let is_changed = |key: &str| changed.iter().any(|item| item.key == key);
        let snapshot = Arc::clone(&self.snapshot);
        for item in &changed {
            let owner = group_of_key(topology, &item.key);
            if owner.is_none_or(|owner| owner.name != group.name) {
                continue;
            }
            if let Some(meta) =
                keys::collection_id(&item.key).and_then(|id| snapshot.collection(id))
            {
                let is_new = is_changed(&keys::name(meta.database, &meta.name));
                if is_new {
                    self.entry(meta).is_new = true;
                }
                let what = if is_new {
                    "created, restored or renamed"
                } else {
                    "changed"
                };
                let (database, name) = (database_of(&snapshot, meta), &meta.name);
                self.summary
                    .definitions
                    .push(format!("collection {database}.{name} was {what}"));
            }
            for (prefix, kind) in KINDS {
                if let Some(name) = item.key.strip_prefix(prefix) {
                    self.summary
                        .definitions
                        .push(format!("{kind} {name} was created or changed"));
                }
            }
        }
        Ok(!self.summary.definitions.is_empty() || is_changed(keys::LAST_CHANGE))
    }
}

impl Region {
    /// Records of a channel from `first` on: at least one, and none after `last`.
    pub(crate) async fn own_records(
        &self,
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
        let mut records = self.records(channel, first).await?;
        let (mut payloads, mut bytes) = (Vec::new(), 0);
        while let Some(entry) = records.next().await {
            let entry = match entry {
                // The next call reports it.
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
