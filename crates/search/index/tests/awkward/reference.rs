//! `hnsw_rs` by itself: its graph over the full vectors, and its search.

use hnsw_rs::{anndists::dist::Distance, hnsw::Hnsw};
use holdfast_index::HnswParams;
use holdfast_types::Metric;
use simsimd::SpatialSimilarity;

/// Distances as `hnsw_rs` accepts them: never negative.
struct NonNegative {
    metric: Metric,
    /// An upper bound on all inner products.
    limit: f64,
}

fn dot(a: &[f32], b: &[f32]) -> f64 {
    f32::dot(a, b).expect("equal lengths")
}

impl Distance<f32> for NonNegative {
    fn eval(&self, a: &[f32], b: &[f32]) -> f32 {
        match self.metric {
            Metric::Ip => (self.limit - dot(a, b)).max(0.0) as f32,
            _ => f32::l2sq(a, b).expect("equal lengths") as f32,
        }
    }
}

pub(crate) struct Reference {
    graph: Hnsw<'static, f32, NonNegative>,
    metric: Metric,
    /// Length of the longest row.
    longest: f64,
}

/// The vector with a different length, unless it is zero.
fn with_length(vector: &[f32], length: f64) -> Vec<f32> {
    let factor = length / dot(vector, vector).sqrt().max(1e-30);
    let scaled = vector.iter().map(|&x| (f64::from(x) * factor) as f32);
    scaled.collect()
}

impl Reference {
    /// Inserts on one thread, so that the graph is the same in every run.
    pub(crate) fn build(rows: &[Vec<f32>], metric: Metric, params: HnswParams) -> Self {
        let limit = rows.iter().map(|row| dot(row, row)).fold(0.0, f64::max);
        let distance = NonNegative { metric, limit };
        let graph = Hnsw::new(params.m, rows.len(), 16, params.ef_construction, distance);
        for (i, row) in rows.iter().enumerate() {
            match metric {
                Metric::Cosine => graph.insert((&with_length(row, 1.0), i)),
                _ => graph.insert((row, i)),
            }
        }
        Self {
            graph,
            metric,
            longest: limit.sqrt(),
        }
    }

    /// Returns the `k` nearest rows that `hnsw_rs` finds.
    pub(crate) fn search(&self, query: &[f32], k: usize, ef: usize) -> Vec<u32> {
        let query = match self.metric {
            Metric::Cosine => with_length(query, 1.0),
            Metric::Ip => with_length(query, self.longest),
            _ => query.to_vec(),
        };
        let found = self.graph.search(&query, k, ef);
        found.iter().map(|hit| hit.d_id as u32).collect()
    }
}
