//! Reads the rows of the segments that a record of the log names.

use std::sync::Arc;

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_scan::{check_intact, open_any_size};
use holdfast_segment::SealedSegment;
use holdfast_storage::{SegmentEntry, Store, imported};
use holdfast_types::{Failure, FieldId, FileRole, RowIdx, Timestamp};

/// An open segment of an import.
#[derive(Clone)]
pub struct ImportedSegment {
    segment: Arc<SealedSegment>,
    fields: Vec<FieldId>,
}

impl ImportedSegment {
    /// Opens an imported segment, regardless of the cache's size limit. `meta` must not be older
    /// than the record. Vector fields that were added since are left out.
    ///
    /// # Errors
    /// `Corrupt` if a file is missing or damaged; or the store is unreachable.
    pub async fn open(
        store: &Store,
        pool: &CpuPool,
        entry: &SegmentEntry,
        meta: &CollectionMeta,
    ) -> Result<Self, Failure> {
        let has_file = |id| entry.files.iter().any(|f| f.role == FileRole::Vector(id));
        let fields = meta.schema.fields.iter();
        let fields = fields.filter(|field| !field.data_type.has_vectors() || has_file(field.id));
        let fields = fields.map(|field| field.id).collect();
        let segment = open_any_size(store, pool, entry, meta).await?;
        Ok(Self { segment, fields })
    }

    /// Returns `count` rows starting at `first`, in the layout of a logged write. Call it on the
    /// CPU pool.
    ///
    /// # Errors
    /// A file is damaged, or was lost while it was read.
    pub fn rows(&self, first: usize, count: usize) -> Result<RecordBatch, Failure> {
        let rows: Vec<RowIdx> = (0..).skip(first).take(count).map(RowIdx).collect();
        let batch = self.segment.fetch(&rows, &self.fields, Timestamp::MAX)?;
        check_intact(&self.segment)?;
        Ok(batch)
    }
}

/// All rows of each of the segments of an import.
///
/// # Errors
/// As [`ImportedSegment::open`].
pub async fn imported_rows(
    store: &Store,
    pool: &CpuPool,
    segments: &[Bytes],
    meta: &CollectionMeta,
) -> Result<Vec<RecordBatch>, Failure> {
    let mut batches = Vec::with_capacity(segments.len());
    for encoded in segments {
        let open = ImportedSegment::open(store, pool, &imported::decode(encoded)?, meta).await?;
        batches.push(pool.run(move || open.rows(0, open.segment.len())).await??);
    }
    Ok(batches)
}
