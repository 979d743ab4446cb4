//! Words that are left out of the queries of a BM25 search, although the texts keep them for phrases.

use std::sync::LazyLock;

use ahash::HashSet;
use holdfast_types::FieldSchema;

use crate::{Analyzer, InvalidAnalyzer, Token};

/// The type parameter of a text field that names the language of its queries' stop words.
pub const QUERY_STOP_WORDS: &str = "query_stop_words";

/// NLTK's list. It also has the pieces of contractions, such as the `re` of `you're`.
static ENGLISH: LazyLock<HashSet<&str>> = LazyLock::new(|| {
    let words = stop_words::lookup("en").expect("NLTK has a list for English");
    words.iter().copied().collect()
});
/// The pieces of contractions that also stand alone, as in "vitamin D" or "the module re".
const PIECES: [&str; 13] = [
    "ain", "d", "don", "haven", "ll", "m", "ma", "o", "re", "s", "t", "won", "y",
];
const APOSTROPHES: [char; 2] = ['\'', '’'];

/// The words that a field's queries are not matched by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueryStopWords {
    /// Every word counts.
    #[default]
    None,
    /// English articles, pronouns, prepositions, conjunctions and auxiliary verbs.
    English,
}

impl QueryStopWords {
    /// Reads the type parameter of a field.
    ///
    /// # Errors
    /// As [`Self::named`].
    pub fn of(field: &FieldSchema) -> Result<Self, InvalidAnalyzer> {
        let name = field.type_param(QUERY_STOP_WORDS);
        name.map_or(Ok(Self::None), Self::named)
    }

    /// Parses a value of the type parameter.
    ///
    /// # Errors
    /// There is no list of this name.
    pub fn named(name: &str) -> Result<Self, InvalidAnalyzer> {
        match name {
            "none" => Ok(Self::None),
            "english" => Ok(Self::English),
            _ => Err(InvalidAnalyzer::new(
                QUERY_STOP_WORDS,
                "must be `english` or `none`",
            )),
        }
    }

    /// Calls `each` with the words of a query that are no stop words. Returns false if there are none, or no
    /// list: the caller then uses the whole query.
    pub(crate) fn for_each_other(
        self,
        analyzer: &Analyzer,
        query: &str,
        mut each: impl FnMut(&Token),
    ) -> bool {
        let mut has_others = false;
        if self == Self::English {
            analyzer.analyze(query, |token| {
                if token.kind.takes_place() && !is_english(query, token) {
                    has_others = true;
                    each(token);
                }
            });
        }
        has_others
    }
}

/// Whether a token comes from an English stop word. This looks at the word as it is written, because a stem
/// doesn't tell: that of "willing" is "will".
fn is_english(query: &str, token: &Token) -> bool {
    let (start, end) = (token.start as usize, token.end as usize);
    let written = &query[start..end];
    // Such as IT and WHO.
    let is_acronym = written.len() > 1 && written.bytes().all(|b| b.is_ascii_uppercase());
    if is_acronym && query.contains(char::is_lowercase) {
        return false;
    }
    let word = written.to_lowercase().replace(APOSTROPHES, "'");
    if PIECES.contains(&word.as_str()) {
        return query[..start].ends_with(APOSTROPHES) || query[end..].starts_with(APOSTROPHES);
    }
    // The list lacks "what's" and the like.
    ENGLISH.contains(word.strip_suffix("'s").unwrap_or(&word))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terms::{query_frequencies, term_frequencies};

    #[track_caller]
    fn check(query: &str, expect: &str) {
        for tokenizer in ["standard", "icu"] {
            let analyzer = format!(
                r#"{{"tokenizer": "{tokenizer}", "filter": [{{"type": "removepunct", "mode": "standalone"}},
                    "lowercase", {{"type": "stemmer", "language": "english"}}]}}"#
            );
            let analyzer = Analyzer::new(&analyzer).unwrap();
            assert_eq!(
                query_frequencies(&analyzer, query, QueryStopWords::English),
                term_frequencies(&analyzer, expect),
                "{tokenizer}"
            );
        }
    }

    #[test]
    fn a_question_keeps_the_words_that_say_what_it_is_about() {
        check("How do I get my holidays?", "get holidays");
        check(
            "What’s wrong if it doesn't start? We won't wait",
            "wrong start wait",
        );
        check("HOW DO I PARK", "park");
    }

    #[test]
    fn words_that_only_resemble_stop_words_stay() {
        check("who is willing", "willing");
        check("the WHO on vitamin D", "who vitamin d");
        check("who won with the module re", "won module re");
    }

    #[test]
    fn a_query_of_stop_words_keeps_them_all() {
        check("To be, or not to be?", "to be or not to be");
    }
}
