//! Filters: what changes, drops and replaces tokens.
//!
//! | module       | what it contains                                           |
//! |--------------|------------------------------------------------------------|
//! | `characters` | filters that look at characters                            |
//! | `expression` | terms that match a regular expression                      |
//! | `stems`      | words to their stems                                       |
//! | `stop_words` | lists of words to be dropped                               |
//! | `synonyms`   | rules that replace words, or add others                    |
//! | `parts`      | compound words to their parts, Chinese words to their sounds |

mod characters;
mod expression;
mod parts;
mod stems;
mod stop_words;
mod synonyms;

pub(crate) use self::{
    characters::{
        arabic_letters, arabic_vowels, ascii_digits, has_han_or_alphanumeric,
        is_punctuation_or_space, lowercase,
    },
    expression::Expression,
    stems::stem,
    stop_words::{read as read_stop_words, stop_words},
    synonyms::{Synonyms, check_terms as check_terms_of_synonyms},
};
use crate::{
    chain::{Chain, Filter},
    definition::named,
    params::{InvalidAnalyzer, Param, Params},
};

/// The filter that `param` describes, for the end of a chain.
pub(crate) fn read(param: &Param<'_>, chain: &Chain) -> Result<Filter, InvalidAnalyzer> {
    let (name, params) = named(param)?;
    let Some(known) = parameters(name) else {
        return Err(param.invalid(format!(
            "there is no filter `{name}`; possible are lowercase, asciifolding, alphanumonly, \
             cnalphanumonly, cncharonly, removepunct, decimaldigit, arabic_normalization, pinyin, stop, \
             length, stemmer, decompounder, synonym and regex"
        )));
    };
    if let Some(params) = &params {
        params.only(known)?;
    }
    let needed = || {
        let problem = format!("`{name}` needs parameters, in an object with `type`");
        params.as_ref().ok_or_else(|| param.invalid(problem))
    };
    Ok(match name {
        "lowercase" => lowercase(param.rules),
        "asciifolding" => characters::ascii_letters(param.rules),
        "alphanumonly" => Filter::keep(|term| term.bytes().all(|b| b.is_ascii_alphanumeric())),
        "cnalphanumonly" => has_han_or_alphanumeric(),
        "cncharonly" => Filter::keep(|term| term.chars().any(characters::is_han)),
        "decimaldigit" => ascii_digits(),
        "arabic_normalization" => arabic_letters(),
        "removepunct" => without_punctuation(params.as_ref())?,
        "pinyin" => parts::pinyin(params.as_ref())?,
        "stop" => stop_words::read_filter(needed()?)?,
        "length" => length(needed()?)?,
        "stemmer" => stem(stems::algorithm(needed()?)?),
        "decompounder" => parts::compounds(needed()?)?,
        "synonym" => synonyms::read(needed()?, chain)?,
        _ => expression::read(needed()?)?,
    })
}

/// The parameters of a filter, or `None` if there is no filter of this name.
fn parameters(name: &str) -> Option<&'static [&'static str]> {
    Some(match name {
        "lowercase"
        | "asciifolding"
        | "alphanumonly"
        | "cnalphanumonly"
        | "cncharonly"
        | "decimaldigit"
        | "arabic_normalization" => &["type"],
        "removepunct" => &["type", "mode"],
        "pinyin" => &[
            "type",
            "keep_original",
            "keep_full_pinyin",
            "keep_joined_full_pinyin",
            "keep_separate_first_letter",
        ],
        "stop" => &["type", "stop_words", "stop_words_file"],
        "length" => &["type", "max"],
        "stemmer" => &["type", "language"],
        "decompounder" => &["type", "word_list", "word_list_file"],
        "synonym" => &["type", "synonyms", "synonyms_file", "expand"],
        "regex" => &["type", "expr"],
        _ => return None,
    })
}

fn without_punctuation(params: Option<&Params<'_>>) -> Result<Filter, InvalidAnalyzer> {
    use characters::is_punctuation_or_space as drops;
    let contains = || Filter::keep(|term| !term.chars().any(drops));
    let Some(mode) = params.and_then(|params| params.get("mode")) else {
        return Ok(contains());
    };
    match mode.text()? {
        "contains" => Ok(contains()),
        "standalone" => Ok(Filter::keep(|term| !term.chars().all(drops))),
        _ => Err(mode.invalid("must be `contains` or `standalone`")),
    }
}

fn length(params: &Params<'_>) -> Result<Filter, InvalidAnalyzer> {
    let max = params.required("max")?;
    let bytes = max.value.as_u64();
    let bytes = bytes.ok_or_else(|| max.invalid("must be a number of bytes, 0 or more"))?;
    Ok(Filter::keep(move |term| term.len() as u64 <= bytes))
}
