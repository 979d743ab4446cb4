//! Tests of the stored form, and of the rules between and beyond the fitted ones.

use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{
    AllowedRows, Cancel, DistanceRange, Forced, HnswEffort, HnswIndex, HnswParams, IvfIndex,
    QueryVector, VectorData, build_hnsw, calibrate_hnsw, flat_search,
};

const HNSW: &[u8] = include_bytes!("../../testdata/hnsw-v2.idx");
const IVF: &[u8] = include_bytes!("../../testdata/ivf-v1.idx");

/// A calibration whose numbers count up from 0 in their stored order.
fn counting() -> Calibration {
    let rule = |at: usize| Rule::of_numbers(from_fn(|i| (2 + 4 * at + i) as f32));
    Calibration {
        remoteness: 0.0,
        deviation: 1.0,
        rules: from_fn(|row| from_fn(|at| rule(5 * row + at))),
    }
}

#[test]
fn a_calibration_is_one_more_section_of_the_same_version() {
    let golden: Vec<u8> = (0..62_u8)
        .flat_map(|i| f32::from(i).to_le_bytes())
        .collect();
    for (file, kind) in [(HNSW, Kind::Hnsw), (IVF, Kind::Ivf)] {
        let added = add_to_file(file.to_vec(), kind, |_| Ok(counting())).unwrap();
        let [old, new] = [file.to_vec(), added].map(|it| Reader::open(it.into(), kind).unwrap());
        assert_eq!(new.version(), old.version());
        assert!(
            new.sections()
                .eq([(32, &golden[..])].into_iter().chain(old.sections()))
        );
        assert_eq!(Calibration::read(&old).unwrap().get(), None);
        assert_eq!(Calibration::read(&new).unwrap().get(), Some(&counting()));
    }
}

#[test]
fn impossible_numbers_are_refused() {
    for deviation in [f32::NAN, 1e9] {
        let forged = |file: &[u8], kind| {
            Bytes::from(
                add_to_file(file.to_vec(), kind, |_| {
                    Ok(Calibration {
                        deviation,
                        ..counting()
                    })
                })
                .unwrap(),
            )
        };
        assert_eq!(
            HnswIndex::open(forged(HNSW, Kind::Hnsw))
                .unwrap_err()
                .section,
            "calibration"
        );
        assert_eq!(
            IvfIndex::open(forged(IVF, Kind::Ivf)).unwrap_err().section,
            "calibration"
        );
    }
}

#[test]
fn higher_targets_and_limits_take_wider_searches() {
    let width = |recall, limit| {
        let rule = Calibration::cautious().rule(RecallTarget::new(recall, limit), limit);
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
    assert!(old.needs_calibration() && !new.needs_calibration());
    assert!(distances_in(&old) > distances_in(&new));
    old.calibrate(data, cancel).unwrap();
    assert_eq!(distances_in(&old), distances_in(&new));
}

#[test]
fn less_effort_narrows_every_rule_but_that_of_an_explicit_scan() {
    let rule = |recall, effort| {
        let target = RecallTarget {
            effort,
            ..RecallTarget::new(recall, 10)
        };
        Calibration::cautious().rule(target, 10)
    };
    let (full, eighth) = (rule(0.99, 1.0), rule(0.99, 0.125));
    assert_eq!(full.typical_width(), 8 * eighth.typical_width());
    assert_eq!(full.first_step(), eighth.first_step() + step_of(8));
    assert!(eighth.confidence < full.confidence - 1.0);
    assert_eq!(rule(0.99, 1e-9).typical_width(), 1);
    assert_eq!(
        rule(RecallTarget::SCAN, 0.125),
        rule(RecallTarget::SCAN, 1.0)
    );
}
