//! Narrows the sealed segments of a read to the rows of one namespace.

use std::sync::Arc;

use holdfast_runtime::CpuPool;
use holdfast_segment::SealedSegment;
use holdfast_types::{Failure, FieldId, Namespace, RowIdx, Timestamp, schema::TIMESTAMP_FIELD};

use crate::{ranges, readable::read_files};

/// A step of a prewarm reads this many bytes if all values are as large as the schema allows.
const STEP_BYTES: u64 = 32 << 20;

/// The rows that each segment has of a namespace. See [`SealedSegment::in_namespace`].
///
/// # Errors
/// A file is missing, damaged or unreachable.
pub async fn in_namespace(
    pool: &CpuPool,
    segments: Vec<Arc<SealedSegment>>,
    namespace: &Namespace,
    searched: Option<FieldId>,
) -> Result<Vec<Arc<SealedSegment>>, Failure> {
    let slice_of = |segment: Arc<SealedSegment>| {
        let namespace = namespace.clone();
        async move {
            if segment.is_read_by_ranges() {
                let own = vec![Arc::clone(&segment)];
                Box::pin(ranges::in_rounds(pool, own, move |_| {
                    segment.in_namespace(&namespace, searched)
                }))
                .await
            } else {
                pool.run_short(move || {
                    read_files(&segment, || segment.in_namespace(&namespace, searched))
                })
                .await?
            }
        }
    };
    let slices: Vec<_> = segments.into_iter().map(slice_of).collect();
    Ok(ranges::together(slices)
        .await?
        .into_iter()
        .flatten()
        .collect())
}

/// Fetches these fields of a namespace's rows, and their IVF indexes, into the cache.
///
/// # Errors
/// A file is missing, damaged or unreachable.
pub async fn prewarm_namespace(
    pool: &CpuPool,
    segment: &Arc<SealedSegment>,
    namespace: &Namespace,
    fields: &[FieldId],
) -> Result<(), Failure> {
    if !segment.is_read_by_ranges() {
        return Ok(());
    }
    let Some(slice) = in_namespace(pool, vec![Arc::clone(segment)], namespace, None)
        .await?
        .pop()
    else {
        return Ok(());
    };
    ranges::prewarm(pool, &slice, fields, fields).await?;
    if Arc::ptr_eq(&slice, segment) {
        return Ok(());
    }
    // Only their offsets tell which blocks have the texts and lists of a slice, so those are read.
    let schema = slice.schema();
    let row_bytes: u64 = fields
        .iter()
        .filter_map(|id| schema.field_by_id(*id))
        .map(|field| field.value_bytes_max())
        .sum();
    let rows: Vec<RowIdx> = (0..slice.len() as u32).map(RowIdx).collect();
    for rows in rows.chunks(STEP_BYTES.div_ceil(row_bytes.max(1)) as usize) {
        let fields = [fields, &[TIMESTAMP_FIELD]].concat();
        ranges::fetch(
            pool,
            Arc::clone(&slice),
            rows.to_vec(),
            Vec::new(),
            fields,
            Timestamp::MAX,
        )
        .await?;
    }
    Ok(())
}
