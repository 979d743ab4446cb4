//! Reads the rows of the segments that a record of the log names.

use arrow_array::RecordBatch;
use bytes::Bytes;
use holdfast_meta::CollectionMeta;
use holdfast_runtime::CpuPool;
use holdfast_storage::{Store, imported};
use holdfast_types::{Failure, FieldId, FileRole, RowIdx};

use crate::{check_intact, open_any_size};

/// The rows of each segment, as a write has them. `meta` must not be older than the record. Vector
/// fields that were added since are left out.
///
/// # Errors
/// `Corrupt` if a file is missing or damaged; or the store is unreachable.
pub async fn imported_rows(
    store: &Store,
    pool: &CpuPool,
    segments: &[Bytes],
    meta: &CollectionMeta,
) -> Result<Vec<RecordBatch>, Failure> {
    let mut batches = Vec::with_capacity(segments.len());
    for encoded in segments {
        let entry = imported::decode(encoded)?;
        let has_file = |id| entry.files.iter().any(|f| f.role == FileRole::Vector(id));
        let fields = meta.schema.fields.iter();
        let fields = fields.filter(|field| !field.data_type.has_vectors() || has_file(field.id));
        let fields: Vec<FieldId> = fields.map(|field| field.id).collect();
        let segment = open_any_size(store, pool, &entry, meta).await?;
        let reading = pool.run(move || {
            let rows: Vec<RowIdx> = (0..).map(RowIdx).take(segment.len()).collect();
            let batch = holdfast_segment::SealedSegment::fetch(&segment, &rows, &fields)?;
            check_intact(&segment)?;
            Ok::<_, Failure>(batch)
        });
        batches.push(reading.await??);
    }
    Ok(batches)
}
