//! Tests of the sparse index.

use std::ops::Bound;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{lists::tag, *};
use crate::{BitSet, SparseRows, file::damage, golden::SPARSE_V1};

struct Column {
    offsets: Vec<i32>,
    bytes: Vec<u8>,
}

impl Column {
    fn new(rows: &[Vec<(u32, f32)>]) -> Self {
        let mut column = Self {
            offsets: vec![0],
            bytes: Vec::new(),
        };
        for row in rows {
            for (index, value) in row {
                column.bytes.extend(index.to_le_bytes());
                column.bytes.extend(value.to_le_bytes());
            }
            column.offsets.push(column.bytes.len() as i32);
        }
        column
    }

    fn rows(&self) -> SparseRows<'_> {
        SparseRows::new(&self.offsets, &self.bytes).unwrap()
    }
}

/// How many of a thousand rows have each dimension: dense lists, packed ones and short ones.
const PER_MILLE: [(u32, u32); 9] = [
    (1, 600),
    (4, 300),
    (5, 130),
    (9, 110),
    (70, 40),
    (900, 15),
    (901, 12),
    (5_000, 5),
    (4_000_000_000, 1),
];

fn random_rows(rng: &mut StdRng, count: usize, value: impl Fn(&mut StdRng) -> f32) -> Column {
    let rows: Vec<Vec<(u32, f32)>> = (0..count)
        .map(|_| {
            let dims = PER_MILLE.iter().map(|&(dim, share)| (dim, share));
            dims.filter(|&(_, share)| rng.random_range(0..1000) < share)
                .collect::<Vec<_>>()
                .into_iter()
                .map(|(dim, _)| (dim, value(rng)))
                .collect()
        })
        .collect();
    Column::new(&rows)
}

fn random_query(
    rng: &mut StdRng,
    terms: usize,
    weight: impl Fn(&mut StdRng) -> f32,
) -> Vec<(u32, f32)> {
    let mut dims: Vec<u32> = (0..terms)
        .map(|_| PER_MILLE[rng.random_range(0..PER_MILLE.len())].0)
        .chain([77])
        .collect();
    dims.sort_unstable();
    dims.dedup();
    dims.into_iter().map(|dim| (dim, weight(rng))).collect()
}

fn open(column: &Column, values: SparseValues, numbers: Option<&[u32]>) -> SparseIndex {
    let bytes = build_sparse(&column.rows(), values, numbers, &Cancel::new()).unwrap();
    SparseIndex::open(bytes.into()).unwrap()
}

/// Compares searches of the lists with scans, for all kinds of requests.
fn check_against_scan(
    column: &Column,
    index: &SparseIndex,
    queries: &[(Vec<(u32, f32)>, SparseScoring)],
) {
    let rows = column.rows();
    let cancel = Cancel::new();
    let mut some = BitSet::new(rows.len());
    (0..rows.len())
        .filter(|r| r % 7 != 1 && r % 1000 > 150)
        .for_each(|r| some.set(r));
    for (query, scoring) in queries {
        for allow in [AllowedRows::All, AllowedRows::Bits(&some)] {
            let scan = |k, within: &DistanceRange| {
                flat_sparse_search(&rows, query, *scoring, allow, k, within, &cancel).unwrap()
            };
            let best = scan(40, &DistanceRange::ALL);
            let edge = best.get(9).map_or(-0.5, |hit| hit.distance);
            for within in [
                DistanceRange::ALL,
                DistanceRange {
                    from: Bound::Excluded(edge),
                    to: Bound::Unbounded,
                },
                DistanceRange {
                    from: Bound::Unbounded,
                    to: Bound::Included(edge),
                },
                DistanceRange {
                    from: Bound::Included(edge),
                    to: Bound::Excluded(edge / 2.0),
                },
            ] {
                for k in [0, 1, 10, 3000] {
                    let data = VectorData::Sparse(rows);
                    let got = index
                        .search(&data, query, *scoring, k, 0.0, allow, &within, &cancel)
                        .unwrap();
                    assert_eq!(
                        got,
                        scan(k, &within),
                        "{query:?} {scoring:?} {within:?} {k}"
                    );
                    let same_bits = |(a, b): (&Neighbor, &Neighbor)| {
                        a.distance.to_bits() == b.distance.to_bits()
                    };
                    assert!(got.iter().zip(&scan(k, &within)).all(same_bits));
                }
            }
        }
    }
}

#[test]
fn inner_products_are_exactly_those_of_a_scan() {
    let mut rng = StdRng::seed_from_u64(11);
    for negative in [false, true] {
        let from = if negative { -0.5 } else { 0.01 };
        let column = random_rows(&mut rng, 9_000, |rng| rng.random_range(from..1.0));
        let index = open(&column, SparseValues::Products, None);
        let queries: Vec<_> = (0..25)
            .map(|round| {
                let query = random_query(&mut rng, round % 7, |rng| rng.random_range(from..2.0));
                (query, SparseScoring::InnerProduct)
            })
            .collect();
        check_against_scan(&column, &index, &queries);
    }
}

#[test]
fn bm25_scores_are_exactly_those_of_a_scan_whatever_the_parameters_are() {
    let mut rng = StdRng::seed_from_u64(12);
    for most in [1.0_f32, 6.0, 400.0] {
        let column = random_rows(&mut rng, 9_000, |rng| {
            // Small frequencies are common, and give equal scores.
            (rng.random_range(0.0..1.0_f32).powi(4) * most).floor() + 1.0
        });
        let index = open(&column, SparseValues::Frequencies, None);
        let queries: Vec<_> = (0..25)
            .map(|round| {
                let query = random_query(&mut rng, round % 7, |rng| {
                    [0.5, 2.0, rng.random_range(0.1..9.0)][rng.random_range(0..3)]
                });
                let (k1, b, average_length) = [
                    (1.2, 0.75, 3.0),
                    (0.0, 0.5, 1.0),
                    (2.0, 1.0, 90.0),
                    (1.5, 0.0, 0.0),
                ][round % 4];
                let scoring = SparseScoring::Bm25 {
                    k1,
                    b,
                    average_length,
                };
                (query, scoring)
            })
            .collect();
        check_against_scan(&column, &index, &queries);
    }
}

#[test]
fn values_of_any_size_are_compared_as_in_a_scan() {
    let mut rng = StdRng::seed_from_u64(14);
    let sizes = [f32::MAX, -f32::MAX, 1e-30, 1.0, 3e38, -2e20];
    let column = random_rows(&mut rng, 3_000, |rng| sizes[rng.random_range(0..6)]);
    let index = open(&column, SparseValues::Products, None);
    let queries: Vec<_> = (0..12)
        .map(|round| {
            let query = random_query(&mut rng, 1 + round % 5, |rng| {
                [1.0, -1.0, 1e-10, 7.0][rng.random_range(0..4)]
            });
            (query, SparseScoring::InnerProduct)
        })
        .collect();
    check_against_scan(&column, &index, &queries);
}

#[test]
fn statistics_are_those_of_a_scan_for_few_and_many_dead_rows() {
    let mut rng = StdRng::seed_from_u64(15);
    let column = random_rows(&mut rng, 5_000, |rng| rng.random_range(1..9) as f32);
    let index = open(&column, SparseValues::Frequencies, None);
    let terms = PER_MILLE.map(|(dim, _)| dim);
    for dead in [0, 3, 700, 4_999, 5_000] {
        let mut live = BitSet::full(5_000);
        (0..dead).for_each(|row| live.clear(row * 7 % 5_000));
        let allow = AllowedRows::Bits(&live);
        let expected = flat_term_statistics(&column.rows(), &terms, allow, &Cancel::new()).unwrap();
        assert_eq!(
            index
                .term_statistics(&terms, allow, &Cancel::new())
                .unwrap(),
            expected
        );
    }
}

#[test]
fn values_that_are_no_frequencies_are_refused() {
    for value in [0.0, -1.0, 1.5, f32::NAN, f32::INFINITY, 1e9] {
        let column = Column::new(&[vec![(1, 1.0)], vec![(3, value)]]);
        let built = build_sparse(
            &column.rows(),
            SparseValues::Frequencies,
            None,
            &Cancel::new(),
        );
        let problem = built.unwrap_err().to_string();
        assert!(
            problem.contains("row 1") && problem.contains("no term frequency"),
            "{problem}"
        );
    }
    let column = Column::new(&[vec![(3, 1.0), (3, 2.0)]]);
    let built = build_sparse(&column.rows(), SparseValues::Products, None, &Cancel::new());
    assert!(built.unwrap_err().to_string().contains("do not ascend"));
}

#[test]
fn a_cancelled_build_and_search_stop() {
    let column = Column::new(&[vec![(1, 1.0)]]);
    let index = open(&column, SparseValues::Products, None);
    let cancel = Cancel::new();
    cancel.cancel();
    assert!(build_sparse(&column.rows(), SparseValues::Products, None, &cancel).is_err());
    let data = VectorData::Sparse(column.rows());
    let scoring = SparseScoring::InnerProduct;
    let all = (AllowedRows::All, &DistanceRange::ALL);
    let found = index.search(&data, &[(1, 1.0)], scoring, 1, 0.0, all.0, all.1, &cancel);
    assert_eq!(found, Err(Cancelled));
}

#[test]
fn dropped_entries_reduce_recall_but_distances_stay_exact() {
    let mut rng = StdRng::seed_from_u64(12);
    let column = random_rows(&mut rng, 4_000, |rng| rng.random_range(0.1..1.0));
    let index = open(&column, SparseValues::Products, None);
    let data = VectorData::Sparse(column.rows());
    let scoring = SparseScoring::InnerProduct;
    let all = AllowedRows::All;
    let within = &DistanceRange::ALL;
    let cancel = &Cancel::new();
    let mut kept = 0;
    for _ in 0..50 {
        let query = random_query(&mut rng, 30, |rng| rng.random_range(0.01..1.0_f32).powi(2));
        let scan = flat_sparse_search(&column.rows(), &query, scoring, all, 4_000, within, cancel);
        let scan = scan.unwrap();
        let got = index
            .search(&data, &query, scoring, 10, 0.2, all, within, cancel)
            .unwrap();
        assert!(
            got.iter().all(|hit| scan.contains(hit)),
            "distances are exact"
        );
        kept += got.iter().filter(|hit| scan[..10].contains(hit)).count();
    }
    assert!(kept >= 480, "{kept} of 500");
}

#[test]
fn hits_have_segment_rows_and_an_empty_index_finds_nothing() {
    let column = Column::new(&[vec![(1, 1.0)], vec![(1, 2.0)]]);
    let data = VectorData::Sparse(column.rows());
    let index = open(&column, SparseValues::Products, Some(&[4, 9]));
    let mut allow = BitSet::new(10);
    allow.set(9);
    let search = |allow| {
        index
            .search(
                &data,
                &[(1, 1.0)],
                SparseScoring::InnerProduct,
                5,
                0.5,
                allow,
                &DistanceRange::ALL,
                &Cancel::new(),
            )
            .unwrap()
    };
    assert_eq!(
        search(AllowedRows::All),
        [
            Neighbor {
                row: 9,
                distance: -2.0
            },
            Neighbor {
                row: 4,
                distance: -1.0
            }
        ]
    );
    assert_eq!(
        search(AllowedRows::Bits(&allow)),
        [Neighbor {
            row: 9,
            distance: -2.0
        }]
    );
    let built = build_sparse(
        &column.rows(),
        SparseValues::Products,
        Some(&[4]),
        &Cancel::new(),
    );
    assert!(built.is_err());

    let empty = Column::new(&[]);
    let index = open(&empty, SparseValues::Frequencies, None);
    let none = index.search(
        &VectorData::Sparse(empty.rows()),
        &[(1, 1.0)],
        SparseScoring::Bm25 {
            k1: 1.2,
            b: 0.75,
            average_length: 0.0,
        },
        5,
        0.0,
        AllowedRows::All,
        &DistanceRange::ALL,
        &Cancel::new(),
    );
    assert!(none.unwrap().is_empty() && index.is_empty());
}

#[test]
fn damage_is_refused() {
    damage::is_refused(SPARSE_V1, SparseIndex::open);
    // A dense list, and a short one.
    let rows: Vec<_> = (0..140)
        .map(|row| vec![(3, 1.0 + (row % 3) as f32)])
        .chain([vec![(8, 2.0)]])
        .collect();
    let column = Column::new(&rows);
    let build = |values| build_sparse(&column.rows(), values, None, &Cancel::new()).unwrap();
    damage::is_refused(&build(SparseValues::Frequencies), SparseIndex::open);
}

#[test]
fn numbers_that_would_mislead_a_search_are_refused() {
    // Lists with one packed block and a tail, a dense one, and a short one.
    let rows: Vec<_> = (0..1200)
        .map(|row| {
            let dims = [(3, 8), (8, 2), (20, 900)];
            let dims = dims.into_iter().filter(|(_, every)| row % every == 0);
            dims.map(|(dim, _)| (dim, 1.0 + (row % 3) as f32)).collect()
        })
        .collect();
    let column = Column::new(&rows[1..]);
    let numbers: Vec<u32> = (1..1200).collect();
    let good = build_sparse(
        &column.rows(),
        SparseValues::Frequencies,
        Some(&numbers),
        &Cancel::new(),
    )
    .unwrap();
    let set = |tag, at: usize, value: u8| {
        let bad = damage::forge(&good, Kind::Sparse, tag, |b| b[at] = value);
        SparseIndex::open(bad).unwrap_err().to_string()
    };
    assert!(set(tag::META, 0, 3).contains("section rows"));
    assert!(set(tag::META, 4, 2).contains("flag"));
    assert!(set(tag::META, 8, 2).contains("unknown kind"));
    assert!(set(tag::META, 12, 3).contains("lengths of 3 bytes"));
    assert!(set(tag::META, 16, 1).contains("add up"));
    assert!(set(tag::DIMS, 4, 1).contains("ascend"));
    assert!(set(tag::HEAD_OFFSETS, 4, 255).contains("descend"));
    for (tag, at) in [
        (tag::HEADS, 0),
        (tag::BLOCK_LASTS, 0),
        (tag::BLOCK_STARTS, 0),
        (tag::BLOCK_WIDTHS, 0),
        (tag::PACKED, 0),
        (tag::BITMAPS, 0),
        (tag::RANKS, 4),
    ] {
        let bad = damage::forge(&good, Kind::Sparse, tag, |b| b[at] ^= 0x55);
        let problem = SparseIndex::open(bad).unwrap_err().to_string();
        assert!(problem.contains("section heads"), "tag {tag}: {problem}");
    }
}
