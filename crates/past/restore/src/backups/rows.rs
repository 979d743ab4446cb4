//! Restoring some rows of a collection to a moment.
//!
//! The rows that matched a filter then are compared with the current rows with the same keys. What
//! is missing or differs is written again, like an upsert. Both states are read from files, so the
//! collection need not be loaded. A second run finds nothing more to write. On a local disk, a dry
//! run comes first, which finds out how much space to reserve.
//!
//! | module      | what it knows                                        |
//! |-------------|------------------------------------------------------|
//! | `fields`    | how rows of an earlier schema become rows of today's |
//! | `namespace` | all rows of one namespace, also from a backup        |
//! | `undo`      | the rows of one delete, instead of those of a filter |

mod fields;
mod namespace;
mod undo;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use arrow_array::{RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;
use holdfast_backup::{ExportedCollection, Progress};
use holdfast_expr::Predicate;
use holdfast_jobs::Claim;
use holdfast_meta::{CollectionMeta, KeyPartitions};
use holdfast_node_api::{
    coordinator::CollectionName,
    write::{EncodedRows, WritePart, WriteRequest},
};
use holdfast_proto::backup::{BackupReport, BackupScope, RestoreRows, RestoredRows};
use holdfast_runtime::CpuPool;
use holdfast_scan::{Query, in_namespace, open_any_size};
use holdfast_segment::{QuerySpec, Rows, SealedSegment};
use holdfast_storage::space::SpaceReservation;
use holdfast_types::{
    Code, Coded, CollectionId, CollectionSchema, Failure, Namespace, PartitionId, Pk, PkList,
    Timestamp, Zone, columns, counted,
};

use self::fields::FieldMap;
use super::Backups;
use crate::window::are_related;

/// Rows compared and written per batch, unless they are large.
const PAGE_ROWS: usize = 10_000;
const PAGE_BYTES: u64 = 8 << 20;
/// How many times a write is tried while the owner of the shard has no memory for it, and the
/// pause.
const WRITE_TRIES_MAX: u32 = 300;
const WRITE_PAUSE: Duration = Duration::from_millis(200);

/// Keeps the writes of a job to a rate.
#[derive(Clone, Copy)]
struct Throttle<'c> {
    claim: &'c Claim,
    bytes_per_second: Option<u64>,
}

impl Throttle<'_> {
    /// Pauses after a write of `bytes`, to keep to the rate limit.
    async fn after(self, bytes: u64) {
        if let Some(rate) = self.bytes_per_second {
            let pause = Duration::from_secs_f64(bytes as f64 / rate as f64);
            self.claim.without_slot(tokio::time::sleep(pause)).await;
        }
    }
}

/// Which rows a restore brings back, and how.
struct Request<'r> {
    name: CollectionName,
    /// The collection that had the name when the restore began.
    target: CollectionId,
    /// The timestamp of the earlier rows.
    at: Timestamp,
    namespace: Option<Namespace>,
    /// Without a filter, all rows of the namespace are restored, and its newer ones are deleted.
    filter: Option<Arc<Predicate>>,
    is_dry_run: bool,
    throttle: Throttle<'r>,
}

/// The inputs and the progress of a row restore.
struct RowRestore<'r> {
    then: &'r ExportedCollection,
    now: &'r ExportedCollection,
    namespace: Option<Namespace>,
    fields: FieldMap,
    /// The query for the rows that matched the filter at the restored moment.
    old_spec: QuerySpec,
    /// The query for the current rows. The keys of each page are filled in later.
    new_spec: QuerySpec,
    is_dry_run: bool,
    throttle: Throttle<'r>,
    /// A separate pool, so that searches are not slowed down.
    pool: Arc<CpuPool>,
    counts: RestoredRows,
    /// The size of the rows and keys that were written, or that a dry run would have written.
    bytes: u64,
}

impl Backups {
    pub(super) async fn restore_rows(
        &self,
        restore: &RestoreRows,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let RestoreRows {
            database,
            collection,
            namespace,
            filter,
            at,
            is_dry_run,
            bytes_per_second,
        } = restore;
        let at = Timestamp(*at);
        let name = CollectionName {
            database: database.clone(),
            collection: collection.clone(),
        };

        let today = self.resolve(&name)?;
        let namespace = self.namespace_in(&today, namespace.as_deref()).await?;
        if today.schema.has_namespaces() && namespace.is_none() {
            return Err(Failure::invalid(format!(
                "collection {collection} has namespaces, each with its own keys: name one with --namespace"
            )));
        }
        progress.enter("reading the state");
        let (past, _) = self.window.collection_at(&name, at, &*self.scrub).await?;
        let then = past.only()?;
        self.check_stays_encrypted(&past.state, then, database)?;
        let filter = self.store.keys().decrypt_text(filter).await?;
        let mut filter = parse(&filter, &then.meta.schema, &then.meta.zone())?;
        if then.meta.missing_keys_differ() {
            filter = Arc::new(Arc::unwrap_or_clone(filter).with_missing_keys_different());
        }
        let request = Request {
            name,
            target: today.id,
            at,
            namespace,
            filter: Some(filter),
            is_dry_run: *is_dry_run,
            throttle: Throttle {
                claim,
                bytes_per_second: *bytes_per_second,
            },
        };
        Box::pin(self.restore_rows_of(then, request, progress)).await
    }

    /// Whether a collection has replaced the one with this id, and its keys mean the same rows. Generated
    /// keys don't, because each import counts anew.
    async fn has_keys_of(&self, meta: &CollectionMeta, id: CollectionId) -> Result<bool, Failure> {
        let former = self.window.former_holders(meta).await?;
        Ok(former.contains(&id) && !meta.schema.client_primary().auto_id)
    }

    /// Compares the requested rows of `then` with the present ones, and writes the difference.
    async fn restore_rows_of(
        &self,
        then: &ExportedCollection,
        request: Request<'_>,
        progress: &Progress,
    ) -> Result<BackupReport, Failure> {
        let Request {
            name,
            target,
            at,
            namespace,
            filter,
            is_dry_run,
            throttle,
        } = request;
        let collection = name.collection;
        let scopes = [BackupScope::of_collection(&name.database, &collection)];
        let present = self.present_state(&scopes).await?;
        let now = present.only()?;
        if now.meta.id != target {
            let problem =
                format!("another collection got the name {collection} meanwhile: try again");
            return Err(Failure::new(Code::Conflict, problem));
        }
        if let Some(other) = self.catalog.snapshot().collection(then.meta.id)
            && !are_related(&then.meta, &now.meta)
            && !Box::pin(self.has_keys_of(&now.meta, other.id)).await?
        {
            return Err(Failure::invalid(format!(
                "at {} the name {collection} belonged to another collection, which is called {} today: name that one, or choose a later time",
                at.to_utc(),
                other.name
            )));
        }
        let fields = FieldMap::new(&then.meta, &now.meta)?;
        let mut report = BackupReport::default();
        report.notes.extend(fields.notes());
        let new_spec = QuerySpec {
            filter: None,
            keys: None,
            fields: fields.read_today(),
            limit: Some(PAGE_ROWS),
            after: None,
            // An export has only the rows of its moment.
            at: present.state.ts,
            ttl_before: now.meta.expired(|age| self.clock.unix_ms_ago(age)),
            one_per_namespace: false,
        };
        let had_expiry = fields.had_expiry(&now.meta);
        let mut work = RowRestore {
            then,
            now,
            old_spec: QuerySpec {
                filter,
                // The backup of another server may be ahead of the clock here.
                at: at.max(new_spec.at),
                fields: fields.read_then(),
                ttl_before: new_spec.ttl_before.filter(|_| had_expiry),
                ..new_spec.clone()
            },
            new_spec,
            namespace,
            fields,
            is_dry_run: true,
            throttle,
            pool: CpuPool::with_budget(1, &self.budget)
                .map_err(|e| Failure::internal(e.to_string()))?,
            counts: RestoredRows::default(),
            bytes: 0,
        };
        progress.enter("comparing rows");
        let partitions = self.pair_partitions(&work, &mut report).await?;
        if is_dry_run || self.store.is_local() {
            Box::pin(self.restore_shards(&mut work, &partitions)).await?;
        }
        let space = self.reserve_space_for_rows(work.bytes).await;
        if is_dry_run {
            report.notes.extend(space.err().map(|it| it.message));
        } else {
            let _space = space?;
            work.is_dry_run = false;
            work.counts = RestoredRows::default();
            let restored = Box::pin(self.restore_shards(&mut work, &partitions)).await;
            restored.map_err(|failure| work.after_writes(failure))?;
        }
        report.rows = Some(work.counts);
        Ok(report)
    }

    async fn reserve_space_for_rows(&self, bytes: u64) -> Result<SpaceReservation, Failure> {
        let reserved = self.store.reserve_space_for_writes(bytes).await;
        reserved.map_err(|failure| failure.within("the restore of the rows does not fit"))
    }

    /// Goes through all rows once, and writes those that differ unless this is a dry run.
    async fn restore_shards(
        &self,
        work: &mut RowRestore<'_>,
        partitions: &[Option<(PartitionId, PartitionId)>],
    ) -> Result<(), Failure> {
        let now = work.now;
        for shard in now.meta.shard_ids() {
            for partition in partitions {
                self.restore_partition(work, shard.index, *partition)
                    .await?;
            }
        }
        if work.old_spec.filter.is_none() {
            self.delete_added_rows(work).await?;
        }
        Ok(())
    }

    /// The partitions for [`Self::restore_partition`]. Reports the dropped ones that had matching rows.
    async fn pair_partitions(
        &self,
        work: &RowRestore<'_>,
        report: &mut BackupReport,
    ) -> Result<Vec<Option<(PartitionId, PartitionId)>>, Failure> {
        let then = &work.then.meta;
        let now = &work.now.meta;
        let pool = &work.pool;
        if now.schema.partition_key().is_some() {
            return Ok(vec![None]);
        }
        let mut pairs = Vec::new();
        for was in &then.partitions {
            if let Some(is) = now.partition(&was.name) {
                pairs.push(Some((was.id, is.id)));
                continue;
            }
            for shard in then.shard_ids() {
                let segments = self
                    .open_rows(
                        work.then,
                        shard.index,
                        Some(was.id),
                        work.namespace.as_ref(),
                        pool,
                    )
                    .await?;
                let any = QuerySpec {
                    limit: Some(1),
                    ..work.old_spec.clone()
                };
                if !self.read_page(any, then, &segments, pool).await?.is_empty() {
                    report.damage.push(partition_left_out(&was.name));
                    break;
                }
            }
        }
        Ok(pairs)
    }

    /// Restores the rows of one shard and partition, given by its ids then and now. `None` stands
    /// for all partitions of a partition key, whose segments may be mixed.
    async fn restore_partition(
        &self,
        work: &mut RowRestore<'_>,
        shard: u32,
        partition: Option<(PartitionId, PartitionId)>,
    ) -> Result<(), Failure> {
        let (was, is) = partition.unzip();
        let meta = Arc::clone(&work.now.meta);
        let pool = Arc::clone(&work.pool);
        let namespace = work.namespace.as_ref();
        let old_segments = self
            .open_rows(work.then, shard, was, namespace, &pool)
            .await?;
        if old_segments.is_empty() {
            return Ok(());
        }
        let new_segments = self
            .open_rows(work.now, shard, is, namespace, &pool)
            .await?;
        let mut after = None;
        loop {
            let page = QuerySpec {
                after,
                ..work.old_spec.clone()
            };
            let old = self
                .read_page(page, &work.then.meta, &old_segments, &pool)
                .await?;
            if old.is_empty() {
                return Ok(());
            }
            let same_keys = QuerySpec {
                keys: Some(keys_of(&old)?),
                ..work.new_spec.clone()
            };
            let new = self
                .read_page(same_keys, &meta, &new_segments, &pool)
                .await?;
            let of = Arc::clone(&meta);
            let fields = work.fields.clone();
            let compared = pool
                .run(move || compare(&of, &fields, is, &old, &new))
                .await??;
            work.bytes += bytes_of(&compared.to_write);
            if !compared.to_write.is_empty() && !work.is_dry_run {
                self.write_rows(&meta, shard, compared.to_write, None, work.throttle)
                    .await?;
            }
            work.counts.deleted += compared.counts.deleted;
            work.counts.changed += compared.counts.changed;
            work.counts.unchanged += compared.counts.unchanged;
            after = compared.last;
        }
    }

    /// Opens the segments of a shard that belong to the partition, narrowed to the namespace's rows.
    async fn open_rows(
        &self,
        collection: &ExportedCollection,
        shard: u32,
        partition: Option<PartitionId>,
        namespace: Option<&Namespace>,
        pool: &CpuPool,
    ) -> Result<Vec<Arc<SealedSegment>>, Failure> {
        let mut segments = Vec::new();
        let Some(Some(manifest)) = collection.manifests.get(shard as usize) else {
            return Ok(segments);
        };
        for entry in &manifest.segments {
            if let Some(namespace) = namespace {
                let bounds = self.store.bounds(entry).await?;
                if !namespace.overlaps(&bounds.pk_min, &bounds.pk_max) {
                    continue;
                }
            }
            if partition.is_none_or(|partition| entry.partition == partition) {
                let opened = open_any_size(&self.store, pool, entry, &collection.meta);
                segments.push(opened.await?);
            }
        }
        match namespace {
            Some(namespace) => in_namespace(pool, segments, namespace, None).await,
            None => Ok(segments),
        }
    }

    async fn read_page(
        &self,
        spec: QuerySpec,
        meta: &CollectionMeta,
        segments: &[Arc<SealedSegment>],
        pool: &CpuPool,
    ) -> Result<Rows, Failure> {
        let query = Query {
            spec: Arc::new(spec),
            schema: Arc::clone(&meta.schema),
            bytes_max: Some(PAGE_BYTES),
            budget: Arc::clone(&self.budget),
        };
        query.run(pool, segments.to_vec()).await
    }

    async fn write_rows(
        &self,
        meta: &CollectionMeta,
        shard: u32,
        rows: Vec<(PartitionId, EncodedRows)>,
        unchanged_since: Option<Timestamp>,
        throttle: Throttle<'_>,
    ) -> Result<(), Failure> {
        let bytes = bytes_of(&rows);
        let parts = rows.into_iter().map(|(partition, rows)| WritePart {
            shard,
            partition,
            rows: Some(rows),
            deletes: None,
        });
        self.write_parts(meta, parts.collect(), unchanged_since)
            .await?;
        throttle.after(bytes).await;
        Ok(())
    }

    /// Embeds the texts of rows that are from before a field's function or model.
    async fn with_missing_vectors(
        &self,
        schema: &Arc<CollectionSchema>,
        parts: Vec<WritePart>,
    ) -> Result<Vec<WritePart>, Failure> {
        let mut fields = schema.fields.iter();
        if !fields.any(|it| it.nullable && schema.embedding_of(it.id).is_some()) {
            return Ok(parts);
        }
        let embedder = self.embedder.get();
        let embedder = embedder.ok_or_else(|| Failure::internal("this process has no models"))?;
        embedder.add_missing_vectors(schema, parts).await
    }

    async fn write_parts(
        &self,
        meta: &CollectionMeta,
        parts: Vec<WritePart>,
        unchanged_since: Option<Timestamp>,
    ) -> Result<(), Failure> {
        let parts = self.with_missing_vectors(&meta.schema, parts).await?;
        let request = WriteRequest {
            name: None,
            collection: meta.id,
            unchanged_since,
            // A request id lets the write be retried if its answer is lost.
            request: Some(uuid::Uuid::new_v4().as_u64_pair()),
            parts,
        };
        let mut tries = 0;
        loop {
            tries += 1;
            match self.streams.write(request.clone()).await {
                Err(failure)
                    if matches!(failure.code, Code::RateLimited | Code::QuotaExceeded)
                        && tries < WRITE_TRIES_MAX =>
                {
                    tokio::time::sleep(WRITE_PAUSE).await;
                }
                written => return written.map(drop),
            }
        }
    }
}

impl RowRestore<'_> {
    /// Adds to `failure` what was already restored before it occurred.
    fn after_writes(&self, failure: Failure) -> Failure {
        match self.counts.deleted + self.counts.changed + self.counts.added.unwrap_or(0) {
            0 => failure,
            written => failure.within(format_args!(
                "after restoring {} (run it again for the others)",
                counted(written, "row")
            )),
        }
    }
}

fn bytes_of(rows: &[(PartitionId, EncodedRows)]) -> u64 {
    rows.iter().map(|(_, rows)| rows.bytes().len() as u64).sum()
}

fn partition_left_out(name: &str) -> String {
    format!(
        "the rows of partition {name} are left out, because it was dropped since then: create it, and run the command again"
    )
}

fn parse(filter: &str, schema: &CollectionSchema, zone: &Zone) -> Result<Arc<Predicate>, Failure> {
    if filter.trim().is_empty() {
        return Err(Failure::invalid(
            "filter: it is empty; to bring back all rows, restore the collection",
        ));
    }
    let parsed = holdfast_expr::parse_in(filter, schema, &HashMap::new(), &HashMap::new(), zone);
    Ok(Arc::new(
        parsed.map_err(|e| e.to_failure().within("filter"))?,
    ))
}

/// The result of comparing a page of old rows with the current rows.
struct Compared {
    counts: RestoredRows,
    to_write: Vec<(PartitionId, EncodedRows)>,
    /// The last key that was compared.
    last: Option<Pk>,
}

/// Compares old rows with the current rows with the same keys. Both are in key order. If the
/// current rows are truncated, the old rows after them are left for the next page.
fn compare(
    meta: &CollectionMeta,
    fields: &FieldMap,
    partition: Option<PartitionId>,
    old: &Rows,
    new: &Rows,
) -> Result<Compared, Failure> {
    let old_keys = keys_of(old)?;
    let new_keys = keys_of(new)?;
    let pairs = fields.pairs(&old.batch, &new.batch)?;
    let mut counts = RestoredRows::default();
    let mut last = None;
    let mut restored = Vec::new();
    let mut next = 0;
    for (row, key) in old_keys.iter().enumerate() {
        if new.is_cut && next == new_keys.len() {
            break;
        }
        if next < new_keys.len() && new_keys.get(next) == key {
            if (pairs.iter()).any(|(old, new)| *old.slice(row, 1) != *new.slice(next, 1)) {
                restored.push((row, Some(next)));
                counts.changed += 1;
            } else {
                counts.unchanged += 1;
            }
            next += 1;
        } else {
            restored.push((row, None));
            counts.deleted += 1;
        }
        last = Some(key);
    }
    let all = fields.convert(&old.batch, &new.batch, &restored)?;
    Ok(Compared {
        counts,
        to_write: encode(meta, partition, &all)?,
        last,
    })
}

/// Encodes rows for `partition`, or else for where their partition key says.
fn encode(
    meta: &CollectionMeta,
    partition: Option<PartitionId>,
    all: &RecordBatch,
) -> Result<Vec<(PartitionId, EncodedRows)>, Failure> {
    let partitions = match partition {
        Some(partition) => vec![partition; all.num_rows()],
        None => key_partitions(meta, all)?,
    };
    let mut written: BTreeMap<PartitionId, Vec<u32>> = BTreeMap::new();
    for (row, partition) in (0..).zip(partitions) {
        written.entry(partition).or_default().push(row);
    }
    let encode =
        |rows: Vec<u32>| EncodedRows::encode(take_record_batch(all, &UInt32Array::from(rows))?);
    let to_write: Result<Vec<_>, _> = written
        .into_iter()
        .map(|(partition, rows)| encode(rows).map(|rows| (partition, rows)))
        .collect();
    to_write.map_err(|e| Failure::internal(format!("restored rows can't be encoded: {e}")))
}

/// The partition of each row, by its partition key.
fn key_partitions(meta: &CollectionMeta, rows: &RecordBatch) -> Result<Vec<PartitionId>, Failure> {
    let key = meta.schema.partition_key();
    let column = key.and_then(|key| columns::column(rows, key.id));
    let values = column.and_then(|column| PkList::from_array(&**column));
    let values = values.ok_or_else(|| Failure::internal("a query left out the partition key"))?;
    let partitions = KeyPartitions::of(meta)?;
    let of_rows = values.iter().map(|value| partitions.partition_of(&value));
    Ok(of_rows.collect())
}

fn keys_of(rows: &Rows) -> Result<PkList, Failure> {
    let keys = PkList::from_array(&**rows.batch.column(0));
    keys.ok_or_else(|| Failure::internal("the first column of a query has no keys"))
}
