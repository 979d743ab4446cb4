//! Compares scans that use 1-bit codes with the exact search.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    ops::Bound,
    sync::{Arc, Mutex},
};

use holdfast_types::Metric;
use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{
    super::sign_blocks::{PERIOD_SCANS, REPLACING_SCANS_MIN},
    *,
};
use crate::{
    AllowedRows, Cancel, DistanceRange, HnswParams, MemorySource, QueryVector, SearchMethod,
    SparePriority, VectorData, build_hnsw, flat_search, kernel::with_distance, rows::float_query,
};

/// Number of rows, chosen so that the last block is not full.
const COUNT: usize = 3_003;
const QUERIES: usize = 30;

/// Vectors around 40 centres, which `shape` changes by row, dimension and value, and their index.
struct Rows {
    values: Vec<f32>,
    index: HnswIndex,
    cancel: Cancel,
}

impl Rows {
    fn new(dim: usize, metric: Metric, shape: fn(usize, usize, f32) -> f32) -> Self {
        let mut rng = StdRng::seed_from_u64(5);
        let mut random = || rng.random_range(-1.0..1.0_f32);
        let centres: Vec<f32> = (0..40 * dim).map(|_| random()).collect();
        let value = |at| shape(at / dim, at % dim, centres[at % centres.len()] + random());
        let values: Vec<f32> = (0..(COUNT + QUERIES) * dim).map(value).collect();
        let data = &VectorData::F32 {
            dim,
            data: &values[..COUNT * dim],
        };
        let built = build_hnsw(
            data,
            None,
            metric,
            HnswParams::nearest(4, 8),
            &Cancel::new(),
        );
        let index = HnswIndex::open(built.unwrap().into()).unwrap();
        Self {
            values,
            index,
            cancel: Cancel::new(),
        }
    }

    /// The recall of scans, and the share of the allowed rows that 1-bit codes rule out in the last.
    fn scan(&self, allow: AllowedRows<'_>, recall: Option<f32>) -> (f32, f32) {
        let index = &self.index;
        let dim = self.index.dim();
        let metric = self.index.metric();
        let (data, queries) = self.values.split_at(COUNT * dim);
        let data = &VectorData::F32 { dim, data };
        let cancel = &self.cancel;
        let mut found = 0;
        let mut kept = None;
        let within = &DistanceRange::ALL;
        // The first scans of an index have no codes yet.
        for query in queries.chunks(dim) {
            let query = &QueryVector::F32(query.to_vec());
            let search = Search {
                index,
                blind_spots: index.blind_spots(data, &drop),
                tuning: index.tuning(data, &drop),
                data,
                query,
                k: 10,
                ef: 400,
                target: recall.map(|recall| RecallTarget::new(recall, 10)),
                allow,
                within,
                bound: f32::INFINITY,
                only_estimates: false,
                only_beam: false,
                read_ahead: None,
                cancel,
                distances: Cell::new(0),
                detours: RefCell::default(),
            };
            let distance =
                CodeDistances::new(index, &float_query(query, metric), &search.distances);
            kept = possible_hits(&search, &distance.unwrap()).unwrap();
            let mut seen = HashSet::new();
            for candidate in kept.iter().flatten() {
                assert!(search.allows(candidate.node) && seen.insert(candidate.node));
            }
            let (hits, stats) = with_distance(data, query, metric, search).unwrap();
            assert_eq!(stats.method, SearchMethod::CodeScan);
            let exact = flat_search(data, query, metric, allow, 10, within, cancel).unwrap();
            found += exact.iter().filter(|hit| hits.exact.contains(hit)).count();
        }
        let kept = kept.map_or(1.0, |rows| rows.len() as f32 / allow.count(COUNT) as f32);
        (found as f32 / (10 * QUERIES) as f32, 1.0 - kept)
    }

    /// Reads all allowed rows after the first in pages, and compares each page with the exact search.
    /// Returns the mean number of vectors that a page has read.
    fn check_pages(&self, allow: AllowedRows<'_>) -> usize {
        const PAGE: usize = 40;
        let Self { index, cancel, .. } = self;
        index.derive_sign_codes(cancel).unwrap();
        let dim = index.dim();
        let (data, queries) = self.values.split_at(COUNT * dim);
        let data = &VectorData::F32 { dim, data };
        let query = &QueryVector::F32(queries[..dim].to_vec());
        let all = flat_search(
            data,
            query,
            index.metric(),
            allow,
            COUNT,
            &DistanceRange::ALL,
            cancel,
        )
        .unwrap();
        // No walk has a beam this wide.
        let ef = 400;
        let mut vectors_read = 0;
        for last_returned in all.iter().step_by(PAGE) {
            let within = &DistanceRange {
                from: Bound::Excluded(last_returned.distance),
                to: Bound::Unbounded,
            };
            let (hits, stats) = index
                .search_explained(data, query, PAGE, ef, allow, within, cancel)
                .unwrap();
            let rest = all
                .iter()
                .copied()
                .filter(|it| within.contains(it.distance));
            assert_eq!(hits, Vec::from_iter(rest.take(PAGE)));
            assert_eq!(stats.method, SearchMethod::CodeScan);
            // A scan counts one distance for each code, and one for each vector.
            vectors_read += stats.distances as usize - all.len();
        }
        vectors_read / all.len().div_ceil(PAGE)
    }

    /// Checks scans of all rows, of most, and of so few that they are gathered. Returns the least share
    /// that is ruled out.
    #[track_caller]
    fn check(&self) -> f32 {
        let rows = Vec::from_iter(0..COUNT);
        let [most, few] = [5, 2].map(|part| BitSet::from_values(&rows, |row| row % 7 < part));
        let mut least = 1.0_f32;
        for allow in [
            AllowedRows::All,
            AllowedRows::Bits(&most),
            AllowedRows::Bits(&few),
        ] {
            let (recall, ruled_out) = self.scan(allow, None);
            assert_eq!(recall, 1.0);
            least = least.min(ruled_out);
            for target in [0.9, 0.99] {
                let (recall, more) = self.scan(allow, Some(target));
                assert!(recall >= target && more >= ruled_out, "{recall}, {more}");
            }
        }
        least
    }
}

#[test]
fn most_rows_are_ruled_out_and_no_hit() {
    for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
        assert!(
            Rows::new(256, metric, |_, _, x| x).check() > 0.9,
            "{metric}"
        );
        assert!(
            Rows::new(300, metric, |_, _, x| x + 2.0).check() > 0.8,
            "{metric}"
        );
    }
}

#[test]
fn pages_have_every_row_and_read_few_vectors() {
    let half = BitSet::from_values(&Vec::from_iter(0..COUNT), |row| row % 2 == 0);
    for (dim, metric) in [
        (256, Metric::L2),
        (256, Metric::Cosine),
        (256, Metric::Ip),
        (32, Metric::L2),
    ] {
        let rows = Rows::new(dim, metric, |_, _, x| x);
        for allow in [AllowedRows::All, AllowedRows::Bits(&half)] {
            let vectors = rows.check_pages(allow);
            assert!((40..COUNT / 5).contains(&vectors), "{metric}: {vectors}");
        }
    }
}

#[test]
fn pages_lose_no_row_with_clipped_codes_or_an_unusual_length() {
    // These values are clipped, but too little for their rows to be outliers.
    let with_peaks = |row, at, x| if row % 50 == 3 && at == 0 { 2.5 } else { x };
    for metric in [Metric::L2, Metric::Ip] {
        Rows::new(256, metric, with_peaks).check_pages(AllowedRows::All);
        Rows::new(256, metric, |row, _, x| x * (1 + row % 9) as f32).check_pages(AllowedRows::All);
    }
}

#[test]
fn uneven_rows_and_dimensions_lose_no_hit() {
    for metric in [Metric::L2, Metric::Ip] {
        Rows::new(448, metric, |_, at, x| x / (1.0 + at as f32 / 20.0)).check();
        Rows::new(256, metric, |row, _, x| x * (1 + row % 3) as f32).check();
    }
}

#[test]
fn stored_blocks_follow_the_rows_that_scans_ask_for() {
    let rows = Rows::new(256, Metric::L2, |_, _, x| x);
    rows.index.derive_sign_codes(&rows.cancel).unwrap();
    let table = rows.index.signs.get().unwrap().table().unwrap();
    let stored = || table.blocks.stored().map(|it| it.rows.clone());
    let numbers = Vec::from_iter(0..COUNT);
    let sevenths = |parts: std::ops::Range<usize>| {
        BitSet::from_values(&numbers, |row| parts.contains(&(row % 7)))
    };
    let ask = |sets: &[&BitSet], scans: usize| {
        for allowed in sets.iter().cycle().take(scans) {
            let blocks = table.blocks.for_scan(table, allowed, &rows.cancel);
            let has_all = |it: &[u32]| {
                allowed
                    .ones()
                    .all(|row| it.binary_search(&(row as u32)).is_ok())
            };
            assert!(blocks.is_none_or(|it| has_all(&it.rows)));
        }
    };

    // Selective filters that change with each scan gain nothing from a copy.
    let changing = Vec::from_iter((0..7).map(|part| sevenths(part..part + 1)));
    ask(&Vec::from_iter(&changing), PERIOD_SCANS);
    assert_eq!(stored(), None);

    let live = sevenths(0..5);
    ask(&[&live], 4);
    assert_eq!(stored(), Some(live.positions()));

    // A filter does not displace the rows that other scans need.
    let fewer = sevenths(0..3);
    ask(&[&live, &fewer, &fewer], PERIOD_SCANS);
    ask(&[&fewer], REPLACING_SCANS_MIN - 1);
    assert_eq!(stored(), Some(live.positions()));
    ask(&[&fewer], 1);
    assert_eq!(stored(), Some(fewer.positions()));

    // A short scan does not make the copy that long ones need.
    let most = sevenths(0..6);
    ask(&[&most], REPLACING_SCANS_MIN - 1);
    ask(&[&changing[0]], 1);
    assert_eq!(stored(), Some(fewer.positions()));
    ask(&[&most], 1);
    assert_eq!(stored(), Some(most.positions()));
}

#[test]
fn a_scan_finds_the_same_in_any_blocks_also_if_vectors_are_null() {
    let dim = 256;
    let metric = Metric::L2;
    let Rows { values, cancel, .. } = &Rows::new(dim, metric, |_, _, x| x);
    let (data, queries) = values.split_at(COUNT * dim);
    let data = &VectorData::F32 { dim, data };
    let query = &QueryVector::F32(queries[..dim].to_vec());
    // Only the even rows of the segment have a vector.
    let segment_rows = Vec::from_iter((0..COUNT as u32).map(|row| 2 * row));
    let built = build_hnsw(
        data,
        Some(&segment_rows),
        metric,
        HnswParams::nearest(4, 8),
        cancel,
    );
    let index = HnswIndex::open(built.unwrap().into()).unwrap();
    index.derive_sign_codes(cancel).unwrap();
    let blocks = &index.signs.get().unwrap().table().unwrap().blocks;
    let within = &DistanceRange::ALL;
    let search = |allow| {
        index
            .search(data, query, 10, 400, allow, within, cancel)
            .unwrap()
    };

    let passes = |row: u32| row % 7 < 3;
    let allowed = BitSet::from_values(&Vec::from_iter(0..2 * COUNT as u32), passes);
    let allowed_vectors = BitSet::from_values(&segment_rows, passes);
    let allow = AllowedRows::Bits(&allowed_vectors);
    let mut exact = flat_search(data, query, metric, allow, 10, within, cancel).unwrap();
    for hit in &mut exact {
        hit.row *= 2;
    }

    let mut stored_rows = Vec::new();
    for unfiltered_scans in [0, 4].into_iter().chain([0; 2 * PERIOD_SCANS]) {
        for _ in 0..unfiltered_scans {
            search(AllowedRows::All);
        }
        stored_rows.push(blocks.stored().map_or(0, |it| it.rows.len()));
        assert_eq!(search(AllowedRows::Bits(&allowed)), exact);
    }
    stored_rows.dedup();
    assert_eq!(stored_rows, [0, COUNT, allowed_vectors.count()]);
}

/// A test budget of spare bytes, which are never given back.
#[derive(Debug, Default)]
struct Spare(Mutex<u64>);

impl MemorySource for Spare {
    fn reserve(&self, _: u64, _: &Cancel) -> Result<Box<dyn Send>, String> {
        Err("a scan must not wait for memory".to_owned())
    }

    fn reserve_spare(&self, bytes: u64, _: SparePriority) -> Option<Box<dyn Send + Sync>> {
        let mut left = self.0.lock().unwrap();
        *left = left.checked_sub(bytes)?;
        Some(Box::new(()))
    }
}

#[test]
fn scans_do_without_codes_until_there_is_memory_for_them() {
    let mut rows = Rows::new(256, Metric::L2, |_, _, x| x);
    let spare = Arc::<Spare>::default();
    rows.cancel = Cancel::new().with_memory(spare.clone());
    assert_eq!(rows.scan(AllowedRows::All, None), (1.0, 0.0));
    assert_eq!(rows.index.scan_cost(COUNT, 10), COUNT);

    // Enough for the codes, but not for their copy in blocks.
    *spare.0.lock().unwrap() = (256 / 8 + 16) * COUNT as u64;
    assert!(rows.check() > 0.9);
    assert!(rows.index.scan_cost(COUNT, 10) < COUNT / 2);
    assert_eq!(rows.index.search_cost(COUNT, COUNT, 10), COUNT);
    assert_eq!(*spare.0.lock().unwrap(), 0);
}

#[test]
fn codes_are_derived_before_any_scan_if_there_is_memory() {
    let index = Rows::new(256, Metric::L2, |_, _, x| x).index;
    assert!(index.needs_sign_codes());
    let is_cheap = || index.search_cost(COUNT, COUNT / 4, 10) < COUNT / 4;
    let no_memory = Cancel::new().with_memory(Arc::<Spare>::default());
    index.derive_sign_codes(&no_memory).unwrap();
    assert!(!index.needs_sign_codes() && !is_cheap());
    index.derive_sign_codes(&Cancel::new()).unwrap();
    assert!(!index.needs_sign_codes() && is_cheap());
}

#[test]
fn a_scan_counts_as_cheap_only_once_its_codes_are_derived() {
    let rows = Rows::new(256, Metric::L2, |_, _, x| x);
    assert_eq!(rows.index.search_cost(COUNT / 2, COUNT, 10), COUNT);
    assert_eq!(rows.index.search_cost(50, COUNT, 10), 50);
    rows.scan(AllowedRows::All, None);
    assert!(rows.index.search_cost(COUNT / 2, COUNT, 10) < COUNT / 2);
}
