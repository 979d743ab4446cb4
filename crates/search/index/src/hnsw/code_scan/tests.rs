//! Compares scans of a graph's codes with the exact search.

use std::{
    cell::{Cell, RefCell},
    collections::HashSet,
    ops::Bound,
};

use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    BitSet, Cancel, DistanceRange, Forced, HnswEffort, HnswIndex, HnswParams, HnswPlan,
    QueryVector, RecallTarget, SignCodes, VectorData, build_hnsw, flat_search,
    kernel::with_distance, rows::float_query, sign_scan::tests::no_memory,
};

/// Number of rows, chosen so that the last block is not full.
const COUNT: usize = 3_003;
const QUERIES: usize = 30;

/// Vectors around 40 centres, which `shape` changes by row, dimension and value, and their index.
struct Rows {
    vectors: Vec<f32>,
    queries: Vec<f32>,
    index: HnswIndex,
    cancel: Cancel,
}

fn scan_for(dim: usize) -> SearchMethod {
    if dim < 64 {
        SearchMethod::CodeScan
    } else {
        SearchMethod::SignScan
    }
}

impl Rows {
    fn new(dim: usize, metric: Metric, shape: fn(usize, usize, f32) -> f32) -> Self {
        Self::around(1.0, dim, metric, shape)
    }

    /// The elements of the centres are at most `spread` from zero.
    fn around(
        spread: f32,
        dim: usize,
        metric: Metric,
        shape: fn(usize, usize, f32) -> f32,
    ) -> Self {
        let mut rng = StdRng::seed_from_u64(5);
        let mut random = || rng.random_range(-1.0..1.0_f32);
        let centres: Vec<f32> = (0..40 * dim).map(|_| spread * random()).collect();
        let value = |at| shape(at / dim, at % dim, centres[at % centres.len()] + random());
        let mut vectors: Vec<f32> = (0..(COUNT + QUERIES) * dim).map(value).collect();
        let queries = vectors.split_off(COUNT * dim);
        let data = VectorData::F32 {
            dim,
            data: &vectors,
        };
        let built = build_hnsw(
            &data,
            None,
            metric,
            HnswParams::nearest(4, 8),
            &Cancel::new(),
        );
        let index = HnswIndex::open(built.unwrap().into()).unwrap();
        let index = index.forced(Forced::Method(scan_for(dim)));
        Self {
            vectors,
            queries,
            index,
            cancel: Cancel::new(),
        }
    }

    fn data(&self) -> VectorData<'_> {
        VectorData::F32 {
            dim: self.index.dim(),
            data: &self.vectors,
        }
    }

    fn queries(&self) -> impl Iterator<Item = QueryVector> {
        let queries = self.queries.chunks(self.index.dim());
        queries.map(|query| QueryVector::F32(query.to_vec()))
    }

    fn derive_sign_codes(&self) {
        let (signs, metric) = (&self.index.signs, self.index.metric());
        signs.encoder(metric, || SignEncoder::of_column(&self.data(), metric));
        signs.derive(&self.data(), metric, &self.cancel).unwrap();
    }

    fn exact(&self, query: &QueryVector, allow: AllowedRows<'_>) -> Vec<Neighbor> {
        let (metric, within) = (self.index.metric(), &DistanceRange::ALL);
        flat_search(&self.data(), query, metric, allow, 10, within, &self.cancel).unwrap()
    }

    /// A search for ten hits, whose beam is so wide that it scans.
    fn search<'a>(
        data: &'a VectorData<'a>,
        index: &'a HnswIndex,
        query: &'a QueryVector,
        allow: AllowedRows<'a>,
        recall: Option<f32>,
        cancel: &'a Cancel,
    ) -> Search<'a> {
        let to_recall = |recall| HnswEffort::Recall(RecallTarget::new(recall, 10));
        let effort = recall.map_or(HnswEffort::Beam(400), to_recall);
        let passing = matches!(allow, AllowedRows::Bits(_)).then(|| allow.count(index.len()));
        Search {
            index,
            blind_spots: index.blind_spots(data, &drop),
            tuning: index.tuning(data, &drop),
            data,
            query,
            plan: HnswPlan::new(index, 10, effort, 400, passing),
            allow,
            within: &DistanceRange::ALL,
            only_estimates: false,
            only_beam: false,
            read_ahead: None,
            cancel,
            distances: Cell::new(0),
            detours: RefCell::default(),
        }
    }

    /// The recall of scans, and the share of the allowed rows that 1-bit codes rule out in the last.
    fn scan(&self, allow: AllowedRows<'_>, recall: Option<f32>) -> (f32, f32) {
        let (data, index) = (&self.data(), &self.index);
        let metric = index.metric();
        let mut found = 0;
        let mut kept = Vec::new();
        // The first scans of an index have no codes yet.
        for query in self.queries() {
            let search = Self::search(data, index, &query, allow, recall, &self.cancel);
            let distance =
                CodeDistances::new(index, &float_query(&query, metric), &search.distances);
            kept = search.possible_hits(&distance.unwrap()).unwrap();
            let mut seen = HashSet::new();
            for candidate in &kept {
                assert!(search.allows(candidate.node) && seen.insert(candidate.node));
            }
            let (hits, stats) = with_distance(data, &query, metric, search).unwrap();
            assert_eq!(stats.method, scan_for(index.dim()));
            let exact = self.exact(&query, allow);
            found += exact.iter().filter(|hit| hits.exact.contains(hit)).count();
        }
        let kept = kept.len() as f32 / allow.count(COUNT) as f32;
        (found as f32 / (10 * QUERIES) as f32, 1.0 - kept)
    }

    /// Reads all allowed rows after the first in pages, and compares each page with the exact search.
    /// Returns the mean number of vectors that a page has read.
    fn check_pages(&self, allow: AllowedRows<'_>) -> usize {
        const PAGE: usize = 40;
        let (data, index, cancel) = (&self.data(), &self.index, &self.cancel);
        self.derive_sign_codes();
        let query = &self.queries().next().unwrap();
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
            assert_eq!(stats.method, scan_for(index.dim()));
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
fn a_scan_finds_the_same_in_any_blocks_also_if_vectors_are_null() {
    let metric = Metric::L2;
    let rows = Rows::new(256, metric, |_, _, x| x);
    let (data, cancel) = (&rows.data(), &rows.cancel);
    let query = &rows.queries().next().unwrap();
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
    rows.derive_sign_codes();
    let index = index.with_sign_codes(rows.index.signs.clone());
    let index = index.forced(Forced::Method(SearchMethod::SignScan));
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

    // The rows are gathered, then read from the blocks of all rows, then from their own.
    for unfiltered_scans in [0, 4].into_iter().chain([0; 128]) {
        for _ in 0..unfiltered_scans {
            search(AllowedRows::All);
        }
        assert_eq!(search(AllowedRows::Bits(&allowed)), exact);
    }
}

#[test]
fn scans_lose_the_same_hits_with_and_without_derived_codes() {
    let dim = 256;
    for metric in [Metric::L2, Metric::Cosine] {
        // Codes rank rows without clusters badly, so scans lose some hits.
        let rows = Rows::around(0.0, dim, metric, |_, _, x| x);
        rows.derive_sign_codes();
        let uncoded = rows.index.clone().with_sign_codes(SignCodes::default());
        let data = &rows.data();
        let mut lossy = 0;
        for query in rows.queries() {
            let hits = |index, cancel| {
                let search = Rows::search(data, index, &query, AllowedRows::All, Some(0.9), cancel);
                let (found, _) = with_distance(data, &query, metric, search).unwrap();
                found.exact
            };
            let no_memory = no_memory();
            let found = hits(&rows.index, &rows.cancel);
            assert_eq!(hits(&uncoded, &no_memory), found, "{metric}");
            lossy += usize::from(found != rows.exact(&query, AllowedRows::All));
        }
        assert!(lossy > 0 && !uncoded.signs.are_derived(metric), "{metric}");
    }
}
