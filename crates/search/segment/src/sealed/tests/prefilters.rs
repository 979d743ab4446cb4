//! Indexes of n-grams, of all values in JSON, and of the elements of JSON arrays.

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use holdfast_expr::PathStep;
use holdfast_types::{FieldSchema, columns};
use serde_json::json;

use super::*;
use crate::{Compression, Prefilter, fixture};

const ROWS: i64 = 600;
const TEXT: FieldId = FieldId(101);
const DOC: FieldId = FieldId(102);

fn text_of(key: i64) -> String {
    let words = ["error", "Error", "time out", "猫の手も", "é", "", "timeout"];
    let word = |salt| words[fixture::number(1, key, salt) as usize % words.len()];
    format!("{}{}{}", word(1), key % 50, word(2))
}

fn document_of(key: i64) -> String {
    let long = "x".repeat(40);
    let values = [
        json!(key % 7 - 3),
        json!(-0.0),
        json!((1_i64 << 53) + key % 3),
        json!(text_of(key)),
        json!(format!("{long}{}", key % 3)),
        json!(key % 4 == 0),
        json!(null),
        json!([key % 5, 1.5, format!("e{}", key % 3), key % 2 == 0, [1]]),
        json!([]),
        json!({"b": key % 4}),
    ];
    let value = &values[fixture::number(2, key, 0) as usize % values.len()];
    json!({"a": value}).to_string()
}

fn segment() -> Arc<SealedSegment> {
    let nullable = |id: FieldId, name, data_type| FieldSchema {
        nullable: true,
        ..fixture::field(id.0, name, data_type)
    };
    let schema = schema_of(vec![
        fixture::field(fixture::ID.0, "id", DataType::Int64),
        nullable(TEXT, "s", DataType::VarChar),
        nullable(DOC, "j", DataType::Json),
    ]);
    let column = |of: fn(i64) -> String| -> ArrayRef {
        let values = (0..ROWS).map(|key| (key % 11 != 0).then(|| of(key)));
        Arc::new(values.collect::<StringArray>())
    };
    let keys: ArrayRef = Arc::new(Int64Array::from_iter_values(0..ROWS));
    let arrays = vec![keys, column(text_of), column(document_of)];
    let batch = RecordBatch::try_new(columns::row_schema(&schema), arrays).unwrap();
    let segment = growing(&schema, 1);
    segment.append(&batch, Timestamp(10), Lsn(0)).unwrap();
    open(
        &schema,
        1,
        segment.seal(Compression::Always, &Cancel::new()).unwrap(),
    )
}

/// Each filter must find the same rows as without the index, and the index must rule out others.
#[track_caller]
fn check(field: FieldId, build: IndexBuild, filters: &[&str]) {
    let bare = segment();
    let cancel = Cancel::new();
    let file = planned::index(&bare, 1, field, build);
    let indexed = bare.with_index(file).unwrap();
    for text in filters {
        let filter = predicate(&bare.schema(), text);
        let candidates = indexed.eval_by_index(&filter, &cancel);
        let candidates = candidates.or_else(|| indexed.candidates_of(&filter, &cancel));
        let candidates = candidates.unwrap_or_else(|| panic!("{text} does not use the index"));
        assert!(candidates.len() < ROWS as u64 * 9 / 10, "{text}");
        for text in [(*text).to_owned(), format!("not ({text})")] {
            let spec = QuerySpec {
                filter: Some(predicate(&bare.schema(), &text)),
                ..query_spec()
            };
            let expected = ints_of(&bare.query(&spec, &cancel).unwrap());
            let found = ints_of(&indexed.query(&spec, &cancel).unwrap());
            assert_eq!(found, expected, "{text}");
            assert!(text.starts_with("not") || !expected.is_empty(), "{text}");
        }
    }
}

fn key_a() -> Vec<PathStep> {
    vec![PathStep::Key("a".to_owned())]
}

#[test]
fn ngrams_find_the_candidates_of_patterns() {
    let ngram = |path| {
        let min_gram = 2;
        let max_gram = 20;
        IndexBuild::Prefilter(Prefilter::Ngram {
            path,
            min_gram,
            max_gram,
        })
    };
    let filters = [
        "s like '%rr%'",
        "s like 'time_out%Error'",
        "s like '%の手も%'",
        r"s =~ '^error\d+timeout$'",
        "s =~ 'E(rror|xx)+1|手も2'",
        "s =~ 'time ?out(猫の)?'",
        "s like '%49%' or (s =~ '(?i:e)rror' and id > 5)",
    ];
    check(TEXT, ngram(Vec::new()), &filters);
    check(
        DOC,
        ngram(key_a()),
        &["j['a'] like '%out%'", "j['a'] =~ 'x{3}xx1'"],
    );
}

#[test]
fn all_values_of_a_document_are_found() {
    let long = format!("j['a'] < '{}1'", "x".repeat(40));
    let filters = [
        "j['a'] == 0",
        "j['a'] == 9007199254740993",
        "j['a'] > 9007199254740992",
        "-2 < j['a'] <= 2.5",
        "j['a'] < 0",
        "j['a'] >= 'time'",
        long.as_str(),
        "j['a'] in [1, true, 'x']",
        "j['a']",
        "j['a'] == []",
        "j['a'] like 'error%'",
        "j['a'] =~ 'out$'",
        "j['a']['b'] != 1",
        "exists j['a']['b']",
        "j['a'][0] == 3",
        "json_contains(j['a'], [1])",
        "json_contains_all(j['a'], [1.5, 'e1'])",
        "json_contains_any(j['a'], [4, 'e1'])",
    ];
    for path in [Vec::new(), key_a()] {
        check(
            DOC,
            IndexBuild::Prefilter(Prefilter::JsonValues { path }),
            &filters,
        );
    }
}

#[test]
fn the_elements_of_arrays_are_found() {
    for (cast, filters) in [
        (
            JsonCast::BoolArray,
            [
                "json_contains(j['a'], true)",
                "json_contains_all(j['a'], [])",
            ],
        ),
        (
            JsonCast::DoubleArray,
            [
                "json_contains(j['a'], 2.0)",
                "json_contains_all(j['a'], [1.5, 3])",
            ],
        ),
        (
            JsonCast::VarCharArray,
            [
                "json_contains(j['a'], 'e1')",
                "json_contains_any(j['a'], ['e0', 'z'])",
            ],
        ),
    ] {
        let path = key_a();
        let kind = ScalarIndexKind::Inverted;
        check(DOC, IndexBuild::JsonPath { path, cast, kind }, &filters);
    }
}
