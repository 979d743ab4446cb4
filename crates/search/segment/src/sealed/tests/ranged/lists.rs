//! Arrays of vectors keep their values: in memory, sealed, merged, and read by ranges.

use arrow_array::{ArrayRef, Int64Array, ListArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::DataType as Arrow;
use holdfast_index::QueryVector;
use holdfast_types::columns;

use super::*;
use crate::{Compression, Method, fixture::floats};

const FIELD: FieldId = FieldId(102);

fn schema(kind: VectorType, dim: u32) -> Arc<CollectionSchema> {
    let lists = FieldSchema {
        dim: Some(dim),
        nullable: true,
        ..field(FIELD.0, "s[v]", DataType::array(DataType::Vector(kind)))
    };
    schema_of(vec![field(ID.0, "id", DataType::Int64), lists])
}

/// The arrays of the rows with these keys. Some are null, and some empty.
fn arrays(schema: &CollectionSchema, keys: &[i64]) -> ArrayRef {
    let count = |key: &i64| (key % 5 != 0).then_some(key % 4);
    let of_row = |key: &i64| 10 * key..10 * key + count(key).unwrap_or(0);
    // One more than needed, because the fixture can't make a column of bytes without rows.
    let elements: Vec<i64> = keys.iter().flat_map(of_row).chain([0]).collect();
    let flat = schema_of(vec![schema.fields[0].clone(), schema.fields[1].element()]);
    let Arrow::List(item) = columns::arrow_type(&schema.fields[1]) else {
        panic!("{schema:?}")
    };
    let valid = keys.iter().map(|key| count(key).is_some());
    Arc::new(ListArray::new(
        item,
        OffsetBuffer::from_lengths(keys.iter().map(|key| of_row(key).count())),
        rows(&flat, &elements, 1)
            .column(1)
            .slice(0, elements.len() - 1),
        Some(valid.collect::<NullBuffer>()),
    ))
}

/// A growing segment to which slices of one batch were appended.
fn appended(schema: &Arc<CollectionSchema>, keys: &[i64]) -> crate::GrowingSegment {
    let ids: ArrayRef = Arc::new(Int64Array::from(keys.to_vec()));
    let all = vec![ids, arrays(schema, keys)];
    let all = RecordBatch::try_new(columns::row_schema(schema), all).unwrap();
    let segment = growing(schema, 1);
    for at in (0..keys.len()).step_by(30) {
        let part = all.slice(at, 30.min(keys.len() - at));
        segment.append(&part, Timestamp(10), Lsn(1)).unwrap();
    }
    segment
}

#[test]
fn every_type_of_vector_survives() {
    use VectorType::{BFloat16, Binary, Float, Float16, Int8};
    let cancel = &Cancel::new();
    let scattered = [199_u32, 0, 7, 8, 9, 7, 100, 63];
    let places = scattered.map(RowIdx);
    for (kind, dim) in [
        (Float, 256),
        (Float16, 4),
        (BFloat16, 4),
        (Int8, 4),
        (Binary, 16),
    ] {
        let schema = schema(kind, dim);
        let check = |found: RecordBatch, keys: &[i64]| {
            let found = columns::column(&found, FIELD).unwrap();
            assert_eq!(found, &arrays(&schema, keys), "{kind}");
        };
        let keys = scattered.map(i64::from);
        let fresh = appended(&schema, &(0..200).collect::<Vec<_>>());
        check(
            fresh.fetch(&places, &[FIELD], Timestamp::MAX).unwrap(),
            &keys,
        );

        let halves = [0, 1].map(|first| {
            let keys: Vec<i64> = descending(200).into_iter().skip(first).step_by(2).collect();
            open(
                &schema,
                1,
                appended(&schema, &keys)
                    .seal(Compression::Off, cancel)
                    .unwrap(),
            )
        });
        let merged = merge(&halves, Timestamp::ZERO, &schema, None, cancel).unwrap();
        let pair = Pair::new(&schema, &merged.files, None);
        check(
            pair.same(|s, _| s.fetch(&places, &[FIELD], Timestamp::MAX)),
            &keys,
        );
        assert_eq!(pair.rounds.load(Relaxed), 1, "the offsets are at hand");
        check(
            pair.same(|s, _| s.fetch(&[RowIdx(5)], &[FIELD], Timestamp::MAX)),
            &[5],
        );
    }
}

#[test]
fn rows_that_are_older_than_the_field_are_null() {
    let (new, cancel) = (schema(VectorType::Float, 4), &Cancel::new());
    let old = schema_of(vec![new.fields[0].clone()]);
    let old = open(&new, 1, sealed_files(&old, &[0, 5], 1));
    let later = open(
        &new,
        2,
        appended(&new, &[3]).seal(Compression::Off, cancel).unwrap(),
    );
    let merged = merge(&[old, later], Timestamp::ZERO, &new, None, cancel).unwrap();
    let all = [0, 1, 2].map(RowIdx);
    let found = open(&new, 3, merged.files)
        .fetch(&all, &[FIELD], Timestamp::MAX)
        .unwrap();
    let found = columns::column(&found, FIELD).unwrap();
    assert_eq!(found, &arrays(&new, &[0, 3, 5]));
}

#[test]
fn searches_by_element_and_by_lists_find_the_same_by_ranges() {
    let mut schema = Arc::unwrap_or_clone(schema(VectorType::Float, 16));
    "v".clone_into(&mut schema.fields[1].name);
    let schema = Arc::new(schema);
    let cancel = &Cancel::new();
    let fresh = appended(&schema, &descending(4_000));
    let files = fresh.seal(Compression::Off, cancel).unwrap();
    let by_element = search_spec(&schema.fields[1].element(), Metric::L2, 3);
    let mut by_list = SearchSpec {
        metric: Metric::MaxSimL2,
        queries: [QueryVector::F32(floats(2, 1, 1, 2 * 16))].into(),
        ..by_element.clone()
    };
    // A beam this narrow makes the search use the index.
    by_list.params.ef = Some(4);
    by_list.params.max_sim.ann_ratio = Some(1.0);
    by_list.params.max_sim.candidates = Some(8);
    let clustered = IvfParams {
        nlist: Some(8),
        refine: false,
    };
    let found = |hits: &[Vec<Hit>]| -> Vec<_> {
        let hits = hits[0].iter();
        hits.map(|hit| (hit.pk.clone(), hit.element, hit.distance))
            .collect()
    };
    for lists in [None, Some(clustered)] {
        let pair = Pair::new(&schema, &files, lists);
        for spec in [&by_element, &by_list] {
            let (hits, work) = pair.same(|s, cancel| s.search_explained(spec, cancel));
            assert_eq!(work.method == Method::IvfLists, lists.is_some());
            assert_eq!(hits[0].len(), 3);
            assert_eq!(hits[0][0].element.is_none(), spec.metric.is_max_sim());
            let stepped = pair.same(|s, cancel| in_steps(s, spec, cancel));
            if lists.is_none() {
                assert_eq!(found(&stepped), found(&hits));
                assert_eq!(found(&fresh.search(spec, cancel).unwrap()), found(&hits));
            }
        }
    }
}

#[test]
fn golden_bytes_are_read_and_written() {
    let golden = Bytes::from_static(include_bytes!("vector-102.arrow"));
    let stored = crate::file::arrow::read("golden", &golden).unwrap();
    // Releases up to 0.6.0 have padded the magic to 64 bytes.
    let padded = Bytes::from_static(include_bytes!("vector-102-padded.arrow"));
    let released = crate::file::arrow::read("padded", &padded).unwrap();
    assert_eq!(released.batches, stored.batches);
    let schema = schema(VectorType::Float, 2);
    let lists = stored.batches[0].column(0);
    let column = VectorColumn::from_rows(&schema.fields[1], lists).unwrap();
    assert_eq!(column.lists().unwrap().offsets(), [0, 0, 0, 2]);
    assert_eq!(Vec::from_iter(column.null_rows()), [0]);
    let second = [3_f32, 4.0].map(f32::to_le_bytes);
    assert_eq!(column.data().unwrap().row_bytes(1), second.as_flattened());

    let ids: ArrayRef = Arc::new(Int64Array::from(vec![0, 1, 2]));
    let all = RecordBatch::try_new(columns::row_schema(&schema), vec![ids, lists.clone()]);
    let segment = growing(&schema, 1);
    segment
        .append(&all.unwrap(), Timestamp(10), Lsn(1))
        .unwrap();
    let files = segment
        .seal(Compression::Off, &Cancel::new())
        .unwrap()
        .files;
    let written = files.iter().find(|f| f.role == FileRole::Vector(FIELD));
    assert!(written.unwrap().bytes == golden);
}
