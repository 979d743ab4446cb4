//! Exact distances between lists of vectors.
//!
//! The distance of a list from a query is the sum, over the vectors of the query, of the distance to
//! the nearest vector of the list: MaxSim of Khattab and Zaharia, *ColBERT*, arXiv:2004.12832.

use std::{array::from_fn, ops::Range};

use holdfast_types::Metric;

use crate::{
    kernel::{
        Scan,
        dense::SAFE_NORMS,
        floats, ordered, prefetch,
        tile::{self, LANES, Lanes, ROWS},
        with_distance, with_wide_vectors,
    },
    rows::{as_f32, float_query},
    search::{Cancel, Cancelled},
    vectors::{QueryVector, VectorData},
};

/// A distance that is computed alone takes about as long as this many distances in a tile.
const SINGLE_COST: usize = 4;

/// A list of query vectors, prepared for comparisons.
#[derive(Debug)]
pub struct ListQuery {
    vectors: Vec<QueryVector>,
    /// The metric between two single vectors.
    metric: Metric,
    dim: usize,
    /// The transposed query vectors: `dim` entries per 16 vectors, padded with zeros. Empty for
    /// binary vectors, and if there are so few that single distances are faster.
    panels: Vec<Lanes>,
}

impl ListQuery {
    /// `list` holds dense vectors of `dim` dimensions, one after the other.
    #[must_use]
    pub fn new(list: &QueryVector, dim: usize, metric: Metric) -> Self {
        let vectors = list.split(dim);
        let metric = metric.of_vectors();
        let mut panels = Vec::new();
        if !matches!(list, QueryVector::Binary(_)) && vectors.len() * SINGLE_COST >= LANES {
            panels.resize(vectors.len().div_ceil(LANES) * dim, Lanes([0.0; LANES]));
            for (i, vector) in vectors.iter().enumerate() {
                let panel = panels[i / LANES * dim..].iter_mut();
                for (lanes, &x) in panel.zip(float_query(vector, metric).iter()) {
                    lanes.0[i % LANES] = x;
                }
            }
        }
        Self {
            vectors,
            metric,
            dim,
            panels,
        }
    }

    /// The vectors of the list.
    #[must_use]
    pub fn vectors(&self) -> &[QueryVector] {
        &self.vectors
    }

    /// The cost of comparing the list with one vector. The unit is one distance within a full tile.
    #[must_use]
    pub fn cost(&self) -> usize {
        if self.panels.is_empty() {
            self.vectors.len() * SINGLE_COST
        } else {
            self.vectors.len().next_multiple_of(LANES)
        }
    }

    /// Returns the distance from the query to each of `lists`, which are row ranges of `data`. An
    /// empty list is infinitely far.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If a row does not exist, or the vectors do not fit the rows ([`VectorData::check_query`]).
    pub fn distances(
        &self,
        data: &VectorData<'_>,
        lists: &[Range<usize>],
        cancel: &Cancel,
    ) -> Result<Vec<f32>, Cancelled> {
        if self.panels.is_empty() {
            return self.one_by_one(data, lists, cancel);
        }
        let mut nearest = vec![[0.0; LANES]; self.panels.len() / self.dim];
        let mut wide = Vec::new();
        let mut distances = Vec::with_capacity(lists.len());
        for list in lists {
            nearest.fill([f32::INFINITY; LANES]);
            let mut is_precise = true;
            for first in list.clone().step_by(ROWS) {
                cancel.check()?;
                let rows = first..list.end.min(first + ROWS);
                for ahead in rows.end..data.len().min(rows.end + ROWS) {
                    prefetch(data.row_bytes(ahead));
                }
                let rows = as_f32(data, rows, &mut wide);
                is_precise &= with_wide_vectors(
                    #[inline(always)]
                    || self.compare(rows, &mut nearest),
                );
            }
            if !is_precise {
                distances.extend(self.one_by_one(data, std::slice::from_ref(list), cancel)?);
                continue;
            }
            let each = nearest.as_flattened()[..self.vectors.len()].iter();
            let sum: f64 = each.map(|distance| f64::from(*distance)).sum();
            distances.push(ordered(sum as f32));
        }
        Ok(distances)
    }

    /// Lowers the distance of each query vector to that of the nearest of 1 to [`ROWS`] rows. Returns
    /// `false` if a row is too long or too short for a cosine in f32.
    #[inline(always)]
    fn compare(&self, elements: &[f32], nearest: &mut [[f32; LANES]]) -> bool {
        let dim = self.dim;
        // Repeat the last row to fill the tile.
        let last = elements.len() - dim;
        let rows: [&[f32]; ROWS] = from_fn(|row| &elements[last.min(row * dim)..][..dim]);
        let is_l2 = self.metric == Metric::L2;
        let is_cosine = self.metric == Metric::Cosine;
        let mut factors = [if is_l2 { 1.0 } else { -1.0 }; ROWS];
        if is_cosine {
            for (factor, row) in factors.iter_mut().zip(rows) {
                let norm = floats::dot(row, row);
                if SAFE_NORMS.contains(&norm) {
                    *factor /= norm.sqrt();
                } else if floats::largest(row) != 0.0 {
                    return false;
                }
            }
        }
        let least = if is_cosine { -1.0 } else { f32::NEG_INFINITY };
        for (panel, nearest) in self.panels.chunks_exact(dim).zip(nearest) {
            let sums = if is_l2 {
                tile::sums::<true>(panel, rows)
            } else {
                tile::sums::<false>(panel, rows)
            };
            for (sums, factor) in sums.iter().zip(factors) {
                for (nearest, sum) in nearest.iter_mut().zip(sums.0) {
                    // Unlike `f32::min`, these are single instructions. NaN is never the nearest.
                    let distance = sum * factor;
                    let distance = if distance < least { least } else { distance };
                    *nearest = if distance < *nearest {
                        distance
                    } else {
                        *nearest
                    };
                }
            }
        }
        true
    }

    /// Like [`Self::distances`], by the kernels for single vectors.
    fn one_by_one(
        &self,
        data: &VectorData<'_>,
        lists: &[Range<usize>],
        cancel: &Cancel,
    ) -> Result<Vec<f32>, Cancelled> {
        let mut sums = vec![0.0; lists.len()];
        for vector in &self.vectors {
            let add = AddNearest {
                lists,
                sums: &mut sums,
                cancel,
            };
            with_distance(data, vector, self.metric, add)?;
        }
        Ok(sums.into_iter().map(|sum| ordered(sum as f32)).collect())
    }
}

/// Adds the distance of the nearest row of each list to its sum.
struct AddNearest<'a> {
    lists: &'a [Range<usize>],
    sums: &'a mut [f64],
    cancel: &'a Cancel,
}

impl Scan for AddNearest<'_> {
    type Out = Result<(), Cancelled>;

    fn run(self, distance: impl Fn(usize) -> f32) -> Self::Out {
        for (list, sum) in self.lists.iter().zip(self.sums) {
            self.cancel.check()?;
            *sum += f64::from(list.clone().map(&distance).fold(f32::INFINITY, f32::min));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use half::{bf16, f16};

    use super::*;
    use crate::exact_distances;

    const DIM: usize = 24;
    const LISTS: [Range<usize>; 5] = [0..1, 1..7, 7..20, 30..35, 5..40];

    /// Integers that all types hold exactly. The fourth vector is zero.
    fn numbers(vectors: usize, seed: usize) -> Vec<i8> {
        let number = |i: usize| ((i * i * 31 + i * seed) % 97) as i8 - 48;
        let number = |i: usize| if i / DIM == 3 { 0 } else { number(i) };
        (0..vectors * DIM).map(number).collect()
    }

    /// Compares the distances with those that single vectors have in any other search.
    #[track_caller]
    fn check(data: &VectorData<'_>, list: &QueryVector, metric: Metric) {
        let query = ListQuery::new(list, data.dim(), metric);
        let found = query.distances(data, &LISTS, &Cancel::new()).unwrap();
        assert_eq!(found.len(), LISTS.len());
        for (rows, found) in LISTS.into_iter().zip(found) {
            let rows: Vec<u32> = rows.map(|row| row as u32).collect();
            let nearest = |vector: &QueryVector| {
                let each = exact_distances(data, vector, metric.of_vectors(), &rows);
                each.into_iter().fold(f32::INFINITY, f32::min)
            };
            let expected: f32 = list.split(data.dim()).iter().map(nearest).sum();
            let error = (found - expected).abs();
            assert!(
                error <= 1e-5 * expected.abs().max(1.0),
                "{metric}: {found} is not {expected}"
            );
        }
    }

    #[test]
    fn a_distance_is_the_sum_of_the_nearest_for_every_type_metric_and_length() {
        let dim = DIM;
        let rows = numbers(40, 5);
        let floats = |x: &[i8]| x.iter().map(|x| f32::from(*x)).collect::<Vec<_>>();
        let halves = |x: &[i8]| x.iter().map(|x| f16::from(*x)).collect::<Vec<_>>();
        let brains = |x: &[i8]| x.iter().map(|x| bf16::from(*x)).collect::<Vec<_>>();
        let bytes = |x: &[i8]| x.iter().map(|x| x.cast_unsigned()).collect::<Vec<_>>();
        for vectors in [1, 3, 4, 16, 17, 33] {
            let query = numbers(vectors, 11);
            for metric in [Metric::MaxSimCosine, Metric::MaxSimIp, Metric::MaxSimL2] {
                let data = &floats(&rows);
                let list = QueryVector::F32(floats(&query));
                check(&VectorData::F32 { dim, data }, &list, metric);
                let data = &halves(&rows);
                let list = QueryVector::F16(halves(&query));
                check(&VectorData::F16 { dim, data }, &list, metric);
                let data = &brains(&rows);
                let list = QueryVector::Bf16(brains(&query));
                check(&VectorData::Bf16 { dim, data }, &list, metric);
                let data = &rows;
                let list = QueryVector::I8(query.clone());
                check(&VectorData::I8 { dim, data }, &list, metric);
            }
            for metric in [Metric::MaxSimHamming, Metric::MaxSimJaccard] {
                let data = &bytes(&rows);
                let list = QueryVector::Binary(bytes(&query));
                check(&VectorData::Binary { dim: 8 * dim, data }, &list, metric);
            }
        }
    }

    #[test]
    fn the_cosine_of_very_long_and_very_short_vectors_is_right() {
        let list = QueryVector::F32(numbers(8, 11).into_iter().map(f32::from).collect());
        for scale in [1e-30, 1e25] {
            let rows = numbers(40, 5).into_iter().map(|x| f32::from(x) * scale);
            let data = &rows.collect::<Vec<_>>();
            check(
                &VectorData::F32 { dim: DIM, data },
                &list,
                Metric::MaxSimCosine,
            );
        }
    }
}
