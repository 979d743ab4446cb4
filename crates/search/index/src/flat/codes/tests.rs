//! Compares searches that use codes with the plain exact search.

use std::ops::Bound;

use half::{bf16, f16};
use proptest::{prelude::any, prop_assert, prop_assert_eq, proptest, sample::select};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::allow::BitSet;

const METRICS: &[Metric] = &[Metric::L2, Metric::Ip, Metric::Cosine];
const SIZES: &[f32] = &[1e-42, 1e-22, 1e-12, 1e-3, 1.0, 1.0, 1.0, 1e7];
const ALL: &DistanceRange = &DistanceRange::ALL;

fn uniform(rng: &mut StdRng, count: usize) -> Vec<f32> {
    (0..count).map(|_| rng.random_range(-1.0..1.0)).collect()
}

/// Rows around `offset`, with copies, zero vectors and single large elements among them.
fn awkward(rng: &mut StdRng, rows: usize, dim: usize, size: f32, offset: f32) -> Vec<f32> {
    let mut values = uniform(rng, rows * dim);
    values.iter_mut().for_each(|x| *x = (*x + offset) * size);
    for row in 0..rows {
        match rng.random_range(0..40) {
            0 if offset == 0.0 => values[row * dim..][..dim].fill(0.0),
            1 => values[row * dim] += 300.0 * size,
            2..8 => values.copy_within(..dim, row * dim),
            _ => {}
        }
    }
    values
}

/// Both intervals of a row.
fn coarse_and_fine(intervals: &Intervals<'_>, row: u32) -> [(f32, f32); 2] {
    let [high, low] = [&intervals.codes.high, &intervals.codes.low].map(|table| {
        let mut dot = [0];
        nibbles::dots(table, &[row], &intervals.query, &mut dot);
        dot[0]
    });
    [intervals.coarse(row, high), intervals.fine(row, high, low)]
}

proptest! {
    #[test]
    fn hits_are_those_of_the_exact_search(
        seed in any::<u64>(),
        metric in select(METRICS),
        (rows, dim, k) in (1..200_usize, DIM_MIN..140, 0..12_usize),
        (size, query_size) in (select(SIZES), select(SIZES)),
        offset in select(&[0.0_f32, 0.0, 3.0, 1e5][..]),
    ) {
        let (mut rng, cancel) = (StdRng::seed_from_u64(seed), Cancel::new());
        let values = awkward(&mut rng, rows, dim, size, offset);
        let query = match rng.random_range(0..4) {
            0 => values[..dim].to_vec(),
            1 => awkward(&mut rng, 1, dim, query_size, 0.0),
            _ => awkward(&mut rng, 1, dim, size, offset),
        };
        let to_f16 = |x: &[f32]| Vec::from_iter(x.iter().map(|x| f16::from_f32(x % 6e4)));
        let to_bf16 = |x: &[f32]| Vec::from_iter(x.iter().map(|&x| bf16::from_f32(x)));
        let bits = BitSet::from_words((0..4).map(|_| rng.random()).collect(), 256);
        for (data, query) in [
            (VectorData::F16 { dim, data: &to_f16(&values) }, QueryVector::F16(to_f16(&query))),
            (VectorData::Bf16 { dim, data: &to_bf16(&values) }, QueryVector::Bf16(to_bf16(&query))),
            (VectorData::F32 { dim, data: &values }, QueryVector::F32(query)),
        ] {
            let codes = FlatCodes::build(&data, metric).unwrap();
            let all = flat_search(&data, &query, metric, AllowedRows::All, rows, ALL, &cancel)?;
            if let Some(intervals) = Intervals::new(&codes, &query) {
                for hit in &all {
                    for (start, end) in coarse_and_fine(&intervals, hit.row) {
                        prop_assert!((start..=end).contains(&hit.distance), "{start} {hit:?} {end}");
                    }
                }
            }
            let mut bound = || {
                let at = all[rng.random_range(0..rows)].distance;
                [Bound::Unbounded, Bound::Included(at), Bound::Excluded(at)][rng.random_range(0..3)]
            };
            for within in [ALL, &DistanceRange { from: bound(), to: bound() }] {
                for allow in [AllowedRows::All, AllowedRows::Bits(&bits)] {
                    prop_assert_eq!(
                        codes.search(&data, &query, metric, allow, k, within, &cancel),
                        flat_search(&data, &query, metric, allow, k, within, &cancel)
                    );
                }
            }
        }
    }
}

#[test]
fn few_rows_are_compared_exactly() {
    let mut rng = StdRng::seed_from_u64(1);
    let dim = 100;
    let data = &uniform(&mut rng, 2000 * dim);
    let query = QueryVector::F32(uniform(&mut rng, dim));
    for &metric in METRICS {
        let codes = FlatCodes::build(&VectorData::F32 { dim, data }, metric).unwrap();
        let intervals = Intervals::new(&codes, &query).unwrap();
        let candidates =
            intervals.candidates(&AllowedRows::All.to_vec(2000), 10, ALL, &Cancel::new());
        let candidates = candidates.unwrap();
        assert!(candidates.len() < 40, "{metric}");
        let coarse_start = |row| coarse_and_fine(&intervals, row)[0].0;
        let kept = (0..2000).filter(|&row| coarse_start(row) <= candidates[9].distance);
        assert!(kept.count() < 200, "{metric}");
        let held = codes.high.len()
            + codes.low.len()
            + size_of_val(&*codes.rows)
            + size_of_val(&*codes.mean);
        assert_eq!(codes.bytes(), held);
    }
}

#[test]
fn odd_queries_other_metrics_and_cancelled_searches_end_like_exact_ones() {
    let dim = 64;
    let data = &uniform(&mut StdRng::seed_from_u64(2), 100 * dim);
    let data = VectorData::F32 { dim, data };
    let cancelled = Cancel::new();
    cancelled.cancel();
    for &built_for in METRICS {
        let codes = FlatCodes::build(&data, built_for).unwrap();
        for value in [0.0, 1.0, 1e19, f32::MAX, f32::INFINITY, f32::NAN] {
            let query = QueryVector::F32(vec![value; dim]);
            for &metric in METRICS {
                for cancel in [&Cancel::new(), &cancelled] {
                    assert_eq!(
                        codes.search(&data, &query, metric, AllowedRows::All, 3, ALL, cancel),
                        flat_search(&data, &query, metric, AllowedRows::All, 3, ALL, cancel)
                    );
                }
            }
        }
    }
}

#[test]
fn there_are_no_codes_where_they_do_not_help() {
    let none = |data: VectorData<'_>, metric| FlatCodes::build(&data, metric).is_none();
    let floats = |dim, data: &[f32], metric| none(VectorData::F32 { dim, data }, metric);
    let dim = 64;
    assert!(none(
        VectorData::I8 {
            dim,
            data: &[1; 64]
        },
        Metric::L2
    ));
    assert!(none(
        VectorData::Binary { dim, data: &[1; 8] },
        Metric::Hamming
    ));
    assert!(floats(8, &[1.0; 64], Metric::L2));
    assert!(floats(dim, &[], Metric::L2));
    assert!(floats(dim, &[1e19; 64], Metric::Ip));
    for &metric in METRICS {
        assert!(floats(dim, &[f32::NAN; 64], metric));
        assert!(floats(dim, &[f32::INFINITY; 64], metric));
    }
}
