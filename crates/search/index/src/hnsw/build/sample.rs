//! Samples the rows to decide which kind of distance the graph is built with.

use holdfast_types::Metric;
use rayon::prelude::*;

use super::codes::RowCodes;
use crate::{
    error::BuildError,
    hnsw::quantizer::{QuantizedQuery, Quantizer},
    kernel::{codes::store, dense, floats::square},
    rows::FloatRows,
    search::Cancel,
};

/// Size of the sample that shows whether codes are good enough.
const TRIAL_ROWS: usize = 20_000;
/// Number of rows of the sample that serve as queries.
const TRIAL_QUERIES: usize = 32;
/// Number of exact neighbours of a query that should be found by codes.
const TRIAL_NEIGHBOURS: usize = 10;
/// Number of nearest rows by codes among which the exact neighbours should be.
const TRIAL_KEPT: usize = 30;
/// Minimum share of the exact neighbours that must be found by codes.
const TRIAL_RECALL: f64 = 0.97;
/// Norms count as similar up to this standard deviation, relative to their mean.
const NORM_VARIATION_MAX: f64 = 0.12;
/// Size of the sample that shows whether the hits by inner product are near a query.
const NEARNESS_ROWS: usize = 2_000;
/// Minimum share of the hits by inner product that must also be among the nearest rows by Euclidean
/// distance.
const NEAR_HITS_MIN: f64 = 0.85;

/// Whether Euclidean distances build a good graph for searches by inner product.
pub(super) fn euclidean_graph_serves(
    rows: &FloatRows<'_>,
    cancel: &Cancel,
) -> Result<bool, BuildError> {
    Ok(norms_are_similar(rows, cancel)? && hits_are_near(rows, cancel)?)
}

/// Whether, in a sample of the rows, those with the largest inner products with a row are also near it.
///
/// Similar norms do not ensure that. If all rows are far from the origin, norms that differ by a
/// thousandth may decide the order, and the hits lie at the edge of a Euclidean graph.
fn hits_are_near(rows: &FloatRows<'_>, cancel: &Cancel) -> Result<bool, BuildError> {
    let step = rows.len().div_ceil(NEARNESS_ROWS).max(1);
    let sample = rows.len().div_ceil(step);
    if sample <= TRIAL_KEPT {
        return Ok(true);
    }
    let mut queries: Vec<_> = (0..rows.len())
        .step_by(step * (sample / TRIAL_QUERIES).max(1))
        .map(|at| (at, rows.to_vec(at), Vec::with_capacity(sample)))
        .collect();
    let mut row = vec![0.0; rows.dim()];
    for i in (0..rows.len()).step_by(step) {
        cancel.check()?;
        rows.read(i, &mut row);
        for (_, query, distances) in queries.iter_mut().filter(|query| query.0 != i) {
            distances.push((dense::l2_f32(query, &row), -dense::dot_f32(query, &row)));
        }
    }
    let found: usize = queries.iter_mut().map(|query| found(&mut query.2)).sum();
    Ok(found as f64 >= (queries.len() * TRIAL_NEIGHBOURS) as f64 * NEAR_HITS_MIN)
}

/// Whether a sample of the rows has similar norms.
///
/// For such rows, inner products give almost the same order as Euclidean distances, and Euclidean
/// distances build the better graph: by inner products, few rows link to those with smaller norms.
/// Measured with 3,000 rows of 32 dimensions and norms that vary by 0.1, recall@10 at ef 128 is
/// 0.993 instead of 0.982, and for the hits after the first 100 it is 0.996 instead of 0.973. If
/// norms vary more, the rows with the largest norms are the hits of every query. From a variation
/// of 0.14 on, a graph that is built by inner products leads to them in fewer steps.
fn norms_are_similar(rows: &FloatRows<'_>, cancel: &Cancel) -> Result<bool, BuildError> {
    let step = rows.len().div_ceil(TRIAL_ROWS).max(1);
    let mut row = vec![0.0; rows.dim()];
    let mut count = 0.0;
    let mut sum = 0.0;
    let mut squares = 0.0;
    for i in (0..rows.len()).step_by(step) {
        cancel.check()?;
        rows.read(i, &mut row);
        let square = square(&row);
        count += 1.0;
        sum += square.sqrt();
        squares += square;
    }
    let variance = squares / count - (sum / count).powi(2);
    Ok(variance <= (NORM_VARIATION_MAX * sum / count).powi(2))
}

/// A row of the sample that serves as a query.
struct TrialQuery {
    at: usize,
    exact: Vec<f32>,
    coded: QuantizedQuery,
    /// The distances to the other rows: by codes, and exact.
    distances: Vec<(f32, f32)>,
}

/// Whether, in a sample of the rows, the exact neighbours of some rows are among the nearest by
/// codes. They are not if rows form tight clusters that are far apart, or if a few dimensions are
/// much larger than the others.
pub(super) fn codes_preserve_neighbours(
    rows: &FloatRows<'_>,
    quantizer: &Quantizer,
    codes: &RowCodes,
    cancel: &Cancel,
) -> Result<bool, BuildError> {
    let sample = rows.len().min(TRIAL_ROWS);
    if sample <= TRIAL_KEPT || rows.dim() == 0 {
        return Ok(true);
    }
    let metric = rows.metric();
    let mut queries: Vec<TrialQuery> = (0..sample)
        .step_by((sample / TRIAL_QUERIES).max(1))
        .map(|at| {
            let exact = rows.to_vec(at);
            let coded = QuantizedQuery::new(&exact, metric, quantizer.scale, &quantizer.mean);
            let distances = Vec::with_capacity(sample);
            TrialQuery {
                at,
                exact,
                coded,
                distances,
            }
        })
        .collect();
    let share = queries.len().div_ceil(rayon::current_num_threads());
    let found = queries
        .par_chunks_mut(share)
        .map(|queries| neighbours_found(queries, rows, quantizer, codes, cancel))
        .sum::<Result<usize, _>>()?;
    Ok(found as f64 >= (queries.len() * TRIAL_NEIGHBOURS) as f64 * TRIAL_RECALL)
}

/// How many exact neighbours of the queries in the sample are among the nearest by codes.
fn neighbours_found(
    queries: &mut [TrialQuery],
    rows: &FloatRows<'_>,
    quantizer: &Quantizer,
    codes: &RowCodes,
    cancel: &Cancel,
) -> Result<usize, BuildError> {
    let sample = rows.len().min(TRIAL_ROWS);
    let metric = rows.metric();
    // Each row is read once and not kept: rows can have many dimensions.
    let mut row = vec![0.0; rows.dim()];
    let mut stored = Vec::new();
    for i in 0..sample {
        cancel.check()?;
        rows.read(i, &mut row);
        let codes = codes.of(i as u32);
        stored.clear();
        store(codes, &mut stored);
        let addend = match metric {
            Metric::L2 => quantizer.addend(codes),
            _ => 0.0,
        };
        for query in queries.iter_mut().filter(|query| query.at != i) {
            let exact = match metric {
                Metric::L2 => dense::l2_f32(&query.exact, &row),
                _ => -dense::dot_f32(&query.exact, &row),
            };
            let coded = query.coded.distance(&stored, addend);
            query.distances.push((coded, exact));
        }
    }
    Ok(queries
        .iter_mut()
        .map(|query| found(&mut query.distances))
        .sum())
}

/// Counts the exact neighbours that are also among the nearest rows by an approximate distance.
/// `distances` has `(approximate, exact)` for each row. Rows at the same distance count as equally
/// good.
fn found(distances: &mut [(f32, f32)]) -> usize {
    let by_exact = |a: &(f32, f32), b: &(f32, f32)| a.1.total_cmp(&b.1);
    let (_, last, _) = distances.select_nth_unstable_by(TRIAL_NEIGHBOURS - 1, by_exact);
    let farthest = last.1;
    distances.select_nth_unstable_by(TRIAL_KEPT - 1, |a, b| a.0.total_cmp(&b.0));
    let kept = distances[..TRIAL_KEPT].iter();
    let found = kept.filter(|(_, exact)| *exact <= farthest).count();
    found.min(TRIAL_NEIGHBOURS)
}
