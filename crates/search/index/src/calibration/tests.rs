//! Tests of the stored form, and of the rules between and beyond the fitted ones.

use bytes::Bytes;
use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    AllowedRows, Cancel, DistanceRange, Forced, HnswEffort, HnswIndex, HnswParams, IvfIndex,
    QueryVector, VectorData, build_hnsw, calibrate_hnsw,
    file::{Kind, Reader},
    flat_search,
};

const HNSW: &[u8] = include_bytes!("../../testdata/hnsw-v2.idx");
const IVF: &[u8] = include_bytes!("../../testdata/ivf-v1.idx");

/// A calibration whose numbers count up from `first` in their stored order.
fn counting(first: f32) -> Calibration {
    let number = |at: usize| first + at as f32;
    let rule =
        |at: usize| Rule::of_numbers(from_fn(|i| number(Likeness::NUMBERS + 1 + 4 * at + i)));
    Calibration {
        counts_excess: true,
        likeness: Likeness::of_numbers(&from_fn(number)),
        weight: CoverageWeight(number(Likeness::NUMBERS)),
        rules: from_fn(|row| from_fn(|at| rule(5 * row + at))),
    }
}

fn counting_bytes(count: u8) -> Vec<u8> {
    Vec::from_iter((0..count).flat_map(|i| f32::from(i).to_le_bytes()))
}

#[test]
fn a_calibration_is_one_more_section_of_the_same_version() {
    let golden = counting_bytes(131);
    for (file, kind) in [(HNSW, Kind::Hnsw), (IVF, Kind::Ivf)] {
        let added = add_to_file(file, kind, |_| Ok(counting(0.0))).unwrap();
        let [old, new] = [file.to_vec(), added].map(|it| Reader::open(it.into(), kind).unwrap());
        assert_eq!(new.version(), old.version());
        assert!(
            new.sections()
                .eq([(34, &golden[..])].into_iter().chain(old.sections()))
        );
        assert_eq!(Calibration::read(&old).unwrap(), None);
        assert_eq!(Calibration::read(&new).unwrap(), Some(counting(0.0)));
    }
}

/// The section of release 0.7.0 has the median 0 and the deviation 1 here. Its first rule stops at a
/// confidence of 2, plus 3 for each deviation of remoteness up to 2.5.
#[test]
fn the_rules_of_earlier_releases_stop_where_they_did() {
    let file = Reader::open(HNSW.into(), Kind::Hnsw).unwrap();
    let file = file.with_first_section(Kind::Hnsw, 32, counting_bytes(62));
    let file = Reader::open(file.unwrap().into(), Kind::Hnsw).unwrap();
    let calibration = Calibration::read(&file).unwrap().unwrap();
    assert!(!calibration.counts_excess);
    let rule = calibration.rules[0][0];
    for (remoteness, needed) in [(-4.0, 2.0), (1.0, 5.0), (2.5, 9.5), (40.0, 9.5)] {
        let stops_at = |confidence: f32| {
            let traits = Traits([remoteness, 9.0, -9.0, 9.0, -9.0, 9.0]);
            // The confidence of those releases is ln(coverage) + 0.25 ln(width).
            let seen = Evidence::new(16, confidence.exp() / 2.0, traits);
            calibration.next(&rule, seen, 0, 99) == Next::Stop
        };
        assert!(stops_at(needed + 0.01) && !stops_at(needed - 0.01));
    }
}

#[test]
fn impossible_numbers_are_refused() {
    for first in [f32::NAN, 1e9] {
        let forged = |file: &'static [u8], kind| {
            Bytes::from(add_to_file(file, kind, |_| Ok(counting(first))).unwrap())
        };
        let of_graph = HnswIndex::open(forged(HNSW, Kind::Hnsw)).unwrap_err();
        let of_lists = IvfIndex::open(forged(IVF, Kind::Ivf)).unwrap_err();
        assert_eq!([of_graph.section, of_lists.section], ["calibration"; 2]);
    }
}

#[test]
fn higher_targets_and_limits_take_wider_searches() {
    let width = |recall, limit| {
        let rule = Calibration::cautious().rule(recall, limit);
        rule.typical_width()
    };
    let by_recall = [0.1, 0.8, 0.97, 0.99, 0.9999, 1.0].map(|recall| width(recall, 10));
    let by_limit = [1, 30, 100, 1_000].map(|limit| width(0.98, limit));
    assert!(by_recall.is_sorted_by(|a, b| a < b), "{by_recall:?}");
    assert!(by_limit.is_sorted_by(|a, b| a < b), "{by_limit:?}");
}

#[test]
fn an_older_file_serves_and_gets_the_rules_that_a_new_one_has() {
    const DIM: usize = 8;
    let mut rng = StdRng::seed_from_u64(1);
    let values: Vec<f32> = (0..4_100 * DIM).map(|_| rng.random()).collect();
    let (queries, data) = values.split_at(100 * DIM);
    let data = &VectorData::F32 { dim: DIM, data };
    let cancel = &Cancel::new();
    let allow = AllowedRows::All;
    let all = &DistanceRange::ALL;
    let effort = HnswEffort::Recall(RecallTarget::new(0.95, 10));
    let distances_in = |index: &HnswIndex| {
        let index = index.forced(Forced::Walk);
        let mut right = 0;
        let mut distances = 0;
        for query in queries.chunks(DIM).map(|it| QueryVector::F32(it.to_vec())) {
            let exact = flat_search(data, &query, Metric::L2, allow, 10, all, cancel).unwrap();
            let found =
                index.search_reading_ahead(data, &query, 10, effort, allow, (all, None), cancel);
            let (hits, stats) = found.unwrap();
            right += hits.iter().filter(|hit| exact.contains(hit)).count();
            distances += stats.distances;
        }
        assert!(right >= 930, "{right} of 1,000 hits");
        distances
    };
    let params = HnswParams {
        m: 16,
        ef_construction: 100,
    };
    let file = build_hnsw(data, None, Metric::L2, params, cancel).unwrap();
    let old = HnswIndex::open(file.clone().into()).unwrap();
    let new = HnswIndex::open(calibrate_hnsw(file, data, cancel).unwrap().into()).unwrap();
    assert!(distances_in(&old) > distances_in(&new));
    let old = old.calibrated(data, cancel).unwrap();
    assert_eq!(distances_in(&old), distances_in(&new));
}
