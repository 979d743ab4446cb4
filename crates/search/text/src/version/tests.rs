//! Tests the differences between analyzer versions, and that version 1 never changes.

use holdfast_types::{DataType, FieldId};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::{Value, json};

use super::*;
use crate::{
    Analyzer, FieldAnalyzer,
    highlight::{HighlightStyle, HighlightTerms},
    inverted::{TextIndex, TextIndexBuilder},
    matching::TextQuery,
};

fn wrap(sent: Option<&str>) -> String {
    super::wrap(sent, &Contents::new())
}

fn newest(definition: &Value) -> Analyzer {
    Analyzer::new(&definition.to_string()).unwrap()
}

fn first(definition: &Value) -> Analyzer {
    Analyzer::stored(&definition.to_string()).unwrap()
}

fn terms(analyzer: &Analyzer, text: &str) -> Vec<String> {
    analyzer.tokens(text).into_iter().map(|t| t.text).collect()
}

fn index(analyzer: &Analyzer, texts: &[&str]) -> TextIndex {
    let mut builder = TextIndexBuilder::new();
    for (row, text) in (0..).zip(texts) {
        builder.add(row, analyzer, text);
    }
    TextIndex::open(builder.finish(texts.len()).into()).unwrap()
}

/// Whether a text satisfies a query, row by row and in an index alike.
#[track_caller]
fn finds(analyzer: &Analyzer, query: &TextQuery, text: &str) -> bool {
    let found = query.matches(analyzer, text);
    let indexed = index(analyzer, &[text]).rows(query).contains(0);
    assert_eq!(found, indexed, "the index differs for {text}");
    found
}

/// Phrases, texts, and the slop that they need.
#[track_caller]
fn slops(analyzer: &Analyzer, cases: &[(&str, &str, Option<u32>)]) {
    for &(phrase, text, needed) in cases {
        let query = |slop| TextQuery::phrase(analyzer, phrase, slop).unwrap();
        assert_eq!(
            query(0).slop_of(analyzer, text),
            needed,
            "{phrase} in {text}"
        );
        for slop in 0..9 {
            let expected = needed.is_some_and(|needed| needed <= slop);
            assert_eq!(
                finds(analyzer, &query(slop), text),
                expected,
                "{phrase} in {text}"
            );
        }
    }
}

/// Queries, texts, and how many words of the query they have.
#[track_caller]
fn counts(analyzer: &Analyzer, cases: &[(&str, &str, u32)]) {
    for &(words, text, count) in cases {
        for minimum in 1..6 {
            let query = TextQuery::any_of(analyzer, words, minimum);
            assert_eq!(
                finds(analyzer, &query, text),
                minimum <= count,
                "{minimum} of {words} in {text}"
            );
        }
    }
}

fn marked(analyzer: &Analyzer, query: &str, text: &str) -> Vec<String> {
    let mut terms = HighlightTerms::default();
    terms.add(analyzer, query);
    terms.fragments(analyzer, text, &HighlightStyle::default())
}

fn tokenizers() -> Vec<Value> {
    vec![
        json!("standard"),
        json!("icu"),
        json!("thai"),
        json!("multilingual"),
        json!("jieba"),
        json!({"type": "jieba", "mode": "exact"}),
        json!("whitespace"),
        json!({"type": "char_group", "delimiters": ["whitespace"]}),
        json!({"type": "language_identifier", "analyzers": {"default": {"tokenizer": "icu"}}}),
    ]
}

fn synonyms(tokenizer: &Value, rules: &[&str], expand: bool) -> Value {
    let filter = json!({"type": "synonym", "synonyms": rules, "expand": expand});
    let tokenizer = if tokenizer["type"] == "language_identifier" {
        &json!("icu")
    } else {
        tokenizer
    };
    json!({"tokenizer": tokenizer, "filter": ["lowercase", filter]})
}

#[test]
fn slop_counts_words_with_every_tokenizer() {
    for tokenizer in tokenizers() {
        let stemmer = json!({"type": "stemmer", "language": "english"});
        let stop = json!({"type": "stop", "stop_words": ["_english_"]});
        let filters = json!(["lowercase", "removepunct", stemmer, stop]);
        slops(
            &newest(&json!({"tokenizer": tokenizer, "filter": filters})),
            &[
                ("green boat", "Green , boat", Some(0)),
                ("green boat", "green\r\n  boat", Some(0)),
                ("green boat", "green fishing boat", Some(1)),
                ("green boat", "green übergroßes boat", Some(1)),
                ("green boat", "boat green", Some(2)),
                ("boat moored", "boats mooring", Some(0)),
                ("end of road", "end with road", Some(0)),
                ("end of road", "end road", Some(1)),
                ("end road", "end of the road", Some(2)),
                ("tuk tuk", "tuk", None),
                ("tuk tuk", "tuk goes tuk", Some(1)),
                ("tuk tuk tuk", "tuk tuk", None),
            ],
        );
        let bare = newest(&json!({"tokenizer": tokenizer}));
        slops(
            &bare,
            &[
                ("green boat", "green \n boat", Some(0)),
                ("green boat", "green old boat", Some(1)),
            ],
        );
        counts(
            &bare,
            &[
                ("green boat", "a blue car", 0),
                ("green boat", "a green car", 1),
            ],
        );
    }
}

#[test]
fn punctuation_that_is_a_term_takes_no_place_and_a_symbol_does() {
    let icu = newest(&json!({"tokenizer": "icu"}));
    slops(
        &icu,
        &[
            ("green boat", "green, boat", Some(0)),
            ("C# course", "C# evening course", Some(1)),
            ("C# course", "C course", None),
            ("see #news", "see the #news", Some(1)),
            ("?!", "what?!", Some(0)),
            ("?!", "what?", None),
            ("tea cake", "tea + cake", Some(1)),
            ("🍕 🍺", "🍺 🍕", Some(2)),
        ],
    );
    counts(&icu, &[("tea, cake", "one, two", 0), ("?", "what?", 1)]);
    assert_eq!(
        marked(&icu, "tea cake", "tea or cake"),
        ["<em>tea</em> or <em>cake</em>"]
    );
    slops(
        &newest(&json!({"type": "chinese"})),
        &[("tea cake", "tea + cake", Some(0))],
    );
}

#[test]
fn words_within_words_take_no_places() {
    let chinese = newest(&json!({"type": "chinese"}));
    slops(
        &chinese,
        &[
            ("在学习", "我在北京大学学习", Some(1)),
            ("北京大学学习", "我在北京大学，学习", Some(0)),
            ("大学学习", "我在北京大学学习", Some(0)),
            ("在北京", "我在北京大学学习", Some(0)),
            ("北京 大学", "我在北京大学学习", Some(0)),
            ("北京 学习", "我在北京大学学习", Some(1)),
            ("中华 人民", "中华人民共和国", Some(0)),
            ("well known", "a well-known fact", Some(0)),
            ("北京 北京", "北京大学", None),
        ],
    );
    counts(&chinese, &[("北京大学 老师", "北京大学", 1)]);
    let thai = newest(&json!({"tokenizer": "thai"}));
    slops(&thai, &[("ทดสอบไทย", "ทดสอบภาษาไทย", Some(1))]);
}

#[test]
fn the_parts_of_a_compound_are_one_word() {
    let filter = json!({"type": "decompounder", "word_list": ["segel", "boot"]});
    let analyzer = newest(&json!({"tokenizer": "standard", "filter": [filter]}));
    slops(
        &analyzer,
        &[
            ("ein liegt", "ein segelboot liegt", Some(1)),
            ("ein segelboot liegt", "ein segelboot liegt", Some(0)),
            ("segel boot", "segelboot", Some(0)),
            ("segelboot", "segel boot", Some(0)),
            ("boot liegt", "segelboot liegt", Some(0)),
            ("liegt segelboot", "segelboot liegt", Some(2)),
            ("segelboot", "boot", None),
            ("segelboot segelboot", "segelboot", None),
        ],
    );
    counts(
        &analyzer,
        &[
            ("rotes segelboot", "segelboot", 1),
            ("segelboot", "boot", 1),
        ],
    );
}

#[test]
fn sounds_are_no_further_words() {
    let pinyin = json!({"type": "pinyin", "keep_joined_full_pinyin": true, "keep_separate_first_letter": true});
    let analyzer = newest(&json!({"tokenizer": "jieba", "filter": [pinyin]}));
    slops(
        &analyzer,
        &[
            ("zhong wen", "学习中文课程", Some(0)),
            ("xuexi zhongwen", "学习中文课程", Some(0)),
            ("xi zhong", "学习中文课程", Some(0)),
            ("学习课程", "学习 中文 课程", Some(1)),
            ("中文", "作为", None),
        ],
    );
    counts(&analyzer, &[("中文 课程", "中文", 1)]);
}

#[test]
fn synonyms_are_alternatives() {
    let rules = ["ship, boat, vessel", "bike => bicycle"];
    for (tokenizer, expand) in tokenizers().iter().flat_map(|t| [(t, true), (t, false)]) {
        let analyzer = newest(&synonyms(tokenizer, &rules, expand));
        counts(
            &analyzer,
            &[
                ("green ship", "blue vessel", 1),
                ("green ship", "green vessel", 2),
                ("bike shop", "bicycle shop", 2),
                ("bike shop", "bike", 1),
            ],
        );
        slops(
            &analyzer,
            &[
                ("bike shop", "bicycle shop", Some(0)),
                ("bicycle shop", "bike shop", Some(0)),
                ("bike shop", "bicycle repair shop", Some(1)),
                ("ship boat", "vessel", None),
                ("bike bicycle", "bike", None),
                ("ship boat", "vessel vessel", Some(0)),
            ],
        );
    }
}

#[test]
fn synonyms_can_have_several_words() {
    let rules = [r"la, los\ angeles", r"ssd => solid\ state\ drive"];
    for (tokenizer, expand) in tokenizers().iter().flat_map(|t| [(t, true), (t, false)]) {
        let analyzer = newest(&synonyms(tokenizer, &rules, expand));
        slops(
            &analyzer,
            &[
                ("in la today", "in Los Angeles today", Some(0)),
                ("in los angeles today", "in LA today", Some(0)),
                ("in los angeles today", "in los angeles today", Some(0)),
                ("la today", "los angeles again today", Some(1)),
                ("los angeles today", "la yet again today", Some(2)),
                ("in today", "in los angeles today", Some(2)),
                ("ssd prices", "solid state drive prices", Some(0)),
                ("solid state drive prices", "ssd prices", Some(0)),
                ("state drive", "solid state drive", Some(0)),
                ("ssd", "solid state", None),
            ],
        );
        counts(
            &analyzer,
            &[
                ("cheap ssd", "solid state drive", 1),
                ("ssd", "solid wood", 0),
                ("los angeles hotels", "la", 2),
            ],
        );
        assert_eq!(
            marked(&analyzer, "la", "Los Angeles now"),
            ["<em>Los Angeles</em> now"]
        );
    }
}

#[test]
fn marks_belong_to_their_word() {
    for tokenizer in tokenizers() {
        let plain = newest(&json!({"tokenizer": tokenizer, "filter": ["removepunct"]}));
        for word in [
            "नमस्ते",
            "தமிழ்",
            "বিশ্ব",
            "שָׁלוֹם",
            "ọ̀rọ̀",
            "Köln",
            "می\u{200c}روم",
        ] {
            let expected = crate::unicode::composed(word);
            assert_eq!(
                terms(&plain, &format!("a {word} b")),
                ["a", &expected, "b"],
                "{tokenizer}"
            );
        }
        let filters = ["removepunct", "lowercase", "asciifolding", "alphanumonly"];
        let folding = newest(&json!({"tokenizer": tokenizer, "filter": filters}));
        let text = "Ko\u{308}ln İzmir ọ̀rọ̀ Vie\u{323}\u{302}t Was\u{ad}ser";
        assert_eq!(
            terms(&folding, text),
            ["koln", "izmir", "oro", "viet", "wasser"],
            "{tokenizer}"
        );
        let fragments = marked(&folding, "viet", text);
        assert_eq!(fragments, ["<em>Vie\u{323}\u{302}t</em> Was\u{ad}ser"]);
    }
    let folding = newest(&json!({"tokenizer": "standard", "filter": ["asciifolding"]}));
    assert_eq!(terms(&folding, "नमस्ते и\u{306}"), ["नमस्ते", "й"]);
    let stop = newest(&json!({"type": "standard", "stop_words": ["fu\u{308}r"]}));
    assert_eq!(terms(&stop, "für fu\u{308}r fur"), ["fur"]);
}

#[test]
fn stop_words_are_no_content_words() {
    for (list, dropped, kept) in [
        (
            "_arabic_",
            "في هذا على",
            "دولار ريال يورو يناير علم شمال علي",
        ),
        ("_chinese_", "的 我们 因为", "安全 问题 任务"),
        ("_finnish_", "tällä tuota ja", "talo"),
        ("_french_", "le cette avec", "avions été aura"),
        ("_hungarian_", "ő először és", "cikk"),
        ("_russian_", "её ещё и", "три"),
        ("_spanish_", "el sido", "estados sentido"),
        ("_swedish_", "sitt och", "sitta"),
        ("_thai_", "สำหรับ และ", "วัน"),
    ] {
        let filter = json!({"type": "stop", "stop_words": [list]});
        let analyzer = newest(&json!({"tokenizer": "whitespace", "filter": [filter]}));
        assert_eq!(
            terms(&analyzer, &format!("{dropped} {kept}")).join(" "),
            kept
        );
    }
    let arabic = json!({"type": "arabic"});
    assert_eq!(terms(&newest(&arabic), "عَلَى علي دولار الى").len(), 2);
    assert_eq!(terms(&first(&arabic), "عَلَى علي دولار الى").len(), 0);
}

#[test]
fn lists_that_do_not_exist_are_refused() {
    let large = json!({"tokenizer": {"type": "jieba", "dict": ["词", "_extend_default_"]}});
    let stop = json!({"type": "standard", "stop_words": ["__init__", "_turkish_"]});
    for (definition, path) in [(large, "tokenizer.dict[1]"), (stop, "stop_words[1]")] {
        let refused = Analyzer::new(&definition.to_string()).unwrap_err();
        assert_eq!(refused.path, format!("analyzer_params.{path}"));
        assert!(refused.problem.starts_with("the server has no list"));
        assert_eq!(first(&definition).version(), Version::One);
    }
}

#[test]
fn the_first_version_answers_as_it_always_has() {
    let icu = first(&json!({"tokenizer": "icu", "filter": ["removepunct"]}));
    slops(
        &icu,
        &[
            ("green boat", "green, boat", Some(1)),
            ("green boat", "green old boat", Some(4)),
        ],
    );
    let analyzer = first(&synonyms(
        &json!("standard"),
        &["ship, boat", "bike => bicycle"],
        true,
    ));
    slops(
        &analyzer,
        &[
            ("tuk tuk", "tuk", Some(1)),
            ("bike shop", "bicycle shop", None),
        ],
    );
    counts(&analyzer, &[("green ship", "blue boat", 2)]);
    assert_eq!(terms(&analyzer, "Ko\u{308}ln"), ["ko", "ln"]);
}

fn field(params: &[(&str, &str)]) -> FieldSchema {
    let params = [("enable_analyzer", "true")].iter().chain(params);
    FieldSchema {
        type_params: params.map(|&(k, v)| (k.to_owned(), v.to_owned())).collect(),
        ..FieldSchema::plain(FieldId(101), "text", DataType::VarChar)
    }
}

#[test]
fn a_new_field_keeps_its_version_and_what_its_client_sent() {
    let several = r#"{"by_field": "l", "analyzers": {"default": {}}}"#;
    let version = |field: &FieldSchema| FieldAnalyzer::of(field).unwrap().for_name(None).version();
    for params in [
        &[][..],
        &[(ONE, "")],
        &[(ONE, " { } ")],
        &[(SEVERAL, several)],
    ] {
        let sent = field(params);
        let mut stored = sent.clone();
        assign(&mut stored);
        assert_eq!(
            (version(&sent), version(&stored)),
            (Version::One, Version::Two)
        );
        hide(&mut stored);
        assert_eq!(stored, sent);
    }
    let mut named = field(&[(ONE, r#"{"version": 1}"#)]);
    assign(&mut named);
    assert_eq!(version(&named), Version::One);
    assert_eq!(wrap(None), r#"{"analyzer_version":2}"#);
    assert_eq!(
        wrap(Some("{}")),
        r#"{"analyzer_version":2,"definition":{}}"#
    );
    let later = FieldAnalyzer::of(&field(&[(ONE, r#"{"analyzer_version":3}"#)]));
    assert!(later.unwrap_err().problem.contains("later release"));
    assert!(Analyzer::new(r#"{"version": 3}"#).is_err());
    assert!(Analyzer::new(&wrap(None)).is_err());
}

#[test]
fn a_field_for_releases_without_versions_has_the_clients_text_and_names_none() {
    for (sent, stored, version) in [
        (
            r#"{ "type": "english" }"#,
            r#"{ "type": "english" }"#,
            Version::One,
        ),
        (
            r#"{"version": 1, "type": "english"}"#,
            r#"{"type":"english"}"#,
            Version::One,
        ),
        (r#"{"version": 2}"#, "{}", Version::Two),
    ] {
        let mut new = field(&[(ONE, sent)]);
        assert_eq!(assign_first(&mut new).unwrap(), version);
        assert_eq!(new, field(&[(ONE, stored)]));
    }
    let mut plain = field(&[]);
    assert_eq!(assign_first(&mut plain).unwrap(), Version::One);
    assert_eq!(plain, field(&[]));
    let costly = r#"{"tokenizer": "jieba", "filter": ["pinyin", "pinyin", "pinyin"]}"#;
    for refused in [&*wrap(None), costly] {
        assert!(assign_first(&mut field(&[(ONE, refused)])).is_err());
    }
}

/// Chains in which filters drop, split and replace what others produced.
fn awkward_chains() -> Vec<Analyzer> {
    let stop = json!({"type": "stop", "stop_words": ["c", "北京大学"]});
    let parts = json!({"type": "decompounder", "word_list": ["a", "b", "c"]});
    let sounds = json!({"type": "pinyin", "keep_original": false, "keep_joined_full_pinyin": true});
    let rules = [r"a\ b, d", r"b\ c\ a => ab", "e => a, cb", "& => d"];
    let [expand, replace] =
        [true, false].map(|expand| json!({"type": "synonym", "synonyms": rules, "expand": expand}));
    let chains = [
        json!([]),
        json!([parts, stop]),
        json!([stop, expand, parts]),
        json!([parts, replace, stop, "removepunct"]),
        json!([sounds, expand]),
    ];
    let tokenizers = ["standard", "icu", "jieba", "whitespace"];
    let with =
        |filters: &Value| tokenizers.map(|t| newest(&json!({"tokenizer": t, "filter": filters})));
    chains.iter().flat_map(with).collect()
}

fn awkward_text() -> impl Strategy<Value = String> {
    const PIECES: &[&str] = &[
        "a ", "b ", "c ", "d ", "e ", "a", "b", "c", ", ", "&", "+", "北京", "大学", "e\u{301}",
        "\u{301}",
    ];
    vec(select(PIECES), 0..9).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn texts_find_themselves_in_any_form_and_the_index_agrees(
        texts in vec(awkward_text(), 1..12),
        number in 0_u32..4,
    ) {
        static CHAINS: std::sync::LazyLock<Vec<Analyzer>> = std::sync::LazyLock::new(awkward_chains);
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        for (chain, analyzer) in CHAINS.iter().enumerate() {
            let index = index(analyzer, &texts);
            for text in &texts {
                let tokens = terms(analyzer, text);
                prop_assert_eq!(&tokens, &terms(analyzer, &crate::unicode::composed(text)));
                let phrase = |slop| TextQuery::phrase(analyzer, text, slop).unwrap();
                prop_assert_eq!(phrase(0).matches(analyzer, text), !tokens.is_empty(), "{}: {}", chain, text);
                marked(analyzer, text, text);
                for query in [phrase(number), TextQuery::any_of(analyzer, text, number)] {
                    let rows = (0_u32..).zip(&texts).filter(|(_, text)| query.matches(analyzer, text));
                    let rows: Vec<u32> = rows.map(|(row, _)| row).collect();
                    prop_assert_eq!(index.rows(&query).iter().collect::<Vec<_>>(), rows);
                }
            }
        }
    }
}
