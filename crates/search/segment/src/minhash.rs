//! Searches over MinHash signatures, by locality-sensitive hashing.
//!
//! A row is a hit if one of its bands equals that of the query. Its score is the share of equal
//! values in the whole signatures. The index is a scalar index over the hashes of the bands. It only
//! says which rows to compare, so the hits are the same with and without it.

use std::collections::BinaryHeap;

use arrow_array::{ListArray, types::Int64Type};
use holdfast_index::{Cancel, DistanceRange, Neighbor, ScalarIndex, VectorData};
use holdfast_types::{MinHashParams, Value};
use roaring::RoaringBitmap;

use crate::{SegmentError, vectors::VectorColumn};

/// The signatures of a column.
pub(crate) struct Signatures<'a> {
    column: &'a VectorColumn,
    data: &'a [u8],
    bytes: usize,
    band_bytes: usize,
    params: MinHashParams,
}

impl<'a> Signatures<'a> {
    pub(crate) fn of(
        column: &'a VectorColumn,
        params: MinHashParams,
    ) -> Result<Self, SegmentError> {
        let VectorData::Binary { dim, data } = column.data()? else {
            return Err(SegmentError::Invalid(
                "only binary vectors can be MinHash signatures".to_owned(),
            ));
        };
        let band_bytes = params.band_bytes(dim).map_err(SegmentError::Invalid)?;
        Ok(Self {
            column,
            data,
            bytes: dim / 8,
            band_bytes,
            params,
        })
    }

    /// What the index is built over: the hashes of each row's bands.
    pub(crate) fn band_hashes(&self) -> ListArray {
        let rows = (0..self.column.len() as u32).map(|row| {
            let signature = self.at(self.column.position(row)?);
            Some(self.hashes(signature).map(Some))
        });
        ListArray::from_iter_primitive::<Int64Type, _, _>(rows)
    }

    /// The rows that may share a band with the query. `None` if the index is not one over bands.
    pub(crate) fn candidates(&self, index: &ScalarIndex, query: &[u8]) -> Option<RoaringBitmap> {
        self.hashes(query)
            .try_fold(RoaringBitmap::new(), |rows, hash| {
                Some(rows | index.contains(&Value::Int(hash))?)
            })
    }

    /// The `k` best hits among the signatures at these positions, as rows.
    pub(crate) fn nearest(
        &self,
        query: &[u8],
        positions: impl Iterator<Item = u32>,
        k: usize,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, SegmentError> {
        let width = self.params.element_bits as usize / 8;
        let mut best = BinaryHeap::new();
        for position in positions {
            cancel.check()?;
            let signature = self.at(position);
            if !self
                .bands(signature)
                .zip(self.bands(query))
                .any(|(a, b)| a == b)
            {
                continue;
            }
            let values = signature.chunks_exact(width).zip(query.chunks_exact(width));
            let equal = values.filter(|(a, b)| a == b).count();
            let distance = -(equal as f32 / (self.bytes / width) as f32);
            if within.contains(distance) {
                best.push(Neighbor {
                    row: position,
                    distance,
                });
            }
            if best.len() > k {
                best.pop();
            }
        }
        Ok(self.column.to_rows(best.into_sorted_vec()))
    }

    fn at(&self, position: u32) -> &'a [u8] {
        &self.data[position as usize * self.bytes..][..self.bytes]
    }

    fn bands<'s>(&self, signature: &'s [u8]) -> impl Iterator<Item = &'s [u8]> {
        signature
            .chunks_exact(self.band_bytes)
            .take(self.params.bands as usize)
    }

    /// Returns the hash of each band: the band's number in the high bits, and the CRC32C of its
    /// bytes in the low bits. Index files store these hashes.
    fn hashes(&self, signature: &[u8]) -> impl Iterator<Item = i64> {
        let bands = (0_i64..).zip(self.bands(signature));
        bands.map(|(number, band)| (number << 32) | i64::from(crc32c::crc32c(band)))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_types::DataType;

    use super::*;
    use crate::fixture::vector;

    #[test]
    fn the_stored_hashes_of_bands_never_change() {
        let column =
            VectorColumn::all_null(&vector(120, "v", DataType::BINARY_VECTOR, 19 * 8), 0).unwrap();
        let signatures = Signatures::of(
            &column,
            MinHashParams {
                element_bits: 8,
                bands: 2,
            },
        )
        .unwrap();
        let hashes: Vec<i64> = signatures.hashes(b"123456789123456789x").collect();
        assert_eq!(hashes, [0xe306_9283, 0x1_e306_9283]);
    }
}
