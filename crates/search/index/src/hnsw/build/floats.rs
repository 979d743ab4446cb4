//! Full vectors, for rows that codes can't tell apart.

use rayon::prelude::*;

use super::graph::{PREFETCH_AHEAD, RowDistances};
use crate::{
    error::BuildError,
    file::as_bytes,
    kernel::{dense, ordered, prefetch},
    rows::FloatRows,
    search::Cancel,
};

/// All rows as f32, one after the other.
pub(super) struct RowFloats {
    dim: usize,
    values: Vec<f32>,
}

impl RowFloats {
    /// Reads all rows, on the current rayon pool.
    pub(super) fn read(rows: &FloatRows<'_>, cancel: &Cancel) -> Result<Self, BuildError> {
        let mut values = vec![0.0; rows.len() * rows.dim()];
        let read = |(i, row): (usize, &mut [f32])| {
            cancel.check()?;
            rows.read(i, row);
            Ok::<_, BuildError>(())
        };
        let chunks = values.par_chunks_mut(rows.dim()).enumerate();
        chunks.try_for_each(read)?;
        Ok(Self {
            dim: rows.dim(),
            values,
        })
    }

    /// Returns the vector of `row`.
    #[inline(always)]
    pub(super) fn of(&self, row: u32) -> &[f32] {
        &self.values[row as usize * self.dim..(row as usize + 1) * self.dim]
    }
}

/// Distances between full vectors: squared Euclidean, or the negative inner product.
pub(super) struct FloatDistances<'a> {
    pub(super) floats: &'a RowFloats,
    pub(super) by_inner_product: bool,
}

impl RowDistances for FloatDistances<'_> {
    #[inline(always)]
    fn distance(&self, a: u32, b: u32) -> f32 {
        let a = self.floats.of(a);
        let b = self.floats.of(b);
        ordered(if self.by_inner_product {
            -dense::dot_f32(a, b)
        } else {
            dense::l2_f32(a, b)
        })
    }

    fn prefetch(&self, row: u32) {
        prefetch(self.floats.of(row));
    }

    fn bytes(&self, row: u32) -> &[u8] {
        as_bytes(self.floats.of(row))
    }

    fn by_inner_product(&self) -> bool {
        self.by_inner_product
    }

    fn distances(&self, from: u32, to: &[u32], out: &mut Vec<f32>) {
        out.clear();
        for &row in to.iter().take(PREFETCH_AHEAD) {
            prefetch(self.floats.of(row));
        }
        for (i, &row) in to.iter().enumerate() {
            if let Some(&ahead) = to.get(i + PREFETCH_AHEAD) {
                prefetch(self.floats.of(ahead));
            }
            out.push(self.distance(from, row));
        }
    }
}
