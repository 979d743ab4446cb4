//! Writes the rows of a salvage again, at the primary.
//!
//! Only the last salvaged change of each key is written, and only if no record since the fork has
//! that key. The log is asked and not the rows, because a delete leaves no row behind. Each write
//! fails if one of its keys has changed after the log was read.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use bytes::Bytes;
use holdfast_meta::{CollectionMeta, topology::Topology};
use holdfast_node_api::{
    coordinator::{CollectionName, CreateCollection, CreateIndexRequest, Pair},
    write::WriteRequest,
};
use holdfast_proto::{
    admin::{AppliedCollection, ReadRecordsRequest},
    persisted::salvage as pb,
};
use holdfast_storage::archive::codec::decode_records;
use holdfast_types::{
    ChannelId, Code, CollectionId, Failure, Lsn, PartitionId, Pk, PkList, Timestamp, columns,
};
use holdfast_wal::record::{EncodedRows, Record, WritePart, WriteRecord};

use super::{Found, READ_MAX, damaged, definition};
use crate::{
    Region,
    terms::{known_group, lease::gives_lease},
};

/// How often one write may meet changes of its keys.
const ATTEMPTS_MAX: usize = 100;

/// A collection of a salvage, and the one that its rows go to.
struct Target {
    /// As the former primary had it.
    old: CollectionMeta,
    meta: Arc<CollectionMeta>,
    /// The partitions that still exist, with their ids of today.
    partitions: HashMap<PartitionId, PartitionId>,
    /// The keys that are still to be written, each with the number of its last salvaged record.
    keys: HashMap<Pk, u64>,
    report: AppliedCollection,
}

struct Replay<'r> {
    region: &'r Region,
    topology: Arc<Topology>,
    overwrites: bool,
    /// By their ids in the salvage.
    targets: BTreeMap<CollectionId, Target>,
    /// Up to where the logs were read.
    read: BTreeMap<ChannelId, (Lsn, Timestamp)>,
}

impl Region {
    /// Writes a salvage of any site again. This site must be the primary.
    pub(crate) async fn apply_here(
        &self,
        id: &str,
        overwrites: bool,
    ) -> Result<Vec<AppliedCollection>, Failure> {
        let found = self.find(id).await?;
        let (topology, group) = known_group(&self.catalog, &found.summary.group)?;
        topology.check_writable(&group)?;
        let mut replay = Replay {
            region: self,
            topology,
            overwrites,
            targets: BTreeMap::new(),
            read: BTreeMap::new(),
        };
        for log in &found.summary.logs {
            replay
                .read
                .insert(ChannelId(log.channel), (Lsn(log.fork), Timestamp::ZERO));
        }
        let mut reports = Vec::new();
        for collection in &found.summary.collections {
            let old = definition(collection)?;
            let report = AppliedCollection {
                database: collection.database.clone(),
                collection: old.name.clone(),
                ..AppliedCollection::default()
            };
            match Box::pin(self.target_of(collection, &old, Timestamp(found.summary.forked))).await
            {
                Ok((meta, partitions)) => {
                    let (id, keys) = (old.id, HashMap::new());
                    replay.targets.insert(
                        id,
                        Target {
                            old,
                            meta,
                            partitions,
                            keys,
                            report,
                        },
                    );
                }
                Err(failure) if failure.code == Code::InvalidArgument => {
                    let problem = failure.message;
                    reports.push(AppliedCollection { problem, ..report });
                }
                Err(failure) => return Err(failure),
            }
        }
        Box::pin(replay.run(&found)).await?;
        reports.extend(replay.targets.into_values().map(|target| target.report));
        tracing::info!(id, ?reports, "a salvage was written again");
        Ok(reports)
    }

    /// The collection and the partitions that take salvaged rows. Those that only the former primary
    /// had are created.
    ///
    /// # Errors
    /// `InvalidArgument` if the rows have no place.
    async fn target_of(
        &self,
        salvaged: &pb::Collection,
        old: &CollectionMeta,
        forked: Timestamp,
    ) -> Result<(Arc<CollectionMeta>, HashMap<PartitionId, PartitionId>), Failure> {
        let mut meta = match self.catalog.latest(old.id).await? {
            Some(meta) => meta,
            None if salvaged.is_new => self.create_again(&salvaged.database, old).await?,
            None => return Err(Failure::invalid("it was dropped since")),
        };
        check_fits(old, &meta)?;
        let name = CollectionName {
            database: super::database_of(&self.catalog.snapshot(), &meta),
            collection: meta.name.clone(),
        };
        // Otherwise a missing partition may have been dropped on purpose.
        let may_create = meta.id != old.id || meta.redefined <= forked;
        let mut partitions = HashMap::new();
        for partition in &old.partitions {
            if may_create && meta.partition(&partition.name).is_none() {
                self.coordinator
                    .create_partition(&name, &partition.name)
                    .await?;
                meta = self.catalog.latest(meta.id).await?.unwrap_or(meta);
            }
            let by_name = meta.partition(&partition.name).filter(|_| may_create);
            if let Some(now) = meta.partition_by_id(partition.id).or(by_name) {
                partitions.insert(partition.id, now.id);
            }
        }
        Ok((meta, partitions))
    }

    /// The collection with the name of `old`, which is created with its indexes if there is none.
    async fn create_again(
        &self,
        database: &str,
        old: &CollectionMeta,
    ) -> Result<Arc<CollectionMeta>, Failure> {
        if self.catalog.snapshot().database(database).is_err() {
            self.coordinator.create_database(database, &[]).await?;
        }
        if self
            .catalog
            .snapshot()
            .resolve(database, &old.name)
            .is_err()
        {
            let name = CollectionName {
                database: database.to_owned(),
                collection: old.name.clone(),
            };
            let create = CreateCollection {
                name: name.clone(),
                schema: (*old.schema).clone(),
                shards: u32::try_from(old.shards.len()).unwrap_or(u32::MAX),
                consistency: old.consistency,
                properties: old.properties.clone().into_iter().collect(),
                key_partitions: Some(old.num_partitions).filter(|count| *count > 0),
            };
            self.coordinator.create_collection(create).await?;
            for index in &old.indexes {
                let field = old.schema.field_by_id(index.field);
                let request = CreateIndexRequest {
                    name: name.clone(),
                    field: field.map(|it| it.name.clone()).unwrap_or_default(),
                    index: index.name.clone(),
                    params: Pair::list(index.asked.clone()),
                };
                // The rows matter more.
                if let Err(error) = self.coordinator.create_index(&request).await {
                    tracing::warn!(collection = old.name, index = index.name, %error, "a salvaged collection lacks an index: create it again");
                }
            }
        }
        self.catalog
            .snapshot()
            .resolve(database, &old.name)
            .cloned()
    }
}

/// Checks that rows of `old` can be written to `now`.
fn check_fits(old: &CollectionMeta, now: &CollectionMeta) -> Result<(), Failure> {
    if (old.shards.len(), old.num_partitions) != (now.shards.len(), now.num_partitions) {
        return Err(Failure::invalid(
            "another collection has its name: rename that one",
        ));
    }
    for field in &old.schema.fields {
        let fits = match now.schema.field_by_id(field.id) {
            Some(known) => {
                columns::arrow_field(known) == columns::arrow_field(field)
                    && (&known.data_type, known.is_primary, known.is_partition_key)
                        == (&field.data_type, field.is_primary, field.is_partition_key)
                    && known.max_length >= field.max_length
                    && known.max_capacity >= field.max_capacity
            }
            // It was dropped since.
            None => old.id == now.id && field.id < now.next_field_id,
        };
        if !fits {
            let name = &field.name;
            return Err(Failure::invalid(format!(
                "its field {name} is missing or differs: define it as it was"
            )));
        }
    }
    let mut added = now
        .schema
        .fields
        .iter()
        .filter(|it| old.schema.field_by_id(it.id).is_none());
    match added.find(|it| !it.nullable && now.schema.function_of(it.id).is_none()) {
        Some(field) => Err(Failure::invalid(format!(
            "the rows lack the field {}",
            field.name
        ))),
        None => Ok(()),
    }
}

/// The keys of the rows of a part.
fn row_keys(meta: &CollectionMeta, part: &WritePart<RecordBatch>) -> Result<Vec<Pk>, Failure> {
    let Some(rows) = &part.rows else {
        return Ok(Vec::new());
    };
    let column = columns::column(rows, meta.schema.primary().id);
    let keys = column.and_then(|column| PkList::from_array(&**column));
    Ok(keys
        .ok_or_else(|| damaged("rows have no keys"))?
        .iter()
        .collect())
}

/// All keys that a write changes.
fn changed_keys(meta: &CollectionMeta, write: &WriteRecord) -> Result<Vec<Pk>, Failure> {
    let mut keys = Vec::new();
    for part in &write.parts {
        keys.extend(row_keys(meta, part)?);
        keys.extend(part.deletes.iter().flat_map(PkList::iter));
    }
    Ok(keys)
}

impl Replay<'_> {
    async fn run(&mut self, found: &Found) -> Result<(), Failure> {
        let mut number = 0;
        for file in 0..found.summary.files {
            for (channel, record) in self.read_file(found, file).await? {
                number += 1;
                self.note_salvaged(channel, number, &record)?;
            }
        }
        let mut channels = BTreeSet::new();
        for target in self.targets.values_mut() {
            target.report.skipped = target.keys.len() as u64;
            if !target.keys.is_empty() {
                channels.extend(target.meta.shards.iter().copied());
            }
        }
        for channel in channels {
            self.read_log(channel).await?;
        }
        number = 0;
        for file in 0..found.summary.files {
            for (_, record) in self.read_file(found, file).await? {
                number += 1;
                if let Record::Write(write) = record {
                    self.write(number, &write).await?;
                }
            }
        }
        Ok(())
    }

    async fn read_file(
        &self,
        found: &Found,
        file: u32,
    ) -> Result<Vec<(ChannelId, Record)>, Failure> {
        let file = decode_records(&self.region.file(found, file).await?).map_err(damaged)?;
        let mut records = Vec::with_capacity(file.records.len());
        for record in file.records {
            records.push((file.channel, Record::decode(record.payload)?));
        }
        Ok(records)
    }

    fn note_salvaged(
        &mut self,
        channel: ChannelId,
        number: u64,
        record: &Record,
    ) -> Result<(), Failure> {
        match record {
            Record::Write(write) => {
                if let Some(target) = self.targets.get_mut(&write.collection) {
                    let keys = changed_keys(&target.old, write)?;
                    target
                        .keys
                        .extend(keys.into_iter().map(|key| (key, number)));
                }
            }
            // It is not repeated, because it would remove the rows of the new term too.
            Record::Truncate { collection, .. } => {
                if let Some(Target { old, keys, .. }) = self.targets.get_mut(collection) {
                    keys.retain(|key, _| old.shards[old.shard_of(key) as usize] != channel);
                }
            }
            Record::Import(_) => return Err(damaged("it has the record of an import")),
        }
        Ok(())
    }

    /// Reads the log of a channel up to its end, and forgets the keys that it has changed.
    async fn read_log(&mut self, channel: ChannelId) -> Result<(), Failure> {
        if self.overwrites {
            return Ok(());
        }
        let point = self
            .region
            .streams
            .point_of_channel(channel, Timestamp::ZERO)
            .await?;
        let mut next = self.read.get(&channel).map_or(Lsn(0), |it| it.0).next();
        while next <= point.lsn {
            for payload in self.history(channel, next, point.lsn).await? {
                self.note_changed(&Record::decode(payload)?)?;
                next = next.next();
            }
        }
        self.read.insert(channel, (point.lsn, point.ts));
        Ok(())
    }

    /// Some records from `first` on. A primary that was seeded since the fork has to ask another site.
    async fn history(
        &self,
        channel: ChannelId,
        first: Lsn,
        last: Lsn,
    ) -> Result<Vec<Bytes>, Failure> {
        let mut gone = match self.region.own_records(channel, first, last).await {
            Err(failure) if failure.code == Code::SnapshotTooOld => failure,
            read => return read,
        };
        let group = self.topology.group_of(channel);
        for peer in self.region.fence.peers(&self.topology)? {
            let request = ReadRecordsRequest {
                channel: channel.0,
                first: first.0,
                last: last.0,
            };
            // A site that is fenced has other records at these positions.
            let exchanged = self
                .region
                .fence
                .exchange(&self.topology, peer.site.id)
                .await;
            let theirs = exchanged
                .as_ref()
                .ok()
                .and_then(|it| it.topology.group(&group.name));
            if theirs.is_some_and(|it| gives_lease(it, group.term, group.primary)) {
                let mut client = peer.client();
                match peer.answer(READ_MAX, client.read_records(request)).await {
                    Ok(reply) if reply.payloads.is_empty() => {}
                    Ok(reply) => return Ok(reply.payloads),
                    Err(failure) => gone = failure,
                }
            }
        }
        Err(Failure::invalid(format!(
            "no site can tell which keys have changed since the failover ({gone}): to write the rows over such changes, \
             use --overwrite"
        )))
    }

    fn note_changed(&mut self, record: &Record) -> Result<(), Failure> {
        for Target { meta, keys, .. } in self.targets.values_mut() {
            let changed = match record {
                Record::Write(write) if write.collection == meta.id => changed_keys(meta, write)?,
                Record::Import(import) if import.collection == meta.id => {
                    import.parts.iter().flat_map(|it| it.keys.iter()).collect()
                }
                Record::Truncate { collection, .. } if *collection == meta.id => {
                    keys.clear();
                    continue;
                }
                Record::Write(_) | Record::Import(_) | Record::Truncate { .. } => continue,
            };
            for key in &changed {
                keys.remove(key);
            }
        }
        Ok(())
    }

    /// Writes what is left of a salvaged record.
    async fn write(&mut self, number: u64, write: &WriteRecord) -> Result<(), Failure> {
        let Some(target) = self.targets.get(&write.collection) else {
            return Ok(());
        };
        let meta = Arc::clone(&target.meta);
        // In a collection that was created again, the shards may be on other channels.
        let shards: BTreeSet<u32> = write.parts.iter().map(|part| part.shard).collect();
        for shard in shards {
            let channel = meta.shards.get(shard as usize).copied();
            let channel = channel.ok_or_else(|| damaged("a write has an unknown shard"))?;
            for attempt in 1.. {
                let left = self.targets[&write.collection].left_of(number, write, shard)?;
                if left.parts.is_empty() {
                    break;
                }
                let read = self.read.get(&channel).filter(|_| !self.overwrites);
                let request = WriteRequest {
                    collection: meta.id,
                    unchanged_since: read.map(|it| it.1),
                    request: None,
                    parts: left.parts,
                };
                match self.region.streams.write(request).await {
                    Err(failure) if failure.code == Code::Conflict && attempt < ATTEMPTS_MAX => {
                        self.read_log(channel).await?;
                    }
                    Err(failure) => return Err(failure),
                    Ok(_) => {
                        if let Some(Target { report, .. }) = self.targets.get_mut(&write.collection)
                        {
                            report.rows += left.rows;
                            report.deletes += left.deletes;
                            report.skipped =
                                report.skipped.saturating_sub(left.rows + left.deletes);
                        }
                        break;
                    }
                }
            }
        }
        Ok(())
    }
}

/// What is still to be written of a record, and the numbers of its keys.
struct Left {
    parts: Vec<WritePart>,
    rows: u64,
    deletes: u64,
}

impl Target {
    fn left_of(&self, number: u64, write: &WriteRecord, shard: u32) -> Result<Left, Failure> {
        let is_left = |key: &Pk| self.keys.get(key) == Some(&number);
        let of_shard = || write.parts.iter().filter(|part| part.shard == shard);
        let (mut parts, mut with_rows, mut written) = (Vec::new(), HashSet::new(), HashSet::new());
        for part in of_shard() {
            let keys = row_keys(&self.old, part)?;
            with_rows.extend(keys.iter().cloned());
            let (Some(rows), Some(partition)) = (&part.rows, self.partitions.get(&part.partition))
            else {
                continue;
            };
            let mask = BooleanArray::from(keys.iter().map(is_left).collect::<Vec<bool>>());
            if mask.true_count() > 0 {
                let rows = filter_record_batch(rows, &mask).and_then(EncodedRows::encode);
                parts.push(WritePart {
                    shard,
                    partition: *partition,
                    rows: Some(rows.map_err(|it| Failure::internal(it.to_string()))?),
                    deletes: None,
                });
                written.extend(keys.into_iter().filter(is_left));
            }
        }
        // A row replaces the older ones of its key without a delete.
        let deletes = of_shard().flat_map(|part| part.deletes.iter().flat_map(PkList::iter));
        let deleted: HashSet<Pk> = deletes
            .filter(|key| is_left(key) && !with_rows.contains(key))
            .collect();
        let (rows, deletes) = (written.len() as u64, deleted.len() as u64);
        if let Some(any) = self.meta.partitions.first().filter(|_| deletes > 0) {
            parts.push(WritePart {
                shard,
                partition: any.id,
                rows: None,
                deletes: Some(deleted.into_iter().collect()),
            });
        }
        Ok(Left {
            parts,
            rows,
            deletes,
        })
    }
}
