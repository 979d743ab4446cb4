//! Compares the IVF index with exact search, and tests its file format.

use std::ops::Bound;

use half::{bf16, f16};
use holdfast_types::{Metric, VectorType};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    IvfIndex, IvfParams, IvfSearch, build_ivf,
    kmeans::Points,
    space::Space,
    write::{Clusters, List, meta, tag, write_index},
};
use crate::{
    AllowedRows, BitSet, BuildError, BuildProgress, Cancel, Cancelled, DistanceRange, Neighbor,
    QueryVector, SearchMethod, VectorData,
    file::{Kind, damage},
    flat_search,
    kernel::lookup::{ROWS, TAIL},
    rows::FloatRows,
};

const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];
const DIM: usize = 72;
const LEN: usize = 4_000;
const REFINED: IvfParams = IvfParams {
    nlist: Some(60),
    refine: true,
};
const PLAIN: IvfParams = IvfParams {
    refine: false,
    ..REFINED
};

/// Vectors with 8 intrinsic dimensions, and some noise.
fn vectors(len: usize, dim: usize, seed: u64) -> Vec<f32> {
    let mut rng = StdRng::seed_from_u64(0);
    let axes: Vec<f32> = (0..8 * dim).map(|_| rng.random_range(-1.0..1.0)).collect();
    let mut rng = StdRng::seed_from_u64(seed);
    let mut values = Vec::with_capacity(len * dim);
    for _ in 0..len {
        let weights: [f32; 8] = std::array::from_fn(|_| rng.random_range(-1.0..1.0));
        values.extend(axes.chunks(8).map(|axes| {
            let along = axes.iter().zip(weights).map(|(a, w)| a * w);
            along.sum::<f32>() + rng.random_range(-0.3..0.3)
        }));
    }
    values
}

fn queries() -> Vec<QueryVector> {
    let values = vectors(30, DIM, 2);
    let queries = values.chunks(DIM).map(|q| QueryVector::F32(q.to_vec()));
    queries.collect()
}

fn floats(data: &[f32]) -> VectorData<'_> {
    VectorData::F32 { dim: DIM, data }
}

fn file(data: &VectorData<'_>, metric: Metric, params: IvfParams) -> Vec<u8> {
    build_ivf(data, metric, params, &BuildProgress::new(), &Cancel::new()).unwrap()
}

/// An index with its vectors.
struct Indexed<'a> {
    data: VectorData<'a>,
    index: IvfIndex,
}

impl<'a> Indexed<'a> {
    fn new(data: VectorData<'a>, metric: Metric, params: IvfParams) -> Self {
        let index = IvfIndex::open(file(&data, metric, params).into()).unwrap();
        Self { data, index }
    }

    /// A search for 10 of all rows.
    fn plain(&self) -> IvfSearch<'static> {
        IvfSearch {
            k: 10,
            nprobe: None,
            recall: None,
            allow: AllowedRows::All,
            passing: self.data.len(),
            rows: None,
            within: &DistanceRange::ALL,
        }
    }

    fn among<'b>(&self, bits: &'b BitSet) -> IvfSearch<'b> {
        IvfSearch {
            allow: AllowedRows::Bits(bits),
            passing: bits.count(),
            ..self.plain()
        }
    }

    fn found(&self, query: &QueryVector, search: &IvfSearch<'_>) -> Vec<Neighbor> {
        let found = self.index.search(&self.data, query, search, &Cancel::new());
        found.unwrap().0
    }

    fn exact(&self, query: &QueryVector, search: &IvfSearch<'_>) -> Vec<Neighbor> {
        let metric = self.index.metric();
        let cancel = Cancel::new();
        let IvfSearch {
            k, allow, within, ..
        } = *search;
        flat_search(&self.data, query, metric, allow, k, within, &cancel).unwrap()
    }

    /// The share of the exact hits that are found, with the same distance. No answer may be short.
    #[track_caller]
    fn recall(&self, queries: &[QueryVector], search: &IvfSearch<'_>) -> f64 {
        let mut same = 0;
        let mut all = 0;
        for query in queries {
            let found = self.found(query, search);
            let exact = self.exact(query, search);
            assert!(found.is_sorted());
            assert_eq!(found.len(), exact.len());
            same += found.iter().filter(|hit| exact.contains(hit)).count();
            all += exact.len();
        }
        same as f64 / all as f64
    }
}

fn bits_where(len: usize, passes: impl Fn(usize) -> bool) -> BitSet {
    let mut bits = BitSet::new(len);
    (0..len).filter(|&i| passes(i)).for_each(|i| bits.set(i));
    bits
}

#[test]
fn the_default_finds_nearly_all_hits_and_all_lists_find_all() {
    let values = vectors(LEN, DIM, 1);
    let queries = queries();
    for metric in METRICS {
        for params in [PLAIN, REFINED] {
            let indexed = Indexed::new(floats(&values), metric, params);
            let recall = |nprobe| {
                let plain = indexed.plain();
                indexed.recall(&queries, &IvfSearch { nprobe, ..plain })
            };
            let one = recall(Some(1));
            let default = recall(None);
            assert!(default >= 0.98, "{metric} {params:?}: {default}");
            assert!((0.4..default).contains(&one), "{metric} {params:?}: {one}");
            assert_eq!(recall(Some(60)), 1.0, "{metric} {params:?}");
        }
    }
}

#[test]
fn a_search_estimates_few_rows_and_compares_fewer_with_refinement() {
    let values = vectors(LEN, DIM, 1);
    let queries = queries();
    let compared = [PLAIN, REFINED].map(|params| {
        let indexed = Indexed::new(floats(&values), Metric::L2, params);
        let search = IvfSearch {
            nprobe: Some(3),
            ..indexed.plain()
        };
        let mut compared = 0;
        for query in &queries {
            let found = indexed.index.estimate(query, &search, &Cancel::new());
            let (found, stats) = found.unwrap();
            assert!(stats.distances < LEN as u64 / 2, "{stats:?}");
            let last = indexed.found(query, &search)[9].distance;
            let rows = found.estimated.iter();
            compared += rows.filter(|x| x.distance - x.margin <= last).count();
        }
        compared / queries.len()
    });
    assert!(compared[0] < 50 && compared[1] < 14, "{compared:?}");
    assert!(compared[1] < compared[0], "{compared:?}");
}

#[test]
fn a_filter_makes_no_answer_short_even_if_its_rows_are_far_away() {
    let values = vectors(LEN, DIM, 1);
    let queries = queries();
    let filters = [
        bits_where(LEN, |row| row % 2 == 0),
        bits_where(LEN, |row| row % 100 == 0),
        bits_where(LEN, |row| values[row * DIM] > 1.2),
        bits_where(LEN, |row| row < 3),
    ];
    for metric in METRICS {
        let indexed = Indexed::new(floats(&values), metric, REFINED);
        for bits in &filters {
            let search = indexed.among(bits);
            let recall = indexed.recall(&queries, &search);
            assert!(recall >= 0.97, "{metric}, {} pass: {recall}", bits.count());
            let k = 300;
            let nprobe = Some(1);
            indexed.recall(
                &queries[..3],
                &IvfSearch {
                    k,
                    nprobe,
                    ..search
                },
            );
        }
    }
}

#[test]
fn pages_that_begin_after_the_last_hit_reach_every_row() {
    let values = vectors(LEN, DIM, 1);
    let queries = queries();
    for (metric, params) in [(Metric::L2, PLAIN), (Metric::Cosine, REFINED)] {
        let indexed = Indexed::new(floats(&values), metric, params);
        let mut within = DistanceRange::ALL;
        let mut rows = 0;
        loop {
            let search = IvfSearch {
                k: 50,
                within: &within,
                ..indexed.plain()
            };
            let page = indexed.found(&queries[0], &search);
            assert_eq!(page.len(), indexed.exact(&queries[0], &search).len());
            let Some(last) = page.last() else { break };
            rows += page.len();
            within.from = Bound::Excluded(last.distance);
        }
        assert_eq!(rows, LEN, "{metric}");
    }
}

#[test]
fn a_range_keeps_both_its_bounds() {
    let values = vectors(LEN, DIM, 1);
    let queries = queries();
    for metric in METRICS {
        let indexed = Indexed::new(floats(&values), metric, PLAIN);
        let k = 40;
        let nprobe = Some(60);
        let wide = IvfSearch {
            k,
            nprobe,
            ..indexed.plain()
        };
        for query in &queries[..5] {
            let exact = indexed.exact(query, &wide);
            let to = Bound::Excluded(exact[25].distance);
            for (from, first) in [
                (Bound::Unbounded, 0),
                (Bound::Included(exact[7].distance), 7),
            ] {
                let within = &DistanceRange { from, to };
                let found = indexed.found(query, &IvfSearch { within, ..wide });
                assert_eq!(found, exact[first..25], "{metric}");
            }
        }
    }
}

#[test]
fn every_dense_type_is_searched_by_its_own_distances() {
    let values = vectors(1_001, DIM, 3);
    let halves: Vec<f16> = values.iter().map(|&x| f16::from_f32(x)).collect();
    let brains: Vec<bf16> = values.iter().map(|&x| bf16::from_f32(x)).collect();
    let bytes: Vec<i8> = values.iter().map(|&x| (x * 30.0) as i8).collect();
    let dim = DIM;
    let cases = [
        (
            VectorData::F16 {
                dim,
                data: &halves[DIM..],
            },
            QueryVector::F16(halves[..DIM].to_vec()),
        ),
        (
            VectorData::Bf16 {
                dim,
                data: &brains[DIM..],
            },
            QueryVector::Bf16(brains[..DIM].to_vec()),
        ),
        (
            VectorData::I8 {
                dim,
                data: &bytes[DIM..],
            },
            QueryVector::I8(bytes[..DIM].to_vec()),
        ),
    ];
    for (data, query) in cases {
        for metric in METRICS {
            let indexed = Indexed::new(data, metric, REFINED);
            let recall = indexed.recall(std::slice::from_ref(&query), &indexed.plain());
            assert!(recall >= 0.9, "{} by {metric}: {recall}", data.data_type());
        }
    }
}

#[test]
fn filters_and_hits_name_segment_rows() {
    let values = vectors(500, DIM, 1);
    let query = &queries()[0];
    let indexed = Indexed::new(floats(&values), Metric::L2, PLAIN);
    let rows: Vec<u32> = (0..500).map(|row| 3 * row + 1).collect();
    let odd = bits_where(500, |row| row % 2 == 1);
    let mut exact = indexed.exact(query, &indexed.among(&odd));
    exact.iter_mut().for_each(|hit| hit.row = 3 * hit.row + 1);
    let even = bits_where(1_500, |row| row % 2 == 0);
    let search = IvfSearch {
        rows: Some(&rows),
        passing: 250,
        nprobe: Some(60),
        ..indexed.among(&even)
    };
    assert_eq!(indexed.found(query, &search), exact);
}

#[test]
fn rows_and_queries_that_have_no_point_are_compared_exactly() {
    let mut values = vectors(600, DIM, 1);
    values[5 * DIM..6 * DIM].fill(1e15);
    values[9 * DIM] = f32::INFINITY;
    let huge = QueryVector::F32(vec![1e15; DIM]);
    let zero = QueryVector::F32(vec![0.0; DIM]);
    for metric in METRICS {
        let indexed = Indexed::new(floats(&values), metric, REFINED);
        let search = IvfSearch {
            nprobe: Some(60),
            ..indexed.plain()
        };
        let queries = [huge.clone(), zero.clone(), queries().remove(0)];
        assert_eq!(indexed.recall(&queries, &search), 1.0, "{metric}");
    }
    let indexed = Indexed::new(floats(&values), Metric::L2, PLAIN);
    assert_eq!(indexed.index.outliers.get(), [5, 9]);
    let found = (indexed.index).search(&indexed.data, &huge, &indexed.plain(), &Cancel::new());
    assert_eq!(found.unwrap().1.method, SearchMethod::ExactScan);
}

#[test]
fn rows_that_are_nearer_to_each_other_than_a_step_of_the_centroids_are_told_apart() {
    let centres = vectors(10, DIM, 4);
    let noise = vectors(1_020, DIM, 5);
    let values = noise.iter().zip(centres.iter().cycle());
    let values: Vec<f32> = values.map(|(x, centre)| centre + 0.001 * x).collect();
    let (rows, queries) = values.split_at(1_000 * DIM);
    let queries = queries.chunks(DIM).map(|q| QueryVector::F32(q.to_vec()));
    let queries: Vec<QueryVector> = queries.collect();
    for params in [PLAIN, REFINED] {
        let indexed = Indexed::new(floats(rows), Metric::L2, params);
        let recall = indexed.recall(&queries, &indexed.plain());
        assert!(recall >= 0.99, "{params:?}: {recall}");
    }
}

#[test]
fn any_small_number_of_rows_gets_an_index() {
    for len in [0, 1, 2, 31, 32, 33, 129] {
        for values in [vectors(len, DIM, 1), vec![0.0; len * DIM]] {
            let indexed = Indexed::new(floats(&values), Metric::L2, IvfParams::default());
            let query = &queries()[0];
            let search = indexed.plain();
            assert_eq!(indexed.found(query, &search), indexed.exact(query, &search));
        }
    }
}

#[test]
fn lists_are_balanced_even_if_half_of_the_rows_are_equal() {
    let mut values = vectors(LEN, DIM, 1);
    for equal in [0, LEN / 2] {
        values[..equal * DIM].fill(0.5);
        let index = Indexed::new(floats(&values), Metric::L2, PLAIN).index;
        let longest = index.lists.get().iter().map(|list| list.rows).max();
        assert!(longest <= Some(2 * 67), "{longest:?}");
        assert!((50..=75).contains(&index.lists()), "{}", index.lists());
    }
}

#[test]
fn the_file_does_not_depend_on_the_threads_and_is_a_seventh_of_a_graph() {
    let values = vectors(2_560, 768, 1);
    let data = VectorData::F32 {
        dim: 768,
        data: &values,
    };
    let [one, three] = [1, 3].map(|threads| {
        let pool = rayon::ThreadPoolBuilder::new().num_threads(threads);
        let build = || file(&data, Metric::Cosine, IvfParams::default());
        pool.build().unwrap().install(build)
    });
    assert!(one == three);
    assert!(one.len() / 2_560 <= 890 / 7, "{}", one.len());
}

#[test]
fn builds_and_searches_can_be_cancelled_and_bits_are_refused() {
    let values = vectors(300, DIM, 1);
    let cancel = Cancel::new();
    let progress = BuildProgress::new();
    let build = |data, metric| build_ivf(&data, metric, PLAIN, &progress, &cancel);
    build(floats(&values), Metric::L2).unwrap();
    assert_eq!(progress.rows(), 300);
    let bits = VectorData::Binary { dim: 8, data: &[1] };
    let refused = build(bits, Metric::Hamming).unwrap_err();
    assert!(matches!(refused, BuildError::Unsupported { .. }));
    let indexed = Indexed::new(floats(&values), Metric::L2, PLAIN);
    cancel.cancel();
    assert_eq!(build(floats(&values), Metric::L2), Err(Cancelled.into()));
    let found = (indexed.index).search(&indexed.data, &queries()[0], &indexed.plain(), &cancel);
    assert_eq!(found, Err(Cancelled));
}

/// A released file. It is never rewritten.
const GOLDEN: &[u8] = include_bytes!("../../testdata/ivf-v1.idx");
const GOLDEN_DIM: usize = 4;

fn golden_values() -> Vec<f32> {
    let mut values: Vec<f32> = (0..28).map(|i| (i * 37 % 23) as f32 / 4.0 - 2.0).collect();
    values[24] = 1e12;
    values
}

#[test]
fn the_writer_still_writes_version_one() {
    let values = golden_values();
    let cancel = Cancel::new();
    let data = VectorData::F32 {
        dim: GOLDEN_DIM,
        data: &values,
    };
    let rows = FloatRows::new(data, Metric::Ip).unwrap();
    // Use fixed lists, so that better clustering does not look like a format change.
    let space = Space::fit(&rows, 64);
    let lists = vec![vec![0, 2, 5], vec![1, 3, 4]];
    let (points, outliers) = Points::of_rows(&rows, &space, &cancel).unwrap();
    let clusters = Clusters {
        space,
        nlist: 2,
        centroids: points.means(&lists),
        lists,
        outliers,
    };
    let progress = BuildProgress::new();
    let written = write_index(&rows, VectorType::Float, clusters, true, &progress, &cancel);
    assert!(
        written.unwrap() == GOLDEN,
        "the bytes have changed, which needs a new format version"
    );
    let index = IvfIndex::open(GOLDEN.into()).unwrap();
    let indexed = Indexed { data, index };
    let query = QueryVector::F32(vec![1.0, -1.0, 0.5, 2.0]);
    let search = IvfSearch {
        k: 3,
        ..indexed.plain()
    };
    assert_eq!(indexed.recall(&[query], &search), 1.0);
}

#[test]
fn damage_to_any_byte_is_refused() {
    damage::is_refused(GOLDEN, IvfIndex::open);
}

#[test]
fn wrong_numbers_are_refused_although_the_sections_verify() {
    let row = 4 * (64 + TAIL - ROWS);
    let cases = [
        (tag::META, 4 * meta::ROWS, 8, "the lists have 7 rows"),
        (tag::META, 4 * meta::BITS, 65, "65 bits"),
        (tag::META, 4 * meta::METRIC, 9, "unknown metric"),
        (tag::META, 4 * meta::REFINED, 0, "8-bit codes"),
        (tag::OUTLIERS, 0, 7, "row 7"),
        (tag::OUTLIERS, 0, 2, "row 2 occurs twice"),
        (tag::LISTS, size_of::<List>(), 0, "start at block 1"),
        (tag::BLOCKS, row, 1, "checksum mismatch"),
        (tag::REFINED, 0, 0, "checksum mismatch"),
    ];
    for (tag, at, value, problem) in cases {
        let forged = damage::forge(GOLDEN, Kind::Ivf, tag, |bytes| bytes[at] = value);
        let error = IvfIndex::open(forged).unwrap_err().to_string();
        assert!(error.contains(problem), "{error}");
    }
}
