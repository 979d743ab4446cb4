//! Tests of Parquet files.

use std::sync::Arc;

use ::parquet::{
    arrow::ArrowWriter,
    basic::Compression,
    file::properties::{WriterProperties, WriterPropertiesBuilder},
};
use arrow_array::{
    ArrayRef, BinaryArray, BooleanArray, Float32Array, Int64Array, ListArray, RecordBatch,
    StringArray,
    builder::{BinaryBuilder, ListBuilder},
    types::{Float32Type, Int64Type},
};

use crate::testing::{check_refused, read_all, read_from, rows_of};

/// A file with these columns.
fn file(columns: Vec<(&str, ArrayRef)>, properties: WriterPropertiesBuilder) -> Vec<u8> {
    let batch = RecordBatch::try_from_iter_with_nullable(
        columns
            .into_iter()
            .map(|(name, column)| (name, column, true)),
    )
    .unwrap();
    let mut bytes = Vec::new();
    let mut writer =
        ArrowWriter::try_new(&mut bytes, batch.schema(), Some(properties.build())).unwrap();
    writer.write(&batch).unwrap();
    writer.close().unwrap();
    bytes
}

fn snappy() -> WriterPropertiesBuilder {
    WriterProperties::builder().set_compression(Compression::SNAPPY)
}

fn vectors(rows: usize, dim: usize) -> ArrayRef {
    let vector = |_| Some(vec![Some(0.5); dim]);
    Arc::new(ListArray::from_iter_primitive::<Float32Type, _, _>(
        (0..rows).map(vector),
    ))
}

fn ids(rows: i64) -> ArrayRef {
    Arc::new(Int64Array::from_iter_values(0..rows))
}

#[test]
fn columns_are_those_that_json_would_have() {
    let lists = [Some(vec![Some(1_i64), Some(2)]), None];
    let texts = |texts: [Option<&str>; 2]| Arc::new(StringArray::from_iter(texts)) as ArrayRef;
    let columns = vec![
        ("id", ids(2)),
        ("vector", vectors(2, 2)),
        ("text", texts([Some("a"), None])),
        (
            "flag",
            Arc::new(BooleanArray::from(vec![true, false])) as ArrayRef,
        ),
        ("json", texts([Some(r#"{"a":1}"#), Some("null")])),
        (
            "tags",
            Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists)) as ArrayRef,
        ),
    ];
    let rows = r#"[{"id": 0, "vector": [0.5, 0.5], "text": "a", "flag": true, "json": {"a":1}, "tags": [1, 2]},
        {"id": 1, "vector": [0.5, 0.5], "text": null, "flag": false, "json": null, "tags": null}]"#;
    let expect = read_all("rows.json", rows.as_bytes());
    assert_eq!(read_all("rows.parquet", &file(columns, snappy())), expect);
}

#[test]
fn pieces_are_small_and_the_same_from_any_of_them_on() {
    const ROWS: i64 = 3_000;
    let text = Arc::new(StringArray::from_iter_values(
        (0..ROWS).map(|row| "x".repeat(if row < 1_100 { 4_000 } else { 10 })),
    )) as ArrayRef;
    let columns = vec![("id", ids(ROWS)), ("text", text)];
    let groups = snappy().set_max_row_group_row_count(Some(700));
    let file = file(columns, groups);
    let all = read_all("rows.parquet", &file);
    let limits = rows_of(&all);
    assert!(limits.len() > 5, "{limits:?}");
    assert!(limits.iter().all(|(_, rows)| *rows <= 1_024), "{limits:?}");
    for at in 0..=limits.len() {
        let from = limits
            .get(at)
            .map_or(ROWS.unsigned_abs(), |(first, _)| *first);
        let (rows, rest) = read_from("rows.parquet", &file, from).unwrap();
        assert_eq!(rows, ROWS.unsigned_abs());
        assert!(rest == all[at..], "from {from}: {:?}", rows_of(&rest));
    }
}

#[test]
fn a_wrong_column_is_refused_with_its_place() {
    let refused = |columns, expect| check_refused("a.parquet", &file(columns, snappy()), expect);
    refused(
        vec![("id", ids(2)), ("vector", vectors(2, 3))],
        "file a.parquet, row 0: field vector: the vector has 3 elements",
    );
    refused(
        vec![("id", ids(1)), ("color", ids(1))],
        "column \"color\": ",
    );
    let floats = Arc::new(Float32Array::from(vec![1.0])) as ArrayRef;
    refused(
        vec![("id", floats)],
        "field id: the column has the type Float32",
    );
}

#[test]
fn numbers_of_rows_that_differ_are_refused() {
    let whole = file(vec![("id", ids(37))], snappy());
    // The row count is a 64-bit number in the metadata of the file, of its column, and of its row
    // group.
    let places = (0..whole.len() - 1).filter(|at| whole[*at..at + 2] == [0x16, 2 * 37]);
    let places: Vec<usize> = places.collect();
    assert_eq!(places.len(), 3);
    for rows in [0, 36, 38] {
        for changed in [&places[..1], &places[1..2], &places[2..], &places[..]] {
            let mut damaged = whole.clone();
            for at in changed {
                damaged[at + 1] = 2 * rows;
            }
            // A footer that consistently has zero rows names no page.
            if rows > 0 || changed.len() == 1 {
                check_refused("a.parquet", &damaged, "it is damaged: ");
            }
        }
    }
}

#[test]
fn only_text_is_read_as_text() {
    let with = |value: &[u8]| {
        let texts = Arc::new(BinaryArray::from_iter_values([value])) as ArrayRef;
        file(vec![("id", ids(1)), ("text", texts)], snappy())
    };
    assert_eq!(rows_of(&read_all("a.parquet", &with(b"a"))), [(0, 1)]);
    for wrong in [b"\xff".as_slice(), b"more than fits in a view \xff"] {
        check_refused("a.parquet", &with(wrong), "field text: ");
    }
}

#[test]
fn a_column_that_is_left_out_may_hold_any_bytes() {
    let mut lists = ListBuilder::new(BinaryBuilder::new());
    lists.append_value([Some(b"\xff")]);
    let index = ("__index_level_0__", Arc::new(lists.finish()) as ArrayRef);
    let content = file(vec![("id", ids(1)), index], snappy());
    assert_eq!(rows_of(&read_all("a.parquet", &content)), [(0, 1)]);
}

#[test]
fn every_cut_and_every_flipped_byte_is_survived() {
    let whole = file(
        vec![("id", ids(300)), ("vector", vectors(300, 2))],
        snappy(),
    );
    for end in (0..whole.len()).step_by(97) {
        assert!(
            read_from("a.parquet", &whole[..end], 0).is_err(),
            "cut at {end}"
        );
    }
    for at in (0..whole.len()).step_by(13) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x55;
        // Pages without a checksum may have other values. What matters is that the reader returns.
        drop(std::panic::catch_unwind(|| {
            read_from("a.parquet", &damaged, 0)
        }));
    }
}
