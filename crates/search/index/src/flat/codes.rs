//! Exact search that reads 8-bit codes first, and full vectors only where they could be hits.
//!
//! Without the mean of all rows, a row is `x = s c + e`: a step, codes and an error. Likewise the
//! query is `q = t d + f`. By the Cauchy-Schwarz inequality,
//!
//! ```text
//! |<q, x> - s t <d, c>| = |<q - f, e> + <f, x>| <= (|q| + |f|) |e| + |f| |x|
//! ```
//!
//! With an allowance for rounding, this gives an interval around the distance that [`flat_search`]
//! computes.
//!
//! The high and the low four bits of the codes are stored apart. The high bits alone are a coarse code
//! with a larger error. Its interval rules out most rows, so a scan reads little more than half the bytes.

use holdfast_types::{Metric, VectorType};

use super::{
    flat_search,
    shortlist::{Shortlist, length_from, rounding},
};
use crate::{
    aligned::Aligned,
    allow::AllowedRows,
    kernel::{Scan, floats, nibbles, prefetch, prefetch_line, with_distance, with_wide_vectors},
    rows::{FloatRows, float_query},
    search::{Cancel, Cancelled, DistanceRange, Neighbor, TopK},
    vectors::{QueryVector, VectorData},
};

/// Minimum dimension for using codes. Below it, padded codes and their bounds are hardly smaller
/// than the vectors.
const DIM_MIN: usize = 48;
/// Minimum number of allowed rows per requested hit at which codes pay off.
const ROWS_PER_HIT_MIN: usize = 4;
/// Maximum number of rows in the sample that gives the mean.
const MEAN_SAMPLE: usize = 64;
/// Number of rows whose inner products are computed before their intervals. In short loops, the
/// processor works on several rows at once.
const BATCH_ROWS: usize = 64;
/// Added to a code to store it unsigned.
const BIAS: u8 = 128;
/// The value that a coarse code assumes for its missing low bits.
const LOW_ASSUMED: u8 = 8;

/// The 8-bit codes of rows that have no index. They make exact searches faster, and do not change
/// their results.
pub struct FlatCodes {
    metric: Metric,
    mean: Vec<f32>,
    mean_length: f32,
    /// The [`high_bits`] of all codes, row after row.
    high: Aligned<u8>,
    /// The [`low_bits`] of all codes, row after row.
    low: Aligned<u8>,
    rows: Vec<Quantized>,
}

#[inline(always)]
fn high_bits(code: i8) -> u8 {
    BIAS.wrapping_add_signed(code) >> 4
}

#[inline(always)]
fn low_bits(code: i8) -> u8 {
    BIAS.wrapping_add_signed(code) & 15
}

/// The scale and quantization error of one vector's codes.
#[derive(Clone, Copy)]
struct Quantized {
    step: f32,
    /// Squared length of the vector.
    square: f32,
    length: f32,
    /// Length of the difference between the vector and what the codes stand for.
    error: f32,
    /// Like `error`, for the coarse codes.
    coarse_error: f32,
}

impl Quantized {
    /// Quantizes `vector` into the start of `codes`, and overwrites `vector`. `None` if its
    /// norm is too large or not finite.
    fn new(vector: &mut [f32], codes: &mut [i8]) -> Option<Self> {
        with_wide_vectors(
            #[inline(always)]
            || {
                let square = floats::dot(vector, vector);
                let length = length_from(square)?;
                let step = floats::quantize(vector, &mut codes[..vector.len()]);
                for (x, &code) in vector.iter_mut().zip(&*codes) {
                    *x -= step * f32::from(code);
                }
                let error = length_from(floats::dot(vector, vector))?;
                for (x, &code) in vector.iter_mut().zip(&*codes) {
                    *x += step * (f32::from(low_bits(code)) - f32::from(LOW_ASSUMED));
                }
                Some(Self {
                    step,
                    square,
                    length,
                    error,
                    coarse_error: length_from(floats::dot(vector, vector))?,
                })
            },
        )
    }
}

impl std::fmt::Debug for FlatCodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FlatCodes")
            .field("metric", &self.metric)
            .field("rows", &self.rows.len())
            .finish_non_exhaustive()
    }
}

impl FlatCodes {
    /// Encodes the rows for searches by `metric`. `None` where codes do not help: for binary,
    /// sparse and int8 vectors, fewer than 48 dimensions, no rows, and values that are not finite
    /// or so large that sums could overflow.
    #[must_use]
    pub fn build(data: &VectorData<'_>, metric: Metric) -> Option<Self> {
        let dim = data.dim();
        let data_type = data.data_type();
        let helps = dim >= DIM_MIN && data_type != VectorType::Int8 && !data.is_empty();
        let source =
            FloatRows::new(*data, metric).filter(|_| helps && metric.applies_to(data_type))?;
        let mean = sample_mean(&source);
        let stride = nibbles::bytes_for(dim);
        let mut built = Self {
            metric,
            mean_length: length_from(floats::dot(&mean, &mean))?,
            mean,
            high: Aligned::zeros(data.len() * stride),
            low: Aligned::zeros(data.len() * stride),
            rows: Vec::with_capacity(data.len()),
        };
        let mut row = vec![0.0; dim];
        let mut codes = vec![0; dim.next_multiple_of(nibbles::GROUP)];
        for i in 0..data.len() {
            if !source.read_finite(i, &mut row) {
                return None;
            }
            floats::centre(&mut row, &built.mean);
            built.rows.push(Quantized::new(&mut row, &mut codes)?);
            nibbles::store(&codes, high_bits, &mut built.high[i * stride..]);
            nibbles::store(&codes, low_bits, &mut built.low[i * stride..]);
        }
        Some(built)
    }

    /// The metric that the codes were built for.
    #[must_use]
    pub fn metric(&self) -> Metric {
        self.metric
    }

    /// Bytes of memory that the codes take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        Self::bytes_for(self.rows.len(), self.mean.len())
    }

    /// What [`Self::bytes`] will be for this number of rows and dimensions.
    #[must_use]
    pub fn bytes_for(rows: usize, dim: usize) -> usize {
        rows * (2 * nibbles::bytes_for(dim) + size_of::<Quantized>()) + dim * size_of::<f32>()
    }

    /// The same hits as [`flat_search`], bit for bit. `data` are the vectors that the codes were
    /// built from. With a metric other than [`Self::metric`], the codes are not used.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` has a different number of rows or dimensions from the codes, or the query does not
    /// fit it ([`VectorData::check_query`]).
    #[expect(clippy::too_many_arguments, reason = "the arguments of `flat_search`")]
    pub fn search(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        metric: Metric,
        allow: AllowedRows<'_>,
        k: usize,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let rows = self.rows.len();
        assert!(
            data.len() == rows && data.dim() == self.mean.len(),
            "the vectors are not those of the codes"
        );
        let allowed = allow.count(rows);
        let helps = metric == self.metric && (1..=allowed / ROWS_PER_HIT_MIN).contains(&k);
        let Some(intervals) = helps.then(|| Intervals::new(self, query)).flatten() else {
            return flat_search(data, query, metric, allow, k, within, cancel);
        };
        let candidates = intervals.candidates(&allow.to_vec(rows), k, within, cancel)?;
        let scan = Rescore {
            data,
            candidates: &candidates,
            k,
            within,
            cancel,
        };
        with_distance(data, query, metric, scan)
    }
}

fn sample_mean(rows: &FloatRows<'_>) -> Vec<f32> {
    let sample = (0..rows.len()).step_by(rows.len().div_ceil(MEAN_SAMPLE));
    let weight = 1.0 / sample.len() as f32;
    let mut mean = vec![0.0; rows.dim()];
    let mut row = vec![0.0; rows.dim()];
    for i in sample {
        rows.read(i, &mut row);
        for (mean, x) in mean.iter_mut().zip(&row) {
            *mean += x * weight;
        }
    }
    mean
}

/// For one query, the interval that contains the distance to each row.
struct Intervals<'a> {
    codes: &'a FlatCodes,
    /// The query's codes, padded with zeros.
    query: Vec<i8>,
    query_sum: i32,
    /// The constant term of the interval's midpoint, `base + per_square * |x|² + per_dot * s * <d,
    /// c>`.
    base: f32,
    per_square: f32,
    per_dot: f32,
    /// The constant term of the interval's radius, `slack + slack_per_square * |x|² + per_length *
    /// |x| + per_error * |e|`.
    slack: f32,
    slack_per_square: f32,
    per_length: f32,
    per_error: f32,
}

impl<'a> Intervals<'a> {
    /// Prepares the distance bounds for a query. `None` if its norm is too large or not finite.
    fn new(codes: &'a FlatCodes, query: &QueryVector) -> Option<Self> {
        let dim = codes.mean.len();
        let mut vector = float_query(query, codes.metric);
        // For cosine, a query that is not finite has become zero.
        if vector.len() != dim || vector.iter().all(|&x| x == 0.0) {
            return None;
        }
        let along_mean = floats::dot(&vector, &codes.mean);
        if codes.metric == Metric::L2 {
            floats::centre(&mut vector, &codes.mean);
        }
        let mut narrow = vec![0; dim.next_multiple_of(nibbles::GROUP)];
        let q = Quantized::new(&mut vector, &mut narrow)?;
        let rounding = rounding(dim);
        let (base, per_square, weight, size) = match codes.metric {
            Metric::L2 => (q.square, 1.0, 2.0, q.length * q.length),
            _ => (-along_mean, 0.0, 1.0, q.length * codes.mean_length),
        };
        Some(Self {
            codes,
            query_sum: narrow.iter().copied().map(i32::from).sum(),
            query: narrow,
            base,
            per_square,
            per_dot: -weight * q.step,
            slack: rounding * size,
            slack_per_square: rounding * per_square,
            per_length: weight * (q.error + rounding * q.length),
            per_error: weight * (q.length + q.error) * (1.0 + rounding),
        })
    }

    /// The interval of a row by its coarse codes. `high` is the query's inner product with their bits.
    #[inline(always)]
    fn coarse(&self, row: u32, high: i32) -> (f32, f32) {
        let x = &self.codes.rows[row as usize];
        let low = i32::from(LOW_ASSUMED) * self.query_sum;
        self.interval(x, high, low, x.coarse_error)
    }

    /// The interval of a row, given the query's inner products with its high and its low bits.
    #[inline(always)]
    fn fine(&self, row: u32, high: i32, low: i32) -> (f32, f32) {
        let x = &self.codes.rows[row as usize];
        self.interval(x, high, low, x.error)
    }

    #[inline(always)]
    fn interval(&self, x: &Quantized, high: i32, low: i32, error: f32) -> (f32, f32) {
        let dot = 16 * high + low - i32::from(BIAS) * self.query_sum;
        let middle = self.base + self.per_square * x.square + self.per_dot * (x.step * dot as f32);
        let radius = (self.slack + self.slack_per_square * x.square)
            + (self.per_length * x.length + self.per_error * error);
        (middle - radius, middle + radius)
    }

    /// Returns the rows that could be hits, each with the lower bound of its distance, nearest
    /// first.
    fn candidates(
        &self,
        rows: &[u32],
        k: usize,
        within: &DistanceRange,
        cancel: &Cancel,
    ) -> Result<Vec<Neighbor>, Cancelled> {
        let mut list = Shortlist::new(k, self.codes.rows.len(), within);
        for first in (0..rows.len()).step_by(BATCH_ROWS) {
            cancel.check()?;
            with_wide_vectors(
                #[inline(always)]
                || self.offer_batch(&rows[first..], &mut list),
            );
        }
        Ok(list.into_sorted())
    }

    /// Offers the first [`BATCH_ROWS`] of `rows` to the list.
    #[inline(always)]
    fn offer_batch(&self, rows: &[u32], list: &mut Shortlist) {
        let codes = self.codes;
        let batch = &rows[..rows.len().min(BATCH_ROWS)];
        for &row in batch {
            prefetch_line(&codes.rows[row as usize]);
        }
        let mut high = [0; BATCH_ROWS];
        nibbles::dots(&codes.high, rows, &self.query, &mut high[..batch.len()]);

        // Keep the rows that coarse codes do not rule out, without a branch that could be mispredicted.
        let mut kept = [0; BATCH_ROWS];
        let mut count = 0;
        for (at, &row) in batch.iter().enumerate() {
            let (start, _) = self.coarse(row, high[at]);
            kept[count] = row;
            high[count] = high[at];
            count += usize::from(start <= list.farthest());
        }
        let kept = &kept[..count];

        let stride = nibbles::bytes_for(self.query.len());
        for &row in kept.iter().take(nibbles::ROWS_AHEAD) {
            prefetch(&codes.low[row as usize * stride..][..stride]);
        }
        let mut low = [0; BATCH_ROWS];
        nibbles::dots(&codes.low, kept, &self.query, &mut low[..count]);
        for (at, &row) in kept.iter().enumerate() {
            list.offer(row as usize, self.fine(row, high[at], low[at]));
        }
    }
}

/// Compares candidates exactly, until no further one can be a hit.
pub(crate) struct Rescore<'a> {
    pub(crate) data: &'a VectorData<'a>,
    /// The candidate rows, in ascending order of the lower bounds of their distances.
    pub(crate) candidates: &'a [Neighbor],
    pub(crate) k: usize,
    pub(crate) within: &'a DistanceRange,
    pub(crate) cancel: &'a Cancel,
}

impl Scan for Rescore<'_> {
    type Out = Result<Vec<Neighbor>, Cancelled>;

    fn run(self, exact: impl Fn(usize) -> f32) -> Self::Out {
        let mut top = TopK::new(self.k, self.candidates.len());
        for (i, candidate) in self.candidates.iter().enumerate() {
            self.cancel.check()?;
            if top.farthest().is_some_and(|last| candidate.distance > last) {
                break;
            }
            if let Some(next) = self.candidates.get(i + 1) {
                prefetch(self.data.row_bytes(next.row as usize));
            }
            let row = candidate.row;
            let distance = exact(candidate.row as usize);
            if self.within.contains(distance) {
                top.offer(Neighbor { row, distance });
            }
        }
        Ok(top.into_sorted())
    }
}

#[cfg(test)]
mod tests;
