//! Reads the rows of a collection from the files of an export, so it need not be loaded.

use std::sync::Arc;

use arrow_array::{RecordBatch, cast::AsArray, types::UInt64Type};
use holdfast_history::primary_keys;
use holdfast_meta::CollectionMeta;
use holdfast_scan::{Query, check_intact, open_any_size};
use holdfast_segment::{QuerySpec, SealedSegment};
use holdfast_storage::{SegmentEntry, decode_manifest};
use holdfast_types::{
    Failure, FieldId, PartitionId, Pk, PkList, Timestamp, columns, schema::TIMESTAMP_FIELD,
};

use super::BATCH_BYTES;
use crate::Region;

/// Number of rows that are read at a time, unless they are large.
const PAGE_ROWS: usize = 50_000;

/// The rows that are still to be read.
pub(super) struct Pages<'r> {
    region: &'r Region,
    meta: Arc<CollectionMeta>,
    spec: QuerySpec,
    entries: Vec<SegmentEntry>,
    open: Option<(PartitionId, Arc<SealedSegment>)>,
}

/// Some rows of one segment.
pub(super) struct Page {
    /// The rows' partition. Meaningless if the collection has a partition key.
    pub(super) partition: PartitionId,
    pub(super) rows: RecordBatch,
    /// When each row was written.
    pub(super) written: Vec<Timestamp>,
}

impl<'r> Pages<'r> {
    /// Exports a collection at `at`, and opens it for reading its primary keys and `fields`.
    pub(super) async fn export(
        region: &'r Region,
        meta: &Arc<CollectionMeta>,
        at: Timestamp,
        fields: Vec<FieldId>,
    ) -> Result<Self, Failure> {
        let mut entries = Vec::new();
        for shard in region.streams.export(meta.id.into(), at).await? {
            if let Some(bytes) = shard.manifest {
                entries.extend(decode_manifest(&bytes).map_err(Failure::internal)?.segments);
            }
        }
        // Rows of a dropped partition may not have been removed yet.
        entries.retain(|entry| meta.partition_by_id(entry.partition).is_some());
        Ok(Self {
            region,
            meta: Arc::clone(meta),
            spec: QuerySpec {
                filter: None,
                keys: None,
                fields,
                limit: Some(PAGE_ROWS),
                after: None,
                at,
                ttl_before: None,
                one_per_namespace: false,
            },
            entries,
            open: None,
        })
    }

    /// Reads only the rows with these keys, if any are given.
    pub(super) fn with_keys(mut self, keys: Option<PkList>) -> Self {
        self.spec.keys = keys;
        self
    }

    pub(super) async fn next(&mut self) -> Result<Option<Page>, Failure> {
        let store = &self.region.store;
        let proxy = &self.region.proxy;
        loop {
            let Some((partition, segment)) = self.open.clone() else {
                let Some(entry) = self.entries.pop() else {
                    return Ok(None);
                };
                let opening = open_any_size(store, proxy.pool(), &entry, &self.meta);
                self.open = Some((entry.partition, Box::pin(opening).await?));
                continue;
            };
            let query = Query {
                spec: Arc::new(self.spec.clone()),
                schema: Arc::clone(&self.meta.schema),
                bytes_max: Some(BATCH_BYTES as u64),
                budget: Arc::clone(proxy.budget()),
            };
            let found = query.run(proxy.pool(), vec![Arc::clone(&segment)]).await?;
            check_intact(&segment)?;
            if found.is_empty() {
                self.open = None;
                self.spec.after = None;
                continue;
            }
            self.spec.after = found.last_key()?;
            let written = columns::column(&found.batch, TIMESTAMP_FIELD)
                .and_then(|column| column.as_primitive_opt::<UInt64Type>())
                .ok_or_else(|| Failure::internal("rows were read without their timestamps"))?;
            return Ok(Some(Page {
                partition,
                written: written.values().iter().copied().map(Timestamp).collect(),
                rows: found.batch,
            }));
        }
    }
}

/// The primary keys of rows.
pub(super) fn keys_of(meta: &CollectionMeta, rows: &RecordBatch) -> Result<Vec<Pk>, Failure> {
    Ok(primary_keys(rows, meta.schema.primary().id)?
        .iter()
        .collect())
}
