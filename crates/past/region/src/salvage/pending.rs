//! The salvaged changes of one collection that are still to be written: the last one of each key,
//! unless the primary has changed that key since the fork.

use std::collections::{BTreeMap, HashMap, HashSet};

use holdfast_history::{Change, Rows};
use holdfast_node_api::write::WriteRequest;
use holdfast_proto::admin::AppliedCollection;
use holdfast_rewrite::{
    encode,
    requests::{self, RequestId, first_made, is_backfill},
    take_rows,
};
use holdfast_types::{
    ChannelId, Failure, FieldSchema, Namespace, PartitionId, Pk, PkList, Timestamp, columns,
    counted,
};
use holdfast_wal::record::{Receipt, Record, WritePart, WriteRecord};

use super::{
    Conflicts, add_problem,
    imports::Imports,
    rows::{Pages, keys_of},
    target::{Target, fields_only_here},
};
use crate::Region;

/// The last salvaged change of a key.
#[derive(Clone, Copy, Debug, Default)]
struct Last {
    /// The number of the salvaged record, counted from 1. Zero for a delete without a record.
    record: u64,
    ts: Timestamp,
    /// The id of the client that made the change. Zero if unknown.
    client: u64,
    /// The partition of the row; `None` for a delete.
    partition: Option<PartitionId>,
}

/// The primary keys that were generated for one request.
#[derive(Default)]
struct GeneratedKeys {
    /// The first key of the whole request, as its receipt has it.
    first: i64,
    salvaged: Vec<Pk>,
    /// Whether the primary has the request under other keys.
    is_resent: bool,
}

pub(super) struct Pending {
    pub(super) target: Target,
    pub(super) report: AppliedCollection,
    imports: Imports,
    keys: HashMap<Pk, Last>,
    /// The salvaged requests with an idempotency key for which the former primary has generated primary keys.
    generated: HashMap<(u64, u64), GeneratedKeys>,
    /// The fields that only the primary has, until the report says that rows lack their values.
    only_here: Vec<FieldSchema>,
    /// The namespaces that the primary has dropped since the fork, until their keys are left out.
    dropped: HashSet<Namespace>,
    /// The channels on which a truncate or a restore has removed all rows from before the fork, and when.
    pub(super) emptied: BTreeMap<ChannelId, Timestamp>,
}

impl Pending {
    pub(super) fn new(target: Target, imports: Imports, report: AppliedCollection) -> Self {
        Self {
            only_here: fields_only_here(&target.old, &target.meta),
            target,
            report,
            imports,
            keys: HashMap::new(),
            generated: HashMap::new(),
            dropped: HashSet::new(),
            emptied: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Whether the change of a key is still to be written.
    pub(super) fn has(&self, key: &Pk) -> bool {
        self.keys.contains_key(key)
    }

    /// Skips all remaining keys, and adds `failure` to the report.
    pub(super) fn fail(&mut self, failure: &Failure) {
        self.skip(|_, _| true);
        add_problem(&mut self.report, &failure.message);
    }

    /// Drops the pending changes that match `is_skipped`. Returns their number.
    fn skip(&mut self, mut is_skipped: impl FnMut(&Pk, &Last) -> bool) -> u64 {
        let count = self
            .keys
            .extract_if(|key, last| is_skipped(key, last))
            .count() as u64;
        self.report.skipped += count;
        count
    }

    /// Leaves out all changes, because a restore in place or an import has replaced the collection afterwards.
    pub(super) fn supersede(&mut self) {
        self.emptied.clear();
        let count = self.skip(|_, _| true);
        self.report.notes.push(format!("it was restored in place or replaced, so its new rows are written instead of {count} earlier changes"));
    }

    /// Adds a record of the salvage.
    pub(super) fn add(
        &mut self,
        channel: ChannelId,
        number: u64,
        record: &Record,
    ) -> Result<(), Failure> {
        // The primary has the same rows, or gets them from an earlier record.
        if is_backfill(record.request()) {
            return Ok(());
        }
        let change = Change::of(record);
        let client = record.request().map_or(0, |(client, _)| client);
        let old = &self.target.old;
        if change.truncates {
            self.emptied
                .extend((self.target.meta.id == old.id).then_some((channel, change.ts)));
            self.keys
                .retain(|key, _| old.shards[old.shard_of(key) as usize] != channel);
        }
        let last = |partition| Last {
            record: number,
            ts: change.ts,
            client,
            partition,
        };
        for part in &change.parts {
            for key in part.deletes.iter().flat_map(|keys| keys.iter()) {
                self.keys
                    .insert(self.imports.key_here(&old.schema, key), last(None));
            }
        }
        for part in &change.parts {
            // If a row's partition was dropped afterwards, its only remaining effect is to delete
            // the older row with its key.
            let partition = old.partition_by_id(part.partition).map(|it| it.id);
            if let Some(Rows::Logged(rows)) = part.rows {
                let lacking = self.only_here.extract_if(.., |it| {
                    self.target.fields.earlier(it.id) != Some(it.id)
                        || columns::column(rows, it.id).is_none()
                });
                self.report.notes.extend(
                    lacking.map(|it| format!("some rows bring no value for field {}", it.name)),
                );
                let keys = keys_of(old, rows)?;
                if let Some((request, receipt)) =
                    receipt_of(record).filter(|(_, it)| it.first_key != 0)
                {
                    let generated = self.generated.entry(request).or_default();
                    generated.first = receipt.first_key;
                    generated.salvaged.extend(keys.iter().cloned());
                }
                for key in keys {
                    self.keys
                        .insert(self.imports.key_here(&old.schema, key), last(partition));
                }
            }
        }
        Ok(())
    }

    /// Whether a client may have sent salvaged rows again, and got other primary keys for them.
    pub(super) fn has_generated_keys(&self) -> bool {
        !self.generated.is_empty()
    }

    /// Leaves out the rows of a request that the primary has stored under other generated keys.
    pub(super) fn note_resent(&mut self, request: (u64, u64), first_key: i64) {
        let Some(generated) = self
            .generated
            .get_mut(&request)
            .filter(|it| it.first != first_key)
        else {
            return;
        };
        generated.is_resent = true;
        for key in &generated.salvaged {
            // A later request may have written the key too.
            if self
                .keys
                .get(key)
                .is_some_and(|last| last.client == request.0)
            {
                self.keys.remove(key);
                self.report.skipped += 1;
            }
        }
    }

    /// Makes the idempotency key of a salvaged write known at the primary, so that the request does not
    /// count again if its client repeats it.
    pub(super) async fn log_receipt(
        &mut self,
        region: &Region,
        write: &WriteRecord,
    ) -> Result<(), Failure> {
        let (Some(id), Some(receipt), Some(part)) =
            (write.request, write.receipt, write.parts.first())
        else {
            return Ok(());
        };
        let is_resent = self.generated.get(&id).is_some_and(|it| it.is_resent);
        // A receipt says that the rows are stored, and is valid only for the id of its collection.
        if is_resent || !self.report.problem.is_empty() || self.target.meta.id != write.collection {
            return Ok(());
        }
        let request = WriteRequest {
            name: None,
            collection: write.collection,
            unchanged_since: None,
            keeps_partition_keys: false,
            request: Some(id),
            parts: vec![WritePart::empty(part.shard)],
        };
        let logged = region.streams.write_once(request, receipt).await?;
        self.note_resent(id, logged.receipt.first_key);
        Ok(())
    }

    /// Drops the pending changes of the keys that a record of the primary has changed.
    pub(super) fn note_changed(
        &mut self,
        request: Option<(u64, u64)>,
        change: &Change,
    ) -> Result<(), Failure> {
        // A change of model rewrites every row, and changes nothing that a client has written.
        if is_backfill(request) {
            return Ok(());
        }
        if change.truncates {
            self.skip(|_, _| true);
        }
        if let Some(namespace) = change.dropped_namespace {
            // Its keys are left out later, because a salvage with `--overwrite` may have followed.
            self.dropped.insert(namespace.clone());
            return Ok(());
        }
        let client = request.map_or(0, |it| it.0);
        let salvaged = first_made(request);
        // What the former primary did to imported rows came after the import.
        let is_shared_import = self.imports.note_write(client);
        for part in &change.parts {
            let changed = part.changed_keys(self.target.meta.schema.primary().id)?;
            for key in changed.iter().flat_map(PkList::iter) {
                let is_outdated = |last: &Last| {
                    (!is_shared_import || last.client == client)
                        && salvaged.is_none_or(|made| made >= last.ts)
                };
                if self.keys.get(&key).is_some_and(is_outdated) {
                    self.keys.remove(&key);
                    self.report.skipped += 1;
                }
            }
        }
        Ok(())
    }

    /// Leaves out the changes of the namespaces that [`Self::note_changed`] has seen dropped.
    pub(super) fn skip_dropped_namespaces(&mut self) {
        let dropped = std::mem::take(&mut self.dropped);
        if dropped.is_empty() {
            return;
        }
        let mut rows: BTreeMap<String, u64> = BTreeMap::new();
        self.skip(|key, last| {
            let namespace = Namespace::of_key(key).filter(|it| dropped.contains(it));
            if let Some(namespace) = namespace.as_ref().filter(|_| last.partition.is_some()) {
                *rows.entry(namespace.name().to_owned()).or_default() += 1;
            }
            namespace.is_some()
        });
        for (name, count) in rows {
            let problem = format!(
                "{} belonged to namespace {name}, which was dropped since: to get them, use --overwrite",
                counted(count, "row")
            );
            add_problem(&mut self.report, problem);
        }
    }

    /// The keys of the rows that the primary has, and when they were written.
    async fn present<'r>(&self, region: &'r Region) -> Result<Pages<'r>, Failure> {
        let meta = &self.target.meta;
        let mut at = region.coordinator.timestamp().await?;
        for channel in &meta.shards {
            at = at.max(region.acknowledged(*channel).await?.ts);
        }
        Pages::export(region, meta, at, Vec::new()).await
    }

    /// Deletes the rows on [`Self::emptied`] channels that were written up to `until`, unless the salvage
    /// has their keys.
    pub(super) async fn remove_earlier_rows(
        &mut self,
        region: &Region,
        until: Timestamp,
    ) -> Result<(), Failure> {
        let mut pages = self.present(region).await?;
        let meta = &self.target.meta;
        while let Some(page) = pages.next().await? {
            for (key, ts) in keys_of(meta, &page.rows)?.into_iter().zip(page.written) {
                let emptied = self.emptied.get(&meta.shards[meta.shard_of(&key) as usize]);
                if let Some(&ts) = emptied.filter(|_| ts <= until) {
                    self.keys.entry(key).or_insert(Last {
                        ts,
                        ..Last::default()
                    });
                }
            }
        }
        Ok(())
    }

    /// Reduces a copy of all rows to what has changed after the fork. A row from before the fork that
    /// the copy lacks was deleted. `shared` has, for some channels, a timestamp that both sites had.
    pub(super) async fn reduce_copy(
        &mut self,
        region: &Region,
        forked: Timestamp,
        mut shared: BTreeMap<ChannelId, Timestamp>,
    ) -> Result<(), Failure> {
        let mut pages = self.present(region).await?;
        let Target { old, meta, .. } = &self.target;
        let channel_of = |key: &Pk| meta.shards[meta.shard_of(key) as usize];
        // Drops of partitions and a shorter TTL are not repeated.
        let expired = old
            .expired(|age| region.clock.unix_ms_ago(age))
            .and_then(|it| it.written);
        let removed = expired.unwrap_or_default();
        while let Some(page) = pages.next().await? {
            let rows = keys_of(meta, &page.rows)?.into_iter().zip(page.written);
            for (key, ts) in rows.filter(|(_, ts)| *ts <= forked) {
                let newest = shared.entry(channel_of(&key)).or_default();
                *newest = ts.max(*newest);
                if ts > removed && old.partition_by_id(page.partition).is_some() {
                    self.keys.entry(key).or_default();
                }
            }
        }
        self.keys.retain(|key, last| {
            last.partition.is_none() || Some(&last.ts) > shared.get(&channel_of(key))
        });
        Ok(())
    }

    /// Drops the pending changes of keys whose rows were written since the fork. Used when the log
    /// of that time is gone.
    pub(super) async fn note_newer_rows(
        &mut self,
        region: &Region,
        forked: Timestamp,
        was_applied: bool,
        conflicts: Conflicts,
    ) -> Result<(), Failure> {
        if was_applied || self.target.meta.truncated > forked {
            self.skip(|_, _| true);
            return Ok(());
        }
        let mut pages = self.present(region).await?;
        let mut unchanged = HashSet::new();
        while let Some(page) = pages.next().await? {
            for (key, ts) in keys_of(&self.target.meta, &page.rows)?
                .iter()
                .zip(page.written)
            {
                self.report.skipped += u64::from(ts > forked && self.keys.remove(key).is_some());
                if self.keys.contains_key(key) {
                    unchanged.insert(key.clone());
                }
            }
        }
        if conflicts == Conflicts::AllowDeleted {
            let note = "no log reaches back to the failover: newer rows are left alone, but a salvaged row is back even if its key was deleted since";
            self.report.notes.push(note.to_owned());
            return Ok(());
        }
        let absent = self.skip(|key, last| last.partition.is_some() && !unchanged.contains(key));
        if absent > 0 {
            add_problem(
                &mut self.report,
                format!(
                    "no log reaches back to the failover, so the salvage leaves out {} that may have been deleted since: to write them, use --allow-deleted",
                    counted(absent, "row")
                ),
            );
        }
        Ok(())
    }

    /// Leaves out the rows that were imported again, have expired, or have lost their partition or
    /// namespace.
    pub(super) fn skip_unwanted(&mut self, region: &Region) {
        self.skip_dropped_namespaces();
        let imports = std::mem::take(&mut self.imports);
        let again = self.skip(|_, last| imports.is_completed(last.client));
        if again > 0 {
            self.report.notes.push(format!(
                "this site has imported {} too",
                counted(again, "row")
            ));
        }
        for job in &imports.abandoned {
            let problem =
                format!("import {job} had not ended, and no site continues it: it may lack rows");
            add_problem(&mut self.report, problem);
        }
        self.imports = imports;

        let expired = self
            .target
            .meta
            .expired(|age| region.clock.unix_ms_ago(age));
        if let Some(until) = expired.and_then(|it| it.written) {
            let count = self.skip(|_, last| last.partition.is_some() && last.ts <= until);
            self.report.notes.push(format!(
                "{} expired; the TTL of the others begins again",
                counted(count, "row")
            ));
        }
        for partition in self.target.old.partitions.clone() {
            if self.target.partitions.contains_key(&partition.id) {
                continue;
            }
            let count = self.skip(|_, last| last.partition == Some(partition.id));
            if count > 0 {
                let (was, remedy) = if self.target.uncertain.contains(&partition.id) {
                    ("may have been", "apply the salvage again")
                } else {
                    ("was", "use --overwrite")
                };
                let problem = format!(
                    "{} belonged to partition {}, which {was} dropped since: to get them, create it and {remedy}",
                    counted(count, "row"),
                    partition.name
                );
                add_problem(&mut self.report, problem);
            }
        }
    }

    /// The keys that are to be deleted.
    pub(super) fn deletes(&self) -> Vec<Pk> {
        let deleted = self
            .keys
            .iter()
            .filter(|(_, last)| last.partition.is_none());
        deleted.map(|(key, _)| key.clone()).collect()
    }

    /// Builds the write for the still pending changes of `step`.
    pub(super) async fn left_of(
        &self,
        region: &Region,
        step: Step<'_>,
    ) -> Result<Vec<WritePart>, Failure> {
        let Target {
            old,
            meta,
            partitions,
            fields,
            ..
        } = &self.target;
        let (number, write) = match step {
            Step::Rows(number, write) => (number, write),
            Step::Deletes(keys) => {
                return holdfast_proxy::delete_parts(meta, &keys.iter().cloned().collect());
            }
        };
        let mut parts = Vec::new();
        for part in &write.parts {
            let (Some(rows), Some(partition)) = (&part.rows, partitions.get(&part.partition))
            else {
                continue;
            };
            let mut numbers = Vec::new();
            let mut keys = Vec::new();
            for (row, key) in (0..).zip(keys_of(old, rows)?) {
                let key = self.imports.key_here(&old.schema, key);
                let last = self.keys.get(&key).map(|it| (it.record, it.partition));
                if last == Some((number, Some(part.partition))) {
                    numbers.push(row);
                    keys.push(key);
                }
            }
            if keys.is_empty() {
                continue;
            }
            let keys = PkList::from_iter(keys);
            let mut values = fields.columns(&take_rows(rows, numbers)?);
            values.insert(meta.schema.primary().id, keys.to_array());
            if meta.schema.has_namespaces() {
                let client_keys = meta.schema.client_keys(keys)?;
                values.insert(meta.schema.client_primary().id, client_keys.to_array());
            }
            parts.extend(encode(region.proxy.pool(), meta, *partition, values).await?);
        }
        Ok(parts)
    }

    /// The request id for a write of the changes of these keys.
    pub(super) fn request_for(&self, keys: &[Pk]) -> RequestId {
        // A delete that was found by comparing has no timestamp.
        let made = |last: &Last| {
            if last.ts == Timestamp::ZERO {
                Timestamp::MAX
            } else {
                last.ts
            }
        };
        let changes = keys.iter().filter_map(|key| self.keys.get(key));
        requests::salvage(changes.map(made).max().unwrap_or_default())
    }

    /// Notes that the changes of these keys are stored.
    pub(super) fn note_written(&mut self, keys: &[Pk]) {
        for last in keys.iter().filter_map(|key| self.keys.remove(key)) {
            match last.partition {
                Some(_) => self.report.rows += 1,
                None => self.report.deletes += 1,
            }
        }
    }
}

/// A unit of salvaged changes that is written at once.
#[derive(Clone, Copy)]
pub(super) enum Step<'s> {
    /// The rows of the salvaged record with this number.
    Rows(u64, &'s WriteRecord),
    Deletes(&'s [Pk]),
}

/// The request id and the receipt of a write that had an idempotency key.
pub(super) fn receipt_of(record: &Record) -> Option<(RequestId, Receipt)> {
    match record {
        Record::Write(write) => write.request.zip(write.receipt),
        Record::Import(_) | Record::Truncate { .. } => None,
    }
}
