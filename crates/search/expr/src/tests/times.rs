//! Filters on `Timestamptz` and `Text` fields.

use holdfast_types::{DataType, FieldSchema, Zone};

use super::{body, field, params, schema};

/// The filter as text, or its error. Times are those of Shanghai; `t` is a time, `long` a `Text`.
fn parse(text: &str) -> Result<String, String> {
    let mut schema = schema();
    schema.fields.push(field(190, "t", DataType::Timestamptz));
    schema.fields.push(FieldSchema {
        type_params: body().type_params,
        ..field(191, "long", DataType::Text)
    });
    let mut params = params();
    params.insert(
        "noon".into(),
        holdfast_types::Value::Str("2025-05-01 12:00:00".into()),
    );
    let zone = Zone::named("Asia/Shanghai").unwrap();
    let blobs = crate::entry::Blobs::new();
    let predicate =
        crate::parse_in(text, &schema, &params, &blobs, &zone).map_err(|e| e.message)?;
    let shown = predicate.to_text(&schema).to_string();
    assert_eq!(
        crate::parse(&shown, &schema, &params).ok(),
        Some(predicate),
        "{shown}"
    );
    Ok(shown.replace('"', "'"))
}

#[test]
fn times_become_comparisons_of_the_field_alone() {
    for (text, expected) in [
        (
            "t > ISO '2025-05-01 12:00:00'",
            "t > ISO '2025-05-01T04:00:00Z'",
        ),
        ("iso {noon} >= t", "t <= ISO '2025-05-01T04:00:00Z'"),
        (
            "t + INTERVAL 'P1DT1H' == ISO {noon}",
            "t == ISO '2025-04-30T03:00:00Z'",
        ),
        (
            "ISO {noon} < t - interval 'P1Y9D'",
            "t > ISO '2026-05-10T04:00:00Z'",
        ),
        (
            "ISO '2025-01-01T00:00:00Z' <= t < ISO {noon}",
            "t >= ISO '2025-01-01T00:00:00Z' and t < ISO '2025-05-01T04:00:00Z'",
        ),
        (
            "t + INTERVAL 'P9000Y' > ISO '2025-05-15T00:00:00Z'",
            "t >= ISO '-0001-12-31T10:00:00Z'",
        ),
        // Both 31 January and 3 February are a month before 3 March.
        (
            "t + INTERVAL 'P1M' == ISO '2025-03-03T00:00:00Z'",
            "(t < ISO '2025-02-01T00:00:00Z' and t == ISO '2025-01-31T00:00:00Z') or \
             (t >= ISO '2025-02-01T00:00:00Z' and t < ISO '2025-03-01T00:00:00Z' and t == ISO '2025-02-03T00:00:00Z') or \
             (t >= ISO '2025-03-01T00:00:00Z' and t == ISO '2025-01-31T00:00:00Z')",
        ),
        (
            "t is null or text_match(long, 'a')",
            "t is null or text_match(long, 'a')",
        ),
    ] {
        assert_eq!(parse(text).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn mistakes_are_named() {
    for (text, expected) in [
        ("t > '2025-05-01 12:00:00'", "write a time as in `ISO"),
        ("t > 1746072000", "write a time as in `ISO"),
        (
            "t > ISO '01/05/2025'",
            "invalid timestamp string: '01/05/2025'",
        ),
        ("t > ISO {n}", "`ISO` needs a string"),
        (
            "i64 > iso '2025-01-01T00:00:00Z'",
            "is not a timestamptz datatype",
        ),
        (
            "t + INTERVAL '1 day' > ISO {noon}",
            "invalid ISO 8601 duration",
        ),
        (
            "t * INTERVAL 'P1D' > ISO {noon}",
            "are for comparisons as in",
        ),
        (
            "t > ISO {noon} + INTERVAL 'P1D'",
            "are for comparisons as in",
        ),
        ("ISO {noon} < t < 5", "both ends"),
        (
            "long == 'a'",
            "filter on text field (long) is not supported yet",
        ),
        (
            "i64 > 0 and not (long like 'a%')",
            "filter on text field (long)",
        ),
    ] {
        let error = parse(text).expect_err(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}
