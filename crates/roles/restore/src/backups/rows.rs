//! Restoring some rows of a collection to a moment.
//!
//! The rows that matched a filter then are compared with the current rows with the same keys. What
//! is missing or differs is written again, like an upsert. Both states are read from files, so the
//! collection need not be loaded. A second run finds nothing more to write.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;
use holdfast_backup::{ExportedCollection, Progress};
use holdfast_expr::Predicate;
use holdfast_meta::{CollectionMeta, KeyPartitions};
use holdfast_node_api::write::{EncodedRows, WritePart, WriteRequest};
use holdfast_runtime::CpuPool;
use holdfast_scan::{IndexFiles, Query, open_segment};
use holdfast_segment::{QuerySpec, Rows, SealedSegment};
use holdfast_types::{
    Code, Coded, CollectionSchema, Failure, PartitionId, Pk, PkList, Zone,
    backup::{BackupReport, BackupScope, RestoreRows, RestoredRows},
    columns,
};

use crate::RestoreService;

/// Rows compared and written per batch, unless they are large.
const PAGE_ROWS: usize = 10_000;
const PAGE_BYTES: u64 = 8 << 20;
/// How many times a write is tried while the owner of the shard has no memory for it, and the
/// pause.
const WRITE_TRIES_MAX: u32 = 300;
const WRITE_PAUSE: Duration = Duration::from_millis(200);

/// What is restored, and how far that is.
struct RowRestore<'r> {
    then: &'r ExportedCollection,
    now: &'r ExportedCollection,
    /// Reads every field of the rows that match.
    spec: QuerySpec,
    is_dry_run: bool,
    /// Not the threads that answer searches.
    pool: Arc<CpuPool>,
    counts: RestoredRows,
}

impl RestoreService {
    pub(super) async fn restore_rows(
        &self,
        restore: &RestoreRows,
        progress: &Progress,
    ) -> Result<BackupReport, Failure> {
        let RestoreRows {
            database,
            collection,
            filter,
            at,
            is_dry_run,
        } = restore;
        // An invalid filter is rejected before anything is exported.
        let snapshot = self.parts.catalog.snapshot();
        let meta = snapshot.resolve(database, collection)?;
        let schema = Arc::clone(&meta.schema);
        let filter = parse(filter, &schema, &meta.zone())?;
        let scopes = [BackupScope::Collection {
            database: database.clone(),
            collection: collection.clone(),
        }];
        progress.enter("reading the state");
        let past = self.state_at(&scopes, *at).await?;
        let present = self.present_state(&scopes).await?;
        let (then, now) = (past.only()?, present.only()?);
        let partitions = same_partitions(&then.meta, &now.meta, &schema)?;
        let partitions: Vec<_> = match schema.partition_key() {
            Some(_) => vec![None],
            None => partitions.into_iter().map(Some).collect(),
        };
        let mut work = RowRestore {
            then,
            now,
            spec: QuerySpec {
                filter: Some(filter),
                keys: None,
                fields: schema.fields.iter().map(|field| field.id).collect(),
                limit: Some(PAGE_ROWS),
                after: None,
                // An export has only the rows of its moment.
                at: present.state.ts,
                ttl_before: now.meta.expired(|age| self.parts.clock.unix_ms_ago(age)),
            },
            is_dry_run: *is_dry_run,
            pool: CpuPool::new(1).map_err(|e| Failure::internal(e.to_string()))?,
            counts: RestoredRows::default(),
        };
        progress.enter("comparing rows");
        for shard in now.meta.shard_ids() {
            for partition in &partitions {
                let restored = self.restore_partition(&mut work, shard.index, *partition);
                restored
                    .await
                    .map_err(|failure| work.after_writes(failure))?;
            }
        }
        Ok(BackupReport {
            rows: Some(work.counts),
            ..BackupReport::default()
        })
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
        let (meta, pool) = (Arc::clone(&work.now.meta), Arc::clone(&work.pool));
        let old_segments = self.open_rows(work.then, shard, was, &pool).await?;
        if old_segments.is_empty() {
            return Ok(());
        }
        let new_segments = self.open_rows(work.now, shard, is, &pool).await?;
        let mut after = None;
        loop {
            let page = QuerySpec {
                after,
                ..work.spec.clone()
            };
            let old = self.read_page(page, &meta, &old_segments, &pool).await?;
            if old.is_empty() {
                return Ok(());
            }
            let same_keys = QuerySpec {
                filter: None,
                keys: Some(keys_of(&old)?),
                ..work.spec.clone()
            };
            let new = self
                .read_page(same_keys, &meta, &new_segments, &pool)
                .await?;
            let of = Arc::clone(&meta);
            let compared = pool.run(move || compare(&of, is, &old, &new)).await??;
            if !compared.to_write.is_empty() && !work.is_dry_run {
                self.write_rows(&meta, shard, compared.to_write).await?;
            }
            work.counts.deleted += compared.counts.deleted;
            work.counts.changed += compared.counts.changed;
            work.counts.unchanged += compared.counts.unchanged;
            after = compared.last;
        }
    }

    async fn open_rows(
        &self,
        collection: &ExportedCollection,
        shard: u32,
        partition: Option<PartitionId>,
        pool: &CpuPool,
    ) -> Result<Vec<Arc<SealedSegment>>, Failure> {
        let mut segments = Vec::new();
        let Some(Some(manifest)) = collection.manifests.get(shard as usize) else {
            return Ok(segments);
        };
        for entry in &manifest.segments {
            if partition.is_none_or(|partition| entry.partition == partition) {
                let (store, no_indexes) = (&self.parts.store, IndexFiles::default());
                segments
                    .push(open_segment(store, pool, entry, &collection.meta, no_indexes).await?);
            }
        }
        Ok(segments)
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
            budget: Arc::clone(&self.parts.budget),
        };
        query.run(pool, segments.to_vec()).await
    }

    async fn write_rows(
        &self,
        meta: &CollectionMeta,
        shard: u32,
        rows: Vec<(PartitionId, EncodedRows)>,
    ) -> Result<(), Failure> {
        let parts = rows.into_iter().map(|(partition, rows)| WritePart {
            shard,
            partition,
            rows: Some(rows),
            deletes: None,
        });
        let request = WriteRequest {
            collection: meta.id,
            unchanged_since: None,
            request: None,
            parts: parts.collect(),
        };
        let mut tries = 0;
        loop {
            tries += 1;
            match self.parts.streams.write(request.clone()).await {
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
    /// Says what was done before a failure.
    fn after_writes(&self, failure: Failure) -> Failure {
        match self.counts.deleted + self.counts.changed {
            written if written == 0 || self.is_dry_run => failure,
            written => failure.within(format_args!(
                "after {written} rows were restored (run it again for the others)"
            )),
        }
    }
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

/// The old and current ids of each partition of that time. Rejects rows that no longer fit.
fn same_partitions(
    then: &CollectionMeta,
    now: &CollectionMeta,
    schema: &CollectionSchema,
) -> Result<Vec<(PartitionId, PartitionId)>, Failure> {
    let refused = |what: String| {
        Failure::invalid(format!(
            "collection {} {what} since then: restore it --as another name, and copy the rows from there",
            now.name
        ))
    };
    let is_same = |meta: &CollectionMeta| {
        meta.schema.fields == schema.fields && meta.schema.functions == schema.functions
    };
    if !is_same(then)
        || !is_same(now)
        || then.shards.len() != now.shards.len()
        || then.num_partitions != now.num_partitions
    {
        return Err(refused("has got another schema".to_owned()));
    }
    let partitions = then
        .partitions
        .iter()
        .map(|was| match now.partition(&was.name) {
            Some(is) => Ok((was.id, is.id)),
            None => Err(refused(format!("has lost its partition {}", was.name))),
        });
    partitions.collect()
}

/// What a page of old rows needs.
struct Compared {
    counts: RestoredRows,
    to_write: Vec<(PartitionId, EncodedRows)>,
    /// The last key that was compared.
    last: Option<Pk>,
}

/// Compares old rows with the current rows with the same keys. Both are in key order. If the
/// current rows are truncated, the old rows after them are left for the next page.
/// Rows go to `partition`, or else where their partition key says.
fn compare(
    meta: &CollectionMeta,
    partition: Option<PartitionId>,
    old: &Rows,
    new: &Rows,
) -> Result<Compared, Failure> {
    let schema = &*meta.schema;
    let (old_keys, new_keys) = (keys_of(old)?, keys_of(new)?);
    let (old_values, new_values) = (values_of(schema, old)?, values_of(schema, new)?);
    let (mut counts, mut last) = (RestoredRows::default(), None);
    let (mut is_written, mut next) = (vec![false; old.len()], 0);
    for (row, key) in old_keys.iter().enumerate() {
        if new.is_cut && next == new_keys.len() {
            break;
        }
        if next < new_keys.len() && new_keys.get(next) == key {
            let mut pairs = old_values.iter().zip(&new_values);
            is_written[row] = pairs.any(|(old, new)| *old.slice(row, 1) != *new.slice(next, 1));
            match is_written[row] {
                true => counts.changed += 1,
                false => counts.unchanged += 1,
            }
            next += 1;
        } else {
            is_written[row] = true;
            counts.deleted += 1;
        }
        last = Some(key);
    }
    let partitions = match partition {
        Some(partition) => vec![partition; old.len()],
        None => key_partitions(meta, old)?,
    };
    let mut written: BTreeMap<PartitionId, Vec<u32>> = BTreeMap::new();
    for row in (0..old.len()).filter(|row| is_written[*row]) {
        written.entry(partitions[row]).or_default().push(row as u32);
    }
    let encode = |rows: Vec<u32>| {
        let all = RecordBatch::try_new(columns::row_schema(schema), old_values.clone())?;
        EncodedRows::encode(take_record_batch(&all, &UInt32Array::from(rows))?)
    };
    let to_write: Result<Vec<_>, _> = written
        .into_iter()
        .map(|(partition, rows)| encode(rows).map(|rows| (partition, rows)))
        .collect();
    Ok(Compared {
        counts,
        to_write: to_write
            .map_err(|e| Failure::internal(format!("restored rows can't be encoded: {e}")))?,
        last,
    })
}

/// The partition of each row, by its partition key.
fn key_partitions(meta: &CollectionMeta, rows: &Rows) -> Result<Vec<PartitionId>, Failure> {
    let key = meta.schema.partition_key();
    let column = key.and_then(|key| columns::column(&rows.batch, key.id));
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

/// The columns of all fields, in the order of the schema.
fn values_of(schema: &CollectionSchema, rows: &Rows) -> Result<Vec<ArrayRef>, Failure> {
    let values = schema.fields.iter().map(|field| {
        let column = columns::column(&rows.batch, field.id).cloned();
        column.ok_or_else(|| Failure::internal(format!("a query left out field {}", field.name)))
    });
    values.collect()
}
