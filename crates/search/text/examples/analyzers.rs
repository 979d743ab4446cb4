//! Measures how fast analyzers are, and how large and fast a text index is.
//!
//! ```sh
//! cargo run --release -p holdfast-text --example analyzers
//! ```

use std::{hint::black_box, time::Instant};

use holdfast_text::{
    Analyzer,
    inverted::{TextIndex, TextIndexBuilder},
    matching::TextQuery,
    term_frequencies,
};

const ENGLISH: &str = concat!(
    include_str!("../../../../docs/guides/data-model.md"),
    include_str!("../../../../docs/operations/durability.md"),
    include_str!("../../../../docs/operations/cluster.md"),
);
const CHINESE: &str = "向量数据库用来存储文本和图片的特征，并且按照相似度查找最接近的内容。我们在北京大学学习计算机科学，\
    每天都要阅读很多关于分布式系统的论文。";
const JAPANESE: &str = "東京スカイツリーの最寄り駅はとうきょうスカイツリー駅です。データベースは毎日新しい文書を検索します。";
const THAI: &str = "ฐานข้อมูลเวกเตอร์ใช้สำหรับค้นหาข้อความที่มีความหมายใกล้เคียงกัน และทำงานได้รวดเร็วมาก";

/// Size of a document in bytes, about.
const DOCUMENT: usize = 1_000;

fn documents(text: &str, count: usize) -> Vec<String> {
    let mut words = text.split_inclusive([' ', '。']).cycle();
    let mut document = || {
        let mut document = String::new();
        while document.len() < DOCUMENT {
            document.extend(words.next());
        }
        document
    };
    (0..count).map(|_| document()).collect()
}

fn measure(name: &str, params: &str, text: &str) {
    let analyzer = Analyzer::new(params).expect("the definition is valid");
    let documents = documents(text, 2_000);
    let bytes: usize = documents.iter().map(String::len).sum();
    let mut tokens = 0_u64;
    black_box(term_frequencies(&analyzer, &documents[0]));
    let started = Instant::now();
    for document in &documents {
        analyzer.for_each_token(document, |_, _| tokens += 1);
    }
    let analyzed = started.elapsed().as_secs_f64();
    let started = Instant::now();
    for document in &documents {
        black_box(term_frequencies(&analyzer, document));
    }
    let counted = started.elapsed().as_secs_f64();
    println!(
        "{name:22} {:8.1} MB/s {:8.2} M tokens/s {:8.2} M tokens/s counted",
        bytes as f64 / analyzed / 1e6,
        tokens as f64 / analyzed / 1e6,
        tokens as f64 / counted / 1e6,
    );
}

fn measure_index() {
    let analyzer = Analyzer::new("").expect("the definition is valid");
    let documents = documents(ENGLISH, 50_000);
    let bytes: usize = documents.iter().map(String::len).sum();
    let started = Instant::now();
    let mut builder = TextIndexBuilder::new();
    for (row, document) in (0..).zip(&documents) {
        builder.add(row, &analyzer, document);
    }
    let file = builder.finish(documents.len());
    println!(
        "\nindex of {} documents: {:.1} s, {:.0} % of the text",
        documents.len(),
        started.elapsed().as_secs_f64(),
        100.0 * file.len() as f64 / bytes as f64
    );
    let started = Instant::now();
    let index = TextIndex::open(file.into()).expect("the file is valid");
    println!("open: {:.0} ms", 1e3 * started.elapsed().as_secs_f64());
    for (text, number, phrase) in [
        ("the", 1, false),
        ("bucket snapshot", 1, false),
        ("the bucket is read", 3, false),
        ("object store", 0, true),
        ("of the log", 2, true),
    ] {
        let query = if phrase {
            TextQuery::phrase(&analyzer, text, number).expect("it is short")
        } else {
            TextQuery::any_of(&analyzer, text, number)
        };
        let started = Instant::now();
        let rows = (0..20).map(|_| black_box(index.rows(&query)).len()).max();
        println!(
            "{} `{text}` ({number}): {} rows in {:.2} ms",
            if phrase { "phrase" } else { "words" },
            rows.unwrap_or_default(),
            1e3 * started.elapsed().as_secs_f64() / 20.0
        );
    }
}

fn main() {
    measure("standard", "", ENGLISH);
    measure("english", r#"{"type": "english"}"#, ENGLISH);
    measure("whitespace", r#"{"tokenizer": "whitespace"}"#, ENGLISH);
    let folded = r#"{"tokenizer": "standard", "filter": ["lowercase", "asciifolding", {"type": "stop", "stop_words": ["_english_"]}]}"#;
    measure("asciifolding and stop", folded, ENGLISH);
    let languages = r#"{"tokenizer": {"type": "language_identifier", "analyzers": {"default": {"type": "english"}}}}"#;
    measure("language_identifier", languages, ENGLISH);
    measure("icu, English", r#"{"tokenizer": "icu"}"#, ENGLISH);
    measure("icu, Japanese", r#"{"tokenizer": "icu"}"#, JAPANESE);
    measure("thai", r#"{"type": "thai"}"#, THAI);
    measure("chinese", r#"{"type": "chinese"}"#, CHINESE);
    measure_index();
}
