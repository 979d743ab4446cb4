//! Filters that replace a word with its parts: the components of compounds, and the pinyin of
//! Chinese words.

use aho_corasick::{AhoCorasick, MatchKind};
use pinyin::ToPinyin;

use crate::{
    chain::{Derived, Filter},
    params::{InvalidAnalyzer, Params},
    token::Form,
};

/// Splits compounds into known words.
pub(super) fn compounds(params: &Params<'_>) -> Result<Filter, InvalidAnalyzer> {
    let lists = params.list_and_file("word_list")?;
    let mut words = Vec::new();
    for list in lists.iter().flatten() {
        words.extend(list.known_words()?);
    }
    let list = lists.iter().flatten().next().expect("one is given");
    if words.is_empty() {
        return Err(list.invalid("must not be empty"));
    }
    let known = AhoCorasick::builder()
        .match_kind(MatchKind::LeftmostLongest)
        .build(words)
        .map_err(|e| list.invalid(e.to_string()))?;
    Ok(Filter::Compounds(Box::new(move |term, parts| {
        let mut end = 0;
        let mut characters = 0..0;
        for part in known.find_iter(term) {
            if part.start() != end {
                break;
            }
            end = part.end();
            let part = &term[part.range()];
            characters = characters.end..characters.end + part.chars().count();
            parts.push(Derived {
                term: part.to_owned(),
                characters: characters.clone(),
                form: Form::Written,
            });
        }
        let complete = end == term.len();
        if !complete {
            parts.clear();
        }
        complete
    })))
}

/// Adds the pinyin of Chinese words, so that they are found by typing Latin letters.
pub(super) fn pinyin(params: Option<&Params<'_>>) -> Result<Filter, InvalidAnalyzer> {
    let flag = |key, default| params.map_or(Ok(default), |params| params.flag(key, default));
    let original = flag("keep_original", true)?;
    let syllables = flag("keep_full_pinyin", true)?;
    let joined = flag("keep_joined_full_pinyin", false)?;
    let initials = flag("keep_separate_first_letter", false)?;
    Ok(Filter::Pinyin(Box::new(move |term, terms| {
        let sounds = || term.to_pinyin().flatten();
        let len = term.chars().count();
        let mut add = |term: String, characters, form| {
            terms.push(Derived {
                term,
                characters,
                form,
            });
        };
        if original {
            add(term.to_owned(), 0..len, Form::Written);
        }
        if syllables {
            for (at, sound) in term.to_pinyin().enumerate() {
                if let Some(sound) = sound {
                    add(sound.plain().to_owned(), at..at + 1, Form::Syllable);
                }
            }
        }
        if joined {
            let all = sounds().map(|sound| sound.plain());
            add(all.collect(), 0..len, Form::Sound);
        }
        if initials {
            let all = sounds().map(|sound| sound.first_letter());
            add(all.collect(), 0..len, Form::Initials);
        }
        true
    })))
}
