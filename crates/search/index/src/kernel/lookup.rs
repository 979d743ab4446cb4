//! Estimated distances to 32 rows at a time, from their 1-bit codes.
//!
//! A sum over the bits of a code is a sum over its groups of four bits. Each group selects one of
//! 16 values, and a table of 16 bytes fits a register, so that one shuffle instruction looks up a
//! group of 16 or more rows at once (FastScan, arXiv:1810.07355). simsimd has no such function: it
//! compares one pair of vectors at a time.
//!
//! A block holds 32 rows. It is an array of u32:
//!
//! ```text
//! codes: one word per bit of a code | 32 addends: f32 | 32 factors: f32 | 32 nodes
//! ```
//!
//! 32 bytes of codes hold two groups, 16 bytes each. In byte `p`, the low half belongs to row
//! [`row_of`]`(p)` and the high half to the row 16 after it.

use std::sync::LazyLock;

use super::{floats, greater, with_wide_vectors};
use crate::{aligned::ReusedAligned, reused::reused};

/// Rows of a block.
pub(crate) const ROWS: usize = 32;
/// Words of a block after the codes.
pub(crate) const TAIL: usize = 3 * ROWS;
/// The number of bits of a code is a multiple of this.
pub(crate) const BITS_STEP: usize = 64;
/// Maximum number of bits of a code. With more, sums would not fit 16 bits.
pub(crate) const BITS_MAX: usize = 4096;
/// Maximum absolute value of an element of a quantized query. Four groups of four elements add up
/// to less than 256, so four lookups can be added in bytes.
const LEVEL_MAX: i8 = 15;

/// Minimum number of bits of a code. Rows of fewer dimensions get several bits per dimension,
/// because the estimates would be too far off.
const BITS_MIN: usize = 256;

/// Number of bits of a code for rows of `dim` dimensions. `None` if there are too many.
pub(crate) fn bits_for(dim: usize) -> Option<usize> {
    let bits = dim.next_multiple_of(BITS_STEP).max(BITS_MIN);
    (bits <= BITS_MAX).then_some(bits)
}

/// The row whose group is in the low half of byte `p` of 16. This order makes the sums come out in
/// the order of the rows.
pub(super) const fn row_of(p: usize) -> usize {
    p / 2 + 8 * (p % 2)
}

/// Writes a row's 1-bit code into a block, with a set bit for each element above 0. The row's bits
/// in the block must be zero.
pub(crate) fn store(block: &mut [u32], row: usize, elements: &[f32]) {
    let half = row % 16;
    let byte = if half < 8 { half * 2 } else { half * 2 - 15 };
    let shift = byte % 4 * 8 + row / 16 * 4;
    let words = block.iter_mut().skip(byte / 4).step_by(4);
    for (word, group) in words.zip(elements.as_chunks::<4>().0) {
        *word |= greater(group, &[0.0; 4]) << shift;
    }
}

/// The instruction set with which estimates are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LookupKernel {
    #[cfg(target_arch = "x86_64")]
    Avx512,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Plain,
}

impl LookupKernel {
    pub(crate) fn detect() -> Self {
        static PREFERRED: LazyLock<LookupKernel> = LazyLock::new(|| LookupKernel::available()[0]);
        *PREFERRED
    }

    /// The kernels that this processor can run, the preferred one first.
    pub(crate) fn available() -> Vec<Self> {
        let mut kernels = Vec::new();
        #[cfg(target_arch = "x86_64")]
        {
            if is_x86_feature_detected!("avx2") {
                kernels.push(Self::Avx2);
            }
            if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512bw") {
                kernels.push(Self::Avx512);
            }
            if super::prefers_avx512() {
                kernels.reverse();
            }
        }
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("neon") {
            kernels.push(Self::Neon);
        }
        kernels.push(Self::Plain);
        kernels
    }
}

/// The base distance and the cutoff for the estimates of one block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// Distance from the query to the row that the codes are relative to.
    pub(crate) base: f32,
    /// Only rows estimated to be nearer than this are reported.
    pub(crate) below: f32,
}

/// A query that can be compared with blocks.
///
/// The estimate for a row is `base + addend + factor * s`, where `s` is the inner product of the
/// query with the row's code, whose bits stand for +1 and -1.
pub(crate) struct LookupQuery {
    kernel: LookupKernel,
    /// 16 bytes per group: the sum for each combination of its bits.
    tables: ReusedAligned<u8>,
    unit: f32,
    shift: f32,
}

impl LookupQuery {
    /// `query` has as many elements as a code has bits.
    pub(crate) fn new(query: &[f32]) -> Self {
        with_wide_vectors(
            #[inline(always)]
            || Self::tabulate(query),
        )
    }

    #[inline(always)]
    fn tabulate(query: &[f32]) -> Self {
        assert!(
            query.len().is_multiple_of(BITS_STEP) && query.len() <= BITS_MAX,
            "codes cannot have {} bits",
            query.len()
        );
        let unit = 2.0 * floats::largest(query) / f32::from(LEVEL_MAX);
        let unit = if unit.is_normal() { unit } else { 1.0 };
        let inverse = 2.0 / unit;
        let mut levels = reused!(Vec<i8>);
        levels.resize(query.len(), 0);
        for (level, x) in levels.iter_mut().zip(query) {
            *level = floats::round_within(x * inverse, LEVEL_MAX);
        }
        let total: u32 = levels.iter().map(|x| u32::from(x.unsigned_abs())).sum();
        let mut tables = ReusedAligned::zeros_in(reused!(Vec<u8>), query.len() * 4);
        let groups = levels.as_chunks::<4>().0;
        for (table, group) in tables.as_chunks_mut::<16>().0.iter_mut().zip(groups) {
            let part = |bit: usize| PARTS[bit][(group[bit] + LEVEL_MAX) as usize % 32];
            // No byte of the sum carries into the next.
            *table = (part(0) + part(1) + part(2) + part(3)).to_le_bytes();
        }
        Self {
            kernel: LookupKernel::detect(),
            tables,
            unit,
            shift: -0.5 * unit * total as f32,
        }
    }

    /// Variance of the error that rounding the query adds to its inner product with a code.
    #[inline(always)]
    pub(crate) fn variance(&self) -> f32 {
        // Each element is a multiple of half the unit. A query of zeros is exact.
        let bits = if self.shift == 0.0 {
            0
        } else {
            self.tables.len() / 4
        };
        bits as f32 * self.unit * self.unit / 48.0
    }

    /// Size of a block, in 32-bit words.
    #[inline(always)]
    pub(crate) fn stride(&self) -> usize {
        self.tables.len() / 4 + TAIL
    }

    /// Writes the estimated distances to the rows of a block. In the result, bit `i` is set if row
    /// `i` is estimated to be nearer than `bounds.below`.
    #[inline(always)]
    pub(crate) fn estimate(&self, block: &[u32], bounds: Bounds, out: &mut [f32; ROWS]) -> u32 {
        assert_eq!(block.len(), self.stride(), "codes of another length");
        match self.kernel {
            // SAFETY: `detect` found the features. The block has one byte of codes for each byte of
            // the tables, whose length is a multiple of 256, and then the tail.
            #[cfg(target_arch = "x86_64")]
            LookupKernel::Avx512 => unsafe { x86::avx512(self, block, bounds, out) },
            // SAFETY: `detect` found AVX2, and the block's length was asserted above.
            #[cfg(target_arch = "x86_64")]
            LookupKernel::Avx2 => unsafe { x86::avx2(self, block, bounds, out) },
            // SAFETY: `detect` found NEON, and the block's length was asserted above.
            #[cfg(target_arch = "aarch64")]
            LookupKernel::Neon => unsafe { neon::neon(self, block, bounds, out) },
            LookupKernel::Plain => self.plain(block, bounds, out),
        }
    }

    /// The portable reference implementation. The SIMD kernels give bit-identical results.
    fn plain(&self, block: &[u32], bounds: Bounds, out: &mut [f32; ROWS]) -> u32 {
        let mut sums = [0_u16; ROWS];
        let (codes, tail) = block.split_at(self.tables.len() / 4);
        let bytes = codes.iter().flat_map(|word| word.to_le_bytes());
        for (at, byte) in bytes.enumerate() {
            let table = &self.tables[at / 16 * 16..][..16];
            let row = row_of(at % 16);
            sums[row] += u16::from(table[usize::from(byte & 15)]);
            sums[row + 16] += u16::from(table[usize::from(byte >> 4)]);
        }
        self.finish(&sums, tail, bounds, out)
    }

    #[inline(always)]
    fn finish(
        &self,
        sums: &[u16; ROWS],
        tail: &[u32],
        bounds: Bounds,
        out: &mut [f32; ROWS],
    ) -> u32 {
        let mut nearer = 0;
        for i in 0..ROWS {
            let addend = f32::from_bits(tail[i]);
            let factor = f32::from_bits(tail[ROWS + i]);
            let inner = f32::from(sums[i]) * self.unit + self.shift;
            out[i] = (bounds.base + addend) + factor * inner;
            nearer |= u32::from(out[i] < bounds.below) << i;
        }
        nearer
    }
}

/// A query element's contribution to the 16 bytes of a lookup table, by bit position and by level
/// from `-LEVEL_MAX` up. It is the element's absolute value wherever the bit agrees with its sign.
static PARTS: [[u128; 32]; 4] = {
    let mut parts = [[0; 32]; 4];
    let mut i = 0;
    while i < 4 * 32 * 16 {
        let bit = i / 512;
        let at = i / 16 % 32;
        let byte = i % 16;
        let level = at as i8 - LEVEL_MAX;
        if (byte >> bit & 1 == 1) == (level > 0) {
            parts[bit][at] |= (level.unsigned_abs() as u128) << (8 * byte);
        }
        i += 1;
    }
    parts
};

#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        __m128i, __m256i, _CMP_LT_OQ, _mm_add_epi16, _mm256_add_epi8, _mm256_add_epi16,
        _mm256_add_ps, _mm256_and_si256, _mm256_castsi256_si128, _mm256_cmp_ps, _mm256_cvtepi32_ps,
        _mm256_cvtepu16_epi32, _mm256_extracti128_si256, _mm256_loadu_ps, _mm256_loadu_si256,
        _mm256_movemask_ps, _mm256_mul_ps, _mm256_set1_epi8, _mm256_set1_ps, _mm256_setzero_si256,
        _mm256_shuffle_epi8, _mm256_slli_epi16, _mm256_srli_epi16, _mm256_storeu_ps,
        _mm256_sub_epi16, _mm512_add_epi8, _mm512_add_epi16, _mm512_and_si512,
        _mm512_castsi512_si256, _mm512_extracti64x4_epi64, _mm512_loadu_si512, _mm512_set1_epi8,
        _mm512_setzero_si512, _mm512_shuffle_epi8, _mm512_slli_epi16, _mm512_srli_epi16,
        _mm512_sub_epi16,
    };

    use super::{Bounds, LookupQuery, ROWS};

    /// # Safety
    /// AVX2 is present. `block` has one byte of codes for each byte of the tables, whose length is
    /// a multiple of 128, and 96 words after the codes.
    #[target_feature(enable = "avx2")]
    pub(super) unsafe fn avx2(
        query: &LookupQuery,
        block: &[u32],
        bounds: Bounds,
        out: &mut [f32; ROWS],
    ) -> u32 {
        let low = _mm256_set1_epi8(15);
        let mut sums = [_mm256_setzero_si256(); 4];
        let codes = block.as_ptr().cast::<u8>();
        let tables = query.tables.as_ptr();
        for at in (0..query.tables.len()).step_by(128) {
            let mut a = _mm256_setzero_si256();
            let mut b = _mm256_setzero_si256();
            for at in [at, at + 32, at + 64, at + 96] {
                // SAFETY: `at + 32` is at most the length of the tables and of the codes.
                let (c, table) = unsafe {
                    (
                        _mm256_loadu_si256(codes.add(at).cast()),
                        _mm256_loadu_si256(tables.add(at).cast()),
                    )
                };
                let high = _mm256_and_si256(_mm256_srli_epi16::<4>(c), low);
                a = _mm256_add_epi8(a, _mm256_shuffle_epi8(table, _mm256_and_si256(c, low)));
                b = _mm256_add_epi8(b, _mm256_shuffle_epi8(table, high));
            }
            // Each sum of 16 bits also counts the byte after its own. `even` removes that.
            sums[0] = _mm256_add_epi16(sums[0], a);
            sums[1] = _mm256_add_epi16(sums[1], _mm256_srli_epi16::<8>(a));
            sums[2] = _mm256_add_epi16(sums[2], b);
            sums[3] = _mm256_add_epi16(sums[3], _mm256_srli_epi16::<8>(b));
        }
        let even = |both, odd| _mm256_sub_epi16(both, _mm256_slli_epi16::<8>(odd));
        let sums = [
            fold(even(sums[0], sums[1])),
            fold(sums[1]),
            fold(even(sums[2], sums[3])),
            fold(sums[3]),
        ];
        // SAFETY: the caller ensures the length of the block.
        unsafe { finish(query, sums, block, bounds, out) }
    }

    /// Adds the sums of the two groups.
    #[target_feature(enable = "avx2")]
    fn fold(sums: __m256i) -> __m128i {
        _mm_add_epi16(
            _mm256_castsi256_si128(sums),
            _mm256_extracti128_si256::<1>(sums),
        )
    }

    /// # Safety
    /// AVX2 is present, and `block` has 96 words after the codes.
    #[target_feature(enable = "avx2")]
    unsafe fn finish(
        query: &LookupQuery,
        sums: [__m128i; 4],
        block: &[u32],
        bounds: Bounds,
        out: &mut [f32; ROWS],
    ) -> u32 {
        // SAFETY: the tail starts here.
        let tail = unsafe { block.as_ptr().add(query.tables.len() / 4).cast::<f32>() };
        let unit = _mm256_set1_ps(query.unit);
        let shift = _mm256_set1_ps(query.shift);
        let base = _mm256_set1_ps(bounds.base);
        let below = _mm256_set1_ps(bounds.below);
        let mut nearer = 0;
        for (i, sums) in sums.into_iter().enumerate() {
            // SAFETY: there are 32 addends and then 32 factors.
            let (addend, factor) = unsafe {
                (
                    _mm256_loadu_ps(tail.add(i * 8)),
                    _mm256_loadu_ps(tail.add(ROWS + i * 8)),
                )
            };
            let sums = _mm256_cvtepi32_ps(_mm256_cvtepu16_epi32(sums));
            let inner = _mm256_add_ps(_mm256_mul_ps(sums, unit), shift);
            let near = _mm256_add_ps(_mm256_add_ps(base, addend), _mm256_mul_ps(factor, inner));
            // SAFETY: `out` has 32 elements.
            unsafe { _mm256_storeu_ps(out.as_mut_ptr().add(i * 8), near) };
            let mask = _mm256_movemask_ps(_mm256_cmp_ps::<_CMP_LT_OQ>(near, below));
            nearer |= mask.cast_unsigned() << (i * 8);
        }
        nearer
    }

    /// # Safety
    /// AVX-512F and BW are present. `block` has one byte of codes for each byte of the tables,
    /// whose length is a multiple of 256, and 96 words after the codes.
    #[target_feature(enable = "avx512f,avx512bw,avx2")]
    pub(super) unsafe fn avx512(
        query: &LookupQuery,
        block: &[u32],
        bounds: Bounds,
        out: &mut [f32; ROWS],
    ) -> u32 {
        let low = _mm512_set1_epi8(15);
        let mut sums = [_mm512_setzero_si512(); 4];
        let codes = block.as_ptr().cast::<u8>();
        let tables = query.tables.as_ptr();
        for at in (0..query.tables.len()).step_by(256) {
            let mut a = _mm512_setzero_si512();
            let mut b = _mm512_setzero_si512();
            for at in [at, at + 64, at + 128, at + 192] {
                // SAFETY: `at + 64` is at most the length of the tables and of the codes.
                let (c, table) = unsafe {
                    (
                        _mm512_loadu_si512(codes.add(at).cast()),
                        _mm512_loadu_si512(tables.add(at).cast()),
                    )
                };
                let high = _mm512_and_si512(_mm512_srli_epi16::<4>(c), low);
                a = _mm512_add_epi8(a, _mm512_shuffle_epi8(table, _mm512_and_si512(c, low)));
                b = _mm512_add_epi8(b, _mm512_shuffle_epi8(table, high));
            }
            sums[0] = _mm512_add_epi16(sums[0], a);
            sums[1] = _mm512_add_epi16(sums[1], _mm512_srli_epi16::<8>(a));
            sums[2] = _mm512_add_epi16(sums[2], b);
            sums[3] = _mm512_add_epi16(sums[3], _mm512_srli_epi16::<8>(b));
        }
        let even = |both, odd| _mm512_sub_epi16(both, _mm512_slli_epi16::<8>(odd));
        let fold = |sums| {
            let low = _mm512_castsi512_si256(sums);
            let high = _mm512_extracti64x4_epi64::<1>(sums);
            fold(_mm256_add_epi16(low, high))
        };
        let sums = [
            fold(even(sums[0], sums[1])),
            fold(sums[1]),
            fold(even(sums[2], sums[3])),
            fold(sums[3]),
        ];
        // SAFETY: the caller ensures the length of the block.
        unsafe { finish(query, sums, block, bounds, out) }
    }
}

#[cfg(target_arch = "aarch64")]
mod neon {
    use std::arch::aarch64::{
        uint8x16_t, uint16x8_t, vaddq_u8, vaddq_u16, vandq_u8, vdupq_n_u8, vdupq_n_u16, vld1q_u8,
        vqtbl1q_u8, vreinterpretq_u16_u8, vshlq_n_u16, vshrq_n_u8, vshrq_n_u16, vst1q_u16,
        vsubq_u16,
    };

    use super::{Bounds, LookupQuery, ROWS};

    /// # Safety
    /// NEON is present. `block` has one byte of codes for each byte of the tables, whose length is
    /// a multiple of 64, and 96 words after the codes.
    #[target_feature(enable = "neon")]
    pub(super) unsafe fn neon(
        query: &LookupQuery,
        block: &[u32],
        bounds: Bounds,
        out: &mut [f32; ROWS],
    ) -> u32 {
        let low = vdupq_n_u8(15);
        let mut sums: [uint16x8_t; 4] = [vdupq_n_u16(0); 4];
        let codes = block.as_ptr().cast::<u8>();
        let tables = query.tables.as_ptr();
        for at in (0..query.tables.len()).step_by(64) {
            let mut a: uint8x16_t = vdupq_n_u8(0);
            let mut b: uint8x16_t = vdupq_n_u8(0);
            for at in [at, at + 16, at + 32, at + 48] {
                // SAFETY: `at + 16` is at most the length of the tables and of the codes.
                let (c, table) = unsafe { (vld1q_u8(codes.add(at)), vld1q_u8(tables.add(at))) };
                a = vaddq_u8(a, vqtbl1q_u8(table, vandq_u8(c, low)));
                b = vaddq_u8(b, vqtbl1q_u8(table, vshrq_n_u8::<4>(c)));
            }
            let a = vreinterpretq_u16_u8(a);
            let b = vreinterpretq_u16_u8(b);
            // Each sum of 16 bits also counts the byte after its own. `even` removes that.
            sums[0] = vaddq_u16(sums[0], a);
            sums[1] = vaddq_u16(sums[1], vshrq_n_u16::<8>(a));
            sums[2] = vaddq_u16(sums[2], b);
            sums[3] = vaddq_u16(sums[3], vshrq_n_u16::<8>(b));
        }
        let even = |both, odd| vsubq_u16(both, vshlq_n_u16::<8>(odd));
        let sums = [
            even(sums[0], sums[1]),
            sums[1],
            even(sums[2], sums[3]),
            sums[3],
        ];
        let mut rows = [0_u16; ROWS];
        for (rows, sums) in rows.as_chunks_mut::<8>().0.iter_mut().zip(sums) {
            // SAFETY: a chunk has 8 elements.
            unsafe { vst1q_u16(rows.as_mut_ptr(), sums) };
        }
        query.finish(&rows, &block[query.tables.len() / 4..], bounds, out)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn random_block(rng: &mut StdRng, bits: usize) -> (Vec<u32>, Vec<Vec<bool>>) {
        let mut block = vec![0; bits + TAIL];
        let codes: Vec<Vec<bool>> = (0..ROWS)
            .map(|_| (0..bits).map(|_| rng.random()).collect())
            .collect();
        for (row, code) in codes.iter().enumerate() {
            let elements: Vec<f32> = code
                .iter()
                .map(|&bit| if bit { 0.5 } else { -0.5 })
                .collect();
            store(&mut block, row, &elements);
            block[bits + row] = rng.random_range(-2.0..2.0_f32).to_bits();
            block[bits + ROWS + row] = rng.random_range(-2.0..2.0_f32).to_bits();
        }
        (block, codes)
    }

    #[test]
    fn every_kernel_of_this_processor_gives_the_same_bits() {
        let mut rng = StdRng::seed_from_u64(31);
        for bits in [64, 128, 192, 384, 1024, BITS_MAX] {
            for size in [0.0, 1e-3, 1.0, 1e19] {
                let elements: Vec<f32> = (0..bits)
                    .map(|_| size * rng.random_range(-1.0..1.0_f32))
                    .collect();
                let (block, _) = random_block(&mut rng, bits);
                let mut query = LookupQuery::new(&elements);
                let bounds = Bounds {
                    base: 0.5,
                    below: 0.25,
                };
                let mut expected = [0.0; ROWS];
                let nearer = query.plain(&block, bounds, &mut expected);
                for kernel in LookupKernel::available() {
                    query.kernel = kernel;
                    let mut out = [0.0; ROWS];
                    assert_eq!(
                        query.estimate(&block, bounds, &mut out),
                        nearer,
                        "{kernel:?} {bits}"
                    );
                    assert_eq!(
                        out.map(f32::to_bits),
                        expected.map(f32::to_bits),
                        "{kernel:?} {bits}"
                    );
                }
            }
        }
    }

    #[test]
    fn sums_do_not_overflow_if_all_elements_are_equally_large() {
        let mut block = vec![0; BITS_MAX + TAIL];
        for row in 0..ROWS {
            store(
                &mut block,
                row,
                &[if row % 2 == 0 { 1.0 } else { 0.0 }; BITS_MAX],
            );
            block[BITS_MAX + ROWS + row] = 1.0_f32.to_bits();
        }
        let mut query = LookupQuery::new(&[1.0; BITS_MAX]);
        for kernel in LookupKernel::available() {
            query.kernel = kernel;
            let mut out = [0.0; ROWS];
            let bounds = Bounds {
                base: 0.0,
                below: 0.0,
            };
            assert_eq!(
                query.estimate(&block, bounds, &mut out),
                0xaaaa_aaaa,
                "{kernel:?}"
            );
            for (row, inner) in out.into_iter().enumerate() {
                let exact = if row % 2 == 0 { 4096.0 } else { -4096.0 };
                assert!((inner - exact).abs() < 1.0, "{kernel:?} {row}: {inner}");
            }
        }
    }

    #[test]
    fn estimates_follow_their_formula() {
        let mut rng = StdRng::seed_from_u64(32);
        let bits = 256;
        let elements: Vec<f32> = (0..bits).map(|_| rng.random_range(-1.0..1.0)).collect();
        let (block, codes) = random_block(&mut rng, bits);
        let mut out = [0.0; ROWS];
        let bounds = Bounds {
            base: 3.0,
            below: f32::INFINITY,
        };
        assert_eq!(
            LookupQuery::new(&elements).estimate(&block, bounds, &mut out),
            u32::MAX
        );
        for (row, code) in codes.iter().enumerate() {
            let inner: f32 = elements
                .iter()
                .zip(code)
                .map(|(x, &bit)| if bit { *x } else { -x })
                .sum();
            let addend = f32::from_bits(block[bits + row]);
            let factor = f32::from_bits(block[bits + ROWS + row]);
            // Each element is off by at most half a step of 1/7.5.
            let error = (out[row] - (3.0 + addend + factor * inner)).abs();
            assert!(
                error <= factor.abs() * 0.04 * 3.0 * 16.0,
                "row {row}: {error}"
            );
        }
    }
}
