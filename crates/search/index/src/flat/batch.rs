//! Exact search for many queries, as one matrix product.
//!
//! The product adds in another order than the kernel for a single distance, so its last bits differ.
//! It therefore only gives an interval for each distance, and that kernel compares the few rows that
//! could be hits. A score does not depend on how many queries a call has.

use std::array::from_fn;

use holdfast_types::Metric;

use super::{
    Rescore, flat_search,
    shortlist::{Shortlist, length_from, rounding},
};
use crate::{
    allow::AllowedRows,
    kernel::{
        dense::{self, SAFE_NORMS},
        floats, ones, prefetch,
        tile::{self, LANES, Lanes, ROWS},
        with_distance, with_wide_vectors,
    },
    rows::{FloatRows, as_f32, float_query},
    search::{Cancel, Cancelled, DistanceRange, Neighbor},
    vectors::{QueryVector, VectorData},
};

/// [`flat_search_batch`] takes as long for any number of queries as for the next multiple of this.
pub const BATCH_QUERIES: usize = LANES;
/// Minimum number of queries for a matrix product. Fewer are searched one by one.
const QUERIES_MIN: usize = 4;
/// Number of queries in one pass over the rows.
const QUERIES_PER_PASS: usize = 16 * LANES;
/// Minimum number of allowed rows per requested hit at which the matrix product pays off.
const ROWS_PER_HIT_MIN: usize = 8;
/// Number of rows that stay in the processor's cache while all queries are compared with them.
const BLOCK_ROWS: usize = 4 * ROWS;
/// A query with this many more candidates than hits is searched alone, so that ties take no memory.
const TIES_MAX: usize = 1024;

/// For each query, the hits of [`flat_search`], bit for bit.
///
/// # Errors
/// [`Cancelled`] soon after `cancel` is set.
///
/// # Panics
/// If a query does not fit the rows ([`VectorData::check_query`]).
pub fn flat_search_batch(
    data: &VectorData<'_>,
    queries: &[QueryVector],
    metric: Metric,
    allow: AllowedRows<'_>,
    k: usize,
    within: &DistanceRange,
    cancel: &Cancel,
) -> Result<Vec<Vec<Neighbor>>, Cancelled> {
    let alone = |query| flat_search(data, query, metric, allow, k, within, cancel);
    let helps = || (1..=allow.count(data.len()) / ROWS_PER_HIT_MIN).contains(&k);
    let source = FloatRows::new(*data, metric).filter(|_| queries.len() >= QUERIES_MIN && helps());
    let Some(source) = source else {
        return queries.iter().map(alone).collect();
    };
    let mut found = Vec::with_capacity(queries.len());
    for queries in queries.chunks(QUERIES_PER_PASS) {
        let panel = |queries| Panel::new(queries, &source, k, within);
        let mut panels: Vec<Panel> = queries.chunks(LANES).map(panel).collect();
        multiply(data, metric, allow, &mut panels, cancel)?;
        let lists = panels.into_iter().flat_map(|panel| panel.lists);
        for (query, list) in queries.iter().zip(lists) {
            let Some(list) = list else {
                found.push(alone(query)?);
                continue;
            };
            let rescore = Rescore {
                data,
                candidates: &list.into_sorted(),
                k,
                within,
                cancel,
            };
            found.push(with_distance(data, query, metric, rescore)?);
        }
    }
    Ok(found)
}

/// Compares every allowed row with every panel of queries, which collect their candidates.
fn multiply(
    data: &VectorData<'_>,
    metric: Metric,
    allow: AllowedRows<'_>,
    panels: &mut [Panel],
    cancel: &Cancel,
) -> Result<(), Cancelled> {
    let mut allowed = allow.rows(data.len());
    let mut next: Vec<usize> = allowed.by_ref().take(BLOCK_ROWS).collect();
    let mut wide = vec![Vec::new(); BLOCK_ROWS];
    // The next block arrives from memory while this one is multiplied.
    let prefetched_per_tile = ROWS.div_ceil(panels.len());
    while !next.is_empty() {
        cancel.check()?;
        let block = next
            .drain(..)
            .zip(&mut wide)
            .map(|(number, wide)| Row::new(number, as_f32(data, number..number + 1, wide), metric));
        let block: Vec<Row<'_>> = block.collect();
        next.extend(allowed.by_ref().take(BLOCK_ROWS));
        let mut ahead = next.iter();
        for panel in &mut *panels {
            for rows in block.chunks(ROWS) {
                for row in ahead.by_ref().take(prefetched_per_tile) {
                    prefetch(data.row_bytes(*row));
                }
                with_wide_vectors(
                    #[inline(always)]
                    || panel.compare(rows),
                );
            }
        }
    }
    Ok(())
}

/// A row `x`. Its distance from `q` is `square + factor * <q, x>`, and for L2 also `|q|²`.
struct Row<'a> {
    number: usize,
    elements: &'a [f32],
    square: f32,
    factor: f32,
    /// `|factor| * |x|`, which scales the rounding error of the row's distances. NaN if that error
    /// can't be bounded.
    size: f32,
}

impl<'a> Row<'a> {
    fn new(number: usize, elements: &'a [f32], metric: Metric) -> Self {
        let square = dense::dot_f32(elements, elements);
        let length = length_from(square).unwrap_or(f32::NAN);
        let (square, factor, size) = match metric {
            Metric::L2 => (square, -2.0, 2.0 * length),
            Metric::Cosine if SAFE_NORMS.contains(&square) => (0.0, -1.0 / square.sqrt(), 1.0),
            Metric::Cosine if floats::largest(elements) == 0.0 => (0.0, 0.0, 1.0),
            Metric::Cosine => (0.0, 0.0, f32::NAN),
            _ => (0.0, -1.0, length),
        };
        Self {
            number,
            elements,
            square,
            factor,
            size,
        }
    }
}

/// Up to [`LANES`] queries, and their candidates.
struct Panel {
    elements: Vec<Lanes>,
    /// The queries' squared lengths for L2, and zeros for other metrics.
    squares: [f32; LANES],
    lengths: [f32; LANES],
    /// The cached [`Shortlist::farthest`] of each query.
    farthest: [f32; LANES],
    /// The candidates of each query; `None` for a query that must be searched alone.
    lists: [Option<Shortlist>; LANES],
    candidates_max: usize,
    rounding: f32,
}

impl Panel {
    fn new(
        queries: &[QueryVector],
        rows: &FloatRows<'_>,
        k: usize,
        within: &DistanceRange,
    ) -> Self {
        let mut panel = Self {
            elements: vec![Lanes([0.0; LANES]); rows.dim()],
            squares: [0.0; LANES],
            lengths: [0.0; LANES],
            farthest: [f32::NEG_INFINITY; LANES],
            lists: from_fn(|_| None),
            candidates_max: k + TIES_MAX,
            rounding: rounding(rows.dim()),
        };
        for (lane, query) in queries.iter().enumerate() {
            let vector = float_query(query, rows.metric());
            let square = floats::dot(&vector, &vector);
            // For cosine, a query that is not finite has become zero.
            let Some(length) = length_from(square).filter(|_| square > 0.0) else {
                continue;
            };
            for (lanes, &x) in panel.elements.iter_mut().zip(vector.iter()) {
                lanes.0[lane] = x;
            }
            if rows.metric() == Metric::L2 {
                panel.squares[lane] = square;
            }
            let list = Shortlist::new(k, rows.len(), within);
            panel.lengths[lane] = length;
            panel.farthest[lane] = list.farthest();
            panel.lists[lane] = Some(list);
        }
        panel
    }

    /// Compares the queries with 1 to [`ROWS`] rows.
    #[inline(always)]
    fn compare(&mut self, rows: &[Row<'_>]) {
        // Repeat the last row to fill the tile.
        let tile = from_fn(|i| rows[i.min(rows.len() - 1)].elements);
        for (row, sums) in rows.iter().zip(&tile::sums::<false>(&self.elements, tile)) {
            let mut ruled_out = 0_u16;
            for lane in 0..LANES {
                let (start, _) = self.interval(lane, row, sums);
                ruled_out |= u16::from(start > self.farthest[lane]) << lane;
            }
            for lane in ones(u32::from(!ruled_out)) {
                self.offer(lane, row, sums);
            }
        }
    }

    #[inline(always)]
    fn interval(&self, lane: usize, row: &Row<'_>, sums: &Lanes) -> (f32, f32) {
        let squares = self.squares[lane] + row.square;
        let middle = squares + row.factor * sums.0[lane];
        let radius = self.rounding * (squares + row.size * self.lengths[lane]);
        (middle - radius, middle + radius)
    }

    #[inline(never)]
    fn offer(&mut self, lane: usize, row: &Row<'_>, sums: &Lanes) {
        let interval = if row.size.is_nan() {
            (f32::NEG_INFINITY, f32::INFINITY)
        } else {
            self.interval(lane, row, sums)
        };
        let Some(list) = &mut self.lists[lane] else {
            return;
        };
        list.offer(row.number, interval);
        self.farthest[lane] = list.farthest();
        if list.len() > 2 * self.candidates_max {
            list.prune();
            if list.len() > self.candidates_max {
                self.lists[lane] = None;
                self.farthest[lane] = f32::NEG_INFINITY;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound;

    use half::{bf16, f16};
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;
    use crate::BitSet;

    fn random(len: usize, seed: u64) -> Vec<f32> {
        let mut rng = StdRng::seed_from_u64(seed);
        (0..len).map(|_| rng.random_range(-99.0..99.0)).collect()
    }

    /// Checks a batch search against single searches. `queries` holds the concatenated query
    /// vectors.
    #[track_caller]
    fn check(data: &VectorData<'_>, queries: &QueryVector) {
        let queries = queries.split(data.dim());
        let cancel = &Cancel::new();
        let rows: Vec<usize> = (0..data.len() + 70).collect();
        let some = BitSet::from_values(&rows, |row| row % 3 != 1);
        for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
            for (allow, k) in [(AllowedRows::All, 10), (AllowedRows::Bits(&some), 3)] {
                let mut within = DistanceRange::ALL;
                for _page in 0..2 {
                    let alone =
                        |q| flat_search(data, q, metric, allow, k, &within, cancel).unwrap();
                    let expected: Vec<_> = queries.iter().map(alone).collect();
                    let found =
                        flat_search_batch(data, &queries, metric, allow, k, &within, cancel);
                    assert_eq!(found.unwrap(), expected, "{metric} {k} {within:?}");
                    within.from = Bound::Excluded(expected[0].last().map_or(0.0, |it| it.distance));
                }
            }
        }
    }

    #[test]
    fn a_batch_finds_the_hits_of_single_queries_for_every_type_and_size() {
        fn convert<T>(values: &[f32], one: fn(f32) -> T) -> Vec<T> {
            values.iter().copied().map(one).collect()
        }
        for (dim, queries) in [(1, 4), (7, 261), (129, 17)] {
            let x = &random(dim * 203, 1);
            let q = &random(dim * queries, 2);
            check(
                &VectorData::F32 { dim, data: x },
                &QueryVector::F32(q.clone()),
            );
            let [data, list] = [x, q].map(|it| convert(it, f16::from_f32));
            check(
                &VectorData::F16 { dim, data: &data },
                &QueryVector::F16(list),
            );
            let [data, list] = [x, q].map(|it| convert(it, bf16::from_f32));
            check(
                &VectorData::Bf16 { dim, data: &data },
                &QueryVector::Bf16(list),
            );
            let [data, list] = [x, q].map(|it| convert(it, |x| x as i8));
            check(&VectorData::I8 { dim, data: &data }, &QueryVector::I8(list));
        }
    }

    #[test]
    fn ties_and_extreme_lengths_do_not_change_the_hits() {
        type Shape = fn(usize, f32) -> f32;
        const SCALES: [f32; 8] = [1.0, 0.0, 1e-40, 1e-24, 1e-12, 1e12, 1e30, f32::NAN];
        let dim = 24;
        let shapes: [(usize, Shape); 4] = [
            (400, |row, x| x * SCALES[row % 8]),
            (400, |_, x| x * 1e-24),
            (400, |_, x| 1e6 + x),
            (3 * TIES_MAX, |_, x| 1.0 + x * 1e-8),
        ];
        for (rows, shape) in shapes {
            let [data, list] = [rows, 9].map(|count| {
                let values = random(dim * count, count as u64).into_iter().enumerate();
                Vec::from_iter(values.map(|(at, x)| shape(at / dim, x)))
            });
            check(
                &VectorData::F32 { dim, data: &data },
                &QueryVector::F32(list),
            );
        }
    }
}
