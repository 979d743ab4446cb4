//! Turns rows into 1-bit codes, and prepares queries for them.
//!
//! The estimate and its error are those of RaBitQ (Gao and Long, arXiv:2405.12497). The component of
//! rows and queries along the rows' mean, the *axis*, is handled exactly, because many models'
//! embeddings all point almost the same way. A code has the signs of the rest, after a rotation.
//!
//! If the query equals a row, the two have the same rest. The estimate then has no error but the
//! rounding of the query, and any allowance is over ten standard deviations of that. So a row always
//! finds itself.

use std::ops::RangeInclusive;

use holdfast_types::Metric;

use crate::{
    aligned::Aligned,
    kernel::{
        floats,
        gather::{CHUNK_BITS, Chunk, gather},
        greater,
        lookup::{Bounds, LookupQuery, ROWS},
        with_wide_vectors,
    },
    rotation::{random_signs, rotate},
    rows::{FloatRows, float_query, normalise},
    vectors::{QueryVector, VectorData},
};

/// Number of rows whose mean is the centre.
pub(crate) const CENTRE_SAMPLE: usize = 256;
/// Minimum number of bits of a code. Rows of fewer dimensions get several bits per dimension, which
/// makes their estimates better.
const BITS_MIN: usize = 256;
/// The share of the squared length of scaled signs that is error, if elements are normally distributed.
const ERROR_SHARE: f32 = 1.0 - std::f32::consts::FRAC_2_PI;
/// The largest error allowance for estimates, in standard deviations. It loses a row at the last hit's
/// distance once in 30,000 times, and nearer rows far less often.
const DEVIATIONS_MAX: f32 = 4.0;
/// The relative allowance for rounding in the terms of a distance. It matters if rows lie along the
/// axis, because their codes then have no other error.
const ROUNDING: f32 = 1e-5;
/// The squared lengths of rows and queries with which estimates neither overflow nor underflow.
const SQUARES: RangeInclusive<f32> = 1e-24..=1e24;

/// The number of bits in the code of a row.
pub(crate) fn bits_for(dim: usize) -> usize {
    dim.next_multiple_of(CHUNK_BITS).max(BITS_MIN)
}

/// Returns by how many standard deviations an estimate must exceed the last hit to rule out its
/// row. A row at the last hit's distance is then lost at most half as often as the target allows.
pub(crate) fn deviations(recall: Option<f32>) -> f32 {
    // Approximates the normal quantile for half the miss rate. From a recall of 0.9 on, it errs on
    // the high side.
    let quantile = |missed: f32| (-2.0 * missed.min(0.1).ln()).sqrt() - 0.35;
    recall.map_or(DEVIATIONS_MAX, |it| quantile(1.0 - it).min(DEVIATIONS_MAX))
}

/// What the 1-bit codes of some rows are relative to. Any encoder gives right answers, but one that was
/// made from similar rows rules out more of them.
pub struct SignEncoder {
    metric: Metric,
    dim: usize,
    /// The mean of some rows, padded with zeros to the bits of a code.
    centre: Vec<f32>,
    /// The direction of the centre, with length one. Zero if there is none.
    axis: Vec<f32>,
    rotation: Vec<f32>,
}

/// What an estimate needs of a row besides its signs.
struct Factors {
    /// The part of a distance that does not depend on the query. NaN if the row is never ruled out.
    addend: f32,
    /// The factor that scales the row's signs to approximate its rest.
    scale: f32,
    /// The inner product of the axis with the row's difference from the centre.
    along_axis: f32,
    /// The root mean square error of approximating the rest by its scaled signs.
    error: f32,
}

impl Factors {
    /// Packs the factors into a chunk. The first two words are where [`LookupQuery`] expects them
    /// in a block.
    fn to_chunk(&self) -> Chunk {
        [self.addend, self.scale, self.along_axis, self.error].map(f32::to_bits)
    }
}

/// A query that is prepared for 1-bit estimates.
pub(super) struct Query {
    /// The query's component orthogonal to the axis.
    across: LookupQuery,
    along_axis: f32,
    /// The distance from the query to the centre.
    base: f32,
    /// An estimate may be too large by this times [`Factors::error`].
    margin: f32,
    /// Number of chunks per row.
    stride: usize,
}

impl SignEncoder {
    /// An encoder from rows that are spread over a column.
    ///
    /// # Panics
    /// If the column is empty, or its vectors are binary or sparse.
    #[must_use]
    pub fn of_column(data: &VectorData<'_>, metric: Metric) -> Self {
        let sample = Self::sample_of(data.len());
        Self::of_sample(&Vec::from_iter(sample.map(|row| (data, row))), metric)
    }

    /// The rows that [`Self::of_column`] reads of a column with this many. Given only those,
    /// [`Self::of_first_rows`] makes the same encoder.
    ///
    /// # Panics
    /// If there are no rows.
    pub fn sample_of(rows: usize) -> impl Iterator<Item = usize> {
        (0..rows).step_by(rows.div_ceil(CENTRE_SAMPLE))
    }

    /// An encoder from the first rows of these columns. Once there are enough, it stays the same
    /// when rows are appended, and however they are divided into columns.
    ///
    /// # Panics
    /// If there are no rows, or the vectors are binary or sparse.
    #[must_use]
    pub fn of_first_rows(columns: &[VectorData<'_>], metric: Metric) -> Self {
        let rows = columns
            .iter()
            .flat_map(|data| (0..data.len()).map(move |row| (data, row)));
        Self::of_sample(&Vec::from_iter(rows.take(CENTRE_SAMPLE)), metric)
    }

    fn of_sample(sample: &[(&VectorData<'_>, usize)], metric: Metric) -> Self {
        let dim = sample[0].0.dim();
        let mut centre = vec![0.0; bits_for(dim)];
        let mut row = vec![0.0; dim];
        let weight = 1.0 / sample.len() as f32;
        for &(data, at) in sample {
            float_rows(data, metric).read(at, &mut row);
            // One such row would make all codes useless.
            if floats::dot(&row, &row) <= *SQUARES.end() {
                for (centre, x) in centre.iter_mut().zip(&row) {
                    *centre += weight * x;
                }
            }
        }
        let mut axis = centre.clone();
        normalise(&mut axis);
        Self {
            metric,
            dim,
            rotation: random_signs(centre.len()),
            centre,
            axis,
        }
    }

    /// The metric of the estimates.
    #[must_use]
    pub fn metric(&self) -> Metric {
        self.metric
    }

    /// Number of chunks in the code of a row: its signs, then its [`Factors`].
    pub(super) fn stride(&self) -> usize {
        1 + self.centre.len() / CHUNK_BITS
    }

    /// Fills `codes` with those of the rows of `data` from `first` on.
    pub(super) fn encode(&self, data: &VectorData<'_>, first: usize, codes: &mut [Chunk]) {
        let rows = float_rows(data, self.metric);
        let mut row = vec![0.0; self.centre.len()];
        with_wide_vectors(
            #[inline(always)]
            || {
                for (at, code) in (first..).zip(codes.chunks_exact_mut(self.stride())) {
                    rows.read(at, &mut row[..self.dim]);
                    row[self.dim..].fill(0.0);
                    self.encode_row(&mut row, code);
                }
            },
        );
    }

    /// Overwrites `row`.
    #[inline(always)]
    fn encode_row(&self, row: &mut [f32], code: &mut [Chunk]) {
        floats::centre(row, &self.centre);
        let square = floats::dot(row, row);
        let along_axis = self.split(row);
        let rest = floats::dot(row, row);
        let scale = rest / floats::sum_of(row, row, |x, _| x.abs()).max(f32::MIN_POSITIVE);
        let variance = (scale * scale - rest / row.len() as f32).max(0.0);
        let factors = Factors {
            addend: match self.metric {
                _ if !SQUARES.contains(&square) => f32::NAN,
                Metric::L2 => square * (1.0 - ROUNDING),
                _ => 0.0,
            },
            scale,
            along_axis,
            error: (variance + ROUNDING * square).sqrt(),
        };
        code[code.len() - 1] = factors.to_chunk();
        for (word, elements) in code.as_flattened_mut().iter_mut().zip(row.as_chunks().0) {
            *word = greater(elements, &[0.0; 32]);
        }
    }

    /// Returns a vector's component along the axis, and replaces the vector by its rotated rest.
    #[inline(always)]
    fn split(&self, vector: &mut [f32]) -> f32 {
        let along_axis = floats::dot(vector, &self.axis);
        for (x, axis) in vector.iter_mut().zip(&self.axis) {
            *x -= along_axis * axis;
        }
        rotate(vector, &self.rotation);
        along_axis
    }

    /// Prepares a query for estimates. `None` if it is too short or too long for them, or not finite.
    pub(super) fn query(&self, query: &QueryVector, deviations: f32) -> Option<Query> {
        // A distance is `base + addend + <weights, row - centre>`.
        let mut weights = float_query(query, self.metric);
        weights.resize(self.centre.len(), 0.0);
        let (base, factor) = if self.metric == Metric::L2 {
            floats::centre(&mut weights, &self.centre);
            (floats::dot(&weights, &weights) * (1.0 - ROUNDING), -2.0)
        } else {
            let size = floats::sum_of(&weights, &self.centre, |a, b| (a * b).abs());
            (-floats::dot(&weights, &self.centre) - ROUNDING * size, -1.0)
        };
        for weight in weights.iter_mut() {
            *weight *= factor;
        }
        let square = Some(floats::dot(&weights, &weights)).filter(|it| SQUARES.contains(it))?;
        let along_axis = self.split(&mut weights);
        let across = LookupQuery::new(&weights);
        let variance =
            floats::dot(&weights, &weights) + across.variance() / ERROR_SHARE + ROUNDING * square;
        Some(Query {
            across,
            along_axis,
            base,
            margin: deviations * variance.sqrt(),
            stride: self.stride(),
        })
    }
}

fn float_rows<'a>(data: &VectorData<'a>, metric: Metric) -> FloatRows<'a> {
    FloatRows::new(*data, metric).expect("only dense vectors have 1-bit codes")
}

impl Query {
    /// Writes the estimated distances to a block's rows into `estimates`, and their least distances
    /// into `least`. Both are NaN for a row that is never ruled out.
    #[inline(always)]
    pub(super) fn estimate(
        &self,
        block: &[u32],
        estimates: &mut [f32; ROWS],
        least: &mut [f32; ROWS],
    ) {
        let bounds = Bounds {
            base: self.base,
            below: f32::INFINITY,
        };
        self.across
            .estimate(&block[..block.len() - ROWS], bounds, estimates);
        let factors = &block[block.len() - 2 * ROWS..][..2 * ROWS];
        for i in 0..ROWS {
            estimates[i] += self.along_axis * f32::from_bits(factors[i]);
            least[i] = estimates[i] - self.margin * f32::from_bits(factors[ROWS + i]);
        }
    }

    /// The least distances of some rows, bit for bit as [`Self::estimate`] gives them.
    /// `write_code` gets a row and the place for its code.
    pub(super) fn least_distances(
        &self,
        rows: &[u32],
        write_code: impl Fn(u32, &mut [Chunk]),
    ) -> [f32; ROWS] {
        debug_assert!(rows.len() <= ROWS);
        let mut codes = vec![Chunk::default(); ROWS * self.stride];
        for (&row, code) in rows.iter().zip(codes.chunks_exact_mut(self.stride)) {
            write_code(row, code);
        }
        let mut block = Aligned::<u32>::zeros(self.stride * CHUNK_BITS);
        let in_order = std::array::from_fn(|i| i as u32);
        gather(&codes, &in_order, block.as_chunks_mut().0);
        let mut least = [0.0; ROWS];
        self.estimate(&block, &mut [0.0; ROWS], &mut least);
        least
    }
}
