//! The inner product of the codes of two rows.
//!
//! Both rows come from memory, so these kernels, unlike the search kernels, do not preprocess one
//! operand. simsimd gives the same result but first widens each code to 16 bits, which takes about
//! twice as long on AVX2.

use crate::kernel::dense;

/// Implementations for different processors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DotKernel {
    #[cfg(target_arch = "x86_64")]
    Vnni,
    #[cfg(target_arch = "x86_64")]
    Avx2,
    /// simsimd, which has kernels for other processors.
    Simsimd,
}

impl DotKernel {
    pub(super) fn detect() -> Self {
        #[cfg(target_arch = "x86_64")]
        {
            if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vnni") {
                return Self::Vnni;
            }
            if is_x86_feature_detected!("avx2") {
                return Self::Avx2;
            }
        }
        Self::Simsimd
    }

    /// The exact inner product. Both rows have the same length, a multiple of 64, and codes in -127..=127. `b_sum` is
    /// the sum of the codes of `b`. The result is at most `32_768 * 127^2`, which fits.
    #[inline(always)]
    pub(super) fn dot(self, a: &[i8], b: &[i8], b_sum: i32) -> i32 {
        assert_eq!(a.len(), b.len(), "rows of different dimension");
        match self {
            // SAFETY: `detect` found the features.
            #[cfg(target_arch = "x86_64")]
            Self::Vnni => unsafe { x86::biased_dot_vnni(a, b) - 128 * b_sum },
            // SAFETY: `detect` found the feature.
            #[cfg(target_arch = "x86_64")]
            Self::Avx2 => unsafe { x86::dot_avx2(a, b) },
            Self::Simsimd => {
                let _ = b_sum;
                dense::dot_i8(a, b) as i32
            }
        }
    }
}

#[cfg(target_arch = "x86_64")]
pub(super) mod x86 {
    use std::arch::x86_64::{
        __m128i, __m256i, _mm_add_epi32, _mm_cvtsi128_si32, _mm_shuffle_epi32, _mm256_abs_epi8,
        _mm256_add_epi32, _mm256_castsi256_si128, _mm256_extracti128_si256, _mm256_hadd_epi32,
        _mm256_loadu_si256, _mm256_madd_epi16, _mm256_maddubs_epi16, _mm256_set1_epi16,
        _mm256_setzero_si256, _mm256_sign_epi8, _mm512_add_epi32, _mm512_dpbusd_epi32,
        _mm512_loadu_si512, _mm512_reduce_add_epi32, _mm512_set1_epi8, _mm512_setzero_si512,
        _mm512_xor_si512,
    };

    use crate::kernel::prefetch_line;

    /// Computes the inner product as `|a|` times `b` with the sign of `a`, because the multiply-add
    /// instruction needs one unsigned operand. A pair of products is at most `2 * 127^2`, which
    /// fits in 16 bits.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(in super::super) fn dot_avx2(a: &[i8], b: &[i8]) -> i32 {
        let ones = _mm256_set1_epi16(1);
        let products = |a: &[i8; 32], b: &[i8; 32]| -> __m256i {
            // SAFETY: both arrays have 32 bytes.
            let (a, b) = unsafe {
                (
                    _mm256_loadu_si256(a.as_ptr().cast()),
                    _mm256_loadu_si256(b.as_ptr().cast()),
                )
            };
            let pairs = _mm256_maddubs_epi16(_mm256_abs_epi8(a), _mm256_sign_epi8(b, a));
            _mm256_madd_epi16(pairs, ones)
        };
        // Two sums, because each addition to a single one would have to wait for the one before.
        let mut even = _mm256_setzero_si256();
        let mut odd = _mm256_setzero_si256();
        let a = a.as_chunks::<32>().0;
        let b = b.as_chunks::<32>().0;
        for (a, b) in a.as_chunks::<2>().0.iter().zip(b.as_chunks::<2>().0) {
            even = _mm256_add_epi32(even, products(&a[0], &b[0]));
            odd = _mm256_add_epi32(odd, products(&a[1], &b[1]));
        }
        let sum = _mm256_add_epi32(even, odd);
        let sum = _mm_add_epi32(
            _mm256_castsi256_si128(sum),
            _mm256_extracti128_si256::<1>(sum),
        );
        let sum = _mm_add_epi32(sum, _mm_shuffle_epi32::<0b01_00_11_10>(sum));
        let sum = _mm_add_epi32(sum, _mm_shuffle_epi32::<0b10_11_00_01>(sum));
        _mm_cvtsi128_si32(sum)
    }

    /// [`dot_avx2`] for four rows, which share the work on `a` and on the totals. Meanwhile the rows `ahead` are
    /// prefetched line by line: all at once, they would make the processor wait.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(in super::super) fn four_dots_avx2(
        a: &[i8],
        rows: [&[i8]; 4],
        ahead: [*const i8; 4],
    ) -> [i32; 4] {
        for row in rows {
            assert_eq!(a.len(), row.len(), "rows of different dimension");
        }
        let ones = _mm256_set1_epi16(1);
        let mut sums = [_mm256_setzero_si256(); 4];
        for line in 0..a.len() / 64 {
            for row in ahead {
                prefetch_line(row.wrapping_add(64 * line));
            }
            for at in [64 * line, 64 * line + 32] {
                // SAFETY: `at + 32` is at most the length of `a` and of the rows.
                let load = |row: &[i8]| unsafe { _mm256_loadu_si256(row.as_ptr().add(at).cast()) };
                let a = load(a);
                for i in 0..4 {
                    let pairs = _mm256_maddubs_epi16(
                        _mm256_abs_epi8(a),
                        _mm256_sign_epi8(load(rows[i]), a),
                    );
                    sums[i] = _mm256_add_epi32(sums[i], _mm256_madd_epi16(pairs, ones));
                }
            }
        }
        let [a, b, c, d] = sums;
        let halves = _mm256_hadd_epi32(_mm256_hadd_epi32(a, b), _mm256_hadd_epi32(c, d));
        let totals = _mm_add_epi32(
            _mm256_castsi256_si128(halves),
            _mm256_extracti128_si256::<1>(halves),
        );
        // SAFETY: both types are 16 bytes of integers.
        unsafe { std::mem::transmute::<__m128i, [i32; 4]>(totals) }
    }

    /// The sum of `(a + 128) * b`: the multiply-add instruction needs one unsigned operand. It stays below
    /// `255 * 127 * 32_768`, which fits.
    #[inline]
    #[target_feature(enable = "avx512f,avx512vnni")]
    pub(in super::super) fn biased_dot_vnni(a: &[i8], b: &[i8]) -> i32 {
        let bias = _mm512_set1_epi8(i8::MIN);
        let mut even = _mm512_setzero_si512();
        let mut odd = _mm512_setzero_si512();
        for (a, b) in a.as_chunks::<64>().0.iter().zip(b.as_chunks::<64>().0) {
            // SAFETY: both arrays have 64 bytes.
            let (a, b) = unsafe {
                (
                    _mm512_loadu_si512(a.as_ptr().cast()),
                    _mm512_loadu_si512(b.as_ptr().cast()),
                )
            };
            // Two sums alternate, because each addition to a single one would have to wait for the one before.
            let sum = _mm512_dpbusd_epi32(even, _mm512_xor_si512(a, bias), b);
            even = odd;
            odd = sum;
        }
        _mm512_reduce_add_epi32(_mm512_add_epi32(even, odd))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn every_kernel_of_this_processor_is_exact() {
        let mut rng = StdRng::seed_from_u64(14);
        #[cfg_attr(
            not(target_arch = "x86_64"),
            expect(unused_mut, reason = "x86 has more")
        )]
        let mut kernels = vec![DotKernel::detect(), DotKernel::Simsimd];
        #[cfg(target_arch = "x86_64")]
        if is_x86_feature_detected!("avx2") {
            kernels.push(DotKernel::Avx2);
        }
        for len in [64, 128, 192, 384, 1024, 32_768] {
            let random: Vec<i8> = (0..len).map(|_| rng.random_range(-127..=127)).collect();
            let rows = [random, vec![127; len], vec![-127; len], vec![0; len]];
            #[cfg(target_arch = "x86_64")]
            for a in rows.iter().filter(|_| kernels.contains(&DotKernel::Avx2)) {
                let four = rows.each_ref().map(Vec::as_slice);
                // SAFETY: AVX2 is present.
                let dots = unsafe { x86::four_dots_avx2(a, four, [a.as_ptr(); 4]) };
                assert_eq!(dots, four.map(|b| DotKernel::Simsimd.dot(a, b, 0)));
            }
            for (a, b) in rows.iter().flat_map(|a| rows.iter().map(move |b| (a, b))) {
                let dot: i32 = a
                    .iter()
                    .zip(b)
                    .map(|(&x, &y)| i32::from(x) * i32::from(y))
                    .sum();
                let sum = b.iter().map(|&x| i32::from(x)).sum();
                for &kernel in &kernels {
                    assert_eq!(kernel.dot(a, b, sum), dot, "{kernel:?} {len}");
                }
            }
        }
    }
}
