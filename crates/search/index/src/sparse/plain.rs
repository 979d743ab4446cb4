//! The lists of version 1: rows and values as plain arrays, for inner products.

use super::scoring::order_of_terms;
use super::walk::Request;
use crate::{
    error::DamagedIndex,
    file::{Reader, Section},
    kernel::ordered,
    search::{Cancelled, Neighbor, TopK},
};

mod tag {
    pub(super) const META: u32 = 1;
    pub(super) const ROWS: u32 = 2;
    pub(super) const DIMS: u32 = 3;
    pub(super) const OFFSETS: u32 = 4;
    pub(super) const POSTING_ROWS: u32 = 5;
    pub(super) const POSTING_VALUES: u32 = 6;
}

/// Words of META: number of rows, whether there are row numbers, and two that are reserved.
const META_WORDS: usize = 4;
/// Rows or postings between two checks of the cancel flag.
const PER_POLL: usize = 1 << 14;

/// The sections of a file of version 1.
#[derive(Clone)]
pub(super) struct PlainLists {
    pub(super) len: usize,
    pub(super) rows: Option<Section<u32>>,
    dims: Section<u32>,
    offsets: Section<u32>,
    posting_rows: Section<u32>,
    values: Section<f32>,
}

impl PlainLists {
    pub(super) fn open(file: &Reader) -> Result<Self, DamagedIndex> {
        let meta = file.array::<u32>(tag::META, "meta", META_WORDS)?;
        let len = meta.get()[0] as usize;
        let rows = match meta.get()[1] {
            0 => None,
            1 => Some(file.array::<u32>(tag::ROWS, "rows", len)?),
            other => return Err(meta.damaged(1, format!("the flag is {other}, not 0 or 1"))),
        };
        let dims = file.array_of_any_length::<u32>(tag::DIMS, "dimensions")?;
        if let Some(i) = dims.get().windows(2).position(|w| w[0] >= w[1]) {
            return Err(dims.damaged(i + 1, "dimensions do not ascend"));
        }
        let offsets = file.array::<u32>(tag::OFFSETS, "list offsets", dims.get().len() + 1)?;
        let posting_rows = file.array_of_any_length::<u32>(tag::POSTING_ROWS, "list rows")?;
        let entries = posting_rows.get().len();
        offsets.check_offsets(entries)?;
        posting_rows.check_below(len)?;
        let values = file.array::<f32>(tag::POSTING_VALUES, "list values", entries)?;
        Ok(Self {
            len,
            rows,
            dims,
            offsets,
            posting_rows,
            values,
        })
    }

    /// Adds up all lists of the query, and returns the best data rows.
    pub(super) fn search(
        &self,
        query: &[(u32, f32)],
        request: &Request<'_>,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let sums = self.sums(query, request)?;
        let mut top = TopK::new(request.k, self.len);
        for (row, &sum) in sums.iter().enumerate() {
            if row % PER_POLL == 0 {
                request.cancel.check()?;
            }
            let distance = ordered(-sum);
            let row = row as u32;
            if distance != 0.0 && request.within.contains(distance) && request.allows(row) {
                top.offer(Neighbor { row, distance });
            }
        }
        Ok(top.into_sorted())
    }

    /// The inner product of each data row with the query.
    fn sums(&self, query: &[(u32, f32)], request: &Request<'_>) -> Result<Vec<f32>, Cancelled> {
        let mut sums = vec![0.0_f32; self.len];
        let offsets = self.offsets.get();
        let rows = self.posting_rows.get();
        let values = self.values.get();
        for at in order_of_terms(query) {
            let (dim, weight) = query[at as usize];
            let Ok(list) = self.dims.get().binary_search(&dim) else {
                continue;
            };
            let list = offsets[list] as usize..offsets[list + 1] as usize;
            for (rows, values) in rows[list.clone()]
                .chunks(PER_POLL)
                .zip(values[list].chunks(PER_POLL))
            {
                request.cancel.check()?;
                for (&row, &value) in rows.iter().zip(values) {
                    sums[row as usize] += weight * value;
                }
            }
        }
        Ok(sums)
    }
}
