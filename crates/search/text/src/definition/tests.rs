//! The tokens of each analyzer, tokenizer and filter, and what is refused.
//!
//! Stored indexes and sparse vectors keep the terms that were produced when they were written. If
//! one of these tests fails after a dependency update, new queries will miss old rows.

use crate::Analyzer;

#[track_caller]
fn check(params: &str, text: &str, expect: &[&str]) {
    // A stored definition without a version uses version 1.
    for analyzer in [Analyzer::stored(params), Analyzer::new(params)] {
        let tokens = analyzer.unwrap().tokens(text);
        let terms: Vec<String> = tokens.into_iter().map(|t| t.text).collect();
        assert_eq!(terms, expect);
    }
}

#[track_caller]
fn refused(params: &str, expect: &str) {
    assert_eq!(Analyzer::new(params).unwrap_err().to_string(), expect);
}

/// A chain of the standard tokenizer and one filter.
#[track_caller]
fn filter(filter: &str, text: &str, expect: &[&str]) {
    check(
        &format!(r#"{{"tokenizer": "standard", "filter": [{filter}]}}"#),
        text,
        expect,
    );
}

#[track_caller]
fn filter_refused(filter: &str, expect: &str) {
    refused(
        &format!(r#"{{"tokenizer": "standard", "filter": [{filter}]}}"#),
        expect,
    );
}

const SENTENCE: &str = "The Milvus vector database's indexes are built for scale, internationally!";

#[test]
fn built_in_analyzers() {
    let standard = [
        "the",
        "milvus",
        "vector",
        "database",
        "s",
        "indexes",
        "are",
        "built",
        "for",
        "scale",
        "internationally",
    ];
    check("", SENTENCE, &standard);
    check("{}", SENTENCE, &standard);
    check(r#"{"type": "standard"}"#, SENTENCE, &standard);
    check(
        r#"{"type": "english"}"#,
        SENTENCE,
        &[
            "milvus", "vector", "databas", "s", "index", "built", "scale", "intern",
        ],
    );
    check(
        r#"{"type": "english", "stop_words": ["milvus", "index"]}"#,
        SENTENCE,
        &["vector", "databas", "s", "built", "scale", "intern"],
    );
    check(
        r#"{"type": "chinese"}"#,
        "我们在北京大学学习Milvus 2.6，真好！",
        &[
            "我们",
            "在",
            "北京",
            "大学",
            "北京大学",
            "学习",
            "Milvus",
            "2.6",
            "真",
            "好",
        ],
    );
    check(
        r#"{"type": "arabic"}"#,
        "هذه الكُتُب في المدرسة ١٢٣",
        &["كتب", "مدرسه", "123"],
    );
    check(
        r#"{"type": "thai"}"#,
        "การทดสอบภาษาไทย Test ๑๒",
        &["ทดสอบ", "ภาษา", "ไทย", "test", "12"],
    );
}

#[test]
fn tokenizers() {
    check(
        r#"{"tokenizer": "standard"}"#,
        "It's 3.5 km—far",
        &["It", "s", "3", "5", "km", "far"],
    );
    check(
        r#"{"tokenizer": "whitespace"}"#,
        "It's 3.5 km—far",
        &["It's", "3.5", "km—far"],
    );
    check(
        r#"{"tokenizer": "icu"}"#,
        "Hello, 世界! 東京駅です",
        &["Hello", ",", " ", "世界", "!", " ", "東京", "駅", "です"],
    );
    check(
        r#"{"tokenizer": {"type": "jieba", "dict": ["结巴分词器"], "mode": "exact", "hmm": false}}"#,
        "milvus结巴分词器中文测试",
        &["milvus", "结巴分词器", "中", "文", "测", "试"],
    );
    check(
        r#"{"tokenizer": {"type": "char_group", "delimiters": ["o", "punctuation", "digit", "]"]}}"#,
        "testotest,test1te]st",
        &["test", "test", "test", "te", "st"],
    );
    let languages = r#"{"tokenizer": {
        "type": "language_identifier",
        "analyzers": {"default": {"tokenizer": "whitespace"}, "en": {"type": "english"}, "Mandarin": {"type": "chinese"}},
        "mapping": {"English": "en"}
    }}"#;
    check(
        languages,
        "The dogs were running through the old houses",
        &["dog", "were", "run", "through", "old", "hous"],
    );
    check(languages, "北京大学", &["北京", "大学", "北京大学"]);
    check(
        languages,
        "Les chiens courent dans la rue",
        &["Les", "chiens", "courent", "dans", "la", "rue"],
    );
}

#[test]
fn filters() {
    filter(r#""lowercase""#, "Straße ÀÉ", &["straße", "àé"]);
    filter(
        r#""asciifolding""#,
        "Straße Čeština ﬁ",
        &["Strasse", "Cestina", "fi"],
    );
    filter(r#""alphanumonly""#, "abc é1 x1", &["abc", "x1"]);
    filter(r#""cncharonly""#, "abc 中文 1", &["中文"]);
    filter(r#""cnalphanumonly""#, "abc 中文 é", &["abc", "中文"]);
    filter(r#""decimaldigit""#, "١٢٣ ๔๕ 6", &["123", "45", "6"]);
    filter(r#""pinyin""#, "中文 a", &["中文", "zhong", "wen", "a"]);
    filter(
        r#"{"type": "pinyin", "keep_original": false, "keep_full_pinyin": false,
            "keep_joined_full_pinyin": true, "keep_separate_first_letter": true}"#,
        "中文 a",
        &["zhongwen", "zw"],
    );
    filter(
        r#"{"type": "stop", "stop_words": ["_english_", "x"]}"#,
        "the x y",
        &["y"],
    );
    filter(
        r#"{"type": "stop", "stop_words": ["_german_", "_chinese_"]}"#,
        "der 一些 y",
        &["y"],
    );
    filter(
        r#"{"type": "length", "max": 3}"#,
        "abc abcd é éé",
        &["abc", "é"],
    );
    filter(
        r#"{"type": "stemmer", "language": "german"}"#,
        "häuser",
        &["haus"],
    );
    filter(
        r#"{"type": "decompounder", "word_list": ["dampf", "schiff"]}"#,
        "dampfschiff dampfer",
        &["dampf", "schiff", "dampfer"],
    );
    filter(
        r#"{"type": "synonym", "synonyms": ["car, auto", "tv => television"]}"#,
        "car tv",
        &["car", "auto", "tv", "television"],
    );
    filter(
        r#"{"type": "synonym", "expand": false, "synonyms": ["car, auto", "tv => television"]}"#,
        "auto tv x",
        &["car", "television", "x"],
    );
    filter(
        r#"{"type": "regex", "expr": "^(?!test)"}"#,
        "test milvus",
        &["milvus"],
    );
    let punctuation = |mode: &str| {
        format!(
            r#"{{"tokenizer": "whitespace", "filter": [{{"type": "removepunct", "mode": "{mode}"}}]}}"#
        )
    };
    check(&punctuation("contains"), "a b! ?! c", &["a", "c"]);
    check(&punctuation("standalone"), "a b! ?! c", &["a", "b!", "c"]);
}

#[test]
fn dropped_tokens_leave_gaps() {
    let english = Analyzer::new(r#"{"type": "english"}"#).unwrap();
    let tokens = english.tokens("the end of the é road");
    let places: Vec<_> = tokens
        .iter()
        .map(|t| (t.position, t.start, t.end))
        .collect();
    assert_eq!(places, [(1, 4, 7), (4, 15, 17), (5, 18, 22)]);
}

#[test]
fn refusals_name_the_parameter() {
    refused("[]", "analyzer_params: must be an object, not a list");
    refused(
        "{",
        "analyzer_params: is not JSON: EOF while parsing an object at line 1 column 1",
    );
    refused(
        r#"{"filter": []}"#,
        "analyzer_params: `tokenizer` is missing",
    );
    refused(
        r#"{"type": "klingon"}"#,
        "analyzer_params.type: there is no analyzer `klingon`; possible are standard, english, chinese, \
         arabic and thai, or a `tokenizer` with filters instead of `type`",
    );
    refused(
        r#"{"type": "english", "filters": []}"#,
        "analyzer_params.filters: is unknown; possible are type, stop_words, tokenizer, filter",
    );
    refused(
        r#"{"tokenizer": {"type": "language_identifier", "analyzers": {"default": {"tokenizer": 1}}}}"#,
        "analyzer_params.tokenizer.analyzers.default.tokenizer: must be an object, not a number",
    );
    refused(
        r#"{"tokenizer": {"type": "language_identifier", "identifier": "lingua", "analyzers": {}}}"#,
        "analyzer_params.tokenizer.identifier: `lingua` is not supported, only `whatlang`",
    );
    filter_refused(
        r#""lowercase", {"type": "stop", "stop_words": ["a", 1]}"#,
        "analyzer_params.filter[1].stop_words[1]: must be a string, not a number",
    );
    filter_refused(
        r#"{"type": "stop", "stop_words_file": {}}"#,
        "analyzer_params.filter[0].stop_words_file: must be an object whose `type` is a string",
    );
    filter_refused(
        r#""length""#,
        "analyzer_params.filter[0]: `length` needs parameters, in an object with `type`",
    );
    filter_refused(
        r#"{"type": "length", "max": -1}"#,
        "analyzer_params.filter[0].max: must be a number of bytes, 0 or more",
    );
}

#[test]
fn hostile_definitions_are_refused_quickly() {
    let params = |filter: &str| format!(r#"{{"tokenizer": "standard", "filter": [{filter}]}}"#);
    let error = |filter: &str| Analyzer::new(&params(filter)).unwrap_err().problem;
    let words = r#""word","#.repeat(1_000_000);
    let huge = error(&format!(
        r#"{{"type": "stop", "stop_words": [{words}"x"]}}"#
    ));
    assert!(huge.ends_with("at most 262144 are allowed"), "{huge}");
    let group = (0..1000)
        .map(|i| format!("w{i}"))
        .collect::<Vec<_>>()
        .join(",");
    let synonyms = error(&format!(
        r#"{{"type": "synonym", "synonyms": ["{group}"]}}"#
    ));
    assert_eq!(synonyms, "`w0` has more than 32 synonyms");
    let regex = error(r#"{"type": "regex", "expr": "((((a{100}){100}){100}){100})"}"#);
    assert!(regex.contains("more than 1048576 bytes"), "{regex}");
    let calls = error(r#"{"type": "regex", "expr": "(a|b\\g<1>c\\g<1>d\\g<1>)"}"#);
    assert!(calls.starts_with("is not valid"), "{calls}");
    let long = "a".repeat(1001);
    let long = error(&format!(r#"{{"type": "regex", "expr": "{long}"}}"#));
    assert_eq!(long, "has 1001 bytes, and at most 1000 are allowed");
    let expressions = error(&[r#"{"type": "regex", "expr": "a"}"#; 17].join(","));
    assert_eq!(
        expressions,
        "has 17 regular expressions, and at most 16 are allowed"
    );
    let many = error(&[r#""lowercase""#; 33].join(","));
    assert_eq!(many, "has 33 filters, and at most 32 are allowed");
    let dictionaries = [r#"{"type": "jieba", "dict": ["_default_", "x"]}"#; 3].join(",");
    let copies = error(&dictionaries);
    assert_eq!(
        copies,
        "has 3 dictionaries with `_default_`, and at most 2 are allowed"
    );
    let nested = format!("{}{}", r#"{"tokenizer":"#.repeat(1000), "}".repeat(1000));
    assert!(Analyzer::new(&nested).is_err());
}

#[test]
fn words_that_the_stemmer_cannot_take_stay() {
    let greek = r#"{"type": "stemmer", "language": "greek"}"#;
    filter(greek, "ισαισα", &["ισαισα"]);
}

#[test]
fn very_long_words_are_not_stemmed() {
    let english = r#"{"type": "stemmer", "language": "english"}"#;
    let word = |length: usize| format!("{}ing", "b".repeat(length - 4) + "a");
    let longest = word(1_024);
    filter(english, &longest, &[&longest[..1_021]]);
    let longer = word(1_025);
    filter(english, &longer, &[&longer]);
}

#[test]
fn empty_sounds_are_not_multiplied() {
    let pinyin = r#"{"type": "pinyin", "keep_joined_full_pinyin": true, "keep_separate_first_letter": true}"#;
    let filters = [pinyin; 32].join(",");
    let params = format!(r#"{{"tokenizer": "standard", "filter": [{filters}]}}"#);
    assert_eq!(Analyzer::stored(&params).unwrap().tokens("a").len(), 1);
    refused(
        &params,
        "analyzer_params.filter[2]: at most 2 `pinyin` filters may follow each other",
    );
}

#[test]
fn an_expression_that_explodes_takes_little_time() {
    let params =
        r#"{"tokenizer": "whitespace", "filter": [{"type": "regex", "expr": "^(?=a)(a+)+\\1$"}]}"#;
    let analyzer = Analyzer::new(params).unwrap();
    let text = format!("{}b ", "a".repeat(40)).repeat(1500);
    assert!(analyzer.tokens(&text).len() <= 1500);
}
