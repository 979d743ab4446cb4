//! Index files without their segments.

use std::{ops::Bound, sync::LazyLock};

use arrow_array::{ArrayRef, Float64Array, StringArray};
use holdfast_index::{
    AllowedRows, BitSet, BuildProgress, Cancel, DistanceRange, HnswIndex, HnswParams, IvfIndex,
    IvfParams, IvfSearch, QueryVector, ReadError, RecallTarget, ScalarIndex, ScalarIndexKind,
    SparseIndex, SparseRows, SparseScoring, SparseValues, VectorData, build_hnsw, build_ivf,
    build_scalar, build_sparse, exact_distances, lay_out_derived_and_calibrate, lay_out_fast,
};
use holdfast_types::{Metric, Value};

use crate::{checksums, edits, ranged};

const DIM: usize = 16;
/// More than a search compares without a walk.
const ROWS: usize = 140;

static VECTORS: LazyLock<Vec<f32>> = LazyLock::new(|| {
    (0..ROWS * DIM)
        .map(|i| (i * 37 % 101) as f32 / 50.0 - 1.0)
        .collect()
});

fn dense() -> VectorData<'static> {
    VectorData::F32 {
        dim: DIM,
        data: &VECTORS,
    }
}

/// Two indexes in the compact and the fast layout, and one in the derived layout.
static HNSW: LazyLock<[Vec<u8>; 5]> = LazyLock::new(|| {
    let one_thread = rayon::ThreadPoolBuilder::new()
        .num_threads(1)
        .build()
        .expect("a thread");
    let spread: Vec<u32> = (0..ROWS as u32).map(|i| i * 2).collect();
    let build = |metric, rows: Option<&[u32]>| {
        let params = HnswParams {
            m: 4,
            ef_construction: 16,
        };
        one_thread
            .install(|| build_hnsw(&dense(), rows, metric, params, &Cancel::new()))
            .expect("the graph can be built")
    };
    let fast = |file: &[u8]| {
        lay_out_fast(file.to_vec(), &dense(), &Cancel::new()).expect("the layout can be made")
    };
    let all = build(Metric::L2, None);
    let some = build(Metric::Cosine, Some(&spread));
    let fast_all = fast(&all);
    let fast_some = fast(&some);
    let derived = lay_out_derived_and_calibrate(all.clone(), &dense(), &Cancel::new());
    let derived = derived.expect("the layout can be made");
    [all, some, fast_all, fast_some, derived]
});

/// Opens and searches a graph.
pub fn hnsw(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let bytes = edits::file(
        &HNSW[usize::from(which) % HNSW.len()],
        input,
        checksums::index,
    );
    let Ok(index) = HnswIndex::open(bytes.into()) else {
        return;
    };
    if !index.fits(&dense()) {
        return;
    }
    let query = QueryVector::F32(vec![0.125; DIM]);
    if dense().check_query(&query, index.metric()).is_err() {
        return;
    }
    let some = BitSet::from_words(vec![0x5555_0f0f_ffff_0001; 2], 2 * ROWS);
    for allow in [AllowedRows::All, AllowedRows::Bits(&some)] {
        for ef in [1, 10, 200] {
            let hits = index
                .search(
                    &dense(),
                    &query,
                    5,
                    ef,
                    allow,
                    &DistanceRange::ALL,
                    &Cancel::new(),
                )
                .expect("it is never cancelled");
            assert!(hits.len() <= 5);
        }
    }
}

/// Two IVF indexes, one of them with 8-bit codes. The rows are repeated, because narrow ones get none.
static IVF: LazyLock<(Vec<f32>, [Vec<u8>; 2])> = LazyLock::new(|| {
    let values = VECTORS.repeat(IVF_DIM / DIM);
    let data = VectorData::F32 {
        dim: IVF_DIM,
        data: &values,
    };
    let files = [(Metric::L2, false), (Metric::Ip, true)].map(|(metric, refine)| {
        let nlist = Some(2);
        let progress = BuildProgress::new();
        let cancel = Cancel::new();
        build_ivf(
            &data,
            metric,
            IvfParams { nlist, refine },
            &progress,
            &cancel,
        )
        .expect("the index can be built")
    });
    (values, files)
});
const IVF_DIM: usize = 5 * DIM;

/// Opens and searches an IVF index, whole and by ranges.
pub fn ivf(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let (values, files) = &*IVF;
    let bytes = edits::file(&files[usize::from(which & 1)], input, checksums::ivf);
    let bytes = bytes::Bytes::from(bytes);
    let by_ranges = IvfIndex::open_by_ranges(&ranged::file(&bytes)).ok();
    for index in IvfIndex::open(bytes).into_iter().chain(by_ranges) {
        search_lists(&index, values);
    }
}

fn search_lists(index: &IvfIndex, values: &[f32]) {
    let data = VectorData::F32 {
        dim: IVF_DIM,
        data: values,
    };
    if !index.fits(&data) {
        return;
    }
    let query = QueryVector::F32(vec![0.125; IVF_DIM]);
    let some = BitSet::from_words(vec![0x5555_0f0f_ffff_0001; 2], ROWS);
    let ring = DistanceRange {
        from: Bound::Excluded(-0.5),
        to: Bound::Included(30.0),
    };
    for (allow, passing) in [
        (AllowedRows::All, ROWS),
        (AllowedRows::Bits(&some), some.count()),
    ] {
        for (nprobe, within) in [(Some(1), &DistanceRange::ALL), (None, &ring)] {
            let search = IvfSearch {
                k: 5,
                nprobe,
                recall: Some(RecallTarget::new(0.9, 5)),
                allow,
                passing,
                rows: None,
                within,
            };
            if index.is_read_by_ranges() {
                let distances = |rows: &[u32]| {
                    Ok::<_, ReadError>(exact_distances(&data, &query, index.metric(), rows))
                };
                drop(index.search_by_ranges(distances, &query, &search, &Cancel::new()));
                continue;
            }
            let found = index.search(&data, &query, &search, &Cancel::new());
            assert!(found.expect("it is never cancelled").0.len() <= 5);
        }
    }
}

/// Enough for a list of each form.
const SPARSE_ROWS: u32 = 1400;

static PAIRS: LazyLock<(Vec<i32>, Vec<u8>)> = LazyLock::new(|| {
    let mut offsets = vec![0];
    let mut bytes = Vec::new();
    for row in 0..SPARSE_ROWS {
        for (dim, every) in [(0, 2), (3, 9), (9, 600), (10, 700)] {
            if row % every == 0 {
                bytes.extend(u32::to_le_bytes(dim));
                bytes.extend(((1 + row % 5) as f32).to_le_bytes());
            }
        }
        offsets.push(bytes.len() as i32);
    }
    (offsets, bytes)
});

fn sparse_rows() -> SparseRows<'static> {
    SparseRows::new(&PAIRS.0, &PAIRS.1).expect("the rows are well formed")
}

/// A file of version 1, with three rows.
const FIRST_SPARSE: &[u8] = include_bytes!("../../crates/search/index/testdata/sparse-v1.idx");

/// Lists for inner products, some of them dense, and lists for BM25.
static SPARSE: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let spread: Vec<u32> = (0..SPARSE_ROWS).map(|i| i * 3).collect();
    [
        (SparseValues::Products, Some(&spread[..])),
        (SparseValues::Frequencies, None),
    ]
    .map(|(values, rows)| {
        build_sparse(&sparse_rows(), values, rows, &Cancel::new()).expect("the lists can be built")
    })
});

/// Opens and searches inverted lists, of both versions.
pub fn sparse(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let valid = match which & 3 {
        0 => &SPARSE[0],
        1 => &SPARSE[1],
        _ => FIRST_SPARSE,
    };
    let bytes = edits::file(valid, input, checksums::index);
    let Ok(index) = SparseIndex::open(bytes.into()) else {
        return;
    };
    let empty = SparseRows::new(&[0; 4], &[]).expect("the rows are well formed");
    let data = VectorData::Sparse(if index.len() == 3 {
        empty
    } else {
        sparse_rows()
    });
    if !index.fits(&data) {
        return;
    }
    let scoring = match index.values() {
        SparseValues::Products => SparseScoring::InnerProduct,
        SparseValues::Frequencies => SparseScoring::Bm25 {
            k1: 1.2,
            b: 0.75,
            average_length: 3.0,
        },
    };
    let some = BitSet::from_words(vec![0x5555_0f0f_ffff_0001; 20], 3 * SPARSE_ROWS as usize);
    for (drop_ratio, allow) in [(0.0, AllowedRows::All), (0.5, AllowedRows::Bits(&some))] {
        let query = [(0, 1.0), (3, -0.5), (9, 2.0)];
        let hits = index
            .search(
                &data,
                &query,
                scoring,
                5,
                drop_ratio,
                allow,
                &DistanceRange::ALL,
                &Cancel::new(),
            )
            .expect("it is never cancelled");
        assert!(hits.len() <= 5);
        if index.values() == SparseValues::Frequencies {
            let terms = [0, 3, 4, 10];
            let counts = index.term_statistics(&terms, allow, &Cancel::new());
            assert_eq!(counts.expect("it is never cancelled").rows_with.len(), 4);
        }
    }
}

const SCALAR_ROWS: u32 = 40;

static SCALAR: LazyLock<[Vec<u8>; 2]> = LazyLock::new(|| {
    let texts: ArrayRef = std::sync::Arc::new(StringArray::from_iter(
        (0..SCALAR_ROWS).map(|i| (i % 7 != 0).then(|| format!("t{}", i % 9))),
    ));
    let numbers: ArrayRef = std::sync::Arc::new(Float64Array::from_iter(
        (0..SCALAR_ROWS).map(|i| (i % 7 != 0).then_some(f64::from(i % 9) - 4.0)),
    ));
    [
        (ScalarIndexKind::Inverted, texts),
        (ScalarIndexKind::Sorted, numbers),
    ]
    .map(|(kind, column)| build_scalar(kind, &*column).expect("the index can be built"))
});

/// Opens a scalar index and asks every kind of question.
pub fn scalar(input: &[u8]) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let bytes = edits::file(&SCALAR[usize::from(which & 1)], input, checksums::index);
    let Ok(index) = ScalarIndex::open(bytes.into(), SCALAR_ROWS as usize) else {
        return;
    };
    let values = [
        Value::Str("t3".to_owned()),
        Value::Float(-1.0),
        Value::Int(2),
        Value::Bool(true),
    ];
    for value in &values {
        drop(index.equal(value));
        drop(index.contains(value));
        drop(index.range(Bound::Excluded(value), Bound::Unbounded));
        drop(index.range(Bound::Unbounded, Bound::Included(value)));
    }
    drop(index.in_list(&values));
    drop(index.prefix("t"));
    drop(index.matching(|text| text.len() > 1));
    drop(index.is_null());
}
