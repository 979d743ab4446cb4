//! Tests of walks with a recall target, which may know the bound of other segments.

use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    BitSet, Cancel, DistanceRange, Forced, HnswParams, QueryVector, VectorData, build_hnsw,
    calibrate_hnsw, flat_search,
};

const DIM: usize = 24;
const ROWS: usize = 6_000;
const QUERIES: usize = 200;
const K: usize = 10;

/// Rows around many centres, in a graph with few links.
struct Clusters {
    values: Vec<f32>,
    index: HnswIndex,
}

impl Clusters {
    fn new(spread: f32) -> Self {
        let mut rng = StdRng::seed_from_u64(3);
        let mut random = || rng.random_range(-1.0..1.0_f32);
        let centres: Vec<f32> = (0..100 * DIM).map(|_| random()).collect();
        let value = |at| centres[at % centres.len()] + spread * random();
        let values: Vec<f32> = (0..(ROWS + QUERIES) * DIM).map(value).collect();
        let data = &VectorData::F32 {
            dim: DIM,
            data: &values[..ROWS * DIM],
        };
        let cancel = &Cancel::new();
        let file = build_hnsw(data, None, Metric::L2, HnswParams::nearest(6, 64), cancel);
        let file = calibrate_hnsw(file.unwrap(), data, cancel).unwrap();
        let index = HnswIndex::open(file.into()).unwrap().forced(Forced::Walk);
        Self { values, index }
    }

    /// The share of the hits within the bound that walks find, and their distances. `bound` gets the
    /// distances of the exact hits.
    fn walk(&self, allow: AllowedRows<'_>, bound: fn(&[f32]) -> f32) -> (f32, u64) {
        self.walk_with(1.0, allow, bound)
    }

    /// Like [`Self::walk`], with this share of the calibrated effort.
    fn walk_with(
        &self,
        effort: f32,
        allow: AllowedRows<'_>,
        bound: fn(&[f32]) -> f32,
    ) -> (f32, u64) {
        let (data, queries) = self.values.split_at(ROWS * DIM);
        let data = &VectorData::F32 { dim: DIM, data };
        let effort = HnswEffort::Recall(RecallTarget {
            effort,
            ..RecallTarget::new(0.98, K)
        });
        let cancel = &Cancel::new();
        let (mut found, mut wanted, mut distances) = (0, 0, 0);
        for query in queries.chunks(DIM) {
            let query = &QueryVector::F32(query.to_vec());
            let all = &DistanceRange::ALL;
            let mut exact = flat_search(data, query, Metric::L2, allow, K, all, cancel).unwrap();
            let bound = bound(&Vec::from_iter(exact.iter().map(|it| it.distance)));
            exact.retain(|hit| hit.distance <= bound);
            let walked = self
                .index
                .estimate(data, query, K, effort, allow, bound, cancel);
            let (listed, stats) = walked.unwrap();
            let rows = listed.estimated.iter().map(|it| it.row);
            let rows = Vec::from_iter(rows.chain(listed.exact.iter().map(|it| it.row)));
            found += exact.iter().filter(|hit| rows.contains(&hit.row)).count();
            wanted += exact.len();
            distances += stats.distances;
        }
        (found as f32 / wanted.max(1) as f32, distances)
    }
}

/// No filter, and one that leaves some clusters without a row.
fn filters(check: impl Fn(AllowedRows<'_>)) {
    let rows = Vec::from_iter(0..ROWS);
    let some = BitSet::from_values(&rows, |row| row % 100 < 70 && row % 3 > 0);
    check(AllowedRows::All);
    check(AllowedRows::Bits(&some));
}

#[test]
fn a_bound_shortens_the_walks_that_cannot_beat_it() {
    let clusters = Clusters::new(1.0);
    filters(|allow| {
        let (_, unbounded) = clusters.walk(allow, |_| f32::INFINITY);
        let (_, beaten) = clusters.walk(allow, |hits| hits[0] / 4.0);
        assert!(5 * beaten < 4 * unbounded, "{beaten} and {unbounded}");
    });
}

/// Until a walk has reached the query's cluster, all that it sees is far beyond the bound.
#[test]
fn a_bound_does_not_end_a_walk_that_has_not_arrived() {
    for clusters in [0.3, 1.0].map(Clusters::new) {
        filters(|allow| {
            for bound in [|hits: &[f32]| hits[0], |hits: &[f32]| hits[K - 1]] {
                let (recall, _) = clusters.walk(allow, bound);
                assert!(recall >= 0.97, "{recall}");
            }
        });
    }
}

/// A file is calibrated by walks over links. Walks over derived blocks follow the same rules.
#[test]
fn derived_blocks_reach_the_target_with_the_calibration_of_the_file() {
    for mut clusters in [0.3, 1.0, 3.0].map(Clusters::new) {
        let data = &VectorData::F32 {
            dim: DIM,
            data: &clusters.values[..ROWS * DIM],
        };
        let lowered = |it: &Clusters| it.walk_with(0.25, AllowedRows::All, |_| f32::INFINITY).0;
        let by_links = lowered(&clusters);
        let derived = clusters.index.with_derived_blocks(data, &Cancel::new());
        clusters.index = derived.unwrap().unwrap();
        let effort = HnswEffort::Recall(RecallTarget::new(0.98, K));
        let method = clusters.index.choose(K, effort, None).method;
        assert_eq!(method, SearchMethod::RankedWalk);
        let by_blocks = lowered(&clusters);
        assert!(by_blocks >= by_links - 0.01, "{by_blocks} and {by_links}");
        filters(|allow| {
            let (recall, _) = clusters.walk(allow, |_| f32::INFINITY);
            assert!(recall >= 0.98, "{recall}");
        });
    }
}
