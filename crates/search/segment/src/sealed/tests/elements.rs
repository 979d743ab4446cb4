//! Conditions on the elements of structs: how elements are numbered, and what indexes answer.

use arrow_array::{ArrayRef, Int64Array, ListArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::{DataType as Arrow, Field};
use holdfast_index::BitSet;
use holdfast_types::{StructSchema, columns};

use super::*;
use crate::Compression;

const ROWS: i64 = 150;
const FIELDS: [FieldId; 2] = [FieldId(102), FieldId(103)];

fn with_struct() -> Arc<CollectionSchema> {
    let member = |id: FieldId, name: &str| FieldSchema {
        parent: Some(FieldId(101)),
        nullable: true,
        max_capacity: Some(200),
        ..field(id.0, name, DataType::array(DataType::Int64))
    };
    let mut schema = Arc::unwrap_or_clone(schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        member(FIELDS[0], "s[a]"),
        member(FIELDS[1], "s[b]"),
    ]));
    schema.structs.push(StructSchema {
        id: FieldId(101),
        name: "s".to_owned(),
        description: String::new(),
        nullable: true,
        type_params: Vec::new(),
    });
    Arc::new(schema)
}

/// The elements of a row. Some rows are null, some empty, and some span several words of a bit set.
fn elements(key: i64) -> Option<Vec<[i64; 2]>> {
    let count = if key % 50 == 1 { 140 } else { key % 4 };
    let element = |i: i64| [0, 1].map(|salt| (number(1, key * 1_000 + i, salt) % 10) as i64);
    (key % 7 != 0).then(|| (0..count).map(element).collect())
}

/// The segment without indexes, and with one over each field.
fn segments() -> (Arc<SealedSegment>, SealedSegment) {
    let schema = with_struct();
    let column = |at: usize| -> ArrayRef {
        let rows = || (0..ROWS).map(elements);
        let values = rows().flatten().flatten().map(|element| element[at]);
        Arc::new(ListArray::new(
            Arc::new(Field::new("item", Arrow::Int64, false)),
            OffsetBuffer::from_lengths(rows().map(|row| row.map_or(0, |row| row.len()))),
            Arc::new(Int64Array::from_iter_values(values)),
            Some(rows().map(|row| row.is_some()).collect::<NullBuffer>()),
        ))
    };
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..ROWS));
    let columns = vec![keys, column(0), column(1)];
    let batch = RecordBatch::try_new(columns::row_schema(&schema), columns).unwrap();
    let fresh = growing(&schema, 1);
    let cancel = Cancel::new();
    fresh.append(&batch, Timestamp(10), Lsn(1)).unwrap();
    let plain = open(&schema, 1, fresh.seal(Compression::Off, &cancel).unwrap());
    let file = |field: FieldId| {
        let build = IndexBuild::Scalar(ScalarIndexKind::Inverted);
        IndexFile {
            index: IndexId(field.0),
            field,
            bytes: build_index(&plain, field, &build, &Default::default(), &cancel).unwrap(),
            build,
            name: "index".to_owned(),
        }
    };
    let indexed = plain.with_index(file(FIELDS[0])).unwrap();
    let indexed = indexed.with_index(file(FIELDS[1])).unwrap();
    (plain, indexed)
}

#[test]
fn elements_are_numbered_through_all_rows() {
    let (segment, _) = segments();
    let filter = predicate(&segment.schema(), "element_filter(s, $[a] < $[b])");
    let mut rows = BitSet::full(segment.len());
    rows.clear(51);
    let passing = segment.passing_elements(&filter, &rows, &Cancel::new());
    let passing = passing.unwrap().unwrap();
    let of_row = |key: i64| {
        let elements = elements(key).into_iter().flatten();
        elements.map(move |[a, b]| key != 51 && a < b)
    };
    let expected: Vec<bool> = (0..ROWS).flat_map(of_row).collect();
    let found: Vec<bool> = (0..passing.len()).map(|i| passing.get(i)).collect();
    assert_eq!(found, expected);
}

#[test]
fn indexes_answer_one_condition_and_narrow_down_several() {
    #[derive(Debug, PartialEq)]
    enum Use {
        Answers,
        Narrows,
        None,
    }
    let (plain, indexed) = segments();
    for (text, expected) in [
        ("match_any(s, $[a] == 3)", Use::Answers),
        ("match_any(s, 2 < $[a] < 5)", Use::Answers),
        (
            "element_filter(s, $[a] > 8 or $[b] in [1, 2])",
            Use::Answers,
        ),
        ("not match_any(s, $[a] == 3)", Use::Answers),
        ("array_contains(s[b], 3)", Use::Answers),
        ("match_any(s, $[a] == 3 and $[b] > 4)", Use::Narrows),
        ("match_any(s, $[a] == 3 and $[a] == 4)", Use::Narrows),
        ("match_any(s, $[a] != 3 and $[b] == 4)", Use::Narrows),
        ("match_least(s, $[a] < 3, threshold=2)", Use::Narrows),
        ("match_exact(s, $[a] < 3, threshold=1)", Use::Narrows),
        ("match_any(s, $[a] != 3)", Use::None),
        ("match_any(s, $[a] not in [3] or $[b] == 1)", Use::None),
        ("match_exact(s, $[a] < 3, threshold=0)", Use::None),
        ("match_all(s, $[a] < 3)", Use::None),
    ] {
        let filter = predicate(&plain.schema(), text);
        let cancel = Cancel::new();
        let by_indexes = indexed.filter_by_indexes(
            visibility::RowSet::All,
            &filter,
            Default::default(),
            &cancel,
        );
        let used = match by_indexes.unwrap() {
            (_, None) => Use::Answers,
            (rows, Some(_)) if rows.count() < indexed.len() => Use::Narrows,
            (_, Some(_)) => Use::None,
        };
        assert_eq!(used, expected, "{text}");
        let spec = QuerySpec {
            filter: Some(filter),
            ..query_spec()
        };
        let found = |segment: &SealedSegment| ints_of(&segment.query(&spec, &cancel).unwrap());
        assert_eq!(found(&indexed), found(&plain), "{text}");
    }
}
