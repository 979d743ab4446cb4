//! Filtered scans with 1-bit codes against the exact search.

use holdfast_types::Metric;
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    AllowedRows, BitSet, DistanceRange, HnswParams, QueryVector, SearchMethod, VectorData,
    build_hnsw, flat_search, rows::float_query,
};

const ROWS: usize = 3_000;
const QUERIES: usize = 30;

/// Searches vectors around 40 centres, which `shape` changes by row, dimension and value. Returns the
/// share of the rows that 1-bit codes put beyond the last hit.
#[track_caller]
fn check(dim: usize, metric: Metric, shape: fn(usize, usize, f32) -> f32) -> f64 {
    let mut rng = StdRng::seed_from_u64(5);
    let mut random = || rng.random_range(-1.0..1.0_f32);
    let centres: Vec<f32> = (0..40 * dim).map(|_| random()).collect();
    let value = |at| shape(at / dim, at % dim, centres[at % centres.len()] + random());
    let values: Vec<f32> = (0..(ROWS + QUERIES) * dim).map(value).collect();
    let (data, queries) = values.split_at(ROWS * dim);
    let (data, cancel) = (&VectorData::F32 { dim, data }, &Cancel::new());
    let built = build_hnsw(data, None, metric, HnswParams::nearest(4, 8), cancel);
    let index = HnswIndex::open(built.unwrap().into()).unwrap();
    let bits = BitSet::from_values(&Vec::from_iter(0..ROWS), |row| row % 3 != 0);
    let (allow, all) = (AllowedRows::Bits(&bits), &DistanceRange::ALL);
    let mut ruled_out = 0;
    // The first searches have only some of the blocks.
    for query in queries.chunks(dim) {
        let query = &QueryVector::F32(query.to_vec());
        let found = index.search_explained(data, query, 10, 400, allow, all, cancel);
        let (hits, stats) = found.unwrap();
        assert_eq!(stats.method, SearchMethod::CodeScan);
        let exact = flat_search(data, query, metric, allow, 10, all, cancel);
        assert_eq!(hits, exact.unwrap(), "{metric}");

        let (signs, count) = (index.signs.get().unwrap(), std::cell::Cell::new(0));
        let distance = CodeDistances::new(&index, &float_query(query, metric), &count);
        let query = signs.query(&distance.unwrap()).unwrap();
        let least = signs.least_distances(&query, &bits.positions(), &mut Pool::new(1), cancel);
        let least = least.unwrap().into_iter();
        ruled_out = least.filter(|it| *it > hits[9].distance).count();
    }
    ruled_out as f64 / bits.count() as f64
}

#[test]
fn most_rows_are_ruled_out_and_no_hit() {
    for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
        assert!(check(256, metric, |_, _, x| x) > 0.9, "{metric}");
        assert!(check(300, metric, |_, _, x| x + 2.0) > 0.8, "{metric}");
    }
}

#[test]
fn uneven_rows_and_dimensions_lose_no_hit() {
    for metric in [Metric::L2, Metric::Ip] {
        check(448, metric, |_, at, x| x / (1.0 + at as f32 / 20.0));
        check(256, metric, |row, _, x| x * (1 + row % 3) as f32);
    }
}
