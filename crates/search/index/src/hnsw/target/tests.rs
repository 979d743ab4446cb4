//! Tests of walks with a recall target.

use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    BitSet, Cancel, DistanceRange, Forced, HnswLayout, HnswParams, Neighbor, QueryVector,
    SearchStats, VectorData, build_hnsw, calibrate_hnsw, flat_search,
    lay_out_derived_and_calibrate,
};

const DIM: usize = 24;
const ROWS: usize = 8_000;
const QUERIES: usize = 200;
const K: usize = 10;
const TARGET: HnswEffort = HnswEffort::Recall(RecallTarget::new(0.98, K));

/// Rows around some centres, in a graph with few links.
struct Clusters {
    rows: Vec<f32>,
    /// Further vectors like the rows.
    queries: Vec<QueryVector>,
    index: HnswIndex,
}

impl Clusters {
    fn new(centres: usize, spread: f32, metric: Metric, layout: HnswLayout) -> Self {
        let mut rng = StdRng::seed_from_u64(3);
        let mut random = || rng.random_range(-1.0..1.0_f32);
        let centres: Vec<f32> = (0..centres * DIM).map(|_| random()).collect();
        let value = |at| centres[at % centres.len()] + spread * random();
        let mut rows: Vec<f32> = (0..(ROWS + QUERIES) * DIM).map(value).collect();
        let queries = rows.split_off(ROWS * DIM);
        let queries = queries.chunks(DIM).map(|it| QueryVector::F32(it.to_vec()));
        let data = &VectorData::F32 {
            dim: DIM,
            data: &rows,
        };
        let cancel = &Cancel::new();
        let file = build_hnsw(data, None, metric, HnswParams::nearest(10, 100), cancel).unwrap();
        let file = match layout {
            HnswLayout::Derived => lay_out_derived_and_calibrate(file, data, cancel),
            HnswLayout::Compact | HnswLayout::Fast => calibrate_hnsw(file, data, cancel),
        };
        let index = HnswIndex::open(file.unwrap().into()).unwrap();
        assert_eq!(index.layout(), layout);
        Self {
            queries: queries.collect(),
            rows,
            index: index.forced(Forced::Walk),
        }
    }

    fn data(&self) -> VectorData<'_> {
        VectorData::F32 {
            dim: DIM,
            data: &self.rows,
        }
    }

    /// Queries that are each the mean of `count` rows.
    fn means_of(&self, count: usize) -> Vec<QueryVector> {
        let mut rng = StdRng::seed_from_u64(4);
        let mean = |_| {
            let rows = Vec::from_iter((0..count).map(|_| rng.random_range(0..ROWS)));
            let sum = |i| rows.iter().map(|row| self.rows[row * DIM + i]).sum::<f32>();
            QueryVector::F32((0..DIM).map(|i| sum(i) / count as f32).collect())
        };
        (0..QUERIES).map(mean).collect()
    }

    fn search(
        &self,
        index: &HnswIndex,
        query: &QueryVector,
        effort: HnswEffort,
        allow: AllowedRows<'_>,
    ) -> (Vec<Neighbor>, SearchStats) {
        let all = (&DistanceRange::ALL, None);
        let found =
            index.search_reading_ahead(&self.data(), query, K, effort, allow, all, &Cancel::new());
        found.unwrap()
    }

    /// The recall of these queries, and their mean number of distances.
    fn measure(
        &self,
        queries: &[QueryVector],
        effort: HnswEffort,
        allow: AllowedRows<'_>,
    ) -> (f32, u64) {
        let (data, metric) = (&self.data(), self.index.metric());
        let mut found = 0;
        let mut distances = 0;
        for query in queries {
            let all = &DistanceRange::ALL;
            let exact = flat_search(data, query, metric, allow, K, all, &Cancel::new()).unwrap();
            let (hits, stats) = self.search(&self.index, query, effort, allow);
            found += exact.iter().filter(|hit| hits.contains(hit)).count();
            distances += stats.distances;
        }
        let count = queries.len();
        (found as f32 / (K * count) as f32, distances / count as u64)
    }
}

/// No filter, and one that leaves some of 100 clusters without a row.
fn filters(check: impl Fn(AllowedRows<'_>)) {
    let rows = Vec::from_iter(0..ROWS);
    let some = BitSet::from_values(&rows, |row| row % 100 < 70 && row % 3 > 0);
    check(AllowedRows::All);
    check(AllowedRows::Bits(&some));
}

#[test]
fn queries_like_the_rows_do_not_pay_for_the_recall_of_harder_ones() {
    let clusters = Clusters::new(6, 0.5, Metric::L2, HnswLayout::Compact);
    let measure = |queries: &[_], effort| clusters.measure(queries, effort, AllowedRows::All);
    for count in [3, 5, 10, 40] {
        let (recall, _) = measure(&clusters.means_of(count), TARGET);
        assert!(recall >= 0.97, "means of {count} rows: {recall}");
    }
    let fixed = (10..).map(|step| measure(&clusters.queries, HnswEffort::Beam(width_at(step))));
    let (_, least) = fixed.into_iter().find(|it| it.0 >= 0.98).unwrap();
    for queries in [&clusters.queries, &clusters.means_of(1)] {
        let (recall, distances) = measure(queries, TARGET);
        assert!(recall >= 0.97, "{recall}");
        assert!(2 * distances < 3 * least, "{distances} and {least}");
    }
}

#[test]
fn walks_over_derived_blocks_reach_the_target() {
    for spread in [0.3, 1.0, 3.0] {
        let mut clusters = Clusters::new(100, spread, Metric::L2, HnswLayout::Derived);
        let derived = clusters.index.with_derived_blocks(&Cancel::new());
        clusters.index = derived.unwrap().unwrap();
        filters(|allow| {
            let (recall, _) = clusters.measure(&clusters.queries, TARGET, allow);
            assert!(recall >= 0.97, "{recall}");
        });
    }
}

#[test]
fn a_walk_that_encodes_its_blocks_does_the_same_as_one_over_derived_blocks() {
    for metric in [Metric::L2, Metric::Cosine, Metric::Ip] {
        let clusters = Clusters::new(100, 1.0, metric, HnswLayout::Derived);
        let derived = clusters.index.with_derived_blocks(&Cancel::new());
        let derived = derived.unwrap().unwrap();
        let means = clusters.means_of(3);
        filters(|allow| {
            for effort in [TARGET, HnswEffort::Beam(12)] {
                let mut walked = 0;
                for query in clusters.queries.iter().chain(&means).step_by(10) {
                    let found = clusters.search(&derived, query, effort, allow);
                    assert_eq!(
                        found,
                        clusters.search(&clusters.index, query, effort, allow)
                    );
                    walked += usize::from(found.1.method == SearchMethod::RankedWalk);
                }
                assert!(walked >= 20, "{walked} walks by {metric} and {effort:?}");
            }
        });
    }
}
