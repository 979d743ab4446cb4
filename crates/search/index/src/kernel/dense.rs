//! Distances between dense vectors: f32 and i8 by simsimd, binary ones by popcount.
//!
//! Binary vectors are a few words long, so a call of simsimd would cost as much as the counting.

use std::sync::LazyLock;

use simsimd::SpatialSimilarity;

use super::{
    floats,
    half16::{HalfFloat, HalfKernel},
    scalar,
};

/// simsimd returns `None` only if the lengths differ, and every caller ensures that they are equal.
const EQUAL: &str = "rows and query have the same length";

/// Whether simsimd is called. It chooses its instructions by what the processor has, without
/// asking whether the operating system has enabled their registers. Where it has not, a call would
/// kill the process with SIGILL, so plain loops take over. They also do where simsimd would use
/// 512-bit instructions that slow the processor down.
static USES_SIMSIMD: LazyLock<bool> = LazyLock::new(|| {
    #[cfg(target_arch = "x86_64")]
    {
        use simsimd::capabilities::{uses_haswell, uses_ice, uses_skylake};
        // The standard library asks the operating system too.
        (super::prefers_avx512() || !(uses_skylake() || uses_ice()))
            && (is_x86_feature_detected!("avx2") || !uses_haswell())
    }
    #[cfg(not(target_arch = "x86_64"))]
    true
});

/// Portable loops that replace simsimd.
mod plain {
    use crate::kernel::{floats, with_wide_vectors};

    pub(super) fn dot_f32(a: &[f32], b: &[f32]) -> f32 {
        with_wide_vectors(
            #[inline(always)]
            || floats::dot(a, b),
        )
    }

    pub(super) fn l2_f32(a: &[f32], b: &[f32]) -> f32 {
        with_wide_vectors(
            #[inline(always)]
            || floats::sum_of(a, b, |a, b| (a - b) * (a - b)),
        )
    }

    pub(super) fn dot_i8(a: &[i8], b: &[i8]) -> i64 {
        sum_of(a, b, |a, b| a * b)
    }

    pub(super) fn l2_i8(a: &[i8], b: &[i8]) -> i64 {
        sum_of(a, b, |a, b| (a - b) * (a - b))
    }

    fn sum_of(a: &[i8], b: &[i8], term: impl Fn(i32, i32) -> i32) -> i64 {
        let terms = a.iter().zip(b).map(|(&a, &b)| term(a.into(), b.into()));
        with_wide_vectors(
            #[inline(always)]
            || terms.sum::<i32>().into(),
        )
    }
}

/// Inner product. Accumulates in f32.
#[inline(always)]
pub(crate) fn dot_f32(a: &[f32], b: &[f32]) -> f32 {
    if !*USES_SIMSIMD {
        return plain::dot_f32(a, b);
    }
    <f32 as SpatialSimilarity>::dot(a, b).expect(EQUAL) as f32
}

/// Squared Euclidean distance. Accumulates in f32.
#[inline(always)]
pub(crate) fn l2_f32(a: &[f32], b: &[f32]) -> f32 {
    if !*USES_SIMSIMD {
        return plain::l2_f32(a, b);
    }
    <f32 as SpatialSimilarity>::l2sq(a, b).expect(EQUAL) as f32
}

/// Exact inner product. It is at most `32_768 * 128^2`, which fits the i32 in which simsimd adds
/// up.
#[inline(always)]
pub(crate) fn dot_i8(a: &[i8], b: &[i8]) -> i64 {
    if !*USES_SIMSIMD {
        return plain::dot_i8(a, b);
    }
    <i8 as SpatialSimilarity>::dot(a, b).expect(EQUAL) as i64
}

/// Exact squared Euclidean distance. It is at most `32_768 * 255^2`, which fits an i32.
#[inline(always)]
pub(crate) fn l2_i8(a: &[i8], b: &[i8]) -> i64 {
    if !*USES_SIMSIMD {
        return plain::l2_i8(a, b);
    }
    <i8 as SpatialSimilarity>::l2sq(a, b).expect(EQUAL) as i64
}

/// Cosine, computed from exact sums; 0 if either is the zero vector.
/// `norm` is `dot_i8(query, query)`.
#[inline(always)]
pub(crate) fn cosine_i8(query: &[i8], norm: i64, row: &[i8]) -> f32 {
    let row_norm = dot_i8(row, row);
    if norm == 0 || row_norm == 0 {
        return 0.0;
    }
    let cosine = dot_i8(query, row) as f64 / ((norm as f64) * (row_norm as f64)).sqrt();
    cosine.clamp(-1.0, 1.0) as f32
}

/// The query of a cosine search, with its norm.
pub(crate) struct CosineQuery<'q> {
    query: &'q [f32],
    /// 1 / |query|; `None` if the squared norm is not in the range in which f32 is precise.
    inverse: Option<f32>,
}

/// For squared norms in this range, f32 is precise enough. Others take a slower path in f64: in f32
/// they would lose digits, or become 0 or infinity.
pub(crate) const SAFE_NORMS: std::ops::RangeInclusive<f32> = 1e-20..=1e30;

impl<'q> CosineQuery<'q> {
    pub(crate) fn new(query: &'q [f32]) -> Self {
        let norm = floats::square(query);
        Self {
            query,
            inverse: SAFE_NORMS
                .contains(&(norm as f32))
                .then(|| (1.0 / norm.sqrt()) as f32),
        }
    }

    /// The distance, which is -cosine, from the inner product and the squared norm of a row.
    /// `exact` computes the cosine in f64.
    #[inline(always)]
    fn distance(&self, dot: f32, norm: f32, exact: impl FnOnce() -> f64) -> f32 {
        match self.inverse {
            Some(inverse) if SAFE_NORMS.contains(&norm) => {
                -(dot * inverse / norm.sqrt()).clamp(-1.0, 1.0)
            }
            _ => -exact() as f32,
        }
    }

    #[inline(always)]
    pub(crate) fn f32(&self, row: &[f32]) -> f32 {
        self.distance(dot_f32(self.query, row), dot_f32(row, row), || {
            scalar::cosine(self.query, row.iter().copied())
        })
    }

    #[inline(always)]
    pub(crate) fn half16<T: HalfFloat>(&self, kernel: HalfKernel, row: &[T]) -> f32 {
        self.distance(kernel.dot(self.query, row), kernel.norm(row), || {
            scalar::cosine(self.query, row.iter().map(|x| x.wide()))
        })
    }
}

/// Distances between binary vectors, by the processor's popcount instruction if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BitKernel {
    #[cfg_attr(
        not(target_arch = "x86_64"),
        expect(dead_code, reason = "only x86 asks")
    )]
    popcnt: bool,
}

impl BitKernel {
    pub(crate) fn detect() -> Self {
        #[cfg(target_arch = "x86_64")]
        let popcnt = is_x86_feature_detected!("popcnt");
        #[cfg(not(target_arch = "x86_64"))]
        let popcnt = false;
        Self { popcnt }
    }

    /// The version without the popcount instruction.
    #[cfg(test)]
    pub(crate) fn plain() -> Self {
        Self { popcnt: false }
    }

    /// Number of differing bits.
    #[inline(always)]
    pub(crate) fn hamming(self, a: &[u8], b: &[u8]) -> u64 {
        #[cfg(target_arch = "x86_64")]
        if self.popcnt {
            // SAFETY: `detect` found popcnt.
            return unsafe { hamming_popcnt(a, b) };
        }
        count_bits(a, b, |x, y| x ^ y)
    }

    /// 1 - |a AND b| / |a OR b|; 0 for two zero vectors.
    #[inline(always)]
    pub(crate) fn jaccard(self, a: &[u8], b: &[u8]) -> f32 {
        #[cfg(target_arch = "x86_64")]
        if self.popcnt {
            // SAFETY: `detect` found popcnt.
            return unsafe { jaccard_popcnt(a, b) };
        }
        jaccard(a, b)
    }
}

#[inline(always)]
fn count_bits(a: &[u8], b: &[u8], op: impl Fn(u64, u64) -> u64) -> u64 {
    let (a_words, a_rest) = a.as_chunks::<8>();
    let (b_words, b_rest) = b.as_chunks::<8>();
    let words: u64 = a_words
        .iter()
        .zip(b_words)
        .map(|(x, y)| u64::from(op(u64::from_le_bytes(*x), u64::from_le_bytes(*y)).count_ones()))
        .sum();
    let rest: u64 = a_rest
        .iter()
        .zip(b_rest)
        .map(|(&x, &y)| u64::from(op(u64::from(x), u64::from(y)).count_ones()))
        .sum();
    words + rest
}

#[inline(always)]
fn jaccard(a: &[u8], b: &[u8]) -> f32 {
    let either = count_bits(a, b, |x, y| x | y);
    if either == 0 {
        return 0.0;
    }
    let both = count_bits(a, b, |x, y| x & y);
    (1.0 - both as f64 / either as f64) as f32
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "popcnt")]
fn hamming_popcnt(a: &[u8], b: &[u8]) -> u64 {
    count_bits(a, b, |x, y| x ^ y)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "popcnt")]
fn jaccard_popcnt(a: &[u8], b: &[u8]) -> f32 {
    jaccard(a, b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_loops_and_simsimd_give_the_exact_sums() {
        let exact = |a: &[i8], b: &[i8], term: fn(i64, i64) -> i64| -> i64 {
            let pairs = a.iter().zip(b);
            pairs.map(|(&a, &b)| term(a.into(), b.into())).sum()
        };
        let product = |a, b| a * b;
        let squared_difference = |a, b| (a - b) * (a - b);
        for dim in [1, 15, 16, 100, 32_768] {
            let a: Vec<i8> = (0..dim).map(|i| (i * 37 + 5) as i8).collect();
            let b: Vec<i8> = (0..dim).map(|i| (i * i + 128) as i8).collect();
            assert_eq!(plain::dot_i8(&a, &b), exact(&a, &b, product));
            assert_eq!(plain::l2_i8(&a, &b), exact(&a, &b, squared_difference));
            assert_eq!(plain::dot_i8(&a, &b), dot_i8(&a, &b));
            assert_eq!(plain::l2_i8(&a, &b), l2_i8(&a, &b));
            // Small integers, whose sums are exact in any order.
            let [a, b] = [a, b].map(|x| Vec::from_iter(x.iter().map(|x| x % 7)));
            let [x, y] = [&a, &b].map(|x| Vec::from_iter(x.iter().copied().map(f32::from)));
            assert_eq!(plain::dot_f32(&x, &y), dot_f32(&x, &y));
            assert_eq!(plain::l2_f32(&x, &y), l2_f32(&x, &y));
            assert_eq!(plain::dot_f32(&x, &y), exact(&a, &b, product) as f32);
            assert_eq!(
                plain::l2_f32(&x, &y),
                exact(&a, &b, squared_difference) as f32
            );
        }
    }
}
