//! Divides rows into a few clusters, and describes a set of rows by a few centroids.
//!
//! Merges use this to place similar vectors in the same segment, and searches to choose segments.

use holdfast_types::Metric;
use rayon::prelude::*;

use crate::{
    AllowedRows, Cancel, Cancelled, DistanceRange, Neighbor, QueryVector, VectorData,
    exact_distances, flat_search_batch, ivf,
    kernel::floats::square,
    rows::{FloatRows, float_query},
};

/// Number of rows that are sampled for each centroid.
const SAMPLE_PER_CENTROID: usize = 256;
/// Number of rows that are compared with the centroids in one matrix product.
const BATCH_ROWS: usize = 256;

/// A vector's address: the number of its column, and its position there.
pub type VectorAddress = (u32, u32);

/// Vectors that each stand for a cluster of rows.
#[derive(Clone, Debug, PartialEq)]
pub struct Centroids {
    /// Number of elements of a centroid, at least 1.
    pub dim: usize,
    /// The elements of all centroids.
    pub values: Vec<f32>,
}

impl Centroids {
    /// Number of centroids.
    #[must_use]
    pub fn count(&self) -> usize {
        self.values.len() / self.dim
    }

    /// The distance from `query` to the nearest centroid of each set. The distances only order the
    /// sets. A set without centroids of the query's dimension is infinitely far.
    #[must_use]
    pub fn distances(sets: &[&Self], query: &QueryVector, metric: Metric) -> Vec<f32> {
        let query = QueryVector::F32(float_query(query, metric).to_vec());
        // For the cosine, the query and the centroids have unit length already.
        let metric = if metric == Metric::L2 {
            metric
        } else {
            Metric::Ip
        };
        let count_max = sets.iter().map(|set| set.count()).max().unwrap_or(0);
        let rows: Vec<u32> = (0..count_max as u32).collect();
        let distance = |set: &&Self| {
            if set.dim != query.dim() {
                return f32::INFINITY;
            }
            let distances = exact_distances(&set.data(), &query, metric, &rows[..set.count()]);
            distances.into_iter().fold(f32::INFINITY, f32::min)
        };
        sets.iter().map(distance).collect()
    }

    fn data(&self) -> VectorData<'_> {
        VectorData::F32 {
            dim: self.dim,
            data: &self.values,
        }
    }
}

/// Clusters the vectors of several columns. Its methods run on the current rayon pool.
pub struct Clustering<'a> {
    columns: Vec<FloatRows<'a>>,
    dim: usize,
    metric: Metric,
    cancel: &'a Cancel,
}

impl<'a> Clustering<'a> {
    /// Prepares to cluster columns of one field. `None` if there is no column, or the vectors are
    /// binary or sparse.
    #[must_use]
    pub fn new(columns: &[VectorData<'a>], metric: Metric, cancel: &'a Cancel) -> Option<Self> {
        Some(Self {
            dim: columns.first()?.dim(),
            columns: columns
                .iter()
                .map(|data| FloatRows::new(*data, metric))
                .collect::<Option<_>>()?,
            metric,
            cancel,
        })
    }

    /// At most `count` centroids for these rows, by k-means over a sample.
    ///
    /// # Errors
    /// [`Cancelled`].
    pub fn centroids(&self, rows: &[VectorAddress], count: usize) -> Result<Centroids, Cancelled> {
        let dim = self.dim;
        let step = rows.len().div_ceil(count * SAMPLE_PER_CENTROID).max(1);
        let sample: Vec<f32> = rows
            .iter()
            .step_by(step)
            .flat_map(|row| self.vector(*row))
            .collect();
        let mut lists = ivf::clusters(VectorData::F32 { dim, data: &sample }, count, self.cancel)?;
        lists.sort_by_key(|list| std::cmp::Reverse(list.len()));
        let mut values = Vec::with_capacity(count * dim);
        for list in lists.iter().take(count) {
            let mut mean = vec![0.0; dim];
            let mut length = 0.0;
            for &row in list {
                let vector = &sample[row as usize * dim..][..dim];
                length += square(vector).sqrt() / list.len() as f64;
                for (sum, element) in mean.iter_mut().zip(vector) {
                    *sum += element / list.len() as f32;
                }
            }
            // The mean of a wide cluster is shorter than its rows, so inner products would neglect it.
            let stretch = (length / square(&mean).sqrt()) as f32;
            let scale = if self.metric != Metric::L2 && stretch.is_finite() {
                stretch
            } else {
                1.0
            };
            values.extend(mean.iter().map(|element| element * scale));
        }
        Ok(Centroids { dim, values })
    }

    /// The number of the nearest centroid of each row.
    ///
    /// # Errors
    /// [`Cancelled`].
    ///
    /// # Panics
    /// If the centroids have another dimension than the rows.
    pub fn nearest(
        &self,
        rows: &[VectorAddress],
        centroids: &Centroids,
    ) -> Result<Vec<usize>, Cancelled> {
        self.map_nearest(rows, centroids, 1, |nearest| {
            nearest.first().map_or(0, |it| it.row as usize)
        })
    }

    /// Assigns each row to one of `count` clusters. No cluster gets much more than 1.25 times the
    /// average number of rows, even if all vectors are equal.
    ///
    /// # Errors
    /// [`Cancelled`].
    pub fn divide(&self, rows: &[VectorAddress], count: usize) -> Result<Vec<usize>, Cancelled> {
        let mut clusters = vec![0; rows.len()];
        if count < 2 {
            return Ok(clusters);
        }
        let centroids = self.centroids(rows, count)?;
        let choices = self.map_nearest(rows, &centroids, 2, |nearest| match nearest {
            [first, second] => (first.row as usize, second.distance - first.distance),
            _ => (0, 0.0),
        })?;
        // The rows that would lose most in their second choice are assigned first.
        let mut order: Vec<usize> = (0..rows.len()).collect();
        order.sort_by(|a, b| choices[*b].1.total_cmp(&choices[*a].1));
        let mut room = vec![(rows.len() * 5).div_ceil(count * 4); count];
        let all: Vec<u32> = (0..centroids.count() as u32).collect();
        for at in order {
            let (mut cluster, _) = choices[at];
            if room[cluster] == 0 {
                self.cancel.check()?;
                let vector = QueryVector::F32(self.vector(rows[at]));
                let mut distances = exact_distances(&centroids.data(), &vector, Metric::L2, &all);
                distances.resize(count, f32::INFINITY);
                let open = (0..count).filter(|cluster| room[*cluster] > 0);
                cluster = open
                    .min_by(|a, b| distances[*a].total_cmp(&distances[*b]))
                    .unwrap_or(cluster);
            }
            room[cluster] -= 1;
            clusters[at] = cluster;
        }
        Ok(clusters)
    }

    /// Calls `map` with the `k` nearest centroids of each row.
    fn map_nearest<T: Send>(
        &self,
        rows: &[VectorAddress],
        centroids: &Centroids,
        k: usize,
        map: fn(&[Neighbor]) -> T,
    ) -> Result<Vec<T>, Cancelled> {
        let batches = rows.par_chunks(BATCH_ROWS).map(|rows| {
            let vectors: Vec<_> = rows
                .iter()
                .map(|row| QueryVector::F32(self.vector(*row)))
                .collect();
            let found = flat_search_batch(
                &centroids.data(),
                &vectors,
                Metric::L2,
                AllowedRows::All,
                k,
                &DistanceRange::ALL,
                self.cancel,
            )?;
            Ok(found.iter().map(|nearest| map(nearest)).collect())
        });
        let batches: Vec<Vec<T>> = batches.collect::<Result<_, Cancelled>>()?;
        Ok(batches.into_iter().flatten().collect())
    }

    fn vector(&self, (column, position): VectorAddress) -> Vec<f32> {
        self.columns[column as usize].to_vec(position as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn divide(data: &[f32], count: usize) -> Vec<usize> {
        let cancel = Cancel::new();
        let columns = [VectorData::F32 { dim: 2, data }];
        let rows: Vec<_> = (0..data.len() as u32 / 2).map(|row| (0, row)).collect();
        Clustering::new(&columns, Metric::L2, &cancel)
            .unwrap()
            .divide(&rows, count)
            .unwrap()
    }

    #[test]
    fn distant_groups_become_separate_clusters() {
        let point = |row: usize| [(row % 4) as f32 * 100.0, row as f32 / 100.0];
        let clusters = divide(&(0..400).flat_map(point).collect::<Vec<_>>(), 4);
        assert!(clusters.chunks(4).all(|it| it == &clusters[..4]));
        assert!((0..4).all(|cluster| clusters.contains(&cluster)));
    }

    #[test]
    fn equal_and_extreme_vectors_are_divided_too() {
        for element in [0.0, 1.0, f32::MAX] {
            let clusters = divide(&[element; 800], 4);
            let size = |cluster| clusters.iter().filter(|it| **it == cluster).count();
            assert!((0..4).all(|cluster| size(cluster) <= 125), "{element}");
        }
    }
}
