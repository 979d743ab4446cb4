//! Text indexes, and the analyzers that clients define.

use std::sync::LazyLock;

use holdfast_text::{
    Analyzer,
    highlight::{HighlightStyle, HighlightTerms},
    inverted::{TextIndex, TextIndexBuilder},
    matching::TextQuery,
    term_frequencies,
};

use crate::{checksums, edits};

static STANDARD: LazyLock<Analyzer> =
    LazyLock::new(|| Analyzer::new("").expect("the standard analyzer exists"));

/// An index with enough rows for several chunks of one term, and enough terms for several blocks.
static INDEX: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut builder = TextIndexBuilder::new();
    for row in 0..300 {
        let text = format!("the text{} of the row {}", row % 40, row % 3);
        builder.add(row * 2, &STANDARD, &text);
    }
    builder.finish(600)
});

/// Opens a text index and asks for words and phrases.
pub fn index(input: &[u8]) {
    let bytes = edits::file(&INDEX, input, checksums::text_index);
    let Ok(index) = TextIndex::open(bytes.into()) else {
        return;
    };
    for (text, number) in [
        ("the", 1),
        ("text7 row", 1),
        ("of the row 2", 3),
        ("of the row 2", 4),
    ] {
        let words = TextQuery::any_of(&STANDARD, text, number);
        let phrase = TextQuery::phrase(&STANDARD, text, number).expect("it is short");
        for query in [words, phrase] {
            let last = index.rows(&query).max();
            assert!(last.is_none_or(|last| (last as usize) < index.len()));
        }
    }
}

/// Makes the analyzer that the first line defines, and gives it the rest.
pub fn analyzer(input: &[u8]) {
    let Ok(input) = std::str::from_utf8(input) else {
        return;
    };
    let (definition, text) = input.split_once('\n').unwrap_or((input, input));
    let Ok(analyzer) = Analyzer::new(definition) else {
        return;
    };
    for token in analyzer.tokens(text) {
        assert!(text.get(token.start as usize..token.end as usize).is_some());
    }
    let frequencies = term_frequencies(&analyzer, text);
    assert!(frequencies.is_sorted_by(|a, b| a.0 < b.0));
    if let Ok(phrase) = TextQuery::phrase(&analyzer, text, 1) {
        let mut builder = TextIndexBuilder::new();
        builder.add(0, &analyzer, text);
        let index = TextIndex::open(builder.finish(1).into()).expect("it was just written");
        let found = index.rows(&phrase).contains(0);
        assert_eq!(found, phrase.matches(&analyzer, text));
    }
    let mut terms = HighlightTerms::default();
    terms.add(&analyzer, text);
    let style = HighlightStyle::default();
    assert!(terms.fragments(&analyzer, text, &style).len() <= style.fragments_max);
}
