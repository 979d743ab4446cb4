//! Files of sealed segments.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use holdfast_index::{
    Cancel, Centroids, DistanceRange, HnswLayout, HnswParams, QueryVector, ScalarIndexKind,
};
use holdfast_segment::{
    Compression, GrowingSegment, IndexBuild, IndexFile, KeySet, QuerySpec, RangedFiles,
    SealedSegment, SearchParams, SearchSpec, SegmentCentroids, SegmentFile, SegmentStats, Updates,
    build_index, updates::update_batch,
};
use holdfast_types::{
    CollectionSchema, DataType, FieldId, FileRole, FunctionId, FunctionKind, FunctionSchema,
    IndexId, Lsn, Metric, Namespace, PartitionId, Pk, PkList, RowIdx, SegmentId, Timestamp,
};

use crate::{checksums, edits, ranged, sample};

/// A valid segment.
struct Valid {
    schema: Arc<CollectionSchema>,
    files: Vec<SegmentFile>,
    indexes: Vec<IndexFile>,
    stats: SegmentStats,
}

const ROWS: i64 = 70;

fn valid(schema: Arc<CollectionSchema>, compression: Compression) -> Valid {
    let growing = GrowingSegment::new(SegmentId(1), 0, PartitionId(1), Arc::clone(&schema));
    let rows = sample::rows(&schema, ROWS);
    growing
        .append(&rows, Timestamp(10), Lsn(1))
        .expect("the rows are of the schema");
    let old = match schema.primary().data_type {
        DataType::Int64 => PkList::Int(vec![3, 5]),
        _ => PkList::Str(vec!["key-0003".into()]),
    };
    growing.delete(&old, Timestamp(20));
    growing
        .append(&rows.slice(5, 2), Timestamp(30), Lsn(2))
        .expect("the rows are of the schema");
    let count = schema.field("count").expect("the schema has it");
    let keys =
        PkList::from_array(&**rows.slice(4, 9).column(0)).expect("the first column has the keys");
    let values = Arc::clone(
        rows.slice(20, 9)
            .column_by_name("count")
            .expect("the rows have it"),
    );
    let batch =
        update_batch(&schema, &keys, vec![(count, values)]).expect("the values are of the field");
    growing.update(&Updates::logged(&batch, Timestamp(35)).expect("it is a batch of updates"));
    let files = growing
        .seal(compression, &Cancel::new())
        .expect("the rows can be written")
        .files;
    let sealed = open(&schema, files.clone(), Vec::new()).expect("what was written can be read");
    let hnsw = IndexBuild::Hnsw {
        metric: Metric::L2,
        params: HnswParams {
            m: 4,
            ef_construction: 16,
        },
        layout: HnswLayout::Compact,
    };
    let scalar = IndexBuild::Scalar(ScalarIndexKind::Inverted);
    let one_thread = rayon::ThreadPoolBuilder::new()
        .num_threads(1)
        .build()
        .expect("a thread");
    let wanted = [
        (sample::VECTOR, hnsw),
        (sample::SPARSE, IndexBuild::Sparse),
        (FieldId(104), scalar.clone()),
        (FieldId(108), scalar.clone()),
        (FieldId(110), scalar),
    ];
    let indexes = (1..)
        .zip(wanted)
        .map(|(id, (field, build))| IndexFile {
            index: IndexId(id),
            field,
            name: format!("index-{id}"),
            bytes: one_thread
                .install(|| {
                    build_index(
                        &sealed,
                        field,
                        &build,
                        &holdfast_segment::GraphOptions::default(),
                        &Cancel::new(),
                    )
                })
                .expect("the index can be built"),
            build,
        })
        .collect();
    Valid {
        schema,
        files,
        indexes,
        stats: sealed.stats().clone(),
    }
}

static VALID: LazyLock<[Valid; 2]> = LazyLock::new(|| {
    [DataType::Int64, DataType::VarChar].map(|key| valid(sample::schema(key), Compression::Off))
});

/// A segment with compressed texts and documents. Its sparse vectors are the packed terms of the texts.
static COMPRESSED: LazyLock<Valid> = LazyLock::new(|| {
    let mut schema = Arc::unwrap_or_clone(sample::schema(DataType::Int64));
    let text = schema.fields.iter_mut().find(|field| field.name == "text");
    let text = text.expect("the schema has it");
    text.type_params = vec![("enable_analyzer".to_owned(), "true".to_owned())];
    let input = text.id;
    schema.functions.push(FunctionSchema {
        id: FunctionId(1),
        name: "bm25".to_owned(),
        description: String::new(),
        kind: FunctionKind::Bm25,
        input,
        output: sample::SPARSE,
        params: Vec::new(),
    });
    valid(Arc::new(schema), Compression::Always)
});

fn open(
    schema: &Arc<CollectionSchema>,
    files: Vec<SegmentFile>,
    indexes: Vec<IndexFile>,
) -> Option<SealedSegment> {
    let schema = Arc::clone(schema);
    SealedSegment::open(SegmentId(1), PartitionId(1), schema, files, indexes).ok()
}

/// Opens these files in place of those of `valid`, by ranges and without indexes.
fn open_by_ranges(valid: &Valid, files: &[SegmentFile]) -> Option<SealedSegment> {
    let mut columns = None;
    let mut vectors = Vec::new();
    let mut whole = Vec::new();
    for file in files {
        match file.role {
            FileRole::Columns => columns = Some(ranged::file(&file.bytes)),
            FileRole::Vector(field) => vectors.push((field, ranged::file(&file.bytes))),
            FileRole::Keys
            | FileRole::Deletes
            | FileRole::Updates
            | FileRole::Namespaces
            | FileRole::Centroids => {
                whole.push(file.clone());
            }
        }
    }
    let ranged = RangedFiles {
        columns: columns?,
        vectors,
        indexes: Vec::new(),
    };
    let id = SegmentId(1);
    let partition = PartitionId(1);
    let schema = Arc::clone(&valid.schema);
    let heads = ranged.heads(&schema, valid.stats.rows as usize).ok()?;
    let heads = (heads, valid.stats.clone());
    SealedSegment::open_by_ranges(id, partition, schema, whole, Vec::new(), heads).ok()
}

/// Reads an accepted segment in every way.
fn read_everything(segment: &SealedSegment) {
    let cancel = &Cancel::new();
    let schema = segment.schema();
    let filters = [
        "",
        "count in [1, 5] or text like 't%' and not (score > 3.5)",
        "array_contains(ints, 2) or count is null or text == 't1'",
        "doc['a'] > 3 and json_contains(doc['b'], 'x')",
    ];
    let fields: Vec<FieldId> = schema.fields.iter().map(|f| f.id).collect();
    for text in filters {
        let filter =
            holdfast_expr::parse(text, &schema, &Default::default()).expect("the filter is right");
        let filter = Some(Arc::new(filter));
        for at in [Timestamp(15), Timestamp::MAX] {
            let spec = QuerySpec {
                filter: filter.clone(),
                keys: None,
                fields: fields.clone(),
                limit: Some(10),
                after: None,
                at,
                ttl_before: None,
                one_per_namespace: false,
            };
            drop(segment.query(&spec, cancel));
            drop(segment.count(&spec, cancel));
            for (field, metric, query) in [
                (
                    sample::VECTOR,
                    Metric::L2,
                    QueryVector::F32(vec![0.25; sample::DIM]),
                ),
                (
                    sample::SPARSE,
                    Metric::Ip,
                    QueryVector::Sparse(vec![(0, 1.0), (3, 0.5)]),
                ),
            ] {
                let spec = SearchSpec {
                    field,
                    metric,
                    queries: vec![query].into(),
                    top_k: 5,
                    params: SearchParams::default(),
                    within: DistanceRange::ALL,
                    filter: filter.clone(),
                    group_by: None,
                    at,
                    ttl_before: None,
                    explain: None,
                };
                drop(segment.search(&spec, cancel));
            }
        }
    }
    let last = u32::try_from(segment.len() - 1).expect("segments have fewer rows than 2^32");
    drop(segment.fetch(&[RowIdx(0), RowIdx(last)], &fields, Timestamp::MAX));
    segment.delete(&PkList::Int(vec![0, 6, i64::MAX]), Timestamp(40));
    segment.delete(&PkList::Str(vec!["key-0006".into()]), Timestamp(40));
}

/// Opens a segment in which one file or index file is the input.
fn open_with(input: &[u8], part: impl Fn(&Valid, u8) -> usize) {
    let Some((&which, input)) = input.split_first() else {
        return;
    };
    let valid = &VALID[usize::from(which & 1)];
    open_edited(valid, part(valid, which >> 1), input);
}

/// Opens `valid` with the input in place of the file, or index file, with this number.
fn open_edited(valid: &Valid, part: usize, input: &[u8]) {
    let mut files = valid.files.clone();
    let mut indexes = valid.indexes.clone();
    if let Some(file) = files.get_mut(part) {
        let repair = match file.role {
            FileRole::Columns | FileRole::Vector(_) => checksums::arrow,
            FileRole::Updates => checksums::updates,
            FileRole::Keys | FileRole::Deletes | FileRole::Namespaces | FileRole::Centroids => {
                checksums::frame
            }
        };
        file.bytes = edits::file(&file.bytes, input, repair).into();
        if !matches!(file.role, FileRole::Keys | FileRole::Deletes)
            && let Some(segment) = open_by_ranges(valid, &files)
        {
            read_everything(&segment);
        }
    } else {
        let file = &mut indexes[part - valid.files.len()];
        file.bytes = edits::file(&file.bytes, input, checksums::index).into();
    }
    if let Some(segment) = open(&valid.schema, files, indexes) {
        read_everything(&segment);
    }
}

fn with_role(role: FileRole) -> impl Fn(&Valid, u8) -> usize {
    move |valid, _| {
        valid
            .files
            .iter()
            .position(|f| f.role == role)
            .expect("every segment has it")
    }
}

/// The file of scalar columns.
pub fn columns(input: &[u8]) {
    open_with(input, with_role(FileRole::Columns));
}

/// A file with compressed texts, or one with packed terms.
pub fn compressed(input: &[u8]) {
    if let Some((&which, input)) = input.split_first() {
        let role = [FileRole::Columns, FileRole::Vector(sample::SPARSE)][usize::from(which & 1)];
        assert_eq!(COMPRESSED.stats.saved_bytes.len(), 2);
        open_edited(&COMPRESSED, with_role(role)(&COMPRESSED, 0), input);
    }
}

/// The file of deletes, or that of updates.
pub fn deletes(input: &[u8]) {
    open_with(input, |valid, which| {
        let role = [FileRole::Deletes, FileRole::Updates][usize::from(which & 1)];
        with_role(role)(valid, which)
    });
}

/// A frame without its checksums, whose payload consists of these two parts.
fn frame(magic: [u8; 8], rows: u64, first: &[u32], second: &[u8]) -> Vec<u8> {
    let first_bytes = size_of_val(first) as u64;
    let header = [
        1,
        rows,
        0,
        first_bytes + second.len() as u64,
        first_bytes,
        0,
        0,
    ];
    let mut file = magic.to_vec();
    file.extend(header.iter().flat_map(|number| number.to_le_bytes()));
    file.extend(first.iter().flat_map(|number| number.to_le_bytes()));
    file.extend(second);
    file.extend([0; 8]);
    file
}

/// The file of centroids, and that of namespaces in a segment that is read by ranges.
pub fn placement(input: &[u8]) {
    let edited = |mut file: Vec<u8>| {
        checksums::frame(&mut file);
        Bytes::from(edits::file(&file, input, checksums::frame))
    };
    let centroids = SegmentCentroids::read(
        "centroids",
        &edited(frame(*b"HFCENT\r\n", 2, &[100, 0, 4], &[0; 32])),
    );
    let mut namespaces =
        ["a", "b", "c"].map(|name| Namespace::new(name).expect("the name is valid"));
    namespaces.sort();
    let names: String = namespaces.iter().map(Namespace::name).collect();
    let valid = &VALID[0];
    let ends = [3, 1, 40, 2, valid.stats.rows as u32, 3];
    let mut files = valid.files.clone();
    files[with_role(FileRole::Keys)(valid, 0)] = SegmentFile {
        role: FileRole::Namespaces,
        name: "namespaces".to_owned(),
        bytes: edited(frame(*b"HFNAMS\r\n", 3, &ends, names.as_bytes())),
    };
    let segment = open_by_ranges(valid, &files).map(Arc::new);
    if let Ok(file) = centroids {
        drop(Centroids::distances(
            &[&file.centroids],
            &QueryVector::F32(vec![1.0; 4]),
            file.metric,
        ));
    }
    for namespace in &namespaces {
        if let Some(Ok(Some(slice))) = segment.as_ref().map(|it| it.in_namespace(namespace, None)) {
            read_everything(&slice);
        }
    }
}

/// The file of keys, on its own as a flush reads it, and in its segment.
pub fn keys(input: &[u8]) {
    if let Some((&which, rest)) = input.split_first() {
        let valid = &VALID[usize::from(which & 1)];
        let file = &valid.files[with_role(FileRole::Keys)(valid, 0)];
        let bytes = Bytes::from(edits::file(&file.bytes, rest, checksums::frame));
        if let Ok(keys) = KeySet::open("keys", &bytes) {
            for key in [
                Pk::Int(0),
                Pk::Int(i64::MIN),
                Pk::Str("key-0006".into()),
                Pk::Str("".into()),
            ] {
                let probe = holdfast_segment::KeyProbe::new(key.stable_hash());
                let _found = keys.find(&[key], &[probe]);
            }
        }
    }
    open_with(input, with_role(FileRole::Keys));
}

/// Any file or index file of a segment.
pub fn whole(input: &[u8]) {
    open_with(input, |valid, which| {
        usize::from(which) % (valid.files.len() + valid.indexes.len())
    });
}
