//! Filters on arrays of structs: what they mean, and what is refused.

use holdfast_types::{CollectionSchema, DataType, FieldId, FieldSchema, StructSchema};

use super::{array, dynamic_schema, params};
use crate::{ExprError, Predicate};

const PARTS: FieldId = FieldId(200);

/// The common test schema, plus the structs `parts` (fields `v`, `n`, `x`, `s` and `b`) and `clips`
/// (only a vector).
fn schema() -> CollectionSchema {
    let mut schema = dynamic_schema();
    for (id, name) in [(PARTS, "parts"), (FieldId(210), "clips")] {
        schema.structs.push(StructSchema {
            id,
            name: name.to_owned(),
            description: String::new(),
            nullable: true,
            type_params: Vec::new(),
        });
    }
    for (id, name, element) in [
        (201, "parts[v]", DataType::FLOAT_VECTOR),
        (202, "parts[n]", DataType::Int32),
        (203, "parts[x]", DataType::Float),
        (204, "parts[s]", DataType::VarChar),
        (205, "parts[b]", DataType::Bool),
        (211, "clips[v]", DataType::FLOAT_VECTOR),
    ] {
        schema.fields.push(FieldSchema {
            parent: Some(FieldId(id / 10 * 10)),
            ..array(id, name, element)
        });
    }
    schema
}

fn parse(text: &str) -> Result<Predicate, ExprError> {
    crate::parse(text, &schema(), &params())
}

#[test]
fn filters_are_written_back_as_they_are_understood() {
    let schema = schema();
    for (text, understood) in [
        ("parts[1][n] > 4.5", "parts[1][n] >= 5"),
        (
            "1 < parts[0][n] <= 3",
            "parts[0][n] > 1 and parts[0][n] <= 3",
        ),
        (
            "ARRAY_CONTAINS(parts[s], 'a')",
            "array_contains(parts[s], \"a\")",
        ),
        ("array_length(parts) > 1", "array_length(parts[n]) > 1"),
        ("array_length(clips) > 1", "array_length(clips[v]) > 1"),
        ("parts is not null", "not (parts[n] is null)"),
        ("clips is null", "clips[v] is null"),
        (
            "id >= 1 and (i8 < 2 && ELEMENT_FILTER(parts, $[n] in {ids}))",
            "id >= 1 and i8 < 2 and element_filter(parts, $[n] in [1, 3])",
        ),
        (
            "element_filter(parts, $[b] or $[n] < $[x])",
            "element_filter(parts, $[b] or $[n] < $[x])",
        ),
        (
            "element_filter(clips, 1 < 2)",
            "element_filter(clips, true)",
        ),
        (
            "b or not match_all(parts, 1 < $[x] < 2)",
            "b or not (MATCH_ALL(parts, $[x] > 1.0 and $[x] < 2.0))",
        ),
        (
            "match_least(parts, $[s] like 'a%', threshold={n})",
            "MATCH_LEAST(parts, $[s] like \"a%\", threshold=5)",
        ),
        (
            "MATCH_EXACT(parts, $[n] % 2 == 0, THRESHOLD = 0)",
            "MATCH_EXACT(parts, ($[n] % 2) == 0, threshold=0)",
        ),
    ] {
        let predicate = parse(text).unwrap_or_else(|e| panic!("{text}: {e}"));
        assert_eq!(predicate.to_text(&schema).to_string(), understood);
        assert_eq!(parse(understood), Ok(predicate), "{text}");
    }
}

#[test]
fn only_element_filter_selects_elements() {
    let filter = parse("id > 1 and element_filter(parts, $[n] > 1)").unwrap();
    assert_eq!(
        filter.element_filter(),
        Some((PARTS, &filter.conjuncts()[1]))
    );
    let by_rows = parse("id > 1 and match_any(parts, $[n] > 1)").unwrap();
    assert_eq!(by_rows.element_filter(), None);
    assert_eq!(filter.by_rows(), by_rows);
}

#[test]
fn mistakes_are_named() {
    for (text, position, message) in [
        ("$[n] > 1", 0, "only be used inside ElementFilter"),
        ("json[x] > 1", 0, "a JSON key has quotes"),
        ("parts[0][y] > 1", 0, "struct field not found"),
        ("parts[n][0] > 1", 8, "ends a path"),
        ("parts[0] == 1", 0, "is an array of structs"),
        ("parts[n] > 1", 9, "use array_contains"),
        ("array_contains(parts[v], 1)", 15, "of a vector"),
        ("match_any(ints, $[n] > 1)", 10, "not an array of structs"),
        ("match_any(parts, $[y] > 1)", 17, "array field not found"),
        ("match_any(parts, $[v] > 1)", 17, "has vectors"),
        (
            "match_any(parts, id > 1)",
            17,
            "only use element-level fields",
        ),
        ("match_any(parts, $[s] > 1)", 22, "write a string in quotes"),
        ("match_any(parts, $[b])", 17, "raw element columns"),
        ("match_any(parts, $[n] < $[x])", 22, "column-to-column"),
        (
            "match_all(parts, true)",
            17,
            "must use element-level fields",
        ),
        ("match_all(parts, $[n] is null)", 17, "never null"),
        ("match_most(parts, $[n] > 1)", 26, "threshold=2"),
        (
            "match_most(parts, $[n] > 1, threshold=-1)",
            38,
            "cannot be negative",
        ),
        (
            "match_most(parts, $[n] > 1, threshold=1.5)",
            38,
            "a whole number",
        ),
        (
            "match_least(parts, $[n] > 1, threshold=0)",
            39,
            "must be positive",
        ),
        (
            "match_any(parts, match_all(parts, $[n] > 1))",
            17,
            "nested MATCH_ALL",
        ),
        (
            "match_any(parts, element_filter(parts, $[b]))",
            17,
            "nested ElementFilter",
        ),
        (
            "element_filter(parts, $[b]) and b",
            0,
            "the last expression",
        ),
        (
            "(b and element_filter(parts, $[b])) and b2",
            7,
            "the last expression",
        ),
        ("b or element_filter(parts, $[b])", 5, "`or`"),
        ("not element_filter(parts, $[b])", 4, "unary expression"),
    ] {
        let error = parse(text).expect_err(text);
        assert!(error.message.contains(message), "{text}: {error}");
        assert_eq!(error.position, position, "{text}: {error}");
    }
}
