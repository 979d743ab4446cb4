//! Tests of merges, and a merge in one step for other tests.

use std::io;

use arrow_array::{cast::AsArray, types::Int64Type};
use bytes::Bytes;
use holdfast_types::{DataType, FieldSchema, Lsn, PkList, RowIdx};

use super::*;
use crate::{
    Compression, Fill,
    fixture::{ID, every_type, field, growing, open, rows, schema_of, vector},
};

/// The result of [`merge`].
#[derive(Debug)]
pub(crate) struct Merged {
    pub(crate) files: SegmentFiles,
    pub(crate) dropped: Option<Timestamp>,
}

/// Merges segments into one, as [`Merge::new`] describes.
pub(crate) fn merge(
    segments: &[Arc<SealedSegment>],
    drop_deleted_before: Timestamp,
    schema: &CollectionSchema,
    ttl_before: Option<Timestamp>,
    cancel: &Cancel,
) -> Result<Merged, SegmentError> {
    let schema = Arc::new(schema.clone());
    let ttl_before = ttl_before.map(Into::into);
    let merge = Merge::new(segments, drop_deleted_before, &schema, ttl_before, cancel)?;
    Ok(Merged {
        files: merge.write(0, Files::All, &in_memory, Compression::Always, cancel)?,
        dropped: merge.dropped(),
    })
}

fn in_memory(fill: Fill<'_>) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    fill(&mut bytes)?;
    Ok(bytes.into())
}

/// A merge of the even and the odd keys below `count`. Key 7 is deleted, and its row is kept.
fn of_two(schema: &Arc<CollectionSchema>, count: i64) -> Merge {
    let cancel = &Cancel::new();
    let segments = [0, 1].map(|first| {
        let keys: Vec<i64> = (first..count).step_by(2).collect();
        let segment = growing(schema, first);
        let batch = rows(schema, &keys, 5);
        segment.append(&batch, Timestamp(10), Lsn(1)).unwrap();
        open(
            schema,
            first,
            segment.seal(Compression::Off, cancel).unwrap(),
        )
    });
    segments[1].delete(&PkList::Int(vec![7]), Timestamp(20));
    Merge::new(&segments, Timestamp::ZERO, schema, None, cancel).unwrap()
}

#[test]
fn temporary_files_have_the_bytes_that_are_written_in_memory() {
    let schema = every_type(DataType::Int64);
    let cancel = &Cancel::new();
    let merge = of_two(&schema, 300);
    let streamed = merge
        .write(0, Files::All, &in_memory, Compression::Always, cancel)
        .unwrap();
    let whole = write::write(
        None,
        &schema,
        (&merge.sources, &merge.parts[0]),
        Files::All,
        Compression::Always,
        cancel,
    )
    .unwrap();
    assert_eq!(streamed.stats, whole.stats);
    for (streamed, whole) in streamed.files.iter().zip(&whole.files) {
        assert!(streamed.bytes == whole.bytes, "{}", whole.name);
    }
}

#[test]
fn a_full_disk_fails_the_merge() {
    fn too_small(fill: Fill<'_>) -> io::Result<Bytes> {
        fill(&mut io::Cursor::new([0; 2_000])).map(|()| Bytes::new())
    }
    let merge = of_two(&every_type(DataType::Int64), 300);
    let error = merge
        .write(
            0,
            Files::All,
            &too_small,
            Compression::Always,
            &Cancel::new(),
        )
        .unwrap_err();
    assert!(matches!(error, SegmentError::Scratch(_)), "{error:?}");
}

#[test]
fn rows_are_divided_into_ranges_of_the_clustering_key() {
    let key = FieldSchema {
        is_clustering_key: true,
        nullable: true,
        ..field(101, "n", DataType::Int64)
    };
    let fields = [ID, key.id];
    let schema = schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        key,
        vector(120, "v", DataType::FLOAT_VECTOR, 4),
    ]);
    let merge = of_two(&schema, 500).divided(3).unwrap();
    assert_eq!(merge.rows(), [167, 167, 166]);
    let mut ids = Vec::new();
    let mut values = Vec::new();
    let mut deleted = 0;
    for part in 0..3 {
        let files = merge
            .write(
                part,
                Files::All,
                &in_memory,
                Compression::Always,
                &Cancel::new(),
            )
            .unwrap();
        let segment = open(&schema, 9, files);
        let all: Vec<RowIdx> = (0..segment.len() as u32).map(RowIdx).collect();
        let batch = segment.fetch(&all, &fields, Timestamp::MAX).unwrap();
        let own = batch.column(0).as_primitive::<Int64Type>().values();
        for (source, new_rows) in (0..).zip(merge.new_rows(part)) {
            let mut moved = (source..).step_by(2).zip(new_rows);
            assert!(moved.all(|(id, new): (i64, _)| new.is_none_or(|new| own[new as usize] == id)));
        }
        ids.extend_from_slice(own);
        let mut keys: Vec<_> = batch.column(1).as_primitive::<Int64Type>().iter().collect();
        keys.sort_unstable();
        values.extend(keys);
        deleted += segment.deleted();
    }
    assert!(values.is_sorted() && values[0] != values[499]);
    ids.sort_unstable();
    assert_eq!((ids, deleted), ((0..500).collect(), 1));
}

#[test]
fn rows_expire_by_their_field_in_memory_in_files_and_in_merges() {
    use holdfast_types::TtlCutoff;

    use crate::{
        QuerySpec,
        fixture::{ints_of, query_spec},
    };
    let until = FieldSchema {
        nullable: true,
        ..field(101, "until", DataType::Timestamptz)
    };
    let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), until.clone()]);
    let time = |key: i64| (key % 5 != 0).then_some(key * 37 % 100 * 1_000);
    let keys = arrow_array::Int64Array::from_iter_values(0..100);
    let times: arrow_array::Int64Array = (0..100).map(time).collect();
    let batch = arrow_array::RecordBatch::try_new(
        holdfast_types::columns::row_schema(&schema),
        vec![Arc::new(keys), Arc::new(times)],
    );
    let segment = growing(&schema, 1);
    let cancel = &Cancel::new();
    segment
        .append(&batch.unwrap(), Timestamp(10), Lsn(1))
        .unwrap();
    let files = segment.seal(Compression::Off, cancel).unwrap();
    let deciles = files.stats.clone().unwrap().times;
    assert_eq!(deciles[0].tenths_up_to(100_000), Some(8));
    let sealed = open(&schema, 1, files);
    // The time goes back and forth, so that the cached answer sometimes does not apply.
    for ms in [0_u32, 49, 50, 51, 50, 48, 1, 500] {
        let ttl_before = Some(TtlCutoff::by_field(until.id, ms.into()));
        let lives = |key: &i64| time(*key).is_none_or(|time| time > i64::from(ms) * 1_000);
        let expected: Vec<i64> = (0..100).filter(lives).collect();
        let spec = QuerySpec {
            ttl_before,
            ..query_spec()
        };
        assert_eq!(ints_of(&segment.query(&spec, cancel).unwrap()), expected);
        assert_eq!(ints_of(&sealed.query(&spec, cancel).unwrap()), expected);
        let sources = [Arc::clone(&sealed)];
        let merged = Merge::new(&sources, Timestamp::ZERO, &schema, ttl_before, cancel);
        assert_eq!(merged.unwrap().rows(), [expected.len() as u64]);
    }
}
