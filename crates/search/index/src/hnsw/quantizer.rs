//! Scalar quantization: turns rows into 8-bit codes `c` in -127..=127, with `x ≈ mean + scale * c`.
//!
//! Codes only guide the walk; the nearest rows that it finds are then compared exactly. Codes take
//! a quarter of the bytes of f32 rows, which makes the walk faster when the rows do not fit the
//! processor's caches.

use holdfast_types::Metric;

use crate::{
    kernel::{
        codes::{CodeQuery, PAD},
        floats, ordered, with_wide_vectors,
    },
    reused::reused,
    rows::FloatRows,
};

/// The scale covers this share of the absolute values. Larger ones are clipped.
const QUANTILE: f64 = 0.9999;
/// A row is an outlier if one of its values is more than this many times the largest that codes cover.
pub(super) const OUTLIER_FACTOR: f32 = 1.5;
/// The scale is large enough to leave about this number of outliers at most. Every search compares them.
pub(super) const OUTLIERS_MAX: usize = 64;
/// Approximate number of values in the sample that determines mean and scale.
const SAMPLE: usize = 1 << 20;

/// Converts rows to codes.
#[derive(Clone, Debug)]
pub(super) struct Quantizer {
    pub(super) scale: f32,
    /// `dim` elements. Zeros for inner products, where subtracting a mean would change the order of
    /// rows.
    pub(super) mean: Vec<f32>,
}

impl Quantizer {
    pub(super) fn train(rows: &FloatRows<'_>) -> Self {
        let n = rows.len();
        let dim = rows.dim();
        let step = (n * dim).div_ceil(SAMPLE).max(1);
        let mut row = vec![0.0; dim];
        let mut mean = vec![0.0_f32; dim];
        if rows.metric() != Metric::Ip {
            let mut sums = vec![0.0_f64; dim];
            let mut count = 0_u32;
            for i in (0..n).step_by(step) {
                rows.read(i, &mut row);
                count += 1;
                for (s, &x) in sums.iter_mut().zip(&row) {
                    *s += f64::from(x);
                }
            }
            for (m, s) in mean.iter_mut().zip(sums) {
                let value = (s / f64::from(count.max(1))) as f32;
                *m = if value.is_finite() { value } else { 0.0 };
            }
        }
        let mut sizes = Vec::new();
        for i in (0..n).step_by(step) {
            rows.read(i, &mut row);
            sizes.extend(row.iter().zip(&mean).map(|(x, m)| (x - m).abs()));
        }
        let mut limit = 0.0;
        if !sizes.is_empty() {
            let at = ((sizes.len() as f64 * QUANTILE) as usize).min(sizes.len() - 1);
            limit = *sizes.select_nth_unstable_by(at, f32::total_cmp).1;
        }
        if n > OUTLIERS_MAX {
            sizes.clear();
            sizes.extend((0..n).map(|i| {
                rows.read(i, &mut row);
                floats::centre(&mut row, &mean);
                floats::largest(&row)
            }));
            let at = n - 1 - OUTLIERS_MAX;
            let largest = *sizes.select_nth_unstable_by(at, f32::total_cmp).1;
            // Add 1%, so that rounding does not turn all rows with this value into outliers.
            limit = limit.max(1.01 * largest / OUTLIER_FACTOR);
        }
        let scale = limit / 127.0;
        Self {
            scale: if scale.is_normal() { scale } else { 1.0 },
            mean,
        }
    }

    pub(super) fn encode(&self, row: &[f32]) -> Vec<i8> {
        let mut codes = vec![0; row.len()];
        // With AVX2, rounding needs no call of the C library.
        with_wide_vectors(
            #[inline(always)]
            || {
                for ((code, x), m) in codes.iter_mut().zip(row).zip(&self.mean) {
                    let x = ((x - m) / self.scale).round();
                    *code = floats::round_within(if x.is_nan() { 0.0 } else { x }, 127);
                }
            },
        );
        codes
    }

    /// Whether the row is an outlier whose codes have less than two thirds of its squared length.
    pub(super) fn shortens(&self, row: &[f32]) -> bool {
        let limit = 127.0 * self.scale;
        let whole = floats::sum_of(row, &self.mean, |x, m| (x - m).powi(2));
        let coded = floats::sum_of(row, &self.mean, |x, m| (x - m).abs().min(limit).powi(2));
        let is_far = |(x, m): (&f32, &f32)| (x - m).abs() > OUTLIER_FACTOR * 127.0 * self.scale;
        1.5 * coded < whole && row.iter().zip(&self.mean).any(is_far)
    }

    /// The part of a row's squared Euclidean distances that depends on the row alone.
    pub(super) fn addend(&self, codes: &[i8]) -> f32 {
        square(self.scale, codes)
    }
}

/// The squared length of `step * codes`.
#[inline(always)]
fn square(step: f32, codes: &[i8]) -> f32 {
    let sum: i32 = codes.iter().map(|&c| i32::from(c) * i32::from(c)).sum();
    (f64::from(step).powi(2) * f64::from(sum)) as f32
}

/// A query that can be compared with stored codes.
pub(super) struct QuantizedQuery {
    codes: CodeQuery,
    base: f32,
    factor: f32,
    /// The variance of a distance `d` is `variance.0 + variance.1 * d`, in units of `scale²`.
    variance: (f32, f32),
    scale: f32,
}

impl QuantizedQuery {
    /// `query` is the result of [`crate::rows::float_query`].
    pub(super) fn new(query: &[f32], metric: Metric, scale: f32, mean: &[f32]) -> Self {
        with_wide_vectors(
            #[inline(always)]
            || Self::quantize(query, metric, scale, mean),
        )
    }

    #[inline(always)]
    fn quantize(query: &[f32], metric: Metric, scale: f32, mean: &[f32]) -> Self {
        let mut narrow = reused!(Vec<i8>);
        narrow.resize(query.len().next_multiple_of(PAD), 0);
        let step = if metric == Metric::L2 {
            let mut centred = reused!(Vec<f32>);
            centred.extend_from_slice(query);
            floats::centre(&mut centred, mean);
            floats::quantize(&centred, &mut narrow)
        } else {
            floats::quantize(query, &mut narrow)
        };
        let unit = scale * step;
        let (base, factor) = match metric {
            Metric::L2 => (square(step, &narrow), -2.0 * unit),
            Metric::Cosine => (-floats::dot(query, mean), -unit),
            _ => (0.0, -unit),
        };
        // A rounded value has the variance 1/12. It is multiplied by the query, or by twice the difference.
        let variance = match metric {
            Metric::L2 => (0.0, 4.0 / 12.0),
            _ => (floats::dot(query, query) / 12.0, 0.0),
        };
        Self {
            codes: CodeQuery::new(narrow.to_vec()),
            variance,
            scale,
            base,
            factor,
        }
    }

    /// Bytes of one stored row.
    pub(super) fn stride(&self) -> usize {
        self.codes.stride()
    }

    /// The standard deviation of the quantization error in a distance of this size.
    pub(super) fn deviation(&self, distance: f32) -> f32 {
        self.scale * (self.variance.0 + self.variance.1 * distance.abs()).sqrt()
    }

    /// The approximate distance to a stored row.
    #[inline(always)]
    pub(super) fn distance(&self, codes: &[u8], addend: f32) -> f32 {
        ordered(self.base + addend + self.factor * (self.codes.dot(codes) as f32))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    #[test]
    fn distances_by_codes_are_close_to_the_exact_ones() {
        let mut rng = StdRng::seed_from_u64(4);
        let dim = 96;
        let data: Vec<f32> = (0..50 * dim).map(|_| rng.random_range(-1.0..3.0)).collect();
        let query: Vec<f32> = (0..dim).map(|_| rng.random_range(-1.0..3.0)).collect();
        for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
            let vectors = crate::VectorData::F32 { dim, data: &data };
            let rows = FloatRows::new(vectors, metric).unwrap();
            let quantizer = Quantizer::train(&rows);
            let query = crate::QueryVector::F32(query.clone());
            let wide = crate::rows::float_query(&query, metric);
            let coded = QuantizedQuery::new(&wide, metric, quantizer.scale, &quantizer.mean);
            let exact = crate::flat_search(
                &vectors,
                &query,
                metric,
                crate::AllowedRows::All,
                50,
                &crate::DistanceRange::ALL,
                &crate::Cancel::new(),
            )
            .unwrap();
            let spread = exact[49].distance - exact[0].distance;
            for hit in exact {
                let codes = quantizer.encode(&rows.to_vec(hit.row as usize));
                let mut stored = Vec::new();
                crate::kernel::codes::store(&codes, &mut stored);
                let addend = if metric == Metric::L2 {
                    quantizer.addend(&codes)
                } else {
                    0.0
                };
                let near = coded.distance(&stored, addend);
                assert!(
                    (near - hit.distance).abs() < spread * 0.05,
                    "{metric}: {near} {}",
                    hit.distance
                );
            }
        }
    }
}
