//! The Centroids file of a segment that was placed by its vectors.
//!
//! A frame (see [`super::frame`]) with magic `HFCENT\r\n`. Its kind is the metric: 0 for L2, 1 for the
//! inner product, 2 for the cosine. The first part of the payload has the field's id (i64) and the
//! dimension (u32). The rest has `rows` centroids of f32 elements.

use bytes::Bytes;
use holdfast_index::Centroids;
use holdfast_types::{FieldId, Metric};

use super::{
    blocks::damaged,
    frame::{Frame, PAYLOAD_AT},
};
use crate::{DamagedSegment, SegmentError};

const MAGIC: [u8; 8] = *b"HFCENT\r\n";
const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];

/// The centroids that stand for the vectors of a segment.
#[derive(Clone, Debug, PartialEq)]
pub struct SegmentCentroids {
    /// The vector field.
    pub field: FieldId,
    /// The metric for which the centroids were computed.
    pub metric: Metric,
    /// The centroids. There are none if no row has a vector.
    pub centroids: Centroids,
}

impl SegmentCentroids {
    /// Reads a Centroids file and verifies every byte. `name` is the file's name in error messages.
    ///
    /// # Errors
    /// [`DamagedSegment`] has the name of the file and the offset of the damage.
    pub fn read(name: &str, bytes: &Bytes) -> Result<Self, DamagedSegment> {
        let frame = Frame::read(name, MAGIC, bytes)?;
        Self::of_frame(&frame)
            .ok_or_else(|| damaged(name, PAYLOAD_AT, "the centroids do not fit the header"))
    }

    fn of_frame(frame: &Frame) -> Option<Self> {
        let (field, rest) = frame.payload.split_first_chunk()?;
        let (dim, values) = rest.split_first_chunk()?;
        let dim = u32::from_le_bytes(*dim) as usize;
        if dim == 0 || frame.rows.checked_mul(dim * 4)? != values.len() {
            return None;
        }
        let values = values
            .as_chunks()
            .0
            .iter()
            .map(|it| f32::from_le_bytes(*it))
            .collect();
        Some(Self {
            field: FieldId(i64::from_le_bytes(*field)),
            metric: *METRICS.get(frame.kind as usize)?,
            centroids: Centroids { dim, values },
        })
    }

    pub(crate) fn write(&self) -> Result<Bytes, SegmentError> {
        let kind = METRICS
            .iter()
            .position(|metric| *metric == self.metric)
            .ok_or_else(|| {
                SegmentError::Unsupported(format!("rows can't be divided by {}", self.metric))
            })?;
        let mut payload = self.field.0.to_le_bytes().to_vec();
        payload.extend((self.centroids.dim as u32).to_le_bytes());
        let first_part = payload.len();
        for element in &self.centroids.values {
            payload.extend_from_slice(&element.to_le_bytes());
        }
        let frame = Frame {
            kind: kind as u32,
            rows: self.centroids.count(),
            first_part,
            payload: payload.into(),
        };
        Ok(frame.write(MAGIC))
    }
}
