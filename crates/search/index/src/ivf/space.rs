//! The space in which lists are made and searched: vectors minus their mean, scaled and rotated.
//!
//! The scale gives a typical row the length 1, so that squares neither overflow nor underflow.

use crate::{
    kernel::{floats, with_wide_vectors},
    rotation::{PASSES, random_signs, rotate},
    rows::FloatRows,
};

/// Maximum number of rows in the sample that gives the scale and the mean.
const SAMPLE: usize = 1_024;
/// Maximum scaled length of a vector that can be mapped into the space.
const LENGTH_MAX: f64 = 1e6;

/// Maps vectors to points by centring, scaling and rotating them.
#[derive(Clone)]
pub(super) struct Space {
    /// The factor by which centred vectors are multiplied.
    pub(super) scale: f32,
    /// The mean, which is subtracted before scaling. One element per dimension.
    pub(super) mean: Vec<f32>,
    /// The signs of the rotation.
    pub(super) signs: Vec<f32>,
}

impl Space {
    /// The space for these rows, whose points have `bits` elements.
    pub(super) fn fit(rows: &FloatRows<'_>, bits: usize) -> Self {
        let mut row = vec![0.0; rows.dim()];
        let sample = (0..rows.len()).step_by(rows.len().div_ceil(SAMPLE).max(1));
        let mut lengths: Vec<(f64, usize)> = sample
            .map(|i| {
                if rows.read_finite(i, &mut row) {
                    (floats::square(&row).sqrt(), i)
                } else {
                    (0.0, i)
                }
            })
            .filter(|&(length, _)| length > 0.0)
            .collect();
        lengths.sort_by(|a, b| a.0.total_cmp(&b.0));
        let typical = lengths.get(lengths.len() * 3 / 4).map_or(1.0, |x| x.0);
        // A few very long rows would move the mean away from all others.
        lengths.retain(|&(length, _)| length <= 16.0 * typical);
        let mut sums = vec![0.0; rows.dim()];
        for &(_, i) in &lengths {
            rows.read(i, &mut row);
            for (sum, &x) in sums.iter_mut().zip(&row) {
                *sum += f64::from(x) / lengths.len() as f64;
            }
        }
        Self {
            scale: (1.0 / typical).clamp(1e-37, 1e37) as f32,
            mean: sums.into_iter().map(|x| x as f32).collect(),
            signs: random_signs(bits),
        }
    }

    /// Number of elements of a point, and of bits of its code.
    pub(super) fn bits(&self) -> usize {
        self.signs.len() / PASSES
    }

    /// Writes the point of a row, and returns the square of the row's scaled length. `None` if the row
    /// has no point.
    pub(super) fn place_row(&self, rows: &FloatRows<'_>, i: u32, point: &mut [f32]) -> Option<f32> {
        let is_finite = rows.read_finite(i as usize, &mut point[..self.mean.len()]);
        self.place(point).filter(|_| is_finite)
    }

    /// Turns the vector at the start of `point` into its point, and returns the square of its scaled
    /// length. `None` if it is too long or not finite.
    pub(super) fn place(&self, point: &mut [f32]) -> Option<f32> {
        let (vector, padding) = point.split_at_mut(self.mean.len());
        let length = floats::square(vector).sqrt() * f64::from(self.scale);
        let largest = with_wide_vectors(
            #[inline(always)]
            || {
                for (x, mean) in vector.iter_mut().zip(&self.mean) {
                    *x = (*x - mean) * self.scale;
                }
                floats::largest(vector)
            },
        );
        padding.fill(0.0);
        rotate(point, &self.signs);
        (length <= LENGTH_MAX && largest.is_finite()).then_some((length * length) as f32)
    }
}
