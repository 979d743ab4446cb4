//! Parses `analyzer_params` into a chain of a tokenizer and filters.

use rust_stemmers::Algorithm;
use serde_json::Value;

use crate::{
    Analyzer, Version,
    chain::{Chain, Tokenizer},
    files::{self, Contents},
    filters::{
        self, arabic_letters, arabic_vowels, ascii_digits, has_han_or_alphanumeric, lowercase,
        stem, stop_words,
    },
    params::{InvalidAnalyzer, Param, Params},
    tokenizers::{self, Chinese, DEFAULT_DICTIONARY},
    unicode,
    version::{self, Rules},
};

/// A limit on a definition: which JSON values count, their maximum number, and their name in error
/// messages.
type Limit = (fn(&Value) -> bool, usize, &'static str);

/// Maximum size of a definition in bytes, without its files.
pub(crate) const DEFINITION_BYTES_MAX: usize = 256 << 10;
/// Maximum filters in a chain.
const FILTERS_MAX: usize = 32;
/// Maximum `pinyin` filters that a term passes. Each adds the pinyin of all characters again.
const PINYIN_FILTERS_MAX: usize = 2;
/// Limits on the parts of a definition that can take a thousand times as much memory as their JSON.
const LIMITED: [Limit; 3] = [
    // Each extended dictionary copies jieba's word list, which takes tens of megabytes.
    (is_extended_dictionary, 2, "dictionaries with `_default_`"),
    // Each compiled part of a regular expression takes up to 1 MiB.
    (is_expression, 16, "regular expressions"),
    // Each analyzer or filter with parameters is an object, and can have a list of stop words.
    (Value::is_object, 400, "objects"),
];

/// Parses a definition's JSON, checks its limits, and inserts its files. Also returns `rules`,
/// updated with the version that the definition names, if any.
pub(crate) fn json(
    text: &str,
    path: &str,
    mut rules: Rules,
    contents: &Contents,
) -> Result<(Value, Rules), InvalidAnalyzer> {
    if text.len() > DEFINITION_BYTES_MAX {
        let found = text.len();
        let problem = format!("has {found} bytes, and at most {DEFINITION_BYTES_MAX} are allowed");
        return Err(InvalidAnalyzer::new(path, problem));
    }
    let mut value: Value = serde_json::from_str(text)
        .map_err(|e| InvalidAnalyzer::new(path, format!("is not JSON: {e}")))?;
    for (counts, max, what) in LIMITED {
        let found = count(&value, counts);
        if found > max {
            let problem = format!("has {found} {what}, and at most {max} are allowed");
            return Err(InvalidAnalyzer::new(path, problem));
        }
    }
    let entries = value.as_object_mut();
    if let Some(named) = entries.and_then(|entries| entries.shift_remove("version")) {
        let version = named.as_u64().and_then(Version::from_number);
        rules.version = version.ok_or_else(|| {
            let problem = format!("must be a number from 1 to {}", Version::NEWEST as u64);
            InvalidAnalyzer::new(&format!("{path}.version"), problem)
        })?;
    }
    files::insert(&mut value, path, contents)?;
    if !rules.is_first() {
        compose(&mut value, false);
    }
    Ok((value, rules))
}

/// Normalizes a definition's list items and regular expressions to NFC, like the texts that they
/// are compared with.
fn compose(value: &mut Value, is_compared: bool) {
    match value {
        Value::String(text) if is_compared => unicode::compose(text),
        Value::Array(items) => items.iter_mut().for_each(|item| compose(item, true)),
        Value::Object(entries) => {
            for (key, value) in entries {
                compose(value, key == "expr");
            }
        }
        _ => {}
    }
}

fn is_extended_dictionary(value: &Value) -> bool {
    let items = value.as_array();
    let by_file = value.get("extra_dict_file").is_some() && value.get("dict").is_none();
    by_file || items.is_some_and(|items| items.iter().any(|item| item == DEFAULT_DICTIONARY))
}

fn is_expression(value: &Value) -> bool {
    value.get("type").is_some_and(|name| name == "regex")
}

/// Counts the JSON values at any depth for which `counts` is true.
fn count(value: &Value, counts: fn(&Value) -> bool) -> usize {
    let inside: usize = match value {
        Value::Object(entries) => entries.values().map(|value| count(value, counts)).sum(),
        Value::Array(items) => items.iter().map(|item| count(item, counts)).sum(),
        _ => 0,
    };
    inside + usize::from(counts(value))
}

/// The analyzer that the stored text at `path` describes.
pub(crate) fn read(stored: &str, path: &str) -> Result<Analyzer, InvalidAnalyzer> {
    let (text, rules) = version::read(stored, path)?;
    if text.trim().is_empty() {
        return Ok(Analyzer::from_chain(standard(rules), rules.version));
    }
    let (value, rules) = json(text, path, rules, &version::files(stored, path)?)?;
    let definition = Param {
        path: path.to_owned(),
        value: &value,
        rules,
    };
    let chain = chain(&definition.object()?)?;
    Ok(Analyzer::from_chain(chain, rules.version))
}

/// The chain that an object describes.
pub(crate) fn chain(params: &Params<'_>) -> Result<Chain, InvalidAnalyzer> {
    if params.is_empty() {
        return Ok(standard(params.rules));
    }
    if let Some(name) = params.get("type") {
        return built_in(params, &name);
    }
    params.only(&["tokenizer", "filter"])?;
    let tokenizer = params.required("tokenizer")?;
    let mut chain = tokenizers::start(&tokenizer)?;
    let filters = params.get("filter");
    let list = filters.as_ref().map_or(Ok(Vec::new()), Param::list)?;
    if let Some(filters) = filters
        && list.len() > FILTERS_MAX
    {
        let found = list.len();
        let problem = format!("has {found} filters, and at most {FILTERS_MAX} are allowed");
        return Err(filters.invalid(problem));
    }
    // Allow only one synonym filter, because each multiplies the number of tokens.
    let mut synonyms_max = usize::from(named(&tokenizer)?.0 != "language_identifier");
    for filter in &list {
        if named(filter)?.0 == "synonym" {
            synonyms_max = synonyms_max.checked_sub(1).ok_or_else(|| {
                filter.invalid(
                    "one list of synonyms is allowed, and none after `language_identifier`, whose \
                     analyzers can have them",
                )
            })?;
        }
        let next = filters::read(filter, &chain)?;
        chain.filters.push(next);
        if params.rules.limits_cost && chain.traits().pinyin_filters > PINYIN_FILTERS_MAX {
            let problem =
                format!("at most {PINYIN_FILTERS_MAX} `pinyin` filters may follow each other");
            return Err(filter.invalid(problem));
        }
    }
    if params.rules.limits_cost {
        filters::check_terms_of_synonyms(&chain.filters)
            .map_err(|(at, problem)| list[at].invalid(problem))?;
    }
    Ok(chain)
}

/// The standard analyzer.
fn standard(rules: Rules) -> Chain {
    tokenizers::standard(rules).then(lowercase(rules))
}

/// Builds the built-in analyzer `name`, with any additional stop words from `params`.
fn built_in(params: &Params<'_>, name: &Param<'_>) -> Result<Chain, InvalidAnalyzer> {
    let rules = params.rules;
    let chain = match name.text()? {
        "standard" => standard(rules),
        "english" => standard(rules)
            .then(stem(Algorithm::English))
            .then(stop_words(&["_english_"], rules)),
        "chinese" => Chain::new(Chinese::new(rules)).then(has_han_or_alphanumeric()),
        "arabic" if rules.is_first() => standard(rules)
            .then(ascii_digits())
            .then(arabic_letters())
            .then(stop_words(&["_arabic_"], rules))
            .then(stem(Algorithm::Arabic)),
        // Remove stop words first, because normalizing letters turns the word for "on" into the
        // name Ali.
        "arabic" => standard(rules)
            .then(ascii_digits())
            .then(arabic_vowels())
            .then(stop_words(&["_arabic_"], rules))
            .then(arabic_letters())
            .then(stem(Algorithm::Arabic)),
        "thai" => tokenizers::thai(rules)
            .then(lowercase(rules))
            .then(ascii_digits())
            .then(stop_words(&["_thai_"], rules)),
        other => {
            let problem = format!(
                "there is no analyzer `{other}`; possible are standard, english, chinese, arabic and \
                 thai, or a `tokenizer` with filters instead of `type`"
            );
            return Err(name.invalid(problem));
        }
    };
    // As in Milvus, a built-in analyzer takes precedence over a tokenizer and filters beside it.
    params.only(&["type", "stop_words", "tokenizer", "filter"])?;
    match params.get("stop_words") {
        Some(words) => Ok(chain.then(filters::read_stop_words(&words)?)),
        None => Ok(chain),
    }
}

/// Parses a tokenizer or filter that is given as a name, or as an object with a type and
/// parameters.
pub(crate) fn named<'a>(
    param: &Param<'a>,
) -> Result<(&'a str, Option<Params<'a>>), InvalidAnalyzer> {
    if param.value.is_string() {
        return Ok((param.text()?, None));
    }
    let params = param.object()?;
    Ok((params.required("type")?.text()?, Some(params)))
}

#[cfg(test)]
mod tests;
