//! The 8-bit codes of all rows, and distances between them in exact integer arithmetic.

use rayon::prelude::*;

#[cfg(target_arch = "x86_64")]
use super::kernel::x86;
use super::{
    graph::{PREFETCH_AHEAD, RowDistances},
    kernel::DotKernel,
};
use crate::{
    aligned::Aligned,
    error::BuildError,
    file::as_bytes,
    hnsw::quantizer::Quantizer,
    kernel::{codes::PAD, prefetch, prefetch_line},
    rows::FloatRows,
    search::Cancel,
};

/// Rows that one thread encodes at a time.
const ROWS_PER_TASK: usize = 1024;

/// The codes of all rows, one after the other.
pub(in crate::hnsw) struct RowCodes {
    dim: usize,
    /// `dim`, padded with zeros so that kernels need no loop for a remainder.
    stride: usize,
    codes: Aligned<i8>,
    sums: Vec<Sums>,
}

/// The precomputed sums over one row's codes.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    /// The squared norm. At most `32_768 * 127^2`, which fits in an `i32`.
    norm: i32,
    /// The sum of the codes. Some kernels need it.
    sum: i32,
}

impl RowCodes {
    /// Encodes all rows, on the current rayon pool.
    pub(super) fn encode(
        rows: &FloatRows<'_>,
        quantizer: &Quantizer,
        cancel: &Cancel,
    ) -> Result<Self, BuildError> {
        let dim = rows.dim();
        let stride = dim.next_multiple_of(PAD);
        let mut codes = Aligned::<i8>::zeros(rows.len() * stride);
        let mut sums = vec![Sums::default(); rows.len()];
        codes
            .par_chunks_mut(stride * ROWS_PER_TASK)
            .zip(sums.par_chunks_mut(ROWS_PER_TASK))
            .enumerate()
            .try_for_each(|(chunk, (codes, sums))| {
                let mut row = vec![0.0; dim];
                for (i, (codes, sums)) in codes.chunks_mut(stride).zip(sums).enumerate() {
                    cancel.check()?;
                    rows.read(chunk * ROWS_PER_TASK + i, &mut row);
                    codes[..dim].copy_from_slice(&quantizer.encode(&row));
                    sums.norm = codes.iter().map(|&c| i32::from(c).pow(2)).sum();
                    sums.sum = codes.iter().map(|&c| i32::from(c)).sum();
                }
                Ok::<_, BuildError>(())
            })?;
        Ok(Self {
            dim,
            stride,
            codes,
            sums,
        })
    }

    /// The codes of a row, without padding.
    pub(in crate::hnsw) fn of(&self, row: u32) -> &[i8] {
        &self.padded(row)[..self.dim]
    }

    #[inline(always)]
    fn padded(&self, row: u32) -> &[i8] {
        let at = row as usize * self.stride;
        &self.codes[at..at + self.stride]
    }
}

/// Distances between codes: squared Euclidean, or the negative inner product.
pub(super) struct CodeDistances<'a> {
    codes: &'a RowCodes,
    kernel: DotKernel,
    by_inner_product: bool,
}

impl<'a> CodeDistances<'a> {
    pub(super) fn new(codes: &'a RowCodes, by_inner_product: bool) -> Self {
        Self {
            codes,
            kernel: DotKernel::detect(),
            by_inner_product,
        }
    }

    #[inline(always)]
    fn distance_of_dot(&self, a: Sums, b: Sums, dot: i32) -> f32 {
        if self.by_inner_product {
            -dot as f32
        } else {
            // At most `32_768 * 254^2`, which fits in an `i32`.
            (a.norm + b.norm - 2 * dot) as f32
        }
    }
}

impl RowDistances for CodeDistances<'_> {
    #[inline(always)]
    fn distance(&self, a: u32, b: u32) -> f32 {
        let codes = self.codes;
        let a_sums = codes.sums[a as usize];
        let b_sums = codes.sums[b as usize];
        let dot = self
            .kernel
            .dot(codes.padded(a), codes.padded(b), b_sums.sum);
        self.distance_of_dot(a_sums, b_sums, dot)
    }

    #[inline(always)]
    fn prefetch(&self, row: u32) {
        prefetch(self.codes.padded(row));
        prefetch_line(&self.codes.sums[row as usize]);
    }

    fn bytes(&self, row: u32) -> &[u8] {
        as_bytes(self.codes.of(row))
    }

    fn by_inner_product(&self) -> bool {
        self.by_inner_product
    }

    fn distances(&self, from: u32, to: &[u32], out: &mut Vec<f32>) {
        match self.kernel {
            // SAFETY: the kernel was chosen because the processor has the features.
            #[cfg(target_arch = "x86_64")]
            DotKernel::Avx2 => unsafe { self.distances_avx2(from, to, out) },
            // SAFETY: the VNNI kernel is chosen only if the processor has its features.
            #[cfg(target_arch = "x86_64")]
            DotKernel::Vnni => unsafe { self.distances_vnni(from, to, out) },
            kernel => self.distances_by(from, to, out, |a, b, sum| kernel.dot(a, b, sum)),
        }
    }
}

impl CodeDistances<'_> {
    /// Computes the distances from one row to the rows `to`. It is generic over `dot`, so that each
    /// kernel is inlined into its own loop.
    #[inline(always)]
    fn distances_by(
        &self,
        from: u32,
        to: &[u32],
        out: &mut Vec<f32>,
        dot: impl Fn(&[i8], &[i8], i32) -> i32,
    ) {
        for &row in to.iter().take(PREFETCH_AHEAD) {
            self.prefetch(row);
        }
        let codes = self.codes.padded(from);
        let sums = self.codes.sums[from as usize];
        out.resize(to.len(), 0.0);
        // A plain loop, because the kernel can't be inlined into an iterator's code.
        for (i, out) in out.iter_mut().enumerate() {
            if let Some(&ahead) = to.get(i + PREFETCH_AHEAD) {
                self.prefetch(ahead);
            }
            let other = self.codes.sums[to[i] as usize];
            let dot = dot(codes, self.codes.padded(to[i]), other.sum);
            *out = self.distance_of_dot(sums, other, dot);
        }
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx2")]
    fn distances_avx2(&self, from: u32, to: &[u32], out: &mut Vec<f32>) {
        for &row in to.iter().take(4) {
            self.prefetch(row);
        }
        let codes = &self.codes.codes[..];
        let sums = &self.codes.sums[..];
        let stride = self.codes.stride;
        let own = self.codes.padded(from);
        let own_sums = sums[from as usize];
        // Repeat the last row to fill the last group of four.
        let row = |i: usize| to[i.min(to.len() - 1)] as usize;
        out.resize(to.len().next_multiple_of(4), 0.0);
        for (chunk, out) in out.as_chunks_mut::<4>().0.iter_mut().enumerate() {
            let mut rows = [own; 4];
            let mut ahead = [own.as_ptr(); 4];
            let mut others = [own_sums; 4];
            for i in 0..4 {
                let now = row(4 * chunk + i);
                let next = row(4 * chunk + 4 + i);
                rows[i] = &codes[now * stride..][..stride];
                others[i] = sums[now];
                ahead[i] = codes.as_ptr().wrapping_add(next * stride);
                prefetch_line(sums.as_ptr().wrapping_add(next));
            }
            let dots = x86::four_dots_avx2(own, rows, ahead);
            for i in 0..4 {
                out[i] = self.distance_of_dot(own_sums, others[i], dots[i]);
            }
        }
        out.truncate(to.len());
    }

    #[cfg(target_arch = "x86_64")]
    #[target_feature(enable = "avx512f,avx512vnni")]
    fn distances_vnni(&self, from: u32, to: &[u32], out: &mut Vec<f32>) {
        self.distances_by(from, to, out, |a, b, sum| {
            x86::biased_dot_vnni(a, b) - 128 * sum
        });
    }
}
