//! Recall of all layouts for every metric and data type, and at the limits of dimensions and values.

use std::ops::Bound;

use half::{bf16, f16};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{
    AllowedRows, Cancel, DistanceRange, Forced, HnswIndex, HnswParams, QueryVector, SearchMethod,
    VectorData, build_hnsw, flat_search, lay_out_derived_and_calibrate, lay_out_fast,
};

const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];
const QUERIES: usize = 20;

/// Rows and queries with elements up to `size`, in a space of at most 12 dimensions.
fn points(rows: usize, dim: usize, size: f32) -> (Vec<f32>, Vec<f32>) {
    let mut rng = StdRng::seed_from_u64(60);
    let mut all = Vec::new();
    for _ in 0..rows + QUERIES {
        let point: [f32; 12] = std::array::from_fn(|_| size * rng.random_range(-1.0..1.0_f32));
        all.extend(point.iter().cycle().take(dim));
    }
    let queries = all.split_off(rows * dim);
    (all, queries)
}

/// Checks that walks find 95 % of the `k` nearest rows. Rows at the same distance are equally good.
fn check(data: VectorData<'_>, queries: impl Iterator<Item = QueryVector>, k: usize) {
    let queries = Vec::from_iter(queries);
    let allow = AllowedRows::All;
    let within = &DistanceRange::ALL;
    let cancel = &Cancel::new();
    for metric in METRICS {
        let compact = build_hnsw(&data, None, metric, HnswParams::nearest(12, 64), cancel).unwrap();
        let fast = lay_out_fast(compact.clone(), &data, cancel).unwrap();
        let derived = lay_out_derived_and_calibrate(compact.clone(), &data, cancel).unwrap();
        let [compact, fast, derived] =
            [compact, fast, derived].map(|file| HnswIndex::open(file.into()).unwrap());
        let derived = derived
            .with_derived_blocks(cancel)
            .unwrap()
            .unwrap_or(derived);
        let indexes = [compact, fast, derived].map(|index| index.forced(Forced::Walk));
        let what = format!("{} x {} by {metric}", data.data_type(), data.dim());
        let mut found = [0; 3];
        let mut walks = 0;
        let ef = 40.min(data.len() / 24);
        for query in &queries {
            let exact =
                flat_search(&data, query, metric, allow, data.len(), within, cancel).unwrap();
            for (index, found) in indexes.iter().zip(&mut found) {
                let (hits, stats) = index
                    .search_explained(&data, query, k, ef, allow, within, cancel)
                    .unwrap();
                assert!(hits.iter().all(|hit| exact.contains(hit)), "{what}");
                // In these cases codes rule out too little.
                let overflows = exact[data.len() - 1].distance.abs() >= 1e30;
                let ties = exact[data.len() / 4].distance == exact[0].distance;
                walks += usize::from(stats.method.is_walk() || overflows || ties);
                *found += hits
                    .iter()
                    .filter(|hit| hit.distance <= exact[k - 1].distance)
                    .count();
            }
        }
        assert!(walks > QUERIES, "{what}: {walks} walks");
        let recalls = found.map(|found| found as f64 / (k * QUERIES) as f64);
        assert!(recalls.iter().all(|&r| r >= 0.95), "{what}: {recalls:?}");
    }
}

fn check_f32(rows: usize, dim: usize, size: f32, k: usize) {
    let (data, queries) = &points(rows, dim, size);
    check(
        VectorData::F32 { dim, data },
        queries.chunks(dim).map(|q| QueryVector::F32(q.to_vec())),
        k,
    );
}

#[test]
fn every_data_type() {
    fn to<T>(values: &[f32], convert: fn(f32) -> T) -> Vec<T> {
        values.iter().copied().map(convert).collect()
    }
    let dim = 24;
    check_f32(1000, dim, 100.0, 10);
    let (rows, queries) = points(1000, dim, 100.0);
    let data = &to(&rows, f16::from_f32);
    let query = |q| QueryVector::F16(to(q, f16::from_f32));
    check(
        VectorData::F16 { dim, data },
        queries.chunks(dim).map(query),
        10,
    );
    let data = &to(&rows, bf16::from_f32);
    let query = |q| QueryVector::Bf16(to(q, bf16::from_f32));
    check(
        VectorData::Bf16 { dim, data },
        queries.chunks(dim).map(query),
        10,
    );
    let data = &to(&rows, |x| x as i8);
    let query = |q| QueryVector::I8(to(q, |x| x as i8));
    check(
        VectorData::I8 { dim, data },
        queries.chunks(dim).map(query),
        10,
    );
}

#[test]
fn as_many_hits_as_the_beam_is_wide() {
    for (rows, dim, k) in [(1500, 3, 40), (1500, 12, 40), (7000, 12, 300)] {
        check_f32(rows, dim, 1.0, k);
    }
}

#[test]
fn a_range_is_walked_only_if_few_rows_are_nearer() {
    let dim = 12;
    let (data, queries) = &points(7000, dim, 1.0);
    let data = &VectorData::F32 { dim, data };
    let allow = AllowedRows::All;
    let cancel = &Cancel::new();
    let file = build_hnsw(data, None, Metric::L2, HnswParams::nearest(12, 64), cancel).unwrap();
    let index = HnswIndex::open(file.into()).unwrap();
    for (nearer, method) in [(20, SearchMethod::CodeWalk), (500, SearchMethod::CodeScan)] {
        let mut found = 0;
        for query in queries.chunks(dim) {
            let query = &QueryVector::F32(query.to_vec());
            let all = &DistanceRange::ALL;
            let exact =
                flat_search(data, query, Metric::L2, allow, nearer + 10, all, cancel).unwrap();
            let within = &DistanceRange {
                from: Bound::Included(exact[nearer].distance),
                to: Bound::Unbounded,
            };
            let (hits, stats) = index
                .search_explained(data, query, 10, 20, allow, within, cancel)
                .unwrap();
            assert_eq!(stats.method, method);
            found += hits
                .iter()
                .filter(|hit| exact[nearer..].contains(hit))
                .count();
        }
        assert!(found >= QUERIES * 10 * 98 / 100, "{nearer}: {found}");
    }
}

#[test]
fn one_dimension() {
    check_f32(4000, 1, 1.0, 10);
}

#[test]
fn the_most_dimensions() {
    check_f32(180, 32_768, 1.0, 2);
}

#[test]
fn values_whose_squares_overflow() {
    for dim in [4, 12] {
        check_f32(1000, dim, 1e19, 10);
    }
}
