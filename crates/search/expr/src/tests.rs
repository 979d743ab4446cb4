//! Tests of the filter language as tables: what each filter means, and which error each mistake
//! gives.

mod accepted;
mod elements;
mod functions;
mod hostile;
mod planning;
mod refused;
mod round_trip;
mod times;

use std::collections::HashMap;

use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, Value};

use crate::{ExprError, Predicate};

const ID: FieldId = FieldId(100);
const TENANT: FieldId = FieldId(101);

fn field(id: i64, name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        is_primary: id == ID.0,
        is_partition_key: id == TENANT.0,
        is_dynamic: name == "$meta",
        ..FieldSchema::plain(FieldId(id), name, data_type)
    }
}

fn body() -> FieldSchema {
    let on = |param: &str| (param.to_owned(), "true".to_owned());
    FieldSchema {
        type_params: vec![on("enable_analyzer"), on("enable_match")],
        ..field(116, "body", DataType::VarChar)
    }
}

fn array(id: i64, name: &str, element: DataType) -> FieldSchema {
    field(id, name, DataType::array(element))
}

/// Integers `id`, `i8`, `i32`, `i64`; floats `f`, `d`; booleans `b`, `b2`; text `tenant`, `s`, and
/// `body` with `enable_match`; `json`; arrays `ints`, `floats`, `words`, `flags`; and a vector.
fn schema() -> CollectionSchema {
    CollectionSchema {
        description: String::new(),
        fields: vec![
            field(100, "id", DataType::Int64),
            field(101, "tenant", DataType::VarChar),
            field(102, "i8", DataType::Int8),
            field(103, "i32", DataType::Int32),
            field(104, "i64", DataType::Int64),
            field(105, "f", DataType::Float),
            field(106, "d", DataType::Double),
            field(107, "b", DataType::Bool),
            field(108, "s", DataType::VarChar),
            field(109, "json", DataType::Json),
            array(110, "ints", DataType::Int32),
            array(111, "floats", DataType::Float),
            array(112, "words", DataType::VarChar),
            array(113, "flags", DataType::Bool),
            field(114, "vector", DataType::FLOAT_VECTOR),
            field(115, "b2", DataType::Bool),
            body(),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: false,
        version: 0,
    }
}

fn dynamic_schema() -> CollectionSchema {
    let mut schema = schema();
    schema.enable_dynamic_field = true;
    schema.fields.push(field(117, "$meta", DataType::Json));
    schema
}

fn params() -> HashMap<String, Value> {
    HashMap::from([
        ("n".into(), Value::Int(5)),
        ("x".into(), Value::Float(2.5)),
        ("name".into(), Value::Str("it's".into())),
        ("yes".into(), Value::Bool(true)),
        ("nothing".into(), Value::Null),
        ("nan".into(), Value::Float(f64::NAN)),
        (
            "ids".into(),
            Value::List(vec![Value::Int(3), Value::Int(1), Value::Int(3)]),
        ),
    ])
}

fn parse(text: &str) -> Result<Predicate, ExprError> {
    crate::parse(text, &dynamic_schema(), &params())
}

#[track_caller]
fn parsed(text: &str) -> Predicate {
    parse(text).unwrap_or_else(|e| panic!("{text}: {e}"))
}
