//! Tokenizers that split a text at delimiter characters.

use std::{iter, ops::Range};

use regex::Regex;

use super::Output;
use crate::{
    chain::{Each, Tokenizer},
    params::{InvalidAnalyzer, Param, Params},
    stop::Stop,
    token::Kind,
    unicode::{is_alphanumeric, is_joiner, is_mark},
    version::Rules,
};

/// A tokenizer that emits the runs of characters that satisfy a predicate.
pub(super) struct Runs<F>(pub(super) F, pub(super) Rules);

impl<F: Fn(char) -> bool + Send + Sync> Tokenizer for Runs<F> {
    fn tokenize(&self, text: &str, _: &Stop, each: Each<'_>) {
        let mut output = Output::new(text, self.1, each);
        let mut end = 0;
        while let Some(skipped) = text[end..].find(&self.0) {
            let start = end + skipped;
            let len = text[start..].find(|c| !(self.0)(c));
            end = len.map_or(text.len(), |len| start + len);
            output.next(start..end, Kind::of_delimited);
        }
    }
}

/// Runs of letters and digits, with their marks and the joiners between them.
pub(super) struct Words(pub(super) Rules);

impl Tokenizer for Words {
    fn tokenize(&self, text: &str, _: &Stop, each: Each<'_>) {
        let mut output = Output::new(text, self.0, each);
        for word in words(text) {
            output.next(word, |_| Kind::Word);
        }
    }
}

/// The bytes of each word that [`Words`] finds.
pub(super) fn words(text: &str) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    iter::from_fn(move || {
        let start = end + text[end..].find(is_alphanumeric)?;
        let len = text[start..].find(|c: char| !(is_alphanumeric(c) || is_mark(c) || is_joiner(c)));
        end = len.map_or(text.len(), |len| start + len);
        Some(start..start + text[start..end].trim_end_matches(is_joiner).len())
    })
}

/// A tokenizer that emits the text between delimiter characters.
pub(super) struct Between(Regex, Rules);

impl Between {
    pub(super) fn read(params: &Params<'_>) -> Result<Self, InvalidAnalyzer> {
        params.only(&["type", "delimiters"])?;
        let delimiters = params.required("delimiters")?;
        let mut class = String::new();
        for item in delimiters.list()? {
            class.push_str(&delimiter(&item)?);
        }
        if class.is_empty() {
            return Err(delimiters.invalid("must not be empty"));
        }
        let words = Regex::new(&format!("[^{class}]+"));
        words
            .map(|words| Self(words, params.rules))
            .map_err(|e| delimiters.invalid(e.to_string()))
    }
}

/// A character, or the name of a group, as part of a character class of a regular expression.
fn delimiter(item: &Param<'_>) -> Result<String, InvalidAnalyzer> {
    let text = item.text()?;
    let mut characters = text.chars();
    if let (Some(single), None) = (characters.next(), characters.next()) {
        return Ok(format!(r"\x{{{:X}}}", u32::from(single)));
    }
    let group = match text {
        "whitespace" => r"\s",
        "letter" => r"\p{Alphabetic}",
        "digit" | "ascii_digit" => "0-9",
        "punctuation" => r"\p{Punctuation}",
        "symbol" => r"\p{Symbol}",
        "ascii_whitespace" => r"\t\n\x0C\r ",
        "ascii_letter" => "a-zA-Z",
        "ascii_punctuation" => "[:punct:]",
        _ => {
            return Err(item.invalid(
                "must be one character, or whitespace, letter, digit, punctuation, symbol, \
                 ascii_whitespace, ascii_letter, ascii_digit or ascii_punctuation",
            ));
        }
    };
    Ok(group.to_owned())
}

impl Tokenizer for Between {
    fn tokenize(&self, text: &str, _: &Stop, each: Each<'_>) {
        let mut output = Output::new(text, self.1, each);
        for found in self.0.find_iter(text) {
            // Marks at the beginning belong to the delimiter.
            let word = if self.1.is_first() {
                found.as_str()
            } else {
                found.as_str().trim_start_matches(is_mark)
            };
            if !word.is_empty() {
                output.next(found.end() - word.len()..found.end(), Kind::of_delimited);
            }
        }
    }
}
