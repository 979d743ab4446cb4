//! Describes a query by a few numbers that its answer gives for free.
//!
//! These *traits* do not say how hard a query is. They say whether it resembles queries whose recall
//! was measured.

use std::{array::from_fn, borrow::Cow};

use arrow_buffer::ToByteSlice;
use holdfast_index::QueryVector;
use holdfast_segment::Hit;
use holdfast_types::Metric;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The unit of each trait: about its standard deviation among the queries of one application. The units
/// are fixed, so that the distance between two queries does not depend on any other query.
const UNITS: Traits = [0.03, 0.07, 0.5, 0.45];
/// At most this many of the hits between the first and the last one enter the traits.
const INNER_HITS: usize = 8;
/// Squared distances below this share of the query's squared distance from the centre count as zero.
const NEGLIGIBLE: f32 = 1e-4;
/// Queries count as the same if this many of their nearest rows are the same.
const IDENTIFYING_HITS: usize = 3;

/// The logarithms of a query's distance from the [`Centre`], of its distance from its last hit relative to
/// that, and of how much nearer than the last hit its inner hits and its first hit are.
pub(super) type Traits = [f32; 4];

/// The squared distance between the traits of two queries.
pub(super) fn squared_distance(a: &Traits, b: &Traits) -> f32 {
    let [w, x, y, z] = [a[0] - b[0], a[1] - b[1], a[2] - b[2], a[3] - b[3]];
    w * w + x * x + y * y + z * z
}

/// Identifies a query by its nearest rows, so that one with a little noise counts as a repeat.
pub(super) fn fingerprint(hits: &[Hit]) -> u32 {
    let nearest = hits.iter().take(IDENTIFYING_HITS);
    nearest.map(hash_of_hit).fold(0, u32::wrapping_add)
}

/// A hash of a hit's primary key and element, which is the same in all releases.
pub(crate) fn hash_of_hit(hit: &Hit) -> u32 {
    (hit.pk.stable_hash() as u32).wrapping_add(hit.element.unwrap_or(0))
}

/// A hash of a dense vector, which is the same in all releases.
pub(crate) fn hash_of_vector(vector: &QueryVector, seed: u64) -> u64 {
    xxh3_64_with_seed(floats(vector).unwrap_or_default().to_byte_slice(), seed)
}

/// The elements of a dense vector.
fn floats(vector: &QueryVector) -> Option<Cow<'_, [f32]>> {
    Some(match vector {
        QueryVector::F32(values) => values.into(),
        QueryVector::F16(values) => values.iter().map(|x| x.to_f32()).collect(),
        QueryVector::Bf16(values) => values.iter().map(|x| x.to_f32()).collect(),
        QueryVector::I8(values) => values.iter().map(|x| f32::from(*x)).collect(),
        QueryVector::Binary(_) | QueryVector::Sparse(_) => return None,
    })
}

/// The mean of some rows. Queries that are means of rows lie near it, and those from another model lie
/// far from it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Centre {
    /// With cosines and inner products, the mean of the rows' directions.
    pub(super) mean: Vec<f32>,
    /// The length of the longest row.
    pub(super) length_max: f32,
}

impl Centre {
    /// The centre of these rows. `None` if none of them is a usable dense vector.
    pub(super) fn of(metric: Metric, rows: &[QueryVector]) -> Option<Self> {
        let rows = rows.iter().filter_map(floats);
        let rows: Vec<_> = rows.filter(|it| length(it).is_normal()).collect();
        let mut mean = vec![0.0; rows.first()?.len()];
        for row in &rows {
            let weight = scale(metric, row) / rows.len() as f32;
            for (mean, x) in mean.iter_mut().zip(row.iter()) {
                *mean += weight * x;
            }
        }
        let length_max = rows.iter().map(|it| length(it)).fold(0.0, f32::max);
        Some(Self { mean, length_max })
    }

    /// The traits of a query with these hits. `None` if it has no hits, or a distance is not finite.
    pub(super) fn traits(
        &self,
        metric: Metric,
        query: &QueryVector,
        hits: &[Hit],
    ) -> Option<Traits> {
        let query = floats(query)?;
        let scale = scale(metric, &query);
        let from_centre = sum_of_squares(&query, &self.mean, |x, mean| scale * x - mean) + 1e-20;
        let log_distance = |hit: &Hit| {
            let square = if metric == Metric::L2 {
                hit.distance
            } else if metric == Metric::Cosine {
                2.0 + 2.0 * hit.distance
            } else {
                // Inner products become distances if all rows are extended to the same length.
                2.0 + 2.0 * scale * hit.distance / self.length_max
            };
            (square.abs() + NEGLIGIBLE * from_centre).ln() / 2.0
        };
        let last = log_distance(hits.last()?);
        let gap = |hit: &Hit| (last - log_distance(hit)).abs();
        let inner = hits.get(1..hits.len() - 1).unwrap_or_default();
        let inner = inner
            .iter()
            .step_by(inner.len().div_ceil(INNER_HITS).max(1));
        let count = inner.len().max(1) as f32;
        let inner_gap = inner.map(gap).sum::<f32>() / count;
        let radius = from_centre.ln() / 2.0;
        // The small terms keep the logarithms finite where hits tie.
        let logs = [
            radius,
            last - radius,
            (inner_gap + 0.002).ln(),
            (gap(&hits[0]) + 0.005).ln(),
        ];
        let is_finite = logs.iter().all(|it| it.is_finite());
        is_finite.then(|| from_fn(|i| logs[i] / UNITS[i]))
    }
}

/// The factor that makes vectors comparable. With cosines and inner products, only the direction of a
/// query decides its hits.
fn scale(metric: Metric, vector: &[f32]) -> f32 {
    if metric == Metric::L2 {
        1.0
    } else {
        length(vector).recip()
    }
}

fn length(vector: &[f32]) -> f32 {
    sum_of_squares(vector, vector, |x, _| x).sqrt()
}

/// The sum of the squares of `term` over two vectors. Separate sums let the compiler use SIMD.
fn sum_of_squares(a: &[f32], b: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    const LANES: usize = 16;
    let (a, a_rest) = a.as_chunks::<LANES>();
    let (b, b_rest) = b.as_chunks::<LANES>();
    let mut sums = [0.0; LANES];
    for (a, b) in a.iter().zip(b) {
        sums = from_fn(|i| sums[i] + term(a[i], b[i]).powi(2));
    }
    let rest = a_rest.iter().zip(b_rest).map(|(a, b)| term(*a, *b).powi(2));
    rest.chain(sums).sum()
}
