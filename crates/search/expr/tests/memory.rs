//! Compares the estimate of `parse_bytes` with what parsing really allocates.

use std::collections::HashMap;

use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, Value};
use peak_alloc::PeakAlloc;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

/// Just over a power of two, so that lists are half empty.
const TERMS: usize = 4_100;

#[test]
fn parsing_takes_no_more_memory_than_is_announced() {
    let schema = CollectionSchema {
        description: String::new(),
        fields: vec![
            FieldSchema {
                is_primary: true,
                ..FieldSchema::plain(FieldId(100), "a", DataType::Int64)
            },
            FieldSchema::dynamic(FieldId(101)),
        ],
        functions: Vec::new(),
        structs: Vec::new(),
        enable_dynamic_field: true,
        version: 0,
    };
    let numbers = Value::List((0..100).map(Value::Int).collect());
    let params = HashMap::from([
        ("numbers".to_owned(), numbers),
        (
            "lists".to_owned(),
            Value::List(vec![Value::List(Vec::new()); 8]),
        ),
        ("pattern".to_owned(), Value::Str("%a_".repeat(10))),
    ]);
    let mut wrong = Vec::new();
    for (start, term, end) in [
        ("a in [", "1,", "]"),
        ("a in [", "-1,", "]"),
        ("j in [", "'x',", "]"),
        ("json_contains_any(j, [", "[1],", "])"),
        ("", "j in [[1],[2]]||", "j"),
        ("", "j in {lists}||", "j"),
        ("", "a==1||", "a==1"),
        ("", "j||", "j"),
        ("", "!j&&", "j"),
        ("", "1<j<2||", "j"),
        ("", "j[0]['k']+j*j>1||", "j"),
        ("", "a in {numbers}||", "j"),
        ("", "json_contains_all(j,{numbers})||", "j"),
        ("", "j like {pattern}||", "j"),
        ("j like '", "%a", "'"),
        ("j like '", "%_", "'"),
        ("j like '%", "a_", "%'"),
    ] {
        let text = format!("{start}{}{end}", term.repeat(TERMS));
        let announced = holdfast_expr::parse_bytes(&text, &params) as usize;
        ALLOCATOR.reset_peak_usage();
        let before = ALLOCATOR.current_usage();
        let parsed = holdfast_expr::parse(&text, &schema, &params);
        let used = ALLOCATOR.peak_usage() - before;
        assert!(parsed.is_ok(), "{term}: {parsed:?}");
        if !(used..10 * used).contains(&announced) {
            wrong.push(format!(
                "{term}: {used} bytes are used, {announced} announced"
            ));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
