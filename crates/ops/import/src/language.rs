//! Chooses the analyzer for keyword search by the language of a column.

mod milvus;

use holdfast_client::server::Server;
use holdfast_proto::{kv::pair, milvus::common::KeyValuePair};
use holdfast_types::schema::ANALYZER_PARAMS;
use serde_json::json;
use whatlang::{Lang, Script};

/// How much of a column's text is looked at.
pub(crate) const SAMPLE_BYTES: usize = 16 << 10;
/// Minimum size of a sample from which the language is detected.
const SAMPLE_BYTES_MIN: usize = 200;
/// The type parameter that leaves stop words out of queries.
const QUERY_STOP_WORDS: &str = "query_stop_words";

/// How a column is searched by keywords.
pub(crate) struct Guess {
    /// Sentences for the user, each of which goes on from "The column is searched as".
    pub(crate) notes: Vec<String>,
    /// The type parameters of the column's field.
    pub(crate) params: Vec<KeyValuePair>,
}

/// Chooses an analyzer by a sample. A field keeps it for good, so it finds the words of every script, also of
/// those that the sample lacks. The language only adds stemming, so a wrong guess never hides a word that is
/// searched for as it is written. Blocks while it asks whether the server takes that analyzer.
pub(crate) fn guess(sample: &str, server: &Server) -> anyhow::Result<Guess> {
    let detected = whatlang::detect(sample);
    let detected = detected.filter(|it| it.is_reliable() && sample.len() >= SAMPLE_BYTES_MIN);
    let language = detected.as_ref().map(|it| it.lang());
    let mut notes = Vec::new();
    let mut filters = vec![json!("lowercase")];
    if let Some(language) = language
        && let Some(stemmer) = stemmer_of(language)
    {
        filters.push(json!({"type": "stemmer", "language": stemmer}));
        let name = language.eng_name();
        notes.push(format!("{name}. --analyzer chooses another way."));
    }
    let mut analyzer = json!({"tokenizer": "multilingual", "filter": filters});
    notes.extend(milvus::fall_back(&mut analyzer, language, server)?);
    let mut params = vec![pair(ANALYZER_PARAMS, analyzer.to_string())];
    // English stop words can be nouns of another language in Latin letters, such as "or" in French.
    if detected.is_none_or(|it| it.lang() == Lang::Eng || it.script() != Script::Latin) {
        params.push(pair(QUERY_STOP_WORDS, "english"));
    }
    Ok(Guess { notes, params })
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
