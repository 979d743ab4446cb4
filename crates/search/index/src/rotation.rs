//! A random rotation, so that no dimension matters more than another for 1-bit codes.
//!
//! It alternates random signs with Hadamard transforms of the largest power of two that fits: of the
//! first elements, then of the last ones. Its cost is `n log n`. Distances and inner products do not
//! change.

use rand_signs::Signs;

use crate::kernel::{hadamard::transform_eights, with_wide_vectors};

/// Number of transforms. After four of them, each element depends on all others.
pub(crate) const PASSES: usize = 4;

/// The signs of a rotation, as they are stored: `PASSES` times one element, +1 or -1, per dimension.
pub(crate) fn random_signs(dim: usize) -> Vec<f32> {
    Signs::new().take(PASSES * dim).collect()
}

/// Rotates `x`. Its length is at least 32.
pub(crate) fn rotate(x: &mut [f32], signs: &[f32]) {
    with_wide_vectors(
        #[inline(always)]
        || rotate_by_any(x, signs),
    );
}

#[inline(always)]
fn rotate_by_any(x: &mut [f32], signs: &[f32]) {
    assert_eq!(signs.len(), PASSES * x.len(), "signs of another dimension");
    let width = 1 << x.len().ilog2();
    for (pass, signs) in signs.chunks_exact(x.len()).enumerate() {
        for (x, sign) in x.iter_mut().zip(signs) {
            *x *= sign;
        }
        let start = if pass % 2 == 0 { 0 } else { x.len() - width };
        hadamard(&mut x[start..start + width]);
    }
}

/// The Hadamard transform, scaled so that it keeps lengths. The length is a power of two and at
/// least 32.
#[inline(always)]
fn hadamard(x: &mut [f32]) {
    let scale = 1.0 / (x.len() as f32).sqrt();
    transform_eights(x.as_chunks_mut().0, scale);
    // The loop below is slow for short distances. These two steps stay in registers.
    for c in x.as_chunks_mut::<32>().0 {
        for i in 0..8 {
            let a = c[i];
            let b = c[i + 8];
            let d = c[i + 16];
            let e = c[i + 24];
            let (a, b, d, e) = (a + b, a - b, d + e, d - e);
            (c[i], c[i + 8], c[i + 16], c[i + 24]) = (a + d, b + e, a - d, b - e);
        }
    }
    let mut half = 32;
    while half < x.len() {
        for pair in x.chunks_exact_mut(2 * half) {
            let (first, second) = pair.split_at_mut(half);
            for (a, b) in first.iter_mut().zip(second) {
                (*a, *b) = (*a + *b, *a - *b);
            }
        }
        half *= 2;
    }
}

mod rand_signs {
    /// Random signs from a fixed seed (SplitMix64).
    pub(super) struct Signs(u64);

    impl Signs {
        pub(super) fn new() -> Self {
            Self(0x243f_6a88_85a3_08d3)
        }
    }

    impl Iterator for Signs {
        type Item = f32;

        fn next(&mut self) -> Option<f32> {
            self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = self.0;
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            z ^= z >> 31;
            Some(if z & 1 == 0 { 1.0 } else { -1.0 })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_and_inner_products_stay_and_elements_become_similar() {
        for dim in [64, 192, 384, 1024, 1600] {
            let signs = random_signs(dim);
            let mut first: Vec<f32> = (0..dim).map(|i| (i as f32).sin()).collect();
            // A vector with a single element is the worst case for 1-bit codes.
            let mut single = vec![0.0; dim];
            single[dim / 3] = 2.0;
            let dot = |a: &[f32], b: &[f32]| -> f32 { a.iter().zip(b).map(|(x, y)| x * y).sum() };
            let before = (dot(&first, &first), dot(&first, &single));
            rotate(&mut first, &signs);
            rotate(&mut single, &signs);
            let after = (dot(&first, &first), dot(&first, &single));
            assert!((before.0 / after.0 - 1.0).abs() < 1e-5, "{dim}");
            assert!((before.1 - after.1).abs() < 1e-3, "{dim}");
            assert!((dot(&single, &single) - 4.0).abs() < 1e-5, "{dim}");
            let largest = single.iter().fold(0.0_f32, |a, x| a.max(x.abs()));
            assert!(
                largest < 2.0 * 6.0 / (dim as f32).sqrt(),
                "{dim}: {largest}"
            );
        }
    }
}
