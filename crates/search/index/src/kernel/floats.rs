//! Loops over f32 that prepare queries and rows, in forms that the compiler vectorises.
//!
//! Unlike simsimd's sums, these give the same bits on every processor, so they may go into files.

/// Number of independent accumulators. The compiler may not reorder a single float sum to vectorise
/// it.
const LANES: usize = 16;
/// 1.5 * 2^23. Adding it rounds a small float to an integer, because the sum's last bit has the
/// value 1.
const ROUNDER: f32 = 12_582_912.0;

/// Inner product of two vectors of the same length.
#[inline(always)]
pub(crate) fn dot(a: &[f32], b: &[f32]) -> f32 {
    sum_of(a, b, |a, b| a * b)
}

/// The sum of `term` over the elements of two vectors of the same length.
#[inline(always)]
pub(crate) fn sum_of(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let (a, a_rest) = a.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        for i in 0..LANES {
            sums[i] += term(a[i], b[i]);
        }
    }
    let rest = a_rest.iter().zip(b_rest).map(|(&a, &b)| term(a, b));
    sums.iter().sum::<f32>() + rest.sum::<f32>()
}

/// The squared length, in f64, where it neither overflows nor underflows.
pub(crate) fn square(x: &[f32]) -> f64 {
    super::with_wide_vectors(
        #[inline(always)]
        || {
            let mut sums = [0.0; 8];
            let (chunks, rest) = x.as_chunks::<8>();
            for chunk in chunks {
                for (sum, &x) in sums.iter_mut().zip(chunk) {
                    *sum += f64::from(x) * f64::from(x);
                }
            }
            for (sum, &x) in sums.iter_mut().zip(rest) {
                *sum += f64::from(x) * f64::from(x);
            }
            sums.iter().sum()
        },
    )
}

/// The largest absolute value; NaN if an element is NaN.
#[inline(always)]
pub(crate) fn largest(x: &[f32]) -> f32 {
    f32::from_bits(x.iter().fold(0, |most, x| most.max(x.abs().to_bits())))
}

/// The nearest integer in `-limit..=limit`; `limit` for NaN.
#[inline(always)]
pub(crate) fn round_within(x: f32, limit: i8) -> i8 {
    let limit = f32::from(limit);
    let x = if x < limit { x } else { limit };
    let x = if x > -limit { x } else { -limit };
    (x + ROUNDER).to_bits() as i8
}

/// The nearest integer, which must fit 16 bits.
#[inline(always)]
pub(crate) fn round_small(x: f32) -> i16 {
    (x + ROUNDER).to_bits() as i16
}

/// Writes codes in -127..=127 and returns their step, so that `x ≈ step * codes`.
#[inline(always)]
pub(crate) fn quantize(x: &[f32], codes: &mut [i8]) -> f32 {
    let step = largest(x) / 127.0;
    let step = if step.is_normal() { step } else { 1.0 };
    let inverse = 1.0 / step;
    for (code, x) in codes.iter_mut().zip(x) {
        *code = round_within(x * inverse, 127);
    }
    step
}

/// Subtracts `mean` from `x`.
#[inline(always)]
pub(crate) fn centre(x: &mut [f32], mean: &[f32]) {
    for (x, mean) in x.iter_mut().zip(mean) {
        *x -= mean;
    }
}
