//! Index files of released versions must stay readable. They are in `testdata` and are never
//! rewritten.

use arrow_array::StringArray;
use holdfast_types::{Metric, Value};

use crate::{
    AllowedRows, Cancel, DistanceRange, GraphBuilder, HnswBuild, HnswIndex, HnswLayout, HnswParams,
    Neighbor, QueryVector, ScalarIndex, ScalarIndexKind, SparseIndex, SparseRows, SparseScoring,
    SparseValues, VectorData, build_scalar, build_sparse,
    file::{Kind, Reader},
    lay_out_fast,
};

const HNSW: &[u8] = include_bytes!("../testdata/hnsw-v1.idx");
const HNSW_FAST: &[u8] = include_bytes!("../testdata/hnsw-v2.idx");
pub(crate) const SPARSE_V1: &[u8] = include_bytes!("../testdata/sparse-v1.idx");
const SPARSE_BLOCKS: &[u8] = include_bytes!("../testdata/sparse-v2.idx");
const SPARSE_FREQUENCIES: &[u8] = include_bytes!("../testdata/sparse-v2-frequencies.idx");
const SCALAR: &[u8] = include_bytes!("../testdata/scalar-v1.idx");

/// The tag of the section with the blocks of the fast layout.
const BLOCKS: u32 = 15;

const VECTORS: [f32; 12] = [0.0, 0.0, 1.0, 0.0, 0.0, 2.0, 3.0, 3.0, -1.0, 4.0, 5.0, -5.0];
const PAIRS: [(u32, f32); 3] = [(1, 1.0), (70_000, 2.0), (1, 0.5)];
const OFFSETS: [i32; 4] = [0, 16, 16, 24];

fn vectors() -> VectorData<'static> {
    VectorData::F32 {
        dim: 2,
        data: &VECTORS,
    }
}

fn pairs() -> Vec<u8> {
    PAIRS
        .iter()
        .flat_map(|(i, v)| [i.to_le_bytes(), v.to_le_bytes()].concat())
        .collect()
}

fn texts() -> StringArray {
    StringArray::from(vec![Some("b"), None, Some("a"), Some("b")])
}

fn written() -> [(&'static str, Vec<u8>, &'static [u8]); 2] {
    let cancel = Cancel::new();
    let params = HnswParams {
        m: 4,
        ef_construction: 16,
    };
    let one = hnsw_on_one_thread(params, &cancel);
    [
        ("hnsw", one, HNSW),
        (
            "scalar",
            build_scalar(ScalarIndexKind::Bitmap, &texts()).unwrap(),
            SCALAR,
        ),
    ]
}

/// Builds an index with `hnsw_rs`, like the golden file. On one thread the result is deterministic,
/// because the level generator has a fixed seed.
fn hnsw_on_one_thread(params: HnswParams, cancel: &Cancel) -> Vec<u8> {
    let pool = rayon::ThreadPoolBuilder::new()
        .num_threads(1)
        .build()
        .unwrap();
    pool.install(|| {
        let build = HnswBuild {
            builder: GraphBuilder::HnswRs,
            ..HnswBuild::new(Metric::L2, params)
        };
        build.run(&vectors(), Some(&[0, 1, 2, 3, 4, 8]), cancel)
    })
    .unwrap()
}

#[test]
fn the_writer_still_writes_version_one() {
    for (name, bytes, golden) in written() {
        assert!(
            bytes == golden,
            "{name}: the bytes have changed, which needs a new format version"
        );
    }
}

#[test]
fn the_fast_layout_is_still_written_as_version_two() {
    let fast = lay_out_fast(HNSW.to_vec(), &vectors(), &Cancel::new()).unwrap();
    let [new, old] =
        [fast, HNSW_FAST.to_vec()].map(|file| Reader::open(file.into(), Kind::Hnsw).unwrap());
    let changed = "the bytes have changed, which needs a new format version";
    assert_eq!(
        (new.version(), new.sections().count()),
        (2, old.sections().count())
    );
    for ((tag, new), (old_tag, old)) in new.sections().zip(old.sections()) {
        assert_eq!((tag, new.len()), (old_tag, old.len()), "{changed}");
        if tag != BLOCKS {
            assert!(new == old, "{changed}");
            continue;
        }
        // The old blocks were computed from the vectors, and the new ones from their 8-bit codes.
        let words = |bytes: &[u8]| {
            Vec::from_iter(bytes.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)))
        };
        for (new, old) in words(new).chunks(256 + 96).zip(words(old).chunks(256 + 96)) {
            let pairs = || new.iter().zip(old);
            let flipped: u32 = pairs().take(256).map(|(a, b)| (a ^ b).count_ones()).sum();
            assert!(flipped <= 24, "{flipped} bits: {changed}");
            for (a, b) in pairs().skip(256).take(64) {
                let [a, b] = [a, b].map(|it| f32::from_bits(*it));
                assert!(
                    a == b || (a - b).abs() < 0.2 + 0.05 * b.abs(),
                    "{a} {b}: {changed}"
                );
            }
            assert_eq!(new[256 + 64..], old[256 + 64..], "{changed}");
        }
    }
}

/// Sparse rows that produce a posting list of each form: dense, packed in blocks, and short.
fn many_rows() -> (Vec<i32>, Vec<u8>) {
    let mut offsets = vec![0];
    let mut bytes = Vec::new();
    for row in 0..1200_u32 {
        for (dim, every) in [(2, 3), (5, 9), (70_000, 500)] {
            if row % every == 0 {
                let frequency = (1 + row % 4 * (row % 7)) as f32;
                bytes.extend([u32::to_le_bytes(dim), frequency.to_le_bytes()].concat());
            }
        }
        offsets.push(bytes.len() as i32);
    }
    (offsets, bytes)
}

#[test]
fn sparse_lists_are_still_written_as_version_two() {
    let (offsets, bytes) = many_rows();
    let rows = SparseRows::new(&offsets, &bytes).unwrap();
    for (values, golden) in [
        (SparseValues::Products, SPARSE_BLOCKS),
        (SparseValues::Frequencies, SPARSE_FREQUENCIES),
    ] {
        let written = build_sparse(&rows, values, None, &Cancel::new()).unwrap();
        assert!(
            written == golden,
            "{values:?}: the bytes have changed, which needs a new format version"
        );
        assert_eq!(SparseIndex::open(golden.into()).unwrap().values(), values);
    }
}

#[test]
fn hnsw_files_of_both_versions_can_be_searched() {
    for (file, layout) in [(HNSW, HnswLayout::Compact), (HNSW_FAST, HnswLayout::Fast)] {
        let index = HnswIndex::open(file.into()).unwrap();
        assert_eq!(index.layout(), layout);
        can_be_searched(&index);
    }
}

fn can_be_searched(index: &HnswIndex) {
    assert_eq!(
        (index.metric(), index.len(), index.dim()),
        (Metric::L2, 6, 2)
    );
    let query = QueryVector::F32(vec![5.0, -4.0]);
    let hits = index
        .search(
            &vectors(),
            &query,
            2,
            8,
            AllowedRows::All,
            &DistanceRange::ALL,
            &Cancel::new(),
        )
        .unwrap();
    assert_eq!(
        hits,
        [
            Neighbor {
                row: 8,
                distance: 1.0
            },
            Neighbor {
                row: 1,
                distance: 32.0
            }
        ]
    );
}

#[test]
fn a_sparse_file_of_version_one_can_be_searched() {
    let index = SparseIndex::open(SPARSE_V1.into()).unwrap();
    let pairs = pairs();
    let data = VectorData::Sparse(SparseRows::new(&OFFSETS, &pairs).unwrap());
    let hits = index
        .search(
            &data,
            &[(1, 1.0)],
            SparseScoring::InnerProduct,
            5,
            0.0,
            AllowedRows::All,
            &DistanceRange::ALL,
            &Cancel::new(),
        )
        .unwrap();
    assert_eq!(
        hits,
        [
            Neighbor {
                row: 0,
                distance: -1.0
            },
            Neighbor {
                row: 5,
                distance: -0.5
            }
        ]
    );
}

#[test]
fn a_scalar_file_of_version_one_can_be_searched() {
    let index = ScalarIndex::open(SCALAR.into(), 4).unwrap();
    assert_eq!(index.kind(), ScalarIndexKind::Bitmap);
    let rows = index.equal(&Value::Str("b".into())).unwrap();
    assert_eq!(rows.iter().collect::<Vec<_>>(), [0, 3]);
    assert_eq!(index.is_null().iter().collect::<Vec<_>>(), [1]);
}
