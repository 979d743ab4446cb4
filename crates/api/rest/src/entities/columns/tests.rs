//! Tests of rows that become columns.

use std::time::Duration;

use holdfast_proto::{
    kv::pair,
    milvus::schema::{
        DataType, FieldSchema, ValueField, field_data::Field, scalar_field::Data, vector_field,
    },
};
use holdfast_runtime::{MemoryBudget, MemoryKind};

use super::*;

fn field(name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        name: name.into(),
        data_type: data_type.into(),
        type_params: vec![pair("dim", "2")],
        ..FieldSchema::default()
    }
}

fn schema() -> CollectionSchema {
    let nullable = |name, data_type| FieldSchema {
        nullable: true,
        ..field(name, data_type)
    };
    CollectionSchema {
        enable_dynamic_field: true,
        fields: vec![
            field("id", DataType::Int64),
            field("vector", DataType::FloatVector),
            nullable("name", DataType::VarChar),
            nullable("sparse", DataType::SparseFloatVector),
            FieldSchema {
                element_type: DataType::Int64.into(),
                ..nullable("tags", DataType::Array)
            },
            FieldSchema {
                default_value: Some(ValueField::default()),
                ..field("n", DataType::Int32)
            },
            nullable("json", DataType::Json),
        ],
        ..CollectionSchema::default()
    }
}

fn read_with(budget: u64, form: RowForm, rows: &str) -> Result<Vec<FieldData>, Refusal> {
    let budget = MemoryBudget::new(budget);
    let memory = Memory::new(&budget, MemoryKind::Incoming, Duration::ZERO);
    Ok(read(&schema(), form, rows, &memory, 0)?.columns)
}

fn read_rows(rows: &str) -> Result<Vec<FieldData>, Refusal> {
    read_with(1 << 30, RowForm::Whole, rows)
}

fn scalars(columns: &[FieldData], name: &str) -> (Data, Vec<bool>) {
    let column = columns.iter().find(|c| c.field_name == name).expect(name);
    let Some(Field::Scalars(scalars)) = &column.field else {
        panic!("{column:?}")
    };
    (scalars.data.clone().unwrap(), column.valid_data.clone())
}

#[test]
fn rows_become_columns_with_only_the_fields_that_they_have() {
    let columns = read_rows(
        r#"[{"id": 9007199254740993, "vector": [1, 0.5], "json": {"a": 1.10}},
            {"vector": [2, 3], "id": "2", "json": "[1]", "name": "x"}]"#,
    )
    .unwrap();
    let names: Vec<_> = columns.iter().map(|c| &*c.field_name).collect();
    assert_eq!(names, ["id", "vector", "name", "json"]);
    let (ids, valid) = scalars(&columns, "id");
    assert_eq!(valid, [false; 0], "all have one");
    assert!(matches!(ids, Data::LongData(ids) if ids.data == [9_007_199_254_740_993, 2]));
    let (names, valid) = scalars(&columns, "name");
    assert_eq!(valid, [false, true]);
    assert!(matches!(names, Data::StringData(names) if names.data == ["x"]));
    let (json, _) = scalars(&columns, "json");
    assert!(matches!(json, Data::JsonData(json) if json.data == [r#"{"a": 1.10}"#, "[1]"]));
    let Some(Field::Vectors(vectors)) = &columns[1].field else {
        panic!("{columns:?}")
    };
    let Some(vector_field::Data::FloatVector(floats)) = &vectors.data else {
        panic!("{vectors:?}")
    };
    assert_eq!(floats.data, [1.0, 0.5, 2.0, 3.0]);
}

#[test]
fn keys_beside_the_schema_go_into_the_dynamic_field_as_they_are_written() {
    let columns = read_rows(
        r#"[{"id": 1}, {"id": 2, "big": 123456789012345678901234567890, "q\"": null}, {"id": 3}]"#,
    )
    .unwrap();
    assert!(columns[1].is_dynamic);
    let (dynamic, _) = scalars(&columns, "");
    let Data::JsonData(dynamic) = dynamic else {
        panic!("{dynamic:?}")
    };
    let middle = r#"{"big":123456789012345678901234567890,"q\"":null}"#;
    assert_eq!(dynamic.data, ["{}", middle, "{}"]);
}

#[test]
fn nulls_and_missing_values_are_counted_for_each_row() {
    let columns = read_rows(
        r#"[{"id": 1, "tags": [1, 2], "n": null}, {"id": 2}, {"id": 3, "tags": null}, {"id": 4, "tags": []}]"#,
    )
    .unwrap();
    let (tags, valid) = scalars(&columns, "tags");
    assert_eq!(valid, [true, false, false, true]);
    assert!(matches!(tags, Data::ArrayData(lists) if lists.data.len() == 2));
    assert_eq!(scalars(&columns, "n").1, [false; 4], "the default is used");
}

#[test]
fn a_wrong_row_is_refused_with_its_place() {
    #[track_caller]
    fn check(rows: &str, expect: &str) {
        let refused = read_rows(rows).unwrap_err();
        assert!(refused.message.contains(expect), "{refused:?}");
    }
    check(r#"[{"id": 1}, {"id": "x"}]"#, "data[1].id: ");
    check(
        r#"[{"id": 1, "vector": [1, 2, 3]}]"#,
        "data[0].vector: the vector has 3 dimensions",
    );
    check(r#"[{"id": 1, "vector": [1, null]}]"#, "data[0].vector: ");
    check(
        r#"[{"id": 1, "vector": [1, 2]}, {"vector": [1, 2]}]"#,
        "id: row 1 leaves it out",
    );
    check(
        r#"[{"name": "a"}, {"id": 1}]"#,
        "data[1].id: row 0 leaves it out",
    );
    check(r#"[{"id": null}]"#, "data[0].id: it can't be null");
    check(r#"[{"id": 1, "id": 2}]"#, "data[0].id: it is given twice");
    check(
        r#"[{"id": 1, "tags": [1, "x"]}]"#,
        "data[0].tags: element 1: ",
    );
    check(r#"[{"id": 1, "$meta": {}}]"#, "data[0].$meta: ");
    check("[1]", "data[0]: ");
    check("[]", "at least one row");
    check("{}", "expected a list");
}

#[test]
fn rows_of_a_partial_update_name_the_same_fields() {
    let refused = read_with(
        1 << 30,
        RowForm::Partial,
        r#"[{"id": 1, "name": "a"}, {"id": 2}]"#,
    )
    .unwrap_err();
    assert!(
        refused.message.contains("name: row 1 leaves it out"),
        "{refused:?}"
    );
    let columns = read_with(1 << 30, RowForm::Partial, r#"[{"id": 1, "name": null}]"#).unwrap();
    assert_eq!(scalars(&columns, "name").1, [false]);
}

#[test]
fn columns_that_are_much_larger_than_their_text_stay_within_the_memory() {
    let empty = r#"{"id":1,"name":""},"#.repeat(100_000);
    let rows = format!("[{}]", empty.trim_end_matches(','));
    let refused = read_with(4 << 20, RowForm::Whole, &rows).unwrap_err();
    assert_eq!(refused.code, 9, "{refused:?}");
    assert_eq!(read_rows(&rows).unwrap().len(), 2);
}
