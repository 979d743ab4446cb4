//! Tokenizers for languages without spaces between words, based on the dictionaries of jieba and
//! ICU.

use std::ops::Range;

use icu_segmenter::{WordSegmenter, options::WordBreakInvariantOptions};
use jieba_rs::{Jieba, TokenizeMode};

use super::Output;
use crate::{
    chain::{Each, Tokenizer, Traits},
    params::{InvalidAnalyzer, Param, Params},
    stop::Stop,
    token::{Kind, Part},
    unicode::{is_alphanumeric, is_joiner, is_mark},
    version::Rules,
};

/// Stands for the words that jieba knows, in a list of words.
pub(crate) const DEFAULT_DICTIONARY: &str = "_default_";

/// Chinese words, found by jieba.
pub(crate) struct Chinese {
    jieba: Jieba,
    mode: TokenizeMode,
    /// Whether words that are in no dictionary are guessed.
    guess: bool,
    rules: Rules,
}

impl Chinese {
    pub(crate) fn new(rules: Rules) -> Self {
        Self {
            // Shares the dictionary of the process.
            jieba: Jieba::new(),
            mode: TokenizeMode::Search,
            guess: true,
            rules,
        }
    }

    pub(super) fn read(params: &Params<'_>) -> Result<Self, InvalidAnalyzer> {
        params.only(&["type", "dict", "extra_dict_file", "mode", "hmm"])?;
        let mut chinese = Self::new(params.rules);
        if let Some(dictionary) = params.get("dict") {
            dictionary.only_lists(
                |name| name == DEFAULT_DICTIONARY,
                "`_default_` stands for the words of jieba, in simplified characters, and the tokenizer `icu` \
                 knows traditional ones too",
            )?;
            chinese.jieba = with_words(&dictionary.known_words()?);
        }
        if let Some(file) = params.get("extra_dict_file") {
            add_lines(&mut chinese.jieba, &file)?;
        }
        if let Some(mode) = params.get("mode") {
            chinese.mode = match mode.text()? {
                "exact" => TokenizeMode::Default,
                "search" => TokenizeMode::Search,
                _ => return Err(mode.invalid("must be `exact` or `search`")),
            };
        }
        chinese.guess = params.flag("hmm", true)?;
        Ok(chinese)
    }
}

fn with_words(words: &[&str]) -> Jieba {
    let mut jieba = if words.contains(&DEFAULT_DICTIONARY) {
        Jieba::new()
    } else {
        Jieba::empty()
    };
    for word in words.iter().filter(|word| **word != DEFAULT_DICTIONARY) {
        jieba.add_word(word, None, None);
    }
    jieba
}

/// Adds the words of a file. A line has a word, and may have its frequency and its part of speech.
fn add_lines(jieba: &mut Jieba, file: &Param<'_>) -> Result<(), InvalidAnalyzer> {
    for (at, line) in file.known_words()?.into_iter().enumerate() {
        let mut parts = line.split_whitespace();
        let word = parts.next().unwrap_or_default();
        let frequency = parts.next().map(str::parse::<u32>).transpose();
        let frequency = frequency.map_err(|_| {
            let problem = format!("in `{line}`, the word is not followed by its frequency");
            InvalidAnalyzer::new(&format!("{}[{at}]", file.path), problem)
        })?;
        jieba.add_word(word, frequency.map(|n| n as usize), None);
    }
    Ok(())
}

impl Tokenizer for Chinese {
    fn tokenize(&self, text: &str, _: &Stop, each: Each<'_>) {
        let mut output = Output::new(text, self.rules, each);
        let found = self.jieba.tokenize(text, self.mode, self.guess);
        if self.rules.is_first() {
            for found in found {
                output.at_characters(found.byte_start..found.byte_end, found.start..found.end);
            }
            return;
        }
        for word in words(text, &found) {
            let Range { start, end } = word.characters;
            for within in &found[word.found] {
                let from = within.start - start;
                let to = within.end - start;
                // What jieba cut off an alphabetic word is not a word within it.
                let is_cut = is_within_word(text, within.byte_start)
                    || is_within_word(text, within.byte_end);
                if self.traits().has_extents && to - from < end - start && !is_cut {
                    // Include the connector in the first part, so that the halves of `well-known`
                    // are adjacent.
                    let connector =
                        text[within.byte_end..word.bytes.end].starts_with(['-', '.', '_']);
                    let to = to + usize::from(connector);
                    let part = Part::default().narrowed(from, to, end - start);
                    output.within(within.byte_start..within.byte_end, part);
                }
            }
            output.next(word.bytes, Kind::of_any);
        }
    }

    fn traits(&self) -> Traits {
        Traits {
            has_extents: matches!(self.mode, TokenizeMode::Search),
            ..Traits::default()
        }
    }
}

/// A word, a space or a sign.
struct Word {
    bytes: Range<usize>,
    characters: Range<usize>,
    /// The range of jieba's tokens that belong to this word.
    found: Range<usize>,
}

/// The words of a text. In its search mode, jieba lists the words within a word before it.
fn words(text: &str, found: &[jieba_rs::Token<'_>]) -> Vec<Word> {
    let mut words: Vec<Word> = Vec::with_capacity(found.len());
    for (at, token) in found.iter().enumerate().rev() {
        match words.last_mut() {
            Some(word)
                if token.byte_end > word.bytes.start || is_within_word(text, token.byte_end) =>
            {
                word.bytes.start = word.bytes.start.min(token.byte_start);
                word.characters.start = word.characters.start.min(token.start);
                word.found.start = at;
            }
            _ => words.push(Word {
                bytes: token.byte_start..token.byte_end,
                characters: token.start..token.end,
                found: at..at + 1,
            }),
        }
    }
    words.reverse();
    words
}

/// Whether jieba's cut at offset `at` splits an alphabetic word. jieba knows only the English
/// alphabet, and makes every other letter and mark a word of its own.
fn is_within_word(text: &str, at: usize) -> bool {
    let (Some(before), Some(after)) = (text[..at].chars().next_back(), text[at..].chars().next())
    else {
        return false;
    };
    // Few scripts from the Thai block of Unicode onwards have spaces between their words.
    let is_spelled = |c: char| {
        let has_spaces =
            matches!(c, '\0'..='\u{dff}' | '\u{10a0}'..='\u{10ff}' | '\u{1e00}'..='\u{1fff}');
        (has_spaces && (is_alphanumeric(c) || is_mark(c))) || is_joiner(c)
    };
    let are_english = before.is_ascii() && after.is_ascii();
    (is_mark(after) && !before.is_whitespace())
        || (!are_english && is_spelled(before) && is_spelled(after))
}

/// Words by the rules of Unicode, and by dictionaries where words are not separated.
pub(super) struct AnyLanguage {
    /// Whether to emit only words. Otherwise spaces and punctuation are tokens too.
    pub(super) only_words: bool,
    pub(super) rules: Rules,
}

impl Tokenizer for AnyLanguage {
    fn tokenize(&self, text: &str, stop: &Stop, each: Each<'_>) {
        // The neural networks that ICU has for Thai are a hundred times slower than its dictionary.
        let segmenter = WordSegmenter::new_dictionary(WordBreakInvariantOptions::default());
        let mut output = Output::new(text, self.rules, each);
        let mut start = 0;
        let mut characters = 0..0;
        for end in segmenter.segment_str(text).filter(|&end| end > 0) {
            // ICU takes time quadratic in the words between two spaces.
            if stop.is_set() {
                return;
            }
            let piece = &text[start..end];
            let is_wanted = !self.only_words || piece.chars().any(is_alphanumeric);
            if self.rules.is_first() {
                characters = characters.end..characters.end + piece.chars().count();
                if is_wanted {
                    output.at_characters(start..end, characters.clone());
                }
            } else if is_wanted {
                output.next(start..end, Kind::of_any);
            }
            start = end;
        }
    }
}
