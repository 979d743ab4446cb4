//! The inner product of a query's 8-bit codes with stored ones.
//!
//! simsimd widens both sides to 16 bits for every row. These kernels prepare the query once and
//! multiply bytes.

/// The codes of a row are padded to a multiple of this, so that kernels need no loop for a
/// remainder.
pub(crate) const PAD: usize = 64;
/// Added to a code to store it unsigned: the multiply-add instructions need one unsigned operand.
const BIAS: i32 = 128;
/// Appends the codes to `out` in their stored form: unsigned and padded.
pub(crate) fn store(codes: &[i8], out: &mut Vec<u8>) {
    let end = out.len() + codes.len().next_multiple_of(PAD);
    out.extend(codes.iter().map(|&c| (i32::from(c) + BIAS) as u8));
    out.resize(end, 0);
}

/// Implementations of the inner product of codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DotKernel {
    #[cfg(target_arch = "x86_64")]
    Vnni,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    #[cfg(target_arch = "aarch64")]
    Neon,
    Plain,
}

impl DotKernel {
    fn detect() -> Self {
        #[cfg(target_arch = "x86_64")]
        {
            if super::prefers_avx512() && is_x86_feature_detected!("avx512vnni") {
                return Self::Vnni;
            }
            if is_x86_feature_detected!("avx2") {
                return Self::Avx2;
            }
        }
        #[cfg(target_arch = "aarch64")]
        if std::arch::is_aarch64_feature_detected!("neon") {
            return Self::Neon;
        }
        Self::Plain
    }
}

/// The codes of a query, prepared for the kernel of this processor.
pub(crate) struct CodeQuery {
    kernel: DotKernel,
    /// The query's codes, zero-padded to the length of a stored row. The padding does not change
    /// the result.
    narrow: Vec<i8>,
    /// The absolute values of `narrow`. Only for AVX2.
    #[cfg(target_arch = "x86_64")]
    sizes: Vec<u8>,
    /// The same values as `narrow`. Only for the plain kernel, which multiplies 16-bit values.
    wide: Vec<i16>,
    bias: i32,
}

impl CodeQuery {
    /// Prepares a query from its codes, which must be in -127..=127.
    #[inline(always)]
    pub(crate) fn new(mut narrow: Vec<i8>) -> Self {
        narrow.resize(narrow.len().next_multiple_of(PAD), 0);
        let mut query = Self {
            kernel: DotKernel::detect(),
            #[cfg(target_arch = "x86_64")]
            sizes: Vec::new(),
            wide: Vec::new(),
            bias: BIAS * narrow.iter().map(|&c| i32::from(c)).sum::<i32>(),
            narrow,
        };
        query.prepare();
        query
    }

    /// Derives what the kernel needs.
    fn prepare(&mut self) {
        match self.kernel {
            #[cfg(target_arch = "x86_64")]
            DotKernel::Vnni => {}
            #[cfg(target_arch = "x86_64")]
            DotKernel::Avx2 => self.sizes = self.narrow.iter().map(|c| c.unsigned_abs()).collect(),
            #[cfg(target_arch = "aarch64")]
            DotKernel::Neon => {}
            DotKernel::Plain => self.wide = self.narrow.iter().map(|&c| i16::from(c)).collect(),
        }
    }

    /// Bytes of one stored row.
    #[inline(always)]
    pub(crate) fn stride(&self) -> usize {
        self.narrow.len()
    }

    /// The exact inner product with the codes of a stored row.
    #[inline(always)]
    pub(crate) fn dot(&self, codes: &[u8]) -> i32 {
        assert_eq!(codes.len(), self.narrow.len(), "codes of another dimension");
        debug_assert!(codes.len().is_multiple_of(PAD));
        let biased: i32 = match self.kernel {
            // SAFETY: `detect` found the features. Both sides have the same length, a multiple of
            // 64.
            #[cfg(target_arch = "x86_64")]
            DotKernel::Vnni => unsafe { x86::vnni(codes, &self.narrow) },
            // SAFETY: `detect` found the feature. All three slices have the same length, a multiple
            // of 64.
            #[cfg(target_arch = "x86_64")]
            DotKernel::Avx2 => return unsafe { x86::avx2(codes, &self.narrow, &self.sizes) },
            // SAFETY: `detect` found the feature.
            #[cfg(target_arch = "aarch64")]
            DotKernel::Neon => return unsafe { neon::dot(codes, &self.narrow) },
            DotKernel::Plain => codes
                .iter()
                .zip(&self.wide)
                .map(|(&c, &q)| i32::from(c) * i32::from(q))
                .sum(),
        };
        biased - self.bias
    }
}

/// Sums stay below `255 * 127 * 32_768`, which fits an i32.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use std::arch::x86_64::{
        _mm_add_epi32, _mm_cvtsi128_si32, _mm_shuffle_epi32, _mm256_add_epi32,
        _mm256_castsi256_si128, _mm256_extracti128_si256, _mm256_loadu_si256, _mm256_madd_epi16,
        _mm256_maddubs_epi16, _mm256_set1_epi8, _mm256_set1_epi16, _mm256_setzero_si256,
        _mm256_sign_epi8, _mm256_xor_si256, _mm512_dpbusd_epi32, _mm512_loadu_si512,
        _mm512_reduce_add_epi32, _mm512_setzero_si512,
    };

    /// # Safety
    /// AVX-512F and VNNI are present. Both slices have the same length, a multiple of 64.
    #[target_feature(enable = "avx512f,avx512vnni")]
    pub(super) unsafe fn vnni(codes: &[u8], query: &[i8]) -> i32 {
        let mut sum = _mm512_setzero_si512();
        for at in (0..codes.len()).step_by(64) {
            // SAFETY: `at + 64` is at most the length of both slices.
            unsafe {
                let c = _mm512_loadu_si512(codes.as_ptr().add(at).cast());
                let q = _mm512_loadu_si512(query.as_ptr().add(at).cast());
                sum = _mm512_dpbusd_epi32(sum, c, q);
            }
        }
        _mm512_reduce_add_epi32(sum)
    }

    /// Returns the inner product with the codes' bias already removed. The byte multiplication
    /// needs one unsigned operand, so it takes the query's absolute values, `sizes`, and their
    /// signs move to the codes. All values are at most 127, so the sum of two products fits 16
    /// bits.
    ///
    /// # Safety
    /// AVX2 is present. All slices have the same length, a multiple of 64.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(super) unsafe fn avx2(codes: &[u8], query: &[i8], sizes: &[u8]) -> i32 {
        let ones = _mm256_set1_epi16(1);
        let bias = _mm256_set1_epi8(i8::MIN);
        let products = |at: usize| {
            // SAFETY: `at + 32` is at most the length of all three slices.
            let (c, q, size) = unsafe {
                (
                    _mm256_loadu_si256(codes.as_ptr().add(at).cast()),
                    _mm256_loadu_si256(query.as_ptr().add(at).cast()),
                    _mm256_loadu_si256(sizes.as_ptr().add(at).cast()),
                )
            };
            let signed = _mm256_sign_epi8(_mm256_xor_si256(c, bias), q);
            _mm256_madd_epi16(_mm256_maddubs_epi16(size, signed), ones)
        };
        let mut a = _mm256_setzero_si256();
        let mut b = _mm256_setzero_si256();
        for at in (0..codes.len()).step_by(64) {
            a = _mm256_add_epi32(a, products(at));
            b = _mm256_add_epi32(b, products(at + 32));
        }
        let sum = _mm256_add_epi32(a, b);
        let sum = _mm_add_epi32(
            _mm256_castsi256_si128(sum),
            _mm256_extracti128_si256::<1>(sum),
        );
        let sum = _mm_add_epi32(sum, _mm_shuffle_epi32::<0b01_00_11_10>(sum));
        let sum = _mm_add_epi32(sum, _mm_shuffle_epi32::<0b10_11_00_01>(sum));
        _mm_cvtsi128_si32(sum)
    }
}

#[cfg(target_arch = "aarch64")]
mod neon {
    use std::arch::aarch64::{
        vaddq_s32, vaddvq_s32, vdupq_n_s8, vdupq_n_s32, veorq_s8, vget_low_s8, vld1q_s8,
        vmlal_high_s8, vmull_s8, vpadalq_s16,
    };

    /// The inner product itself, without the bias of the codes. The sum of two products fits 16 bits.
    #[target_feature(enable = "neon")]
    pub(super) fn dot(codes: &[u8], query: &[i8]) -> i32 {
        let mut sums = [vdupq_n_s32(0); 4];
        for (codes, query) in codes
            .as_chunks::<64>()
            .0
            .iter()
            .zip(query.as_chunks::<64>().0)
        {
            for (i, sum) in sums.iter_mut().enumerate() {
                // SAFETY: both chunks have four times 16 bytes.
                let (c, q) = unsafe {
                    (
                        vld1q_s8(codes.as_ptr().add(16 * i).cast()),
                        vld1q_s8(query.as_ptr().add(16 * i)),
                    )
                };
                let c = veorq_s8(c, vdupq_n_s8(i8::MIN));
                let low = vmull_s8(vget_low_s8(c), vget_low_s8(q));
                *sum = vpadalq_s16(*sum, vmlal_high_s8(low, c, q));
            }
        }
        let [a, b, c, d] = sums;
        vaddvq_s32(vaddq_s32(vaddq_s32(a, b), vaddq_s32(c, d)))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn every_kernel_of_this_processor_is_exact() {
        let mut rng = StdRng::seed_from_u64(3);
        for dim in [1, 2, 31, 63, 64, 65, 100, 384, 1000, 32_768] {
            let query: Vec<i8> = (0..dim).map(|_| rng.random_range(-127..=127)).collect();
            let row: Vec<i8> = (0..dim).map(|_| rng.random_range(-127..=127)).collect();
            let mut stored = Vec::new();
            store(&row, &mut stored);
            let mut q = CodeQuery::new(query);
            let exact: i32 = q
                .narrow
                .iter()
                .zip(&row)
                .map(|(&a, &b)| i32::from(a) * i32::from(b))
                .sum();
            #[cfg_attr(
                not(target_arch = "x86_64"),
                expect(unused_mut, reason = "x86 has more")
            )]
            let mut kernels = vec![DotKernel::detect(), DotKernel::Plain];
            #[cfg(target_arch = "x86_64")]
            {
                if is_x86_feature_detected!("avx2") {
                    kernels.push(DotKernel::Avx2);
                }
                if is_x86_feature_detected!("avx512vnni") {
                    kernels.push(DotKernel::Vnni);
                }
            }
            for kernel in kernels {
                q.kernel = kernel;
                q.prepare();
                assert_eq!(q.dot(&stored), exact, "{kernel:?} {dim}");
            }
        }
    }
}
