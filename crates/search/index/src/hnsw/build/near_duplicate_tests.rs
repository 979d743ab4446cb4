//! Searches among near-duplicates give the exact answer, in graphs of every origin.

use std::ops::Bound;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    AllowedRows, BitSet, DistanceRange, Forced, HnswIndex, QueryVector, SearchMethod, flat_search,
    lay_out_fast,
};

const PARAMS: HnswParams = HnswParams {
    m: 12,
    ef_construction: 40,
};
const DIM: usize = 16;
const ROWS: usize = 12_000;
/// Rows whose number modulo this is 1, 2 or 3 form three groups of 80 near-duplicates.
const EVERY: usize = 150;
/// The noise of each group: none, less than codes show, and a little more.
const NOISE: [f32; 3] = [0.0, 0.0003, 0.003];

fn rows() -> Vec<f32> {
    let mut rng = StdRng::seed_from_u64(1);
    let mut rows: Vec<f32> = (0..ROWS * DIM)
        .map(|_| rng.random_range(-1.0..1.0))
        .collect();
    for (group, noise) in (1..).zip(NOISE) {
        // Give the centre a large norm, so that a group's members are each other's hits by inner
        // product too.
        let centre = &rows[group * DIM..][..DIM];
        let centre: Vec<f32> = centre.iter().map(|x| 0.7 * x.signum() + 0.2 * x).collect();
        for row in rows.chunks_mut(DIM).skip(group).step_by(EVERY) {
            for (x, c) in row.iter_mut().zip(&centre) {
                *x = c + noise * rng.random_range(-1.0..1.0_f32);
            }
        }
    }
    rows
}

/// A file in whose graph copies were inserted like other rows. Released versions have stored such files.
fn with_copies_inserted(data: &VectorData<'_>, metric: Metric) -> Vec<u8> {
    let floats = FloatRows::new(*data, metric).unwrap();
    let cancel = &Cancel::new();
    let quantizer = Quantizer::train(&floats);
    let codes = RowCodes::encode(&floats, &quantizer, cancel).unwrap();
    let distances = CodeDistances::new(&codes, metric == Metric::Ip);
    let old = OldGraphs::new(&[], ROWS, None);
    let copies = Copies::none(ROWS);
    let progress = BuildProgress::new();
    let built = graph::build_graph(&distances, ROWS, PARAMS, &old, &copies, &progress, cancel);
    let codes = Some((&quantizer, &codes));
    let distance = |a, b| distances.distance(a, b);
    write::write_index(
        built.unwrap(),
        data,
        None,
        metric,
        PARAMS,
        codes,
        distance,
        cancel,
    )
    .unwrap()
}

/// A file that is built with the graph of another one over the same rows.
fn merged(file: &[u8], data: &VectorData<'_>, metric: Metric) -> Vec<u8> {
    let index = &HnswIndex::open(file.to_vec().into()).unwrap();
    let rows = (0..ROWS as u32).map(Some).collect();
    let build = HnswBuild {
        merged: &[MergedIndex { index, rows }],
        ..HnswBuild::new(metric, PARAMS)
    };
    build.run(data, None, &Cancel::new()).unwrap()
}

fn check(index: &HnswIndex, data: &VectorData<'_>, rows: &[f32], what: &str) {
    assert!(index.is_quantized(), "{what}");
    let metric = index.metric();
    let cancel = &Cancel::new();
    // Exclude the first members of each group, at which the links into the group end.
    let later = BitSet::from_rows(&(ROWS as u32 / 3..ROWS as u32).collect(), ROWS);
    let few = (0..ROWS as u32).filter(|&row| row as usize % EVERY < 8);
    let few = BitSet::from_rows(&few.collect(), ROWS);
    let members = (1..=3).flat_map(|group| (group..ROWS).step_by(9 * EVERY));
    for member in members {
        let query = &QueryVector::F32(rows[member * DIM..][..DIM].to_vec());
        for (allow, is_walk) in [
            (AllowedRows::All, true),
            (AllowedRows::Bits(&later), true),
            (AllowedRows::Bits(&few), false),
        ] {
            let scan = Forced::Method(SearchMethod::CodeScan);
            let index = index.forced(if is_walk { Forced::Walk } else { scan });
            let what = format!("{what} by {metric}, {:?}, row {member}", index.layout());
            // Pages of an iterator.
            let mut within = DistanceRange::ALL;
            for page in 0..3 {
                let exact = flat_search(data, query, metric, allow, 10, &within, cancel).unwrap();
                let found = index.search_explained(data, query, 10, 16, allow, &within, cancel);
                let (hits, stats) = found.unwrap();
                assert_eq!(hits, exact, "{what}, page {page}");
                assert!(
                    page > 0 || stats.method.is_walk() == is_walk,
                    "{what}: {stats:?}"
                );
                within.from = Bound::Included(exact[9].distance);
            }
        }
    }
}

#[test]
fn searches_with_filters_and_ranges_are_exact() {
    let rows = rows();
    let data = &VectorData::F32 {
        dim: DIM,
        data: &rows,
    };
    for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
        let stored = with_copies_inserted(data, metric);
        let new = build_hnsw(data, None, metric, PARAMS, &Cancel::new()).unwrap();
        let fast = |file: &[u8]| lay_out_fast(file.to_vec(), data, &Cancel::new()).unwrap();
        for (what, file) in [
            ("merged from stored", merged(&stored, data, metric)),
            ("merged from new", merged(&new, data, metric)),
            ("stored", fast(&stored)),
            ("stored", stored),
            ("new", fast(&new)),
            ("new", new),
        ] {
            check(&HnswIndex::open(file.into()).unwrap(), data, &rows, what);
        }
    }
}

#[test]
fn zero_vectors_do_not_take_the_links_of_other_rows() {
    let mut rng = StdRng::seed_from_u64(2);
    let dim = 48;
    let cancel = &Cancel::new();
    let mut rows: Vec<f32> = (0..3000 * dim)
        .map(|_| rng.random_range(-1.0..1.0))
        .collect();
    rows.chunks_mut(dim)
        .step_by(5)
        .for_each(|row| row.fill(0.0));
    let data = &VectorData::F32 { dim, data: &rows };
    let file = build_hnsw(data, None, Metric::Cosine, PARAMS, cancel).unwrap();
    let index = HnswIndex::open(file.into()).unwrap();
    let finds_itself = |&row: &usize| {
        let query = QueryVector::F32(rows[row * dim..][..dim].to_vec());
        let hits = index.search(
            data,
            &query,
            1,
            32,
            AllowedRows::All,
            &DistanceRange::ALL,
            cancel,
        );
        hits.unwrap()[0].row as usize == row
    };
    let found = (1..3000).step_by(30).filter(finds_itself).count();
    assert!(found >= 97, "{found} of 100");
}
