//! Tests of what every analyzer has to do with every text.

use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;

use super::*;

const DEFINITIONS: &[&str] = &[
    "",
    r#"{"type": "english"}"#,
    r#"{"type": "chinese"}"#,
    r#"{"type": "arabic"}"#,
    r#"{"type": "thai"}"#,
    r#"{"tokenizer": "multilingual"}"#,
    r#"{"tokenizer": "whitespace", "filter": ["asciifolding", "alphanumonly"]}"#,
    r#"{"tokenizer": "icu", "filter": ["removepunct", "lowercase", "pinyin"]}"#,
    r#"{"tokenizer": {"type": "jieba", "dict": ["分词器"], "mode": "exact", "hmm": false}}"#,
    r#"{"tokenizer": {"type": "char_group", "delimiters": ["x", "punctuation", "whitespace"]}}"#,
    r#"{"tokenizer": {"type": "language_identifier", "analyzers": {
        "default": {"tokenizer": "icu"}, "English": {"type": "english"}, "cmn": {"type": "chinese"}
    }}}"#,
    r#"{"tokenizer": "standard", "filter": [
        {"type": "synonym", "synonyms": ["a, b"]},
        {"type": "decompounder", "word_list": ["a", "bc"]},
        {"type": "stemmer", "language": "german"},
        {"type": "regex", "expr": "^(?!ab)"}
    ]}"#,
];

/// Texts with words of several scripts, and with anything else.
fn texts() -> impl Strategy<Value = String> {
    let piece = prop_oneof![
        "\\PC{0,12}",
        "[a-cA-C ']{0,12}",
        Just("internationally ".to_owned()),
        Just("中文分词测试，".to_owned()),
        Just("東京スカイツリーです。".to_owned()),
        Just("การทดสอบภาษาไทย".to_owned()),
        Just("عـــربي كِتَابٌ ".to_owned()),
        Just("한국어 검색 ".to_owned()),
        Just("👩‍🔬🇨🇳\u{301}\u{0} ".to_owned()),
    ];
    prop::collection::vec(piece, 0..8).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn tokens_lie_in_the_text(text in texts()) {
        for definition in DEFINITIONS {
            let analyzer = Analyzer::new(definition).unwrap();
            let tokens = analyzer.tokens(&text);
            for token in &tokens {
                prop_assert!(!token.text.is_empty(), "{definition}");
                let word = text.get(token.start as usize..token.end as usize);
                prop_assert!(word.is_some_and(|word| !word.is_empty()), "{definition}: {token:?}");
            }
            let mut again = Vec::new();
            analyzer.for_each_token(&text, |term, position| again.push((term.to_owned(), position)));
            let expected: Vec<_> = tokens.into_iter().map(|t| (t.text, t.position)).collect();
            prop_assert_eq!(again, expected);
        }
    }
}

#[test]
fn long_texts_without_spaces_are_analyzed() {
    for definition in DEFINITIONS {
        let analyzer = Analyzer::new(definition).unwrap();
        for piece in ["a", "中", "ไ", "é", "!", " ", "𝟎"] {
            let text = piece.repeat((64 << 10) / piece.len());
            let end = analyzer.tokens(&text).iter().map(|token| token.end).max();
            assert!(end.is_none_or(|end| end as usize <= text.len()));
        }
    }
}

#[test]
fn an_analyzer_serves_many_threads() {
    let analyzer = Analyzer::new(r#"{"type": "english"}"#).unwrap();
    std::thread::scope(|scope| {
        for thread in 0..8 {
            let analyzer = &analyzer;
            scope.spawn(move || {
                for i in 0..100 {
                    let text = format!("number{thread} number{i}");
                    let terms: Vec<_> =
                        analyzer.tokens(&text).into_iter().map(|t| t.text).collect();
                    assert_eq!(terms.join(" "), text);
                }
            });
        }
    });
}

/// An analyzer whose caller cancels after a hundred checks, and the number of checks.
fn impatient(definition: &str) -> (Analyzer, Arc<AtomicUsize>) {
    let asked = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&asked);
    let analyzer = Analyzer::new(definition).unwrap();
    let analyzer = analyzer.until(move || counter.fetch_add(1, Ordering::Relaxed) >= 100);
    (analyzer, asked)
}

#[test]
fn an_expression_is_interrupted_within_a_term() {
    // For each character, this regular expression scans all following characters.
    let (analyzer, asked) = impatient(
        r#"{"tokenizer": "standard", "filter": [{"type": "regex", "expr": "^(?:(?=.*b)a)*b"}]}"#,
    );
    assert_eq!(analyzer.tokens(&format!("{}b", "a".repeat(5_000))), []);
    assert_eq!(asked.load(Ordering::Relaxed), 101);
    assert_eq!(analyzer.until(|| false).tokens("aab").len(), 1);
}

#[test]
fn a_text_without_spaces_is_given_up() {
    for tokenizer in ["icu", "multilingual"] {
        let (analyzer, asked) = impatient(&format!(r#"{{"tokenizer": "{tokenizer}"}}"#));
        assert!(analyzer.tokens(&"中文".repeat(5_000)).len() <= 100);
        assert!(asked.load(Ordering::Relaxed) <= 102);
    }
}

#[test]
fn definitions_whose_work_cannot_be_interrupted_are_refused() {
    let long = "a".repeat(256);
    let synonyms: Vec<String> = (90..93).map(|len| "a".repeat(len)).collect();
    let synonyms = synonyms.join(",");
    let parts = r#"{"type": "decompounder", "word_list": ["a"]}"#;
    let large = r"(?=\\w{9}a|b\\w)".repeat(40);
    for (filter, problem) in [
        (
            format!(r#"{{"type": "regex", "expr": "{large}"}}"#),
            "more than 104857 bytes",
        ),
        (
            r#"{"type": "regex", "expr": "(?:(?:(?=a)|b){900}){900}"}"#.to_owned(),
            "2000 items",
        ),
        (
            r#"{"type": "regex", "expr": "[ab]*a[ab]{5000}c"}"#.to_owned(),
            "2000 items",
        ),
        (
            format!(r#"{{"type": "decompounder", "word_list": ["{long}"]}}"#),
            "255 bytes",
        ),
        (
            format!(r#"{{"type": "synonym", "synonyms": ["x => {synonyms}"]}}, {parts}"#),
            "256 terms",
        ),
    ] {
        let definition = format!(r#"{{"tokenizer": "standard", "filter": [{filter}]}}"#);
        let refused = Analyzer::new(&definition).unwrap_err();
        assert!(refused.problem.contains(problem), "{refused}");
    }
    // A field that has such a definition keeps working.
    let words = format!(r#"{{"tokenizer": {{"type": "jieba", "dict": ["{long}"]}}}}"#);
    assert!(Analyzer::new(&words).is_err() && Analyzer::stored(&words).is_ok());
}
