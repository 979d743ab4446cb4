//! Filter expressions.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use holdfast_expr::{BloomFilter, parse, parse_bytes, parse_json_path};
use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, StructSchema, Value};

use crate::sample;

static SCHEMA: LazyLock<Arc<CollectionSchema>> = LazyLock::new(with_struct);
static PARAMS: LazyLock<HashMap<String, Value>> = LazyLock::new(|| {
    let list = |values: &[i64]| Value::List(values.iter().map(|v| Value::Int(*v)).collect());
    [
        ("n", Value::Int(i64::MIN)),
        ("x", Value::Float(0.5)),
        ("s", Value::Str("a%_\\".to_owned())),
        ("t", Value::Bool(true)),
        ("l", list(&[3, 1, 2, 1])),
        ("e", Value::List(Vec::new())),
        ("nested", Value::List(vec![list(&[1]), Value::Null])),
        ("null", Value::Null),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
});

/// The schema with every type, and the struct `parts` with the fields `n`, `w` and `v`.
fn with_struct() -> Arc<CollectionSchema> {
    let mut schema = Arc::unwrap_or_clone(sample::every_type());
    let parent = FieldId(200);
    schema.structs.push(StructSchema {
        id: parent,
        name: "parts".to_owned(),
        description: String::new(),
        nullable: false,
        type_params: Vec::new(),
    });
    for (id, name, element) in [
        (201, "parts[n]", DataType::Int32),
        (202, "parts[w]", DataType::VarChar),
        (203, "parts[v]", DataType::FLOAT_VECTOR),
    ] {
        schema.fields.push(FieldSchema {
            parent: Some(parent),
            ..sample::field(id, name, DataType::array(element))
        });
    }
    Arc::new(schema)
}

/// Reads the input as a Bloom filter. Parses it as a filter and as a path, over a schema with every type, with parameters. An
/// accepted filter gets every question that a planner asks. The position of an error must be inside
/// the text.
pub fn expression(input: &[u8]) {
    if let Ok(set) = BloomFilter::new(input.into()) {
        let _found = (set.may_have_int(7), set.may_have_text("a"));
    }
    let Ok(text) = std::str::from_utf8(input) else {
        return;
    };
    let _bytes = parse_bytes(text, &PARAMS);
    match parse(text, &SCHEMA, &PARAMS) {
        Ok(predicate) => {
            let fields = predicate.fields();
            assert!(
                fields.iter().all(|f| SCHEMA.field_by_id(*f).is_some()),
                "{text}"
            );
            drop(predicate.pk_equals(sample::KEY));
            drop(predicate.complement());
            let _bound = predicate.pk_lower_bound(sample::KEY);
            assert!(
                !predicate.conjuncts().is_empty() || text.trim().is_empty(),
                "{text}"
            );
        }
        Err(error) => assert!(error.position <= text.len(), "{text}: {error}"),
    }
    drop(parse_json_path(text, &SCHEMA));
}
