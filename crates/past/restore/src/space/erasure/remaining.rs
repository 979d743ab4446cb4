//! The rows and fields that a collection has left after an erasure, and the comparison of other rows with them.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    ops::RangeInclusive,
    sync::Arc,
};

use arrow_array::{RecordBatch, cast::AsArray, types::UInt64Type};
use holdfast_history::{Rows, ShardChange, primary_keys};
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_scan::{Query, check_intact, open_any_size};
use holdfast_segment::{QuerySpec, SealedSegment};
use holdfast_storage::{Manifest, ObjectPath, SegmentEntry, gc::Pin, imported};
use holdfast_types::{
    Failure, FieldId, FileRole, Pk, RowIdx, SegmentId, Timestamp, columns, schema::TIMESTAMP_FIELD,
};

use crate::space::Space;

/// The number of rows that are compared at a time.
const PAGE_ROWS: usize = 50_000;

/// A row's key, and when the row was written or updated.
type Version = (Pk, Timestamp);

/// The rows that a collection had at the timestamp of its erasure.
pub(super) struct Remaining<'s> {
    space: &'s Space,
    meta: &'s CollectionMeta,
    until: Timestamp,
    /// The fields that the collection has dropped.
    dropped: Vec<FieldId>,
    /// The collection's segments, each with the index of its shard.
    segments: Vec<(u32, SegmentEntry)>,
    /// Those of `segments` that the last comparison needed.
    open: HashMap<SegmentId, Arc<SealedSegment>>,
    /// For the columns file of a segment, up to which timestamp it is known to have no erased row.
    clean: HashMap<ObjectPath, Timestamp>,
    /// The files of `segments`, and of all manifests that were compared.
    seen: HashSet<ObjectPath>,
    pins: Vec<Pin>,
    /// A separate pool, so that searches are not slowed down.
    pool: Arc<CpuPool>,
}

impl<'s> Remaining<'s> {
    /// Reads the manifests of a collection, whose segments must have all deletes up to `until`.
    pub(super) async fn read(
        space: &'s Space,
        meta: &'s CollectionMeta,
        until: Timestamp,
    ) -> Result<Self, Failure> {
        let pool = CpuPool::with_budget(1, &space.budget);
        let mut remaining = Self {
            space,
            meta,
            until,
            dropped: meta.dropped_fields().collect(),
            segments: Vec::new(),
            open: HashMap::new(),
            clean: HashMap::new(),
            seen: HashSet::new(),
            pins: Vec::new(),
            pool: pool.map_err(|e| Failure::internal(e.to_string()))?,
        };
        for manifest in remaining.pinned_manifests(meta).await? {
            // The segments of a dropped partition may not have been removed yet.
            let entries = manifest.segments.iter();
            for entry in entries.filter(|it| meta.partition_by_id(it.partition).is_some()) {
                let columns = columns_file(entry)?.clone();
                remaining.clean.insert(columns, Timestamp::MAX);
                let files = entry.objects().map(|it| it.path.clone());
                remaining.seen.extend(files);
                let shard = manifest.shard.index;
                remaining.segments.push((shard, entry.clone()));
            }
        }
        Ok(remaining)
    }

    pub(super) fn primary(&self) -> FieldId {
        self.meta.schema.primary().id
    }

    pub(super) fn has_seen(&self, path: &ObjectPath) -> bool {
        self.seen.contains(path)
    }

    /// The timestamp after which the rows of a relative are its own: the two had parted by the time
    /// that the later one was created.
    pub(super) fn shared_until(&self, relative: &CollectionMeta) -> Timestamp {
        if relative.public_id() == self.meta.id {
            return self.until;
        }
        relative.created.max(self.meta.created).min(self.until)
    }

    /// Like [`Self::lacks_rows_of`], for the newest manifests of a relative.
    pub(super) async fn lacks_rows_of_present(
        &mut self,
        relative: &CollectionMeta,
    ) -> Result<bool, Failure> {
        if relative.id == self.meta.id {
            return Ok(false);
        }
        for manifest in self.pinned_manifests(relative).await? {
            if self.lacks_rows_of(relative, &manifest).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the files of a relative's manifest have a shared row that the collection lacks, even
    /// one that is deleted there too, or a field that the collection has dropped.
    pub(super) async fn lacks_rows_of(
        &mut self,
        relative: &CollectionMeta,
        manifest: &Manifest,
    ) -> Result<bool, Failure> {
        let shared_until = self.shared_until(relative);
        self.seen.extend(manifest.paths().cloned());
        let mut dropped = self.dropped.clone();
        dropped.retain(|id| *id < relative.next_field_id);
        for entry in &manifest.segments {
            let columns = columns_file(entry)?;
            let is_known = self.clean.get(columns) >= Some(&shared_until);
            if is_known || entry.min_ts > shared_until {
                continue;
            }
            if entry.may_have_any(&dropped)
                || Box::pin(self.lacks_rows_in(relative, manifest.shard.index, entry)).await?
            {
                return Ok(true);
            }
            self.clean.insert(columns.clone(), shared_until);
        }
        Ok(false)
    }

    /// Whether a record from before the erasure has a dropped field, or the keys of one of the
    /// collection's own deletes.
    pub(super) fn has_erased_values(&self, part: &ShardChange<'_>) -> Result<bool, Failure> {
        let has_any = |batch| (self.dropped.iter()).any(|id| columns::column(batch, *id).is_some());
        let has_dropped_field = part.updates.is_some_and(has_any)
            || match part.rows {
                None => false,
                Some(Rows::Logged(rows)) => has_any(rows),
                Some(Rows::Imported(import)) => {
                    let segments = import.segments.iter().map(imported::decode);
                    let segments = segments.collect::<Result<Vec<_>, _>>()?;
                    segments.iter().any(|it| it.may_have_any(&self.dropped))
                }
            };
        Ok(has_dropped_field || part.shard.collection == self.meta.id && part.deletes.is_some())
    }

    /// Whether the collection lacks one of these rows of a shard.
    pub(super) async fn lacks_any(
        &mut self,
        shard: u32,
        rows: &[Version],
    ) -> Result<bool, Failure> {
        let first = rows.iter().map(|(_, ts)| *ts).min();
        let last = rows.iter().map(|(_, ts)| *ts).max();
        let Some((first, last)) = first.zip(last) else {
            return Ok(false);
        };
        Box::pin(self.open_segments(shard, first..=last)).await?;
        Box::pin(self.lacks_among_open(rows)).await
    }

    async fn lacks_rows_in(
        &mut self,
        relative: &CollectionMeta,
        shard: u32,
        entry: &SegmentEntry,
    ) -> Result<bool, Failure> {
        let shared_until = self.shared_until(relative);
        let written = entry.min_ts..=entry.max_ts.min(shared_until);
        self.open_segments(shard, written).await?;
        let store = &self.space.store;
        let segment = open_any_size(store, &self.pool, entry, relative).await?;
        let primary = self.primary();
        for first in (0..segment.len()).step_by(PAGE_ROWS) {
            let segment = Arc::clone(&segment);
            let reading = self.pool.run(move || {
                let end = segment.len().min(first + PAGE_ROWS);
                let page: Vec<RowIdx> = (first..end).map(|row| RowIdx(row as u32)).collect();
                // The columns have the rows as they were before their updates.
                let batch = segment.fetch(&page, &[primary, TIMESTAMP_FIELD], Timestamp::ZERO)?;
                check_intact(&segment)?;
                versions(&batch, primary)
            });
            let mut rows = reading.await??;
            rows.retain(|(_, ts)| *ts <= shared_until);
            if self.lacks_among_open(&rows).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Opens the segments of a shard that may have rows of this time, and closes all others.
    async fn open_segments(
        &mut self,
        shard: u32,
        written: RangeInclusive<Timestamp>,
    ) -> Result<(), Failure> {
        let mut wanted: Vec<_> = self.segments.iter().collect();
        wanted.retain(|(index, it)| {
            *index == shard && it.min_ts <= *written.end() && *written.start() <= it.max_ts
        });
        self.open
            .retain(|id, _| wanted.iter().any(|(_, it)| it.id == *id));
        wanted.retain(|(_, it)| !self.open.contains_key(&it.id));
        for (_, entry) in wanted {
            let store = &self.space.store;
            let segment = open_any_size(store, &self.pool, entry, self.meta).await?;
            self.open.insert(entry.id, segment);
        }
        Ok(())
    }

    async fn lacks_among_open(&self, rows: &[Version]) -> Result<bool, Failure> {
        if rows.is_empty() || self.open.is_empty() {
            return Ok(!rows.is_empty());
        }
        let keys: BTreeSet<&Pk> = rows.iter().map(|(key, _)| key).collect();
        let query = Query {
            spec: Arc::new(QuerySpec {
                filter: None,
                keys: Some(keys.into_iter().cloned().collect()),
                fields: Vec::new(),
                limit: None,
                after: None,
                at: self.until,
                ttl_before: None,
                one_per_namespace: false,
            }),
            schema: Arc::clone(&self.meta.schema),
            bytes_max: None,
            budget: Arc::clone(&self.space.budget),
        };
        let segments: Vec<_> = self.open.values().cloned().collect();
        let found = query.run(&self.pool, segments).await?;
        if found.is_empty() {
            return Ok(true);
        }
        let found: HashSet<Version> = HashSet::from_iter(versions(&found.batch, self.primary())?);
        Ok(rows.iter().any(|row| !found.contains(row)))
    }

    /// The newest manifests of a collection, whose files stay for as long as this value lives.
    async fn pinned_manifests(
        &mut self,
        meta: &CollectionMeta,
    ) -> Result<Vec<Arc<Manifest>>, Failure> {
        let space = self.space;
        let _until_pinned = space.pinning.begin().await;
        let manifests = space.coordinator.get()?.manifests_of(meta).await?;
        self.pins
            .extend(manifests.iter().map(|it| space.pinning.pins.manifest(it)));
        Ok(manifests)
    }
}

/// The file that identifies a segment in all collections that share it.
fn columns_file(entry: &SegmentEntry) -> Result<&ObjectPath, Failure> {
    let file = entry.file(FileRole::Columns).map(|it| &it.object.path);
    file.ok_or_else(|| Failure::internal(format!("segment {} has no columns", entry.id)))
}

fn versions(rows: &RecordBatch, primary: FieldId) -> Result<Vec<Version>, Failure> {
    let keys = primary_keys(rows, primary)?;
    let written = columns::column(rows, TIMESTAMP_FIELD)
        .and_then(|column| column.as_primitive_opt::<UInt64Type>())
        .ok_or_else(|| Failure::internal("rows were read without their timestamps"))?;
    let written = written.values().iter().copied().map(Timestamp);
    Ok(keys.iter().zip(written).collect())
}
