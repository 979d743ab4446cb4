//! A compressed segment answers as a plain one does, mapped and by ranges.

use arrow_array::{Array, ArrayRef, BinaryArray, Int64Array, StringArray, cast::AsArray};
use holdfast_index::{QueryVector, SparseScoring};
use holdfast_types::{FunctionId, FunctionKind, FunctionSchema, columns};

use super::*;
use crate::{Compression, GraphOptions, file, function_output};

const BODY: FieldId = FieldId(101);
const DOC: FieldId = FieldId(102);
const TERMS: FieldId = FieldId(104);
/// Enough for `Compression::Auto`, for shredded keys, and for several windows.
const ROWS: i64 = 6_000;

fn passages() -> Arc<CollectionSchema> {
    let on = |key: &str| (key.to_owned(), "true".to_owned());
    let mut body = FieldSchema {
        nullable: true,
        max_length: Some(2_000),
        type_params: vec![on("enable_analyzer"), on("enable_match")],
        ..field(BODY.0, "body", DataType::VarChar)
    };
    holdfast_text::version::assign(&mut body);
    let mut schema = Arc::unwrap_or_clone(schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        body,
        field(DOC.0, "doc", DataType::Json),
        field(103, "title", DataType::VarChar),
        vector(TERMS.0, "terms", DataType::SPARSE_VECTOR, 0),
    ]));
    schema.functions.push(FunctionSchema {
        id: FunctionId(1),
        name: "bm25".to_owned(),
        description: String::new(),
        kind: FunctionKind::Bm25,
        input: BODY,
        output: TERMS,
        params: Vec::new(),
    });
    Arc::new(schema)
}

fn words(key: i64, count: u64) -> String {
    let word = |at| ["größer", "station", "harbour", "lantern"][number(1, key, at) as usize % 4];
    let words = (0..count).map(|at| format!("{}{}", word(at), number(2, key, at) % 20));
    words.collect::<Vec<_>>().join(" ")
}

fn files(keys: impl Iterator<Item = i64>, compression: Compression) -> SegmentFiles {
    let schema = passages();
    let keys: Vec<i64> = keys.collect();
    let texts = |text: &dyn Fn(i64) -> Option<String>| -> ArrayRef {
        Arc::new(keys.iter().map(|key| text(*key)).collect::<StringArray>())
    };
    let body: ArrayRef = texts(&|key: i64| (key % 50 != 7).then(|| words(key, key as u64 % 80)));
    let doc = |key: i64| {
        let (n, url) = (key % 9, "https://example.com/".repeat(2));
        let note = words(-key, 2) + &" and so on".repeat(12);
        format!(r#"{{"n":{n},"note":"{note}","url":"{url}"}}"#)
    };
    let input = |_: FieldId| Some(Arc::clone(&body));
    let cancel = &Cancel::new();
    let terms = function_output(&schema.functions[0], &schema, input, usize::MAX, cancel).unwrap();
    let arrays: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(keys.clone())),
        body,
        texts(&|key| Some(doc(key))),
        texts(&|key| Some(words(key, 2))),
        terms,
    ];
    let batch = RecordBatch::try_new(columns::row_schema(&schema), arrays).unwrap();
    let segment = growing(&schema, 1);
    segment.append(&batch, Timestamp(10), Lsn(1)).unwrap();
    segment.seal(compression, cancel).unwrap()
}

fn file_of(files: &SegmentFiles, role: FileRole) -> &Bytes {
    &files.files.iter().find(|it| it.role == role).unwrap().bytes
}

fn with_index(segment: &SealedSegment, field: FieldId, build: IndexBuild) -> SealedSegment {
    let options = GraphOptions::default();
    let bytes = build_index(segment, field, &build, &options, &Cancel::new()).unwrap();
    let file = IndexFile {
        index: IndexId(field.0),
        field,
        build,
        name: "index".to_owned(),
        bytes,
    };
    segment.with_index(file).unwrap()
}

fn everything(schema: &CollectionSchema, filter: &str) -> QuerySpec {
    QuerySpec {
        filter: Some(predicate(schema, filter)),
        fields: schema.fields.iter().map(|field| field.id).collect(),
        ..query_spec()
    }
}

#[test]
fn long_columns_shrink_and_every_read_answers_as_before() {
    let schema = passages();
    let cancel = &Cancel::new();
    let (before, after) = (
        files(0..ROWS, Compression::Off),
        files(0..ROWS, Compression::Auto),
    );
    let stats = after.stats.as_ref().unwrap();
    let roles: Vec<FileRole> = stats.saved_bytes.iter().map(|it| it.0).collect();
    assert_eq!(roles, [FileRole::Columns, FileRole::Vector(TERMS)]);
    assert_eq!(before.stats.as_ref().unwrap().saved_bytes, []);
    for &(role, saved) in &stats.saved_bytes {
        let (plain, stored) = (file_of(&before, role).len(), file_of(&after, role).len());
        assert!(stored * 10 < plain * 6, "{role}: {stored} of {plain}");
        // The plain Columns file has one more shredded key.
        assert!((stored + saved as usize).abs_diff(plain) < plain / 10);
    }
    // The URLs take more than the compressed documents, so they lose their column.
    let shredded = [&before, &after].map(|files| {
        let stored = file::arrow::read("columns", file_of(files, FileRole::Columns)).unwrap();
        crate::shredding::key_positions(&stored.schema, DOC).count()
    });
    assert_eq!(shredded, [2, 1]);
    let plain = open(&schema, 1, before);
    let pair = Pair::new(&schema, &after, None);
    assert_eq!(pair.whole.stats().saved_bytes, stats.saved_bytes);
    let is_compressed = |field| pair.whole.compressed().get(field).is_some();
    assert_eq!(
        [BODY, DOC, FieldId(103)].map(is_compressed),
        [true, true, false]
    );
    for row in [0, 7, 79].map(RowIdx) {
        let bytes = pair.whole.text_bytes(row, BODY);
        assert_eq!(bytes, plain.text_bytes(row, BODY));
    }

    let indexed = with_index(&pair.whole, BODY, IndexBuild::Text);
    let (_spare, with_memory) = crate::fixture::spare(1 << 30);
    for filter in [
        "body like '%lantern3 größer1%'",
        "body is null or body == ''",
        "id % 1000 == 3 and body > 'h'",
        "doc['n'] == 4 and id < 900",
        "doc['note'] like 'station1 %'",
        "not text_match(body, 'harbour3 station4') or id % 700 == 0",
        "text_match(body, 'harbour3') and id < 99 or body like 'lantern19%'",
    ] {
        let spec = everything(&schema, filter);
        let expected = plain.query(&spec, cancel).unwrap();
        assert!(!expected.is_empty(), "{filter}");
        assert_eq!(pair.same(|it, cancel| it.query(&spec, cancel)), expected);
        // The later reads use dictionaries.
        for _ in 0..3 {
            assert_eq!(indexed.query(&spec, &with_memory).unwrap(), expected);
        }
    }

    let stored = plain
        .fetch(&[RowIdx(30)], &[TERMS], Timestamp::MAX)
        .unwrap();
    let entries = stored.column(0).as_binary::<i32>().value(0).chunks(8);
    let query = entries.zip(1_u8..).take(6).map(|(entry, weight)| {
        let term = u32::from_le_bytes(*entry.first_chunk().unwrap());
        (term, f32::from(weight))
    });
    let mut spec = search_spec(schema.field("terms").unwrap(), Metric::Bm25, 20);
    spec.queries = [QueryVector::Sparse(query.collect())].into();
    spec.params.scoring = SparseScoring::Bm25 {
        k1: 1.2,
        b: 0.75,
        average_length: 40.0,
    };
    let expected = plain.search(&spec, cancel).unwrap();
    assert_eq!(expected[0].len(), 20);
    assert_eq!(
        pair.same(|it, cancel| in_steps(it, &spec, cancel)),
        expected
    );
    let [plain, packed] =
        [&plain, &pair.whole].map(|it| with_index(it, TERMS, IndexBuild::SparseBm25));
    for ratio in [0.0, 0.4] {
        spec.params.drop_ratio_search = ratio;
        let expected = plain.search(&spec, cancel).unwrap();
        assert_eq!(packed.search(&spec, cancel).unwrap(), expected);
    }
}

#[test]
fn a_read_that_began_before_a_drop_can_filter_by_the_dropped_field() {
    let before = passages();
    let mut after = (*before).clone();
    after.fields.retain(|field| field.id != DOC);
    let segment = open(&Arc::new(after), 1, files(0..90, Compression::Always));
    let spec = QuerySpec {
        filter: Some(predicate(&before, "doc['n'] == 4")),
        ..query_spec()
    };
    assert_eq!(segment.count(&spec, &Cancel::new()), Ok(10));
}

#[test]
fn a_cold_read_of_a_few_rows_fetches_no_more() {
    let schema = passages();
    let [plain, compressed] = [Compression::Off, Compression::Auto].map(|compression| {
        let files = files(0..ROWS, compression);
        let columns = remote("columns", file_of(&files, FileRole::Columns));
        let (_, rounds, head_bytes) = cold(|| file::ranged::RangedArrow::open(&columns));
        let pair = Pair::new(&schema, &files, None);
        let rows: Vec<RowIdx> = (3_000..3_400).step_by(40).map(RowIdx).collect();
        pair.same(|segment, _| segment.fetch(&rows, &[BODY, DOC], Timestamp::MAX));
        let read = (pair.rounds.load(Relaxed), pair.bytes.load(Relaxed));
        [rounds, head_bytes, read.0, read.1]
    });
    assert!(
        compressed.iter().zip(plain).all(|(it, plain)| *it <= plain),
        "{compressed:?} against {plain:?}"
    );
}

#[test]
fn a_merge_takes_both_kinds_and_keeps_nothing_of_the_rows_that_it_drops() {
    let schema = passages();
    let cancel = &Cancel::new();
    let sources = [(0, Compression::Off), (1, Compression::Always)]
        .map(|(id, compression)| open(&schema, id, files((id..600).step_by(2), compression)));
    let dropped: Vec<i64> = (0..600).filter(|key| key % 3 == 0).collect();
    for source in &sources {
        source.delete(&PkList::Int(dropped.clone()), Timestamp(20));
    }
    let merged = merge(&sources, Timestamp(30), &schema, None, cancel).unwrap();
    // The dictionaries are in these bytes too.
    let expected = files((0..600).filter(|key| key % 3 != 0), Compression::Always);
    for role in [FileRole::Columns, FileRole::Vector(TERMS)] {
        assert!(
            file_of(&merged.files, role) == file_of(&expected, role),
            "{role}"
        );
    }
}

#[test]
fn invalid_frames_with_correct_checksums_are_damage() {
    let schema = passages();
    let valid = files(0..100, Compression::Always);
    let stored = file::arrow::read("columns", file_of(&valid, FileRole::Columns)).unwrap();
    let at = columns::position(&stored.schema, BODY).unwrap();
    let frames = stored.batches[0].column(at).as_binary::<i32>();
    let good = frames.value(60);
    let compressed = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).unwrap();
    let mut without_size = zstd::bulk::Compressor::new(1).unwrap();
    without_size.include_contentsize(false).unwrap();
    for (frame, problem) in [
        (compressed(&vec![b'a'; 1 << 20]), "above the limit"),
        (without_size.compress(b"abc").unwrap(), "names no size"),
        (compressed(b"\xff\xfe"), "not UTF-8"),
        ([good, good].concat(), "not one frame"),
        (good[..good.len() - 1].to_vec(), "not one frame"),
        ([&good[..good.len() - 1], &[0]].concat(), "corruption"),
    ] {
        let rows = frames.iter().enumerate();
        let rows = rows.map(|(row, it)| if row == 60 { Some(&frame[..]) } else { it });
        let mut arrays = stored.batches[0].columns().to_vec();
        arrays[at] = Arc::new(rows.collect::<BinaryArray>());
        assert_eq!(arrays[at].len(), 100);
        let batch = RecordBatch::try_new(Arc::clone(&stored.schema), arrays).unwrap();
        let mut files = valid.files.clone();
        files[0].bytes = file::arrow::write(&stored.schema, &[batch]).unwrap();
        let opened =
            SealedSegment::open(SegmentId(1), PartitionId(1), schema.clone(), files, vec![]);
        let spec = everything(&schema, "body like '%a%'");
        let read = opened
            .map_err(SegmentError::from)
            .and_then(|it| it.query(&spec, &Cancel::new()));
        let Err(SegmentError::Damaged(damage)) = read else {
            panic!("{problem}: {read:?}");
        };
        assert!(damage.problem.contains(problem), "{damage}");
    }
}
