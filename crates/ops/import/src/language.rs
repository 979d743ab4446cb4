//! Chooses the analyzer for keyword search by the language of a column.

use holdfast_proto::{kv::pair, milvus::common::KeyValuePair};
use holdfast_types::schema::ANALYZER_PARAMS;
use serde_json::json;
use whatlang::{Lang, Script};

/// How much of a column's text is looked at.
pub(crate) const SAMPLE_BYTES: usize = 16 << 10;
/// Minimum size of a sample from which the language is detected.
const SAMPLE_BYTES_MIN: usize = 200;
/// Despite its name, this tokenizer finds the words of all scripts. Unlike `icu`, it leaves out symbols.
const ALL_SCRIPTS: &str = "thai";
/// The languages that join words with apostrophes. [`ALL_SCRIPTS`] would not find "homme" in "l'homme".
const WITH_APOSTROPHES: [Lang; 4] = [Lang::Cat, Lang::Fra, Lang::Ita, Lang::Tur];
/// The type parameter that leaves stop words out of queries.
const QUERY_STOP_WORDS: &str = "query_stop_words";

/// How a column is searched by keywords.
pub(crate) struct Guess {
    /// The language of the sample, if it is certain and has rules of its own.
    pub(crate) language: Option<&'static str>,
    /// The type parameters of the column's field.
    pub(crate) params: Vec<KeyValuePair>,
}

/// Chooses an analyzer by a sample. A field keeps it for good, so it finds the words of every script, also of
/// those that the sample lacks. The language only adds stemming, so a wrong guess never hides a word that is
/// searched for as it is written.
pub(crate) fn guess(sample: &str) -> Guess {
    let detected = whatlang::detect(sample);
    let detected = detected.filter(|it| it.is_reliable() && sample.len() >= SAMPLE_BYTES_MIN);
    let language = detected.as_ref().map(|it| it.lang());
    let stemmer = language.and_then(stemmer_of);
    let mut filters = vec![json!("lowercase")];
    if language == Some(Lang::Eng) {
        // The stemmer takes "'s" off a word, but not "’s".
        filters.push(json!("asciifolding"));
    }
    filters.extend(
        stemmer
            .iter()
            .map(|name| json!({"type": "stemmer", "language": name})),
    );
    let has_apostrophes = language.is_some_and(|it| WITH_APOSTROPHES.contains(&it));
    let tokenizer = if has_apostrophes && !sample.contains(is_written_without_spaces) {
        "standard"
    } else {
        ALL_SCRIPTS
    };
    let analyzer = json!({"tokenizer": tokenizer, "filter": filters});
    let mut params = vec![pair(ANALYZER_PARAMS, analyzer.to_string())];
    // English stop words can be nouns of another language in Latin letters, such as "or" in French.
    if detected.is_none_or(|it| it.lang() == Lang::Eng || it.script() != Script::Latin) {
        params.push(pair(QUERY_STOP_WORDS, "english"));
    }
    Guess {
        language: language
            .filter(|_| stemmer.is_some())
            .map(|it| it.eng_name()),
        params,
    }
}

/// Whether a character is Thai, Lao, Burmese, Khmer, Japanese or Chinese.
fn is_written_without_spaces(character: char) -> bool {
    matches!(
        character,
        '\u{e00}'..='\u{eff}' | '\u{1000}'..='\u{109f}' | '\u{1780}'..='\u{17ff}' | '\u{3040}'..='\u{30ff}' | '\u{4e00}'..='\u{9fff}'
    )
}

/// The name of a language's stemmer.
fn stemmer_of(language: Lang) -> Option<String> {
    match language {
        Lang::Nob => Some("norwegian".to_owned()),
        Lang::Ara
        | Lang::Dan
        | Lang::Deu
        | Lang::Ell
        | Lang::Eng
        | Lang::Fin
        | Lang::Fra
        | Lang::Hun
        | Lang::Ita
        | Lang::Nld
        | Lang::Por
        | Lang::Ron
        | Lang::Rus
        | Lang::Spa
        | Lang::Swe
        | Lang::Tam
        | Lang::Tur => Some(language.eng_name().to_lowercase()),
        _ => None,
    }
}

/// The bytes of a text that are in words for which a person might search.
pub(crate) fn word_bytes(text: &str) -> usize {
    /// A longer run of Latin letters is more likely a code.
    const WORD_BYTES_MAX: usize = 30;
    let in_token = |token: &str| {
        let word = token.trim_matches(|c: char| !c.is_alphanumeric());
        let mut signs = word.chars().filter(|c| !c.is_alphabetic());
        let is_word =
            signs.next().is_none_or(|sign| "-'’".contains(sign)) && signs.next().is_none();
        if is_word && word.len() <= WORD_BYTES_MAX {
            return word.len();
        }
        // Some scripts have no spaces between their words.
        let letters = word.chars().filter(|c| !c.is_ascii() && c.is_alphabetic());
        letters.map(char::len_utf8).sum()
    };
    let tokens = text.split_whitespace().filter(|it| !it.contains("://"));
    tokens
        .flat_map(|it| it.split([',', ';', '|']))
        .map(in_token)
        .sum()
}
