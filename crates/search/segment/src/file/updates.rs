//! Batches of updates, as the Updates file and delete logs have them.
//!
//! A frame (see [`super::frame`]) with magic `HFUPDS\r\n` and kind 0, whose `rows` is the number of
//! batches. The first part has the length of each as a u64. The batches follow, each as an
//! [Arrow file](super::arrow) of its own, because they have different columns. The first part and each
//! batch are filled with zeros up to a multiple of 64 bytes.

use arrow_array::RecordBatch;
use bytes::Bytes;

use super::{
    arrow,
    frame::{Frame, PAYLOAD_AT},
};
use crate::{DamagedSegment, SegmentError, file::blocks::damaged};

const MAGIC: [u8; 8] = *b"HFUPDS\r\n";

const ALIGNMENT: usize = 64;

pub(crate) fn write(batches: &[RecordBatch]) -> Result<Bytes, SegmentError> {
    let first_part = (batches.len() * size_of::<u64>()).next_multiple_of(ALIGNMENT);
    let mut payload = vec![0; first_part];
    for (number, batch) in batches.iter().enumerate() {
        let file = arrow::write(batch.schema_ref(), std::slice::from_ref(batch))?;
        payload.as_chunks_mut().0[number] = (file.len() as u64).to_le_bytes();
        payload.extend_from_slice(&file);
        payload.resize(payload.len().next_multiple_of(ALIGNMENT), 0);
    }
    let frame = Frame {
        kind: 0,
        rows: batches.len(),
        first_part,
        payload: payload.into(),
    };
    Ok(frame.write(MAGIC))
}

/// Reads the batches. Each has at least two columns.
pub(crate) fn read(file: &str, bytes: &Bytes) -> Result<Vec<RecordBatch>, DamagedSegment> {
    let frame = Frame::read(file, MAGIC, bytes)?;
    let bad = |problem: &str| damaged(file, PAYLOAD_AT, problem);
    if frame.kind != 0 {
        return Err(damaged(file, 12, "unknown kind of updates"));
    }
    let (lengths, _) = frame.payload[..frame.first_part].as_chunks();
    let lengths = lengths
        .get(..frame.rows)
        .ok_or_else(|| bad("a batch has no length"))?;

    let mut batches = Vec::new();
    let mut start = frame.first_part;
    for length in lengths {
        let length = usize::try_from(u64::from_le_bytes(*length)).ok();
        let end = length.and_then(|length| start.checked_add(length));
        let end = end.filter(|end| *end <= frame.payload.len());
        let end = end.ok_or_else(|| bad("a batch ends after the payload"))?;
        batches.extend(arrow::read(file, &frame.payload.slice(start..end))?.batches);
        start = end.next_multiple_of(ALIGNMENT);
    }
    if start != frame.payload.len() || batches.iter().any(|it| it.num_columns() < 2) {
        return Err(bad("the batches do not fill the payload, or lack columns"));
    }
    Ok(batches)
}
