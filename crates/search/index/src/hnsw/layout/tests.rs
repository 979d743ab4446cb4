//! Tests of the layouts with blocks, with the exact search as the oracle.

use std::ops::Bound;

use half::{bf16, f16};
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    AllowedRows, BitSet, Cancelled, DistanceRange, HnswParams, Neighbor, QueryVector, SearchMethod,
    build_hnsw,
    file::damage,
    flat_search,
    kernel::lookup::{ROWS, TAIL},
};

const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];

/// Builds with one thread, so that the same rows give the same graph in every run.
fn on_one_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let pool = rayon::ThreadPoolBuilder::new().num_threads(1);
    pool.build().unwrap().install(work)
}

fn build(
    data: &VectorData<'_>,
    rows: Option<&[u32]>,
    metric: Metric,
    m: usize,
) -> (Vec<u8>, Vec<u8>) {
    let params = HnswParams {
        m,
        ef_construction: 100,
    };
    on_one_thread(|| {
        let compact = build_hnsw(data, rows, metric, params, &Cancel::new()).unwrap();
        let fast = lay_out_fast(compact.clone(), data, &Cancel::new()).unwrap();
        (compact, fast)
    })
}

fn open_fast(file: Vec<u8>) -> HnswIndex {
    let index = HnswIndex::open(file.into()).unwrap();
    assert_eq!(index.layout(), HnswLayout::Fast);
    index
}

/// Points around 40 centres that are `shift` away from the origin in every dimension.
fn clustered(rng: &mut StdRng, n: usize, dim: usize, shift: f32) -> Vec<f32> {
    let centres: Vec<f32> = (0..40 * dim)
        .map(|_| shift + rng.random_range(-1.0..1.0_f32))
        .collect();
    let mut data = Vec::with_capacity(n * dim);
    for _ in 0..n {
        let centre = rng.random_range(0..40) * dim;
        data.extend((0..dim).map(|i| centres[centre + i] + rng.random_range(-0.5..0.5_f32)));
    }
    data
}

fn search(
    index: &HnswIndex,
    data: &VectorData<'_>,
    query: &QueryVector,
    ef: usize,
    allow: AllowedRows<'_>,
    within: &DistanceRange,
) -> Vec<Neighbor> {
    let index = crate::hnsw::tests::walking_if_plain(index, allow, within);
    let hits = index.search(data, query, 10, ef, allow, within, &Cancel::new());
    hits.unwrap()
}

/// Recall@10 at ef 64. Also checks that distances are exact.
fn recall(
    index: &HnswIndex,
    data: &VectorData<'_>,
    queries: &[QueryVector],
    allow: AllowedRows<'_>,
    within: &DistanceRange,
) -> f64 {
    let mut found = 0;
    let mut wanted = 0;
    for query in queries {
        let all = flat_search(
            data,
            query,
            index.metric(),
            allow,
            data.len(),
            within,
            &Cancel::new(),
        );
        let all = all.unwrap();
        let exact = &all[..all.len().min(10)];
        let hits = search(index, data, query, 64, allow, within);
        assert!(hits.is_sorted(), "nearest first");
        assert!(
            hits.iter().all(|hit| all.contains(hit)),
            "distances are exact"
        );
        found += hits.iter().filter(|hit| exact.contains(hit)).count();
        wanted += exact.len();
    }
    found as f64 / wanted as f64
}

#[test]
fn recall_is_high_for_every_metric_and_dimension() {
    let mut rng = StdRng::seed_from_u64(41);
    for (dim, shift, least) in [(8, 0.0, 0.98), (100, 0.0, 0.97), (300, 2.0, 0.97)] {
        let n = 3000;
        let rows = clustered(&mut rng, n + 60, dim, shift);
        let (queries, rows) = rows.split_at(60 * dim);
        let data = VectorData::F32 { dim, data: rows };
        // The length of a query must not matter for inner products.
        let queries: Vec<QueryVector> = queries
            .chunks(dim)
            .map(|q| QueryVector::F32(q.to_vec()))
            .collect();
        let mut half = BitSet::new(n);
        (0..n).step_by(2).for_each(|row| half.set(row));
        for metric in METRICS {
            let index = open_fast(build(&data, None, metric, 16).1);
            for allow in [AllowedRows::All, AllowedRows::Bits(&half)] {
                let got = recall(&index, &data, &queries, allow, &DistanceRange::ALL);
                assert!(got >= least, "{metric} {dim} {allow:?}: {got}");
            }
        }
    }
}

/// The filter's selectivity decides between a walk and a scan. Neither recall nor speed may dip at
/// the crossover.
#[test]
fn filters_of_every_share_are_served_by_both_layouts() {
    let mut rng = StdRng::seed_from_u64(49);
    let n = 8000;
    let dim = 32;
    let rows = clustered(&mut rng, n + 60, dim, 0.0);
    let (queries, rows) = rows.split_at(60 * dim);
    let data = VectorData::F32 { dim, data: rows };
    let (compact, fast) = build(&data, None, Metric::L2, 16);
    let indexes = [HnswIndex::open(compact.into()).unwrap(), open_fast(fast)];
    let mut filters: Vec<BitSet> = [0.99, 0.7, 0.5, 0.2, 0.05, 0.005]
        .iter()
        .map(|&share| {
            let mut bits = BitSet::new(n);
            (0..n)
                .filter(|_| rng.random_bool(share))
                .for_each(|row| bits.set(row));
            bits
        })
        .collect();
    // Filters that depend on the position: the walk starts far from all rows that pass.
    for border in [0.0, 0.9] {
        let passes = |row: &u32| rows[*row as usize * dim] > border;
        filters.push(BitSet::from_rows(
            &(0..n as u32).filter(passes).collect(),
            n,
        ));
    }
    for bits in &filters {
        for index in &indexes {
            let mut found = 0;
            let mut wanted = 0;
            for query in queries.chunks(dim) {
                let query = QueryVector::F32(query.to_vec());
                let allow = AllowedRows::Bits(bits);
                let exact = flat_search(
                    &data,
                    &query,
                    Metric::L2,
                    allow,
                    10,
                    &DistanceRange::ALL,
                    &Cancel::new(),
                );
                let exact = exact.unwrap();
                let hits = search(index, &data, &query, 20, allow, &DistanceRange::ALL);
                assert_eq!(hits.len(), exact.len());
                assert!(hits.iter().all(|hit| bits.get(hit.row as usize)));
                found += hits.iter().filter(|hit| exact.contains(hit)).count();
                wanted += exact.len();
            }
            let got = found as f64 / wanted as f64;
            let layout = index.layout();
            let passing = bits.count();
            assert!(got >= 0.9, "{layout:?}, {passing} rows pass: {got}");
        }
    }
}

#[test]
fn a_search_tells_its_method_and_counts_its_distances() {
    let n = 4000;
    let dim = 16;
    let rows = clustered(&mut StdRng::seed_from_u64(50), n, dim, 0.0);
    let data = VectorData::F32 { dim, data: &rows };
    let query = QueryVector::F32(rows[..dim].to_vec());
    let few = BitSet::from_rows(&(0..600).collect(), n);
    let (compact, fast) = build(&data, None, Metric::L2, 16);
    for (index, walk) in [
        (
            HnswIndex::open(compact.into()).unwrap(),
            SearchMethod::CodeWalk,
        ),
        (open_fast(fast), SearchMethod::RankedWalk),
    ] {
        for (ef, allow, method, distances) in [
            (20, AllowedRows::All, walk, 100..=2000),
            (
                20,
                AllowedRows::Bits(&few),
                SearchMethod::CodeScan,
                610..=630,
            ),
            (n, AllowedRows::All, SearchMethod::ExactScan, 4000..=4000),
        ] {
            let found = index.search_explained(
                &data,
                &query,
                10,
                ef,
                allow,
                &DistanceRange::ALL,
                &Cancel::new(),
            );
            let stats = found.unwrap().1;
            assert_eq!(stats.method, method);
            assert!(distances.contains(&stats.distances), "{stats:?}");
        }
    }
}

#[test]
fn the_length_of_a_query_does_not_change_the_hits_by_inner_product() {
    let mut rng = StdRng::seed_from_u64(42);
    let n = 3000;
    let dim = 64;
    let mut rows = clustered(&mut rng, n, dim, 0.0);
    for row in rows.chunks_mut(dim) {
        let length = rng.random_range(0.3..1.5_f32);
        row.iter_mut().for_each(|x| *x *= length);
    }
    let data = VectorData::F32 { dim, data: &rows };
    let index = open_fast(build(&data, None, Metric::Ip, 16).1);
    let queries = clustered(&mut rng, 50, dim, 0.0);
    for length in [1e-12, 1.0, 1e12] {
        let queries: Vec<QueryVector> = queries
            .chunks(dim)
            .map(|q| QueryVector::F32(q.iter().map(|x| x * length).collect()))
            .collect();
        let got = recall(
            &index,
            &data,
            &queries,
            AllowedRows::All,
            &DistanceRange::ALL,
        );
        // If queries were scaled to the rows' mean length, recall would be 0.936.
        assert!(got >= 0.95, "{length}: {got}");
    }
}

#[test]
fn every_dense_type_and_the_ranges_are_served() {
    let mut rng = StdRng::seed_from_u64(43);
    let n = 2000;
    let dim = 48;
    let rows = clustered(&mut rng, n + 1, dim, 0.0);
    let halves: Vec<f16> = rows.iter().map(|&x| f16::from_f32(x)).collect();
    let brains: Vec<bf16> = rows.iter().map(|&x| bf16::from_f32(x)).collect();
    let bytes: Vec<i8> = rows.iter().map(|&x| (x * 80.0) as i8).collect();
    let half = &halves[dim..];
    let brain = &brains[dim..];
    let byte = &bytes[dim..];
    let cases = [
        (
            VectorData::F16 { dim, data: half },
            QueryVector::F16(halves[..dim].to_vec()),
        ),
        (
            VectorData::Bf16 { dim, data: brain },
            QueryVector::Bf16(brains[..dim].to_vec()),
        ),
        (
            VectorData::I8 { dim, data: byte },
            QueryVector::I8(bytes[..dim].to_vec()),
        ),
    ];
    for (data, query) in cases {
        for metric in METRICS {
            let index = open_fast(build(&data, None, metric, 16).1);
            let exact = flat_search(
                &data,
                &query,
                metric,
                AllowedRows::All,
                200,
                &DistanceRange::ALL,
                &Cancel::new(),
            );
            let exact = exact.unwrap();
            let near = DistanceRange {
                from: Bound::Unbounded,
                to: Bound::Excluded(exact[6].distance),
            };
            let next = DistanceRange {
                from: Bound::Excluded(exact[9].distance),
                to: Bound::Unbounded,
            };
            for within in [DistanceRange::ALL, near, next] {
                let got = recall(
                    &index,
                    &data,
                    std::slice::from_ref(&query),
                    AllowedRows::All,
                    &within,
                );
                assert!(
                    got >= 0.8,
                    "{} {metric} {within:?}: {got}",
                    data.data_type()
                );
            }
        }
    }
}

#[test]
fn nodes_with_more_links_than_a_block_holds_have_several_blocks() {
    let mut rng = StdRng::seed_from_u64(44);
    let n = 1500;
    let dim = 32;
    let rows = clustered(&mut rng, n, dim, 0.0);
    let data = VectorData::F32 { dim, data: &rows };
    let index = open_fast(build(&data, None, Metric::L2, 40).1);
    let neighbours = index.neighbours().unwrap();
    let mut blocks = neighbours.blocks(&index, index.codes().unwrap());
    assert!((0..n as u32).any(|node| blocks.of(node).len() > 1));
    for node in 0..n as u32 {
        let stored: Vec<u32> = blocks
            .of(node)
            .flat_map(|block| block[block.len() - ROWS..].to_vec())
            .collect();
        let links = index.base().of(node as usize);
        assert!(
            links.iter().all(|to| stored.contains(to)),
            "links of {node}"
        );
    }
    let queries: Vec<QueryVector> = rows
        .chunks(dim)
        .step_by(30)
        .map(|q| QueryVector::F32(q.to_vec()))
        .collect();
    let got = recall(
        &index,
        &data,
        &queries,
        AllowedRows::All,
        &DistanceRange::ALL,
    );
    assert!(got >= 0.99, "{got}");
}

#[test]
fn equal_rows_are_all_found_and_hits_have_segment_rows() {
    for n in [0_usize, 1, 40, 600] {
        for row in [[1.0_f32, 2.0, -3.0, 0.5], [0.0; 4]] {
            let rows = row.repeat(n);
            let data = VectorData::F32 {
                dim: 4,
                data: &rows,
            };
            let numbers: Vec<u32> = (0..n as u32).map(|i| i * 3 + 1).collect();
            for metric in METRICS {
                let file = build(&data, Some(&numbers), metric, 16).1;
                let index = HnswIndex::open(file.into()).unwrap();
                let query = QueryVector::F32(vec![1.0, 0.0, 0.0, 1.0]);
                let hits = search(
                    &index,
                    &data,
                    &query,
                    10,
                    AllowedRows::All,
                    &DistanceRange::ALL,
                );
                assert_eq!(hits.len(), n.min(10), "{n} rows by {metric}");
                assert!(hits.iter().all(|hit| hit.row % 3 == 1));
            }
        }
    }
}

#[test]
fn what_the_fast_layout_cannot_serve_stays_compact() {
    let mut rng = StdRng::seed_from_u64(45);
    let tight: Vec<f32> = clustered(&mut rng, 20, 16, 0.0)
        .chunks(16)
        .flat_map(|centre| {
            let centre = centre.to_vec();
            (0..50).flat_map(move |i| centre.clone().into_iter().map(move |x| x + i as f32 * 1e-6))
        })
        .collect();
    let long: Vec<f32> = clustered(&mut rng, 3, 4097, 0.0);
    let large: Vec<f32> = clustered(&mut rng, 300, 8, 0.0)
        .iter()
        .map(|x| x * 1e19)
        .collect();
    for (what, dim, rows) in [
        ("codes", 16, tight),
        ("dimensions", 4097, long),
        ("values", 8, large),
    ] {
        let data = VectorData::F32 { dim, data: &rows };
        let (compact, fast) = build(&data, None, Metric::L2, 16);
        assert!(compact == fast, "{what}");
        assert_eq!(
            HnswIndex::open(fast.into()).unwrap().layout(),
            HnswLayout::Compact
        );
    }
}

#[test]
fn the_layout_is_made_once_and_only_with_the_right_vectors() {
    let mut rng = StdRng::seed_from_u64(46);
    let rows = clustered(&mut rng, 200, 8, 0.0);
    let data = VectorData::F32 {
        dim: 8,
        data: &rows,
    };
    let (compact, fast) = build(&data, None, Metric::L2, 8);
    assert!(lay_out_fast(fast.clone(), &data, &Cancel::new()).unwrap() == fast);
    let fewer = VectorData::F32 {
        dim: 8,
        data: &rows[8..],
    };
    let wrong = lay_out_fast(compact.clone(), &fewer, &Cancel::new());
    assert!(matches!(wrong, Err(BuildError::Column { .. })));
    let cancel = Cancel::new();
    cancel.cancel();
    let cancelled = lay_out_fast(compact, &data, &cancel);
    assert_eq!(cancelled, Err(BuildError::Cancelled(Cancelled)));
}

#[test]
fn invalid_numbers_with_correct_checksums_are_refused() {
    let mut rng = StdRng::seed_from_u64(47);
    let rows = clustered(&mut rng, 200, 4, 0.0);
    let data = VectorData::F32 {
        dim: 4,
        data: &rows,
    };
    let good = build(&data, None, Metric::Ip, 4).1;
    let set = |tag, at: usize, value: u32| {
        let bad = damage::forge(&good, Kind::Hnsw, tag, |b| {
            b[at * 4..][..4].copy_from_slice(&value.to_le_bytes());
        });
        HnswIndex::open(bad)
            .expect_err("the file is invalid")
            .section
    };
    let last = 256 + TAIL - 1;
    assert_eq!(set(tag::BLOCKS, last, 200), "blocks");
    assert_eq!(set(tag::BLOCK_OFFSETS, 1, 500), "block offsets");
    assert_eq!(set(tag::SIGNS, 3, 0), "signs");
    assert_eq!(set(tag::META, meta::NEIGHBOUR_BITS, 0), "meta");
    assert_eq!(set(tag::META, meta::NEIGHBOUR_BITS, 100), "meta");
    assert_eq!(set(tag::META, meta::NEIGHBOUR_BITS, 128), "signs");
    assert_eq!(set(tag::META, meta::NEIGHBOUR_BITS, 1 << 20), "meta");
    assert_eq!(set(tag::META, meta::QUERY_LENGTH, 0), "meta");
    assert_eq!(set(tag::META, meta::CODED, 0), "meta");
    let shorter = damage::forge(&good, Kind::Hnsw, tag::BLOCKS, |b| b.truncate(b.len() - 4));
    assert_eq!(HnswIndex::open(shorter).unwrap_err().section, "blocks");
}

#[test]
fn invalid_back_links_with_correct_checksums_are_refused() {
    let rows = clustered(&mut StdRng::seed_from_u64(47), 200, 4, 0.0);
    let data = &VectorData::F32 {
        dim: 4,
        data: &rows,
    };
    let cancel = &Cancel::new();
    let compact = build_hnsw(data, None, Metric::Ip, HnswParams::nearest(4, 32), cancel).unwrap();
    let good = with_back_links(&compact.into(), data, cancel);
    let good = good.unwrap().unwrap();
    let layout = HnswIndex::open(good.clone().into()).unwrap().layout();
    assert_eq!(layout, HnswLayout::Derived);
    for (tag, at, value, section) in [
        (tag::BACK_LINKS, 0, 200_u32, "back links"),
        (tag::BACK_LINK_OFFSETS, 1, 50_000, "back link offsets"),
        (tag::META, meta::QUERY_LENGTH, 0, "meta"),
    ] {
        let bad = damage::forge(&good, Kind::Hnsw, tag, |bytes| {
            bytes[at * 4..][..4].copy_from_slice(&value.to_le_bytes());
        });
        assert_eq!(HnswIndex::open(bad).unwrap_err().section, section);
    }
}

/// However its blocks are corrupted, a file is either refused or safe to search.
#[test]
fn no_change_of_the_blocks_makes_a_search_fail() {
    let mut rng = StdRng::seed_from_u64(48);
    let rows = clustered(&mut rng, 200, 4, 0.0);
    let data = VectorData::F32 {
        dim: 4,
        data: &rows,
    };
    let good = build(&data, None, Metric::L2, 4).1;
    let query = QueryVector::F32(rows[..4].to_vec());
    let mut opened = 0;
    for _ in 0..300 {
        let tag = [tag::BLOCKS, tag::BLOCK_OFFSETS, tag::META][rng.random_range(0..3)];
        let bad = damage::forge(&good, Kind::Hnsw, tag, |bytes| {
            for _ in 0..rng.random_range(1..20) {
                let word = rng.random_range(0..bytes.len() / 4) * 4;
                let special = [0, 1, 199, f32::NAN.to_bits(), f32::NEG_INFINITY.to_bits()];
                let value = special[rng.random_range(0..special.len())];
                bytes[word..word + 4].copy_from_slice(&value.to_le_bytes());
            }
        });
        if let Ok(index) = HnswIndex::open(bad)
            && index.fits(&data)
            && data.check_query(&query, index.metric()).is_ok()
        {
            opened += 1;
            let hits = search(
                &index,
                &data,
                &query,
                10,
                AllowedRows::All,
                &DistanceRange::ALL,
            );
            assert_eq!(hits.len(), 10);
        }
    }
    assert!(opened > 50, "{opened} of 300 files could be opened");
}
