//! Compares text matches in growing and sealed segments, with and without a text index, with
//! [`holdfast_text::matching`] on each text.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use holdfast_index::Cancel;
use holdfast_text::{Analyzer, matching::TextQuery};
use holdfast_types::{
    CollectionSchema, DataType, FieldId, FieldSchema, IndexId, Lsn, Timestamp, columns,
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use crate::{
    Compression, IndexBuild, IndexFile, QuerySpec, SealedSegment, build_index,
    fixture::{self, ID, field, growing, ints_of, open, predicate, query_spec, schema_of},
};

const BODY: FieldId = FieldId(101);
const WORDS: [&str; 6] = ["ant", "bee", "cat", "Dog", "élan", "猫"];

fn schema() -> Arc<CollectionSchema> {
    let on = |param: &str| (param.to_owned(), "true".to_owned());
    let mut body = FieldSchema {
        nullable: true,
        type_params: vec![on("enable_analyzer"), on("enable_match")],
        ..field(BODY.0, "body", DataType::VarChar)
    };
    holdfast_text::version::assign(&mut body);
    schema_of(vec![
        field(ID.0, "id", DataType::Int64),
        body,
        field(102, "n", DataType::Int64),
    ])
}

/// Rows with these texts. `n` is the key modulo 3.
fn batch(schema: &CollectionSchema, from: i64, texts: &[Option<String>]) -> RecordBatch {
    let keys: Vec<i64> = (from..).take(texts.len()).collect();
    let arrays: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(keys.clone())),
        Arc::new(StringArray::from(texts.to_vec())),
        Arc::new(Int64Array::from_iter_values(keys.iter().map(|k| k % 3))),
    ];
    RecordBatch::try_new(columns::row_schema(schema), arrays).unwrap()
}

#[derive(Clone, Debug)]
enum Condition {
    Terms(String, u32),
    Phrase(String, u32),
    /// `n == 1`, which has no index.
    Other,
    Not(Box<Condition>),
    And(Box<[Condition; 2]>),
    Or(Box<[Condition; 2]>),
}

impl Condition {
    fn text(&self) -> String {
        match self {
            Self::Terms(text, minimum) => {
                format!("text_match(body, \"{text}\", minimum_should_match={minimum})")
            }
            Self::Phrase(text, slop) => format!("phrase_match(body, \"{text}\", {slop})"),
            Self::Other => "n == 1".to_owned(),
            Self::Not(inner) => format!("not ({})", inner.text()),
            Self::And(sides) => format!("({}) and ({})", sides[0].text(), sides[1].text()),
            Self::Or(sides) => format!("({}) or ({})", sides[0].text(), sides[1].text()),
        }
    }

    fn holds(&self, analyzer: &Analyzer, key: i64, body: Option<&str>) -> Option<bool> {
        match self {
            Self::Terms(text, minimum) => {
                let query = TextQuery::any_of(analyzer, text, *minimum);
                Some(query.matches(analyzer, body?))
            }
            Self::Phrase(text, slop) => {
                let query = TextQuery::phrase(analyzer, text, *slop).unwrap();
                Some(query.matches(analyzer, body?))
            }
            Self::Other => Some(key % 3 == 1),
            Self::Not(inner) => inner.holds(analyzer, key, body).map(|truth| !truth),
            Self::And(sides) | Self::Or(sides) => {
                let decisive = matches!(self, Self::Or(_));
                let [a, b] = [0, 1].map(|side| sides[side].holds(analyzer, key, body));
                if a == Some(decisive) || b == Some(decisive) {
                    Some(decisive)
                } else {
                    a.and(b).map(|_| !decisive)
                }
            }
        }
    }
}

fn words(max: usize) -> impl Strategy<Value = String> {
    vec(select(&WORDS[..]), 0..max).prop_map(|words| words.join(" "))
}

fn condition() -> impl Strategy<Value = Condition> {
    let leaf = prop_oneof![
        3 => (words(4), 1..4u32).prop_map(|(text, minimum)| Condition::Terms(text, minimum)),
        3 => (words(4), 0..4u32).prop_map(|(text, slop)| Condition::Phrase(text, slop)),
        1 => Just(Condition::Other),
    ];
    leaf.prop_recursive(3, 8, 2, |inner| {
        let both = (inner.clone(), inner.clone()).prop_map(|(a, b)| Box::new([a, b]));
        prop_oneof![
            inner.prop_map(|c| Condition::Not(Box::new(c))),
            both.clone().prop_map(Condition::And),
            both.prop_map(Condition::Or),
        ]
    })
}

fn with_text_index(segment: &SealedSegment) -> SealedSegment {
    let build = IndexBuild::Text;
    let file = IndexFile {
        index: IndexId(-BODY.0),
        field: BODY,
        bytes: build_index(
            segment,
            BODY,
            &build,
            &crate::GraphOptions::default(),
            &Cancel::new(),
        )
        .unwrap(),
        build,
        name: "text index".to_owned(),
    };
    segment.with_index(file).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        rng_seed: proptest::test_runner::RngSeed::Fixed(20_261_222),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn text_matches_are_exact_in_memory_and_in_files_with_and_without_an_index(
        texts in vec(option::weighted(0.9, words(8)), 1..150),
        conditions in vec(condition(), 4),
    ) {
        let schema = schema();
        let segment = growing(&schema, 1);
        let (first, second) = texts.split_at(texts.len() / 3);
        for (from, texts) in [(0, first), (first.len(), second)] {
            if !texts.is_empty() {
                let rows = batch(&schema, from as i64, texts);
                segment.append(&rows, Timestamp(10 + from as u64), Lsn(1 + from as u64)).unwrap();
            }
        }
        let sealed = open(&schema, 2, segment.seal(Compression::Off, &Cancel::new()).unwrap());
        let indexed = with_text_index(&sealed);
        let analyzer = Analyzer::new("").unwrap();
        for condition in conditions {
            let text = condition.text();
            let filter = predicate(&schema, &text);
            let spec = QuerySpec { filter: Some(filter), ..query_spec() };
            let expect: Vec<i64> = (0..).zip(&texts)
                .filter(|(key, body)| condition.holds(&analyzer, *key, body.as_deref()) == Some(true))
                .map(|(key, _)| key)
                .collect();
            let cancel = Cancel::new();
            prop_assert_eq!(ints_of(&segment.query(&spec, &cancel).unwrap()), expect.clone(), "in memory: {}", text);
            prop_assert_eq!(ints_of(&sealed.query(&spec, &cancel).unwrap()), expect.clone(), "sealed: {}", text);
            prop_assert_eq!(ints_of(&indexed.query(&spec, &cancel).unwrap()), expect.clone(), "indexed: {}", text);
            prop_assert_eq!(indexed.count(&spec, &cancel).unwrap(), expect.len() as u64, "count: {}", text);
        }
    }
}

#[test]
fn a_text_index_of_other_rows_is_refused() {
    let schema = schema();
    let sealed = |rows: usize| {
        let segment = growing(&schema, 1);
        let texts = vec![Some("ant bee".to_owned()); rows];
        let rows = batch(&schema, 0, &texts);
        segment.append(&rows, Timestamp(10), Lsn(1)).unwrap();
        open(
            &schema,
            2,
            segment.seal(Compression::Off, &Cancel::new()).unwrap(),
        )
    };
    let file = with_text_index(&sealed(5));
    let other = sealed(6);
    let bytes = file.files().find(|(name, _)| *name == "text index");
    let refused = other.with_index(IndexFile {
        index: IndexId(-BODY.0),
        field: BODY,
        build: IndexBuild::Text,
        name: "text index".to_owned(),
        bytes: bytes.unwrap().1.clone(),
    });
    assert_eq!(refused.unwrap_err().file, "text index");
}

#[test]
fn a_phrase_that_is_too_long_is_an_error_of_the_client() {
    let schema = schema();
    let text = format!("phrase_match(body, \"{}\")", "ant ".repeat(10_000));
    let batch = batch(&schema, 0, &[Some("ant".to_owned())]);
    let error = crate::eval(&fixture::predicate(&schema, &text), &batch, &schema).unwrap_err();
    assert!(matches!(error, crate::SegmentError::Invalid(_)), "{error}");
}

#[test]
fn conditions_whose_terms_are_not_kept_are_answered_too() {
    let schema = schema();
    let long = |word: &str| format!("text_match(body, \"{word}{}\")", " ".repeat(65_000));
    let conditions = ["ant", "a", "b", "c", "d", "bee"].map(long).join(" or ");
    let texts = ["ant", "cat", "bee"].map(|text| Some(text.to_owned()));
    let segment = growing(&schema, 1);
    let rows = batch(&schema, 0, &texts);
    segment.append(&rows, Timestamp(10), Lsn(1)).unwrap();
    let spec = QuerySpec {
        filter: Some(predicate(&schema, &conditions)),
        ..query_spec()
    };
    let found = segment.query(&spec, &Cancel::new()).unwrap();
    assert_eq!(ints_of(&found), [0, 2]);
}
