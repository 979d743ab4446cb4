//! The values in a JSON definition. Each knows its path, so that a refusal can name it.

use serde_json::{Map, Value};

use crate::version::Rules;

/// Maximum size in bytes of a word that is looked for at every character of a text.
const KNOWN_WORD_BYTES_MAX: usize = 255;

/// Why a definition of an analyzer is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct InvalidAnalyzer {
    /// The parameter, such as `analyzer_params.filter[1].stop_words`.
    pub path: String,
    /// What is wrong with the parameter.
    pub problem: String,
}

impl InvalidAnalyzer {
    pub(crate) fn new(path: &str, problem: impl Into<String>) -> Self {
        Self {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }
}

/// A value and its path.
#[derive(Clone)]
pub(crate) struct Param<'a> {
    pub(crate) path: String,
    pub(crate) value: &'a Value,
    pub(crate) rules: Rules,
}

impl<'a> Param<'a> {
    pub(crate) fn invalid(&self, problem: impl Into<String>) -> InvalidAnalyzer {
        InvalidAnalyzer::new(&self.path, problem)
    }

    fn wrong_type(&self, expected: &str) -> InvalidAnalyzer {
        let found = match self.value {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a string",
            Value::Array(_) => "a list",
            Value::Object(_) => "an object",
        };
        self.invalid(format!("must be {expected}, not {found}"))
    }

    pub(crate) fn text(&self) -> Result<&'a str, InvalidAnalyzer> {
        self.value
            .as_str()
            .ok_or_else(|| self.wrong_type("a string"))
    }

    pub(crate) fn boolean(&self) -> Result<bool, InvalidAnalyzer> {
        self.value
            .as_bool()
            .ok_or_else(|| self.wrong_type("a boolean"))
    }

    pub(crate) fn list(&self) -> Result<Vec<Param<'a>>, InvalidAnalyzer> {
        let items = self
            .value
            .as_array()
            .ok_or_else(|| self.wrong_type("a list"))?;
        let item = |(i, value)| Param {
            path: format!("{}[{i}]", self.path),
            value,
            rules: self.rules,
        };
        Ok(items.iter().enumerate().map(item).collect())
    }

    /// Reads a list of strings. Empty strings are refused, because no token is empty.
    pub(crate) fn words(&self) -> Result<Vec<&'a str>, InvalidAnalyzer> {
        let word = |item: &Param<'a>| match item.text()? {
            "" => Err(item.invalid("must not be empty")),
            word => Ok(word),
        };
        self.list()?.iter().map(word).collect()
    }

    /// The words of a dictionary.
    pub(crate) fn known_words(&self) -> Result<Vec<&'a str>, InvalidAnalyzer> {
        let words = self.words()?;
        let too_long = words.iter().position(|w| w.len() > KNOWN_WORD_BYTES_MAX);
        match too_long.filter(|_| self.rules.limits_cost) {
            None => Ok(words),
            Some(at) => Err(InvalidAnalyzer::new(
                &format!("{}[{at}]", self.path),
                format!("a word has at most {KNOWN_WORD_BYTES_MAX} bytes"),
            )),
        }
    }

    /// Refuses items such as `_klingon_`, which look like the name of a list and would be mistaken
    /// for a word.
    pub(crate) fn only_lists(
        &self,
        exists: impl Fn(&str) -> bool,
        remedy: &str,
    ) -> Result<(), InvalidAnalyzer> {
        let is_name = |word: &str| {
            let name = word.strip_prefix('_').and_then(|w| w.strip_suffix('_'));
            let is_letters = |w: &str| w.len() > 1 && w.bytes().all(|b| b.is_ascii_alphabetic());
            name.is_some_and(|name| name.split('_').all(is_letters))
        };
        for item in self.list()? {
            let word = item.text()?;
            if !self.rules.is_first() && is_name(word) && !exists(word) {
                return Err(item.invalid(format!("the server has no list `{word}`; {remedy}")));
            }
        }
        Ok(())
    }

    pub(crate) fn object(&self) -> Result<Params<'a>, InvalidAnalyzer> {
        let entries = self
            .value
            .as_object()
            .ok_or_else(|| self.wrong_type("an object"))?;
        Ok(Params {
            path: self.path.clone(),
            entries,
            rules: self.rules,
        })
    }
}

/// An object and its path.
#[derive(Clone)]
pub(crate) struct Params<'a> {
    pub(crate) path: String,
    entries: &'a Map<String, Value>,
    pub(crate) rules: Rules,
}

impl<'a> Params<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(crate) fn get(&self, key: &str) -> Option<Param<'a>> {
        let value = self.entries.get(key)?;
        Some(Param {
            path: format!("{}.{key}", self.path),
            value,
            rules: self.rules,
        })
    }

    pub(crate) fn required(&self, key: &str) -> Result<Param<'a>, InvalidAnalyzer> {
        self.get(key)
            .ok_or_else(|| InvalidAnalyzer::new(&self.path, format!("`{key}` is missing")))
    }

    /// Returns the parameters `key` and `{key}_file`: an inline list, and the lines of a file. At
    /// least one must be present.
    pub(crate) fn list_and_file(
        &self,
        key: &str,
    ) -> Result<[Option<Param<'a>>; 2], InvalidAnalyzer> {
        Ok(match self.get(&format!("{key}_file")) {
            None => [Some(self.required(key)?), None],
            file => [self.get(key), file],
        })
    }

    pub(crate) fn flag(&self, key: &str, default: bool) -> Result<bool, InvalidAnalyzer> {
        self.get(key).map_or(Ok(default), |flag| flag.boolean())
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&'a str, Param<'a>)> {
        self.entries.iter().map(|(key, value)| {
            let path = format!("{}.{key}", self.path);
            let rules = self.rules;
            (key.as_str(), Param { path, value, rules })
        })
    }

    /// Refuses keys that nothing reads: a misspelt one would have no effect.
    pub(crate) fn only(&self, known: &[&str]) -> Result<(), InvalidAnalyzer> {
        let Some((key, param)) = self.entries().find(|(key, _)| !known.contains(key)) else {
            return Ok(());
        };
        let problem = match key {
            "char_filter" | "char_filter_offset_mode" => {
                "character filters are not supported; change the text before it is inserted"
                    .to_owned()
            }
            _ if known.is_empty() => "is unknown; there are no parameters here".to_owned(),
            _ => format!("is unknown; possible are {}", known.join(", ")),
        };
        Err(param.invalid(problem))
    }
}
