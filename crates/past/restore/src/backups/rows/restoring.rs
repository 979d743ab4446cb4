//! Goes through earlier rows page by page, and has the writer store those that are missing or differ.
//!
//! On a local disk, a pass that only counts comes first, to find out how much space to reserve.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use holdfast_backup::ExportedCollection;
use holdfast_expr::Predicate;
use holdfast_jobs::Claim;
use holdfast_meta::{CollectionMeta, PartitionMeta};
use holdfast_node_api::write::WritePart;
use holdfast_proto::backup::{BackupReport, RestoredRows};
use holdfast_rewrite::{
    FieldMap, Rewrite, Writer, encode, keys_of, requests::RequestId, stored_fields,
};
use holdfast_runtime::CpuPool;
use holdfast_scan::{Query, in_namespace, open_any_size};
use holdfast_segment::{QuerySpec, Rows, SealedSegment};
use holdfast_storage::space::SpaceReservation;
use holdfast_types::{
    ChannelId, CollectionSchema, Failure, FunctionKind, PartitionId, Pk, PkList, Timestamp, counted,
};

use super::{compare::compare, fit};
use crate::{backups::Backups, window::NewerWrites};

/// Rows compared and written per batch, unless they are large.
const PAGE_ROWS: usize = 10_000;
const PAGE_BYTES: u64 = 8 << 20;

/// Which of the earlier rows come back.
pub(super) enum Wanted {
    All,
    /// All earlier rows come back, and today's rows with other keys are deleted.
    Exactly,
    Matching(Arc<Predicate>),
    /// The earlier rows that have these keys, listed by shard.
    Keys(BTreeMap<u32, Vec<Pk>>),
}

/// An earlier state of a collection, and the present one.
pub(super) struct Comparison<'c> {
    then: &'c ExportedCollection,
    now: &'c ExportedCollection,
    fields: FieldMap,
    wanted: Wanted,
}

impl<'c> Comparison<'c> {
    /// # Errors
    /// `InvalidArgument` if the earlier rows may not fit.
    pub(super) fn new(
        then: &'c ExportedCollection,
        now: &'c ExportedCollection,
        wanted: Wanted,
    ) -> Result<Self, Failure> {
        Ok(Self {
            fields: fit::match_fields(&then.meta, &now.meta)?,
            then,
            now,
            wanted,
        })
    }
}

/// How a task wants its rows written.
#[derive(Clone, Copy)]
pub(super) struct Manner<'m> {
    pub(super) claim: &'m Claim,
    pub(super) is_dry_run: bool,
    pub(super) bytes_per_second: Option<u64>,
}

/// What a restore has written, or would write.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub(super) rows: RestoredRows,
    /// The rows that differ, but whose keys have newer writes.
    pub(super) left_alone: u64,
    bytes: u64,
}

/// A restore of rows in progress.
pub(super) struct RowRestore<'r> {
    backups: &'r Backups,
    manner: Manner<'r>,
    newer: NewerWrites,
    /// A separate pool, so that searches are not slowed down.
    pool: Arc<CpuPool>,
    /// Whether the present pass writes nothing.
    only_counts: bool,
    pub(super) tally: Tally,
    /// The keys of the present page that are stored.
    written: Vec<Pk>,
    pub(super) notes: BTreeSet<String>,
    left_out: BTreeSet<String>,
}

impl<'r> RowRestore<'r> {
    pub(super) fn new(
        backups: &'r Backups,
        newer: NewerWrites,
        manner: Manner<'r>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            backups,
            manner,
            newer,
            pool: CpuPool::with_budget(1, &backups.budget)
                .map_err(|e| Failure::internal(e.to_string()))?,
            only_counts: manner.is_dry_run,
            tally: Tally::default(),
            written: Vec::new(),
            notes: BTreeSet::new(),
            left_out: BTreeSet::new(),
        })
    }

    /// Restores the wanted rows, if they fit on the disk.
    pub(super) async fn run(&mut self, comparison: &Comparison<'_>) -> Result<(), Failure> {
        let _space = self.reserve_space(comparison).await?;
        self.run_reserved(comparison).await
    }

    /// Reserves the space that [`Self::run_reserved`] needs.
    pub(super) async fn reserve_space(
        &mut self,
        comparison: &Comparison<'_>,
    ) -> Result<SpaceReservation, Failure> {
        if self.manner.is_dry_run {
            return Ok(SpaceReservation::default());
        }
        let so_far = std::mem::take(&mut self.tally);
        if self.backups.store.is_local() {
            self.only_counts = true;
            Box::pin(self.pass(comparison)).await?;
            self.only_counts = false;
        }
        let needed = std::mem::replace(&mut self.tally, so_far);
        self.reserve(needed.bytes).await
    }

    /// Restores the wanted rows. A failure says what was restored before it occurred.
    pub(super) async fn run_reserved(
        &mut self,
        comparison: &Comparison<'_>,
    ) -> Result<(), Failure> {
        self.notes
            .extend(fit::notes(&comparison.now.meta, &comparison.fields));
        let passed = Box::pin(self.pass(comparison)).await;
        let rows = self.tally.rows;
        let written = rows.deleted + rows.changed + rows.added.unwrap_or(0);
        match passed {
            Err(failure) if written > 0 && !self.only_counts => Err(failure.within(format_args!(
                "after restoring {} (run it again for the others)",
                counted(written, "row")
            ))),
            passed => passed,
        }
    }

    /// The report of all runs. That of a dry run also says if the rows would not fit.
    pub(super) async fn report(mut self) -> BackupReport {
        if self.manner.is_dry_run
            && let Err(failure) = self.reserve(self.tally.bytes).await
        {
            self.notes.insert(failure.message);
        }
        if self.tally.left_alone > 0 {
            self.notes.insert(format!(
                "this leaves alone {} that others have written or deleted meanwhile",
                counted(self.tally.left_alone, "row")
            ));
        }
        BackupReport {
            rows: Some(self.tally.rows),
            notes: self.notes.into_iter().collect(),
            damage: self.left_out.into_iter().collect(),
            ..BackupReport::default()
        }
    }

    async fn reserve(&self, bytes: u64) -> Result<SpaceReservation, Failure> {
        let reserved = self.backups.store.reserve_space_for_writes(bytes).await;
        reserved.map_err(|failure| failure.within("the restore of the rows does not fit"))
    }

    /// Goes through all rows once.
    async fn pass(&mut self, comparison: &Comparison<'_>) -> Result<(), Failure> {
        let today = &comparison.now.meta;
        for (shard, channel) in (0..).zip(&today.shards) {
            self.catch_up(*channel).await?;
            // The segments of a partition key may be mixed.
            if today.schema.partition_key().is_some() {
                self.restore_partition(comparison, shard, None).await?;
                continue;
            }
            for was in &comparison.then.meta.partitions {
                self.restore_partition(comparison, shard, Some(was)).await?;
            }
        }
        if matches!(comparison.wanted, Wanted::Exactly) {
            self.tally.rows.added.get_or_insert(0);
            for shard in today.shard_ids() {
                self.delete_added_rows(comparison, shard.index).await?;
            }
        }
        Ok(())
    }

    /// Restores the rows that a shard had in one partition, or in all.
    async fn restore_partition(
        &mut self,
        comparison: &Comparison<'_>,
        shard: u32,
        was: Option<&PartitionMeta>,
    ) -> Result<(), Failure> {
        let (then, now) = (comparison.then, comparison.now);
        let (old_spec, new_spec) = self.specs(comparison);
        let selections: Vec<Option<PkList>> = match &comparison.wanted {
            Wanted::All | Wanted::Exactly | Wanted::Matching(_) => vec![None],
            Wanted::Keys(keys) => {
                let keys = keys.get(&shard).map_or(&[][..], Vec::as_slice);
                let pages = keys.chunks(PAGE_ROWS);
                pages.map(|it| Some(it.iter().cloned().collect())).collect()
            }
        };
        if selections.is_empty() {
            return Ok(());
        }
        let old_segments = self.open(then, shard, was.map(|it| it.id)).await?;
        if old_segments.is_empty() {
            return Ok(());
        }
        let is = was
            .and_then(|it| now.meta.partition(&it.name))
            .map(|it| it.id);
        let dropped = was.filter(|_| is.is_none());
        let new_segments = match dropped {
            Some(_) => Vec::new(),
            None => self.open(now, shard, is).await?,
        };
        for keys in selections {
            let mut page = QuerySpec {
                keys,
                ..old_spec.clone()
            };
            loop {
                let old = self.read(page.clone(), &then.meta, &old_segments).await?;
                if old.is_empty() {
                    break;
                }
                if let Some(dropped) = dropped {
                    self.left_out.insert(format!(
                        "the rows of partition {} are left out, because it was dropped since then: create it, and run the command again",
                        dropped.name
                    ));
                    return Ok(());
                }
                let same_keys = QuerySpec {
                    keys: Some(keys_of(&then.meta.schema, &old.batch)?),
                    ..new_spec.clone()
                };
                let new = self.read(same_keys, &now.meta, &new_segments).await?;
                // With a partition key, each row says where it belongs.
                let partition = is.unwrap_or(now.meta.partitions[0].id);
                page.after = self
                    .restore_page(comparison, shard, partition, old, new)
                    .await?;
            }
        }
        Ok(())
    }

    /// Writes the rows of `old` that differ from `new`. Returns the last key that was compared.
    async fn restore_page(
        &mut self,
        comparison: &Comparison<'_>,
        shard: u32,
        partition: PartitionId,
        old: Rows,
        new: Rows,
    ) -> Result<Option<Pk>, Failure> {
        let today = &comparison.now.meta;
        let schema = Arc::clone(&today.schema);
        let fields = comparison.fields.clone();
        let keys = keys_of(&comparison.then.meta.schema, &old.batch)?;
        let comparing = move || compare(&schema, &fields, (&old, &keys), &new);
        let compared = self.pool.run(comparing).await??;
        self.tally.rows.unchanged += compared.unchanged;
        if compared.differing > 0 {
            let parts = encode(&self.pool, today, partition, compared.values).await?;
            let written = self.write(today, shard, parts).await?;
            let changed = written.iter().filter(|key| compared.changed.contains(key));
            let changed = changed.count() as u64;
            self.tally.rows.changed += changed;
            self.tally.rows.deleted += written.len() as u64 - changed;
            self.tally.left_alone += compared.differing - written.len() as u64;
        }
        Ok(compared.last)
    }

    /// Deletes the rows of a shard whose keys it did not have then.
    async fn delete_added_rows(
        &mut self,
        comparison: &Comparison<'_>,
        shard: u32,
    ) -> Result<(), Failure> {
        let (then, now) = (comparison.then, comparison.now);
        let (mut old_spec, mut page) = self.specs(comparison);
        old_spec.fields.clear();
        page.fields.clear();
        let old_segments = self.open(then, shard, None).await?;
        let new_segments = self.open(now, shard, None).await?;
        loop {
            let new = self.read(page.clone(), &now.meta, &new_segments).await?;
            if new.is_empty() {
                return Ok(());
            }
            let keys = keys_of(&now.meta.schema, &new.batch)?;
            let same_keys = QuerySpec {
                keys: Some(keys.clone()),
                ..old_spec.clone()
            };
            let old = self.read(same_keys, &then.meta, &old_segments).await?;
            // The keys after a truncated answer are left for the next page.
            page.after = if old.is_cut {
                old.last_key()?
            } else {
                new.last_key()?
            };
            let kept: Vec<Pk> = keys_of(&then.meta.schema, &old.batch)?.iter().collect();
            let added: PkList = keys
                .iter()
                .filter(|key| Some(key) <= page.after.as_ref() && kept.binary_search(key).is_err())
                .collect();
            if added.is_empty() {
                continue;
            }
            let count = added.len() as u64;
            let part = WritePart {
                shard,
                partition: now.meta.partitions[0].id,
                rows: None,
                deletes: Some(added),
                updates: None,
            };
            let deleted = self.write(&now.meta, shard, vec![part]).await?.len() as u64;
            *self.tally.rows.added.get_or_insert(0) += deleted;
            self.tally.left_alone += count - deleted;
        }
    }

    /// Stores changes of one shard, unless the pass only counts. Returns the keys that had no newer writes.
    async fn write(
        &mut self,
        today: &Arc<CollectionMeta>,
        shard: u32,
        parts: Vec<WritePart>,
    ) -> Result<Vec<Pk>, Failure> {
        let backups = self.backups;
        let pool = Arc::clone(&self.pool);
        let writer = Writer {
            meta: Arc::clone(today),
            catalog: &backups.catalog,
            streams: &*backups.streams,
            pool: &pool,
        };
        let (parts, keys) = writer.allowed(parts, &*self).await?;
        let bytes: u64 = parts.iter().map(bytes_of).sum();
        self.tally.bytes += bytes;
        if self.only_counts || keys.is_empty() {
            return Ok(keys);
        }
        // Without an archive, the log has a record only until it is flushed.
        self.catch_up(today.shards[shard as usize]).await?;
        Box::pin(writer.write(parts, &mut *self)).await?;
        if let Some(rate) = self.manner.bytes_per_second {
            let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
            let claim = self.manner.claim;
            claim.without_slot(tokio::time::sleep(pause)).await;
        }
        Ok(std::mem::take(&mut self.written))
    }

    /// The queries for the first page of the earlier rows, and of today's.
    fn specs(&self, comparison: &Comparison<'_>) -> (QuerySpec, QuerySpec) {
        let today = &comparison.now.meta;
        let fields = &comparison.fields;
        let new = QuerySpec {
            filter: None,
            keys: None,
            fields: stored_fields(&today.schema).map(|it| it.id).collect(),
            limit: Some(PAGE_ROWS),
            after: None,
            // An export has only the rows of its moment.
            at: Timestamp::MAX,
            ttl_before: today.expired(|age| self.backups.clock.unix_ms_ago(age)),
            one_per_namespace: false,
        };
        let had_expiry = today
            .ttl_field()
            .is_none_or(|it| fields.earlier(it.id) == Some(it.id));
        let old = QuerySpec {
            filter: match &comparison.wanted {
                Wanted::Matching(filter) => Some(Arc::clone(filter)),
                Wanted::All | Wanted::Exactly | Wanted::Keys(_) => None,
            },
            fields: fields.pairs().map(|(was, _)| was.id).collect(),
            ttl_before: new.ttl_before.filter(|_| had_expiry),
            ..new.clone()
        };
        (old, new)
    }

    /// Opens the segments of a shard that belong to the partition, narrowed to the namespace's rows.
    async fn open(
        &self,
        collection: &ExportedCollection,
        shard: u32,
        partition: Option<PartitionId>,
    ) -> Result<Vec<Arc<SealedSegment>>, Failure> {
        let store = &self.backups.store;
        let namespace = self.newer.namespace();
        let mut segments = Vec::new();
        let Some(Some(manifest)) = collection.manifests.get(shard as usize) else {
            return Ok(segments);
        };
        for entry in &manifest.segments {
            if let Some(namespace) = namespace {
                let bounds = store.bounds(entry).await?;
                if !namespace.overlaps(&bounds.pk_min, &bounds.pk_max) {
                    continue;
                }
            }
            if partition.is_none_or(|partition| entry.partition == partition) {
                let opened = open_any_size(store, &self.pool, entry, &collection.meta);
                segments.push(opened.await?);
            }
        }
        match namespace {
            Some(namespace) => in_namespace(&self.pool, segments, namespace, None).await,
            None => Ok(segments),
        }
    }

    async fn read(
        &self,
        spec: QuerySpec,
        meta: &CollectionMeta,
        segments: &[Arc<SealedSegment>],
    ) -> Result<Rows, Failure> {
        let query = Query {
            spec: Arc::new(spec),
            schema: Arc::clone(&meta.schema),
            bytes_max: Some(PAGE_BYTES),
            budget: Arc::clone(&self.backups.budget),
        };
        query.run(&self.pool, segments.to_vec()).await
    }
}

#[async_trait]
impl Rewrite for RowRestore<'_> {
    fn allows(&self, key: &Pk) -> bool {
        !self.newer.has(key)
    }

    fn known_until(&self, channel: ChannelId) -> Option<Timestamp> {
        Some(self.newer.known_until(channel))
    }

    async fn catch_up(&mut self, channel: ChannelId) -> Result<(), Failure> {
        let window = &self.backups.window;
        window.catch_up(&mut self.newer, channel).await
    }

    async fn add_vectors(
        &mut self,
        schema: &Arc<CollectionSchema>,
        parts: Vec<WritePart>,
    ) -> Result<Vec<WritePart>, Failure> {
        if schema.functions_of(FunctionKind::TextEmbedding).count() == 0 {
            return Ok(parts);
        }
        let embedder = self.backups.embedder.get();
        let embedder = embedder.ok_or_else(|| Failure::internal("this process has no models"))?;
        embedder.add_missing_vectors(schema, parts).await
    }

    fn request(&self, _: &[Pk]) -> RequestId {
        self.newer.own_request()
    }

    fn note_written(&mut self, keys: Vec<Pk>) {
        self.written.extend(keys);
    }
}

fn bytes_of(part: &WritePart) -> u64 {
    let rows = part.rows.as_ref().map_or(0, |it| it.bytes().len() as u64);
    rows + part.deletes.as_ref().map_or(0, PkList::bytes)
}
