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
