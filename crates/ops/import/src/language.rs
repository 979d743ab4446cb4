//! Chooses the analyzer for keyword search by the language of a column.

use serde_json::{Value, json};
use whatlang::Lang;

/// How much of a column's text is looked at.
pub(crate) const SAMPLE_BYTES: usize = 16 << 10;
/// Minimum size of a sample from which the language is detected.
const SAMPLE_BYTES_MIN: usize = 200;

/// The language of a sample and its analyzer, if the language is certain and has one. The analyzers for languages with
/// spaces only add stemming, so a wrong guess never hides a word that is searched for as it is written.
pub(crate) fn analyzer_for(sample: &str) -> Option<(&'static str, Value)> {
    let language = whatlang::detect(sample)
        .filter(|it| it.is_reliable() && sample.len() >= SAMPLE_BYTES_MIN)?
        .lang();
    let stemming = |name: &str| json!({"tokenizer": "standard", "filter": ["lowercase", {"type": "stemmer", "language": name}]});
    let analyzer = match language {
        Lang::Cmn | Lang::Jpn | Lang::Tha | Lang::Khm | Lang::Mya => {
            json!({"tokenizer": "icu", "filter": ["removepunct", "lowercase"]})
        }
        Lang::Nob => stemming("norwegian"),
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
        | Lang::Tur => stemming(&language.eng_name().to_lowercase()),
        _ => return None,
    };
    Some((language.eng_name(), analyzer))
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
