//! Compares scans by 1-bit codes with the exact search, and with scans that lack the codes.

use std::{cell::Cell, sync::Mutex};

use holdfast_types::Metric;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    blocks::{PERIOD_SCANS, REPLACING_SCANS_MIN},
    *,
};
use crate::{BitSet, MemorySource, SparePriority, flat_search};

const METRICS: [Metric; 3] = [Metric::L2, Metric::Ip, Metric::Cosine];
/// Number of rows, chosen so that the last block is not full.
const COUNT: usize = 1_003;
const K: usize = 10;

/// A test budget of spare bytes, which are never given back.
#[derive(Debug, Default)]
pub(crate) struct Spare(pub(crate) Mutex<u64>);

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

pub(crate) fn no_memory() -> Cancel {
    Cancel::new().with_memory(Arc::<Spare>::default())
}

/// Values from -1 to 1, which `shape` changes by row and dimension.
fn values(rows: usize, dim: usize, shape: fn(usize, usize, f32) -> f32) -> Vec<f32> {
    let mut rng = StdRng::seed_from_u64(5);
    let value = |at| shape(at / dim, at % dim, rng.random_range(-1.0..1.0));
    (0..rows * dim).map(value).collect()
}

/// Moves a value towards one of 40 centres.
fn clustered(row: usize, at: usize, x: f32) -> f32 {
    x + ((row % 40 + 1) as f32 * (at * at) as f32).sin()
}

/// Rows that are divided into columns.
struct Rows<'a> {
    whole: VectorData<'a>,
    columns: Vec<(VectorData<'a>, SignCodes)>,
    encoder: Arc<SignEncoder>,
    cancel: Cancel,
    /// The number of vectors that the last scan has compared.
    compared: Cell<usize>,
}

/// What a scan looks for.
#[derive(Clone, Copy)]
struct Asked {
    recall: Option<f32>,
    bound: f32,
    passes: fn(usize) -> bool,
}

const PLAIN: Asked = Asked {
    recall: Some(0.9),
    bound: f32::INFINITY,
    passes: |_| true,
};

impl<'a> Rows<'a> {
    /// Columns of `each` rows, whose codes are derived if `cancel` has memory for them.
    fn new(values: &'a [f32], dim: usize, metric: Metric, each: usize, cancel: Cancel) -> Self {
        let parts = values.chunks(each * dim);
        let parts = Vec::from_iter(parts.map(|data| VectorData::F32 { dim, data }));
        let encoder = Arc::new(SignEncoder::of_first_rows(&parts, metric));
        let with_codes = |data: VectorData<'a>| {
            let codes = SignCodes::default();
            codes.by(&encoder);
            codes.derive(&data, metric, &cancel).unwrap();
            (data, codes)
        };
        Self {
            whole: VectorData::F32 { dim, data: values },
            columns: parts.into_iter().map(with_codes).collect(),
            encoder,
            cancel,
            compared: Cell::new(0),
        }
    }

    fn scan(&self, query: &[f32], k: usize, asked: Asked) -> Vec<Neighbor> {
        let each = self.columns[0].0.len();
        let numbers = Vec::from_iter(0..self.whole.len());
        let allowed = numbers.chunks(each);
        let allowed = Vec::from_iter(allowed.map(|it| BitSet::from_values(it, asked.passes)));
        let columns = self.columns.iter().zip(&allowed).enumerate();
        let columns = columns.map(|(at, ((data, codes), allowed))| ScannedColumn {
            data: *data,
            codes: Some(codes),
            allow: AllowedRows::Bits(allowed),
            first: (at * each) as u32,
        });
        self.compared.set(0);
        let scan = SignScan {
            columns: &Vec::from_iter(columns),
            encoder: &self.encoder,
            k,
            recall: asked.recall,
            within: &DistanceRange::ALL,
            bound: asked.bound,
            read_ahead: &|rows| self.compared.update(|sum| sum + rows.len()),
            cancel: &self.cancel,
        };
        let hits = scan.run(&QueryVector::F32(query.to_vec())).unwrap();
        hits.iter().map(|hit| hit.neighbor).collect()
    }

    fn exact(&self, query: &[f32], k: usize, asked: Asked) -> Vec<Neighbor> {
        let allowed = BitSet::from_values(&Vec::from_iter(0..self.whole.len()), asked.passes);
        flat_search(
            &self.whole,
            &QueryVector::F32(query.to_vec()),
            self.encoder.metric(),
            AllowedRows::Bits(&allowed),
            k,
            &DistanceRange::ALL.up_to(asked.bound),
            &self.cancel,
        )
        .unwrap()
    }
}

#[test]
fn scans_compare_few_vectors_and_reach_their_target() {
    const QUERIES: usize = 20;
    for (dim, metric) in [64, 300, 128].into_iter().zip(METRICS) {
        let values = values(COUNT + QUERIES, dim, |row, at, x| {
            clustered(row, at, x) + 2.0
        });
        let (values, queries) = values.split_at(COUNT * dim);
        let rows = Rows::new(values, dim, metric, 300, Cancel::new());
        for recall in [Some(0.9), Some(0.98), None] {
            let asked = Asked { recall, ..PLAIN };
            let (mut found, mut compared) = (0, 0);
            for query in queries.chunks(dim) {
                let hits = rows.scan(query, K, asked);
                let exact = rows.exact(query, K, asked);
                assert!(hits.len() == K && hits.is_sorted());
                found += hits.iter().filter(|hit| exact.contains(hit)).count();
                compared += rows.compared.get();
            }
            let share = found as f32 / (K * QUERIES) as f32;
            assert!(share >= recall.unwrap_or(1.0), "{metric}: {share}");
            assert!(compared < QUERIES * COUNT / 8, "{metric}: {compared}");
        }
    }
}

#[test]
fn hits_depend_neither_on_stored_codes_nor_on_the_division_into_columns() {
    const QUERIES: usize = 40;
    let dim = 256;
    // Codes rank random rows badly, so scans lose some hits.
    let values = values(COUNT + QUERIES, dim, |_, _, x| x);
    let (values, queries) = values.split_at(COUNT * dim);
    for metric in METRICS {
        let coded = Rows::new(values, dim, metric, COUNT, Cancel::new());
        let uncoded = Rows::new(values, dim, metric, 500, no_memory());
        let mut mixed = Rows::new(values, dim, metric, 100, Cancel::new());
        mixed.cancel = no_memory();
        for (_, codes) in mixed.columns.iter_mut().step_by(3) {
            *codes = SignCodes::default();
        }
        let mut lossy = 0;
        for (at, query) in queries.chunks(dim).enumerate() {
            let asked = match at % 3 {
                0 => PLAIN,
                1 => Asked {
                    passes: |row| row % 7 < 2,
                    ..PLAIN
                },
                _ => Asked {
                    bound: coded.exact(query, K / 2, PLAIN)[K / 2 - 1].distance,
                    ..PLAIN
                },
            };
            let hits = coded.scan(query, K, asked);
            assert_eq!(uncoded.scan(query, K, asked), hits, "{metric}, {at}");
            assert_eq!(mixed.scan(query, K, asked), hits, "{metric}, {at}");
            lossy += usize::from(hits != coded.exact(query, K, asked));
        }
        assert!(lossy > 0, "{metric}: exact answers would pass too");
    }
}

#[test]
fn a_bound_spares_comparisons() {
    let dim = 128;
    let values = values(COUNT + 1, dim, |_, _, x| x);
    let (values, query) = values.split_at(COUNT * dim);
    let rows = Rows::new(values, dim, Metric::L2, COUNT, Cancel::new());
    let nearest = rows.scan(query, K, PLAIN)[0];
    let unbounded = rows.compared.get();
    let bound = nearest.distance;
    assert_eq!(rows.scan(query, K, Asked { bound, ..PLAIN }), [nearest]);
    assert!(rows.compared.get() < unbounded / 2);
    let bound = bound / 2.0;
    assert_eq!(rows.scan(query, K, Asked { bound, ..PLAIN }), []);
    assert_eq!(rows.compared.get(), 0);
}

#[test]
fn a_row_finds_itself_among_any_others() {
    type Shape = fn(usize, usize, f32) -> f32;
    let shapes: [Shape; 8] = [
        |_, _, x| x,
        |_, _, x| 1e4 + x,
        |row, _, _| row as f32,
        |row, _, x| row as f32 + x / 8.0,
        |row, at, x| clustered(row, at, x / 1e3),
        |row, _, x| (x + 0.5) * (1 + row % 50) as f32,
        |row, _, x| if row % 100 == 7 { x * 1e17 } else { x },
        |_, _, x| x / 1e15,
    ];
    let dim = 64;
    for (case, shape) in shapes.into_iter().enumerate() {
        let values = values(COUNT, dim, shape);
        for metric in METRICS {
            let rows = Rows::new(&values, dim, metric, COUNT, Cancel::new());
            for (row, query) in values.chunks(dim).enumerate().skip(7).step_by(25) {
                // By inner products, and among duplicates, a row is not always its own nearest.
                let exact = rows.exact(query, 1, PLAIN);
                if exact[0].row as usize == row {
                    assert_eq!(rows.scan(query, 1, PLAIN), exact, "{case}, {metric}");
                }
            }
        }
    }
}

#[test]
fn scans_derive_the_codes_once_there_is_memory_for_them() {
    let (dim, metric) = (256, Metric::L2);
    let values = values(COUNT, dim, clustered);
    let spare = Arc::<Spare>::default();
    let cancel = Cancel::new().with_memory(spare.clone());
    let rows = Rows::new(&values, dim, metric, COUNT, cancel);
    let codes = &rows.columns[0].1;
    let compared = |_| {
        rows.scan(&values[..dim], K, PLAIN);
        rows.compared.get()
    };
    assert_eq!([(); 6].map(compared), [COUNT; 6]);
    assert!(codes.lacks_memory(metric) && !codes.are_missed(metric));

    // Enough for the codes, but not for their copy in blocks.
    *spare.0.lock().unwrap() = (256 / 8 + 16) * COUNT as u64;
    assert_eq!(compared(()), COUNT);
    assert!(codes.are_missed(metric) && !codes.are_missed(Metric::Ip));
    assert!([(); 6].map(compared)[2..].iter().all(|it| *it < COUNT / 8));
    assert!(codes.are_derived(metric) && !codes.are_missed(metric));
    assert_eq!(*spare.0.lock().unwrap(), 0);
}

#[test]
fn stored_blocks_follow_the_rows_that_scans_ask_for() {
    let values = values(COUNT, 64, |_, _, x| x);
    let rows = Rows::new(&values, 64, Metric::L2, COUNT, Cancel::new());
    let table = rows.columns[0].1.table(Metric::L2).unwrap();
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
