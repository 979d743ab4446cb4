//! Lists of words to be dropped.

mod corrections;

use ahash::HashSet;
use stop_words::lookup;

use super::characters::normalize_arabic;
use crate::{
    chain::Filter,
    params::{InvalidAnalyzer, Param, Params},
    version::Rules,
};

/// The English stop words of Lucene and Milvus. The list is shorter than most others.
const ENGLISH: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// Builds a filter that drops the words listed in a parameter.
pub(crate) fn read(words: &Param<'_>) -> Result<Filter, InvalidAnalyzer> {
    Ok(stop_words(&listed(words)?, words.rules))
}

/// Builds the `stop` filter from its parameters.
pub(super) fn read_filter(params: &Params<'_>) -> Result<Filter, InvalidAnalyzer> {
    let [list, file] = params.list_and_file("stop_words")?;
    let mut words = list.as_ref().map_or(Ok(Vec::new()), listed)?;
    words.extend(file.as_ref().map_or(Ok(Vec::new()), Param::words)?);
    Ok(stop_words(&words, params.rules))
}

fn listed<'a>(words: &Param<'a>) -> Result<Vec<&'a str>, InvalidAnalyzer> {
    words.only_lists(
        |name| list(name).is_some(),
        "possible are _arabic_, _chinese_, _danish_, _dutch_, _english_, _finnish_, _french_, _german_, \
         _hungarian_, _italian_, _norwegian_, _portuguese_, _russian_, _spanish_, _swedish_ and _thai_",
    )?;
    words.words()
}

/// Drops these words. Names such as `_english_` stand for lists of frequent words.
pub(crate) fn stop_words(words: &[&str], rules: Rules) -> Filter {
    let mut dropped: HashSet<String> = HashSet::default();
    for word in words.iter().copied().collect::<HashSet<&str>>() {
        let list = match list(word) {
            None => vec![word],
            Some(list) if rules.is_first() => list.to_vec(),
            Some(list) => corrections::apply(word, list),
        };
        dropped.extend(list.iter().map(|&word| word.to_owned()));
        if word == "_arabic_" {
            // Add the normalized spellings, which many texts use and `arabic_normalization` always
            // produces.
            let normalized = list.iter().map(|&word| {
                let mut normal = word.to_owned();
                normalize_arabic(&mut normal);
                normal
            });
            let is_other_word = |word: &str| corrections::ARABIC_HOMOGRAPHS.contains(&word);
            dropped.extend(normalized.filter(|word| rules.is_first() || !is_other_word(word)));
        }
    }
    Filter::keep(move |term| !dropped.contains(term))
}

fn list(name: &str) -> Option<&'static [&'static str]> {
    lookup(match name {
        "_english_" => return Some(&ENGLISH),
        "_arabic_" => "ar",
        "_chinese_" => "zh",
        "_danish_" => "da",
        "_dutch_" => "nl",
        "_finnish_" => "fi",
        "_french_" => "fr",
        "_german_" => "de",
        "_hungarian_" => "hu",
        "_italian_" => "it",
        "_norwegian_" => "no",
        "_portuguese_" => "pt",
        "_russian_" => "ru",
        "_spanish_" => "es",
        "_swedish_" => "sv",
        "_thai_" => "th",
        _ => return None,
    })
}
