//! Distances between one query and many dense or binary rows.
//!
//! [`with_distance`] chooses the distance function once per search and passes it to the scan as a
//! closure. The scan is compiled separately for each function. A distance is never NaN (instead it
//! is infinite), and never -0.
//!
//! | module     | what it computes                                                             |
//! |------------|------------------------------------------------------------------------------|
//! | [`dense`]  | f32 and i8 distances by simsimd, binary ones by popcount                     |
//! | [`half16`] | binary16 and bfloat16 rows against an f32 query, accumulated in f32          |
//! | [`codes`]  | inner products of 8-bit codes                                                |
//! | [`nibbles`] | inner products of 8-bit codes with 4-bit values                             |
//! | [`floats`] | sums, maxima and rounding that prepare queries and rows                      |
//! | [`lookup`] | estimated distances to 32 rows at a time, from 1-bit codes                  |
//! | [`gather`] | a block for those from the 1-bit codes of any rows                           |
//! | [`hadamard`] | the steps of a Hadamard transform within one register                      |
//! | [`tile`]   | the distances between 6 rows and 16 query vectors at a time                  |
//! | [`scalar`] | the reference implementation: plain loops in f64                             |

pub(crate) mod codes;
pub(crate) mod dense;
pub(crate) mod floats;
pub(crate) mod gather;
pub(crate) mod hadamard;
mod half16;
pub(crate) mod lookup;
pub(crate) mod nibbles;
pub(crate) mod scalar;
pub(crate) mod tile;

use holdfast_types::Metric;

use self::half16::{HalfFloat, HalfKernel};
use crate::vectors::{QueryVector, VectorData};

/// An operation that uses the distances from one query to the rows of a [`VectorData`].
pub(crate) trait Scan {
    /// The result.
    type Out;
    /// `distance(row)` returns the distance to `row`. It panics if there is no such row.
    fn run(self, distance: impl Fn(usize) -> f32) -> Self::Out;
}

/// Turns NaN into infinity and -0 into 0, so that distances have a total order.
#[inline(always)]
pub(crate) fn ordered(distance: f32) -> f32 {
    if distance.is_nan() {
        f32::INFINITY
    } else {
        distance + 0.0
    }
}

/// Whether searches should use 512-bit instructions.
///
/// After even a few of them, Intel processors before Ice Lake lower their clock for longer than a
/// search takes. That slows the rest of the request more than the kernels gain. VBMI2 identifies
/// the processors that keep their speed.
#[cfg(target_arch = "x86_64")]
pub(crate) fn prefers_avx512() -> bool {
    is_x86_feature_detected!("avx512f")
        && is_x86_feature_detected!("avx512bw")
        && is_x86_feature_detected!("avx512vbmi2")
}

/// Runs `work`, compiled for AVX2 if the processor has it. For plain loops, which then use registers
/// of twice the size. Closures and what they call must be inlined for that. Results are the same.
#[inline(always)]
pub fn with_wide_vectors<T>(work: impl FnOnce() -> T) -> T {
    #[cfg(target_arch = "x86_64")]
    {
        #[target_feature(enable = "avx2,bmi1,popcnt")]
        fn wide<T>(work: impl FnOnce() -> T) -> T {
            work()
        }
        if is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("bmi1")
            && is_x86_feature_detected!("popcnt")
        {
            // SAFETY: the features are present.
            return unsafe { wide(work) };
        }
    }
    work()
}

/// Prefetches the cache lines of `items`.
#[inline(always)]
pub(crate) fn prefetch<T>(items: &[T]) {
    if items.is_empty() {
        return;
    }
    let range = items.as_ptr_range();
    let mut line = range.start.cast::<i8>().map_addr(|at| at & !63);
    while line < range.end.cast() {
        prefetch_line(line);
        line = line.wrapping_add(64);
    }
}

/// Returns a function that prefetches the next of so many parts of `items` each time that it is called.
#[inline(always)]
pub(crate) fn prefetch_in_parts<T>(mut items: &[T], parts: usize) -> impl FnMut() {
    let size = (items.len().div_ceil(parts)).next_multiple_of(64 / size_of::<T>());
    move || {
        let (part, rest) = items.split_at(size.min(items.len()));
        prefetch(part);
        items = rest;
    }
}

/// Prefetches the first and the last cache line of `items`, and with them the addresses of their pages.
#[inline(always)]
pub(crate) fn prefetch_ends<T>(items: &[T]) {
    if let [first, .., last] = items {
        prefetch_line(first);
        prefetch_line(last);
    }
}

/// Prefetches the cache line at any address into the L2 cache. L2 allows more outstanding misses
/// than L1, so rows at random addresses arrive in half the time.
#[inline(always)]
pub(crate) fn prefetch_line<T>(at: *const T) {
    // SAFETY: a prefetch reads no value and cannot fault.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T1>(at.cast());
    }
    // SAFETY: a prefetch reads no value and cannot fault.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        std::arch::asm!("prfm pldl2keep, [{}]", in(reg) at, options(nostack, readonly, preserves_flags));
    }
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    let _ = at;
}

/// Bit `i` is set if `a[i] > b[i]`. The compiler makes much slower code of a plain loop.
#[inline(always)]
pub(crate) fn greater<const N: usize>(a: &[f32; N], b: &[f32; N]) -> u32 {
    const { assert!(N <= 32 && N.is_multiple_of(4)) };
    let mut mask = 0;
    #[cfg(target_arch = "x86_64")]
    for first in (0..N).step_by(16) {
        use std::arch::x86_64::{
            _mm_castps_si128, _mm_cmpgt_ps, _mm_loadu_ps, _mm_movemask_epi8, _mm_packs_epi16,
            _mm_packs_epi32, _mm_setzero_si128,
        };
        // SAFETY: every x86-64 processor has SSE2, and both arrays have four elements from each
        // multiple of four below `N`.
        let sixteen = unsafe {
            let four = |at: usize| {
                if at >= N {
                    return _mm_setzero_si128();
                }
                let a = _mm_loadu_ps(a.as_ptr().add(at));
                let b = _mm_loadu_ps(b.as_ptr().add(at));
                _mm_castps_si128(_mm_cmpgt_ps(a, b))
            };
            let low = _mm_packs_epi32(four(first), four(first + 4));
            let high = _mm_packs_epi32(four(first + 8), four(first + 12));
            _mm_movemask_epi8(_mm_packs_epi16(low, high))
        };
        mask |= sixteen.cast_unsigned() << first;
    }
    #[cfg(not(target_arch = "x86_64"))]
    for (i, (a, b)) in a.iter().zip(b).enumerate() {
        mask |= u32::from(a > b) << i;
    }
    mask
}

/// Like [`greater`], for integers.
#[inline(always)]
pub(crate) fn greater_i16(a: &[i16; 32], b: &[i16; 32]) -> u32 {
    let mut mask = 0;
    #[cfg(target_arch = "x86_64")]
    for first in [0, 16] {
        use std::arch::x86_64::{
            _mm_cmpgt_epi16, _mm_loadu_si128, _mm_movemask_epi8, _mm_packs_epi16,
        };
        // SAFETY: every x86-64 processor has SSE2, and both arrays have eight elements from each
        // multiple of eight below 32.
        let sixteen = unsafe {
            let eight = |at: usize| {
                let a = _mm_loadu_si128(a.as_ptr().add(at).cast());
                _mm_cmpgt_epi16(a, _mm_loadu_si128(b.as_ptr().add(at).cast()))
            };
            _mm_movemask_epi8(_mm_packs_epi16(eight(first), eight(first + 8)))
        };
        mask |= sixteen.cast_unsigned() << first;
    }
    #[cfg(not(target_arch = "x86_64"))]
    for (i, (a, b)) in a.iter().zip(b).enumerate() {
        mask |= u32::from(a > b) << i;
    }
    mask
}

/// The positions of the set bits.
#[inline(always)]
pub(crate) fn ones(mut bits: u32) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let position = bits.trailing_zeros() as usize;
        bits &= bits.checked_sub(1)?;
        Some(position)
    })
}

#[inline(always)]
fn row<T>(data: &[T], dim: usize, i: usize) -> &[T] {
    &data[i * dim..(i + 1) * dim]
}

/// Runs `scan` with the distances between `query` and the rows of `data`.
///
/// # Panics
/// If the query does not fit the rows. Callers check this first, with [`VectorData::check_query`].
pub(crate) fn with_distance<S: Scan>(
    data: &VectorData<'_>,
    query: &QueryVector,
    metric: Metric,
    scan: S,
) -> S::Out {
    if let Err(mismatch) = data.check_query(query, metric) {
        panic!("the caller did not check the query: {mismatch}");
    }
    match (*data, query) {
        (VectorData::F32 { dim, data }, QueryVector::F32(q)) => match metric {
            Metric::L2 => scan.run(|i| ordered(dense::l2_f32(q, row(data, dim, i)))),
            Metric::Cosine => {
                let query = dense::CosineQuery::new(q);
                scan.run(|i| ordered(query.f32(row(data, dim, i))))
            }
            _ => scan.run(|i| ordered(-dense::dot_f32(q, row(data, dim, i)))),
        },
        (VectorData::F16 { dim, data }, QueryVector::F16(q)) => {
            let wide: Vec<f32> = q.iter().map(|x| x.to_f32()).collect();
            with_half16(data, dim, &wide, metric, scan)
        }
        (VectorData::Bf16 { dim, data }, QueryVector::Bf16(q)) => {
            let wide: Vec<f32> = q.iter().map(|x| x.to_f32()).collect();
            with_half16(data, dim, &wide, metric, scan)
        }
        (VectorData::I8 { dim, data }, QueryVector::I8(q)) => match metric {
            Metric::L2 => scan.run(|i| dense::l2_i8(q, row(data, dim, i)) as f32),
            Metric::Cosine => {
                let norm = dense::dot_i8(q, q);
                scan.run(|i| ordered(-dense::cosine_i8(q, norm, row(data, dim, i))))
            }
            _ => scan.run(|i| ordered(-(dense::dot_i8(q, row(data, dim, i)) as f32))),
        },
        (VectorData::Binary { dim, data }, QueryVector::Binary(q)) => {
            let bytes = dim / 8;
            match metric {
                Metric::Jaccard => {
                    let kernel = dense::BitKernel::detect();
                    scan.run(|i| ordered(kernel.jaccard(q, row(data, bytes, i))))
                }
                _ => {
                    let kernel = dense::BitKernel::detect();
                    scan.run(|i| kernel.hamming(q, row(data, bytes, i)) as f32)
                }
            }
        }
        _ => unreachable!("check_query compared the types, and sparse rows have their own scan"),
    }
}

fn with_half16<T: HalfFloat, S: Scan>(
    data: &[T],
    dim: usize,
    query: &[f32],
    metric: Metric,
    scan: S,
) -> S::Out {
    let kernel = HalfKernel::detect();
    match metric {
        Metric::L2 => scan.run(|i| ordered(kernel.l2(query, row(data, dim, i)))),
        Metric::Cosine => {
            let query = dense::CosineQuery::new(query);
            scan.run(|i| ordered(query.half16(kernel, row(data, dim, i))))
        }
        _ => scan.run(|i| ordered(-kernel.dot(query, row(data, dim, i)))),
    }
}

#[cfg(test)]
mod tests;
