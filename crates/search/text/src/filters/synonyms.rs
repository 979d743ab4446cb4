//! Rules that replace words, or add others.

use std::fmt::Write;

use ahash::{HashMap, HashSet};

use crate::{
    Token,
    chain::{Chain, Filter, pass},
    params::{InvalidAnalyzer, Params},
    token::{Form, Kind, Part},
};

/// Maximum number of synonyms of a word. Each becomes a token wherever the word occurs.
const SYNONYMS_MAX: usize = 32;
/// Maximum length of a synonym, in bytes.
const SYNONYM_BYTES_MAX: usize = 100;
/// Maximum terms that later filters derive from the synonyms of a word.
const TERMS_MAX: usize = 256;

/// The parsed rules of a synonym filter.
#[derive(Default)]
pub(crate) struct Synonyms {
    entries: Vec<Entry>,
    /// The index of each word in `entries`.
    by_text: HashMap<String, usize>,
    /// The entries that the chain divides into several words, by the [`key`] of their tokens.
    /// Prefixes of keys are present too, without an entry.
    sequences: HashMap<String, Option<Sequence>>,
}

/// A word or phrase that occurs in a synonym rule.
pub(crate) struct Entry {
    pub(crate) text: String,
    /// Whether later filters skip this entry, because it has spaces and they expect single words.
    pub(crate) is_final: bool,
    /// The entries that replace this entry. If empty, it is left unchanged.
    synonyms: Vec<usize>,
}

/// How a multi-word entry is replaced when it occurs in a text.
#[derive(Default)]
pub(crate) struct Sequence {
    /// The entries that are emitted as terms spanning the whole sequence.
    pub(crate) terms: Vec<usize>,
    /// Whether the sequence's original words are emitted too.
    pub(crate) stays: bool,
}

/// A rule `a, b` makes words synonyms, and `a, b => c, d` replaces the left ones by the right ones.
/// With `expand`, the words themselves stay as well; without it, the first of `a, b` stands for all.
/// `chain` is what comes before the filter.
pub(super) fn read(params: &Params<'_>, chain: &Chain) -> Result<Filter, InvalidAnalyzer> {
    let expand = params.flag("expand", true)?;
    let lists = params.list_and_file("synonyms")?;
    let mut synonyms = Synonyms::default();
    for rules in lists.iter().flatten() {
        for rule in rules.list()? {
            let added = synonyms.add_rule(rule.text()?, expand);
            added.map_err(|problem| rule.invalid(problem))?;
        }
    }
    let rules = lists.iter().flatten().next().expect("one is given");
    if !params.rules.is_first() {
        for entry in 0..synonyms.entries.len() {
            let added = synonyms.add_sequence(entry, chain);
            added.map_err(|problem| rules.invalid(problem))?;
        }
    }
    Ok(Filter::Synonyms(Box::new(synonyms)))
}

/// Checks that later filters do not split synonyms into too many terms. The error has the synonym
/// filter's index and a message.
pub(crate) fn check_terms(filters: &[Filter]) -> Result<(), (usize, String)> {
    for (at, filter) in filters.iter().enumerate() {
        let Filter::Synonyms(synonyms) = filter else {
            continue;
        };
        let count = |entry: &Entry| {
            let mut token = Token {
                text: entry.text.clone(),
                ..Token::default()
            };
            let mut terms = 0_usize;
            pass(&filters[at + 1..], &mut token, None, &mut |_| terms += 1);
            terms
        };
        let mut counts = vec![None; synonyms.entries.len()];
        for entry in &synonyms.entries {
            let each = entry.synonyms.iter();
            let each = each.map(|&i| *counts[i].get_or_insert_with(|| count(&synonyms.entries[i])));
            if each.sum::<usize>() > TERMS_MAX {
                let word = &entry.text;
                let problem = format!(
                    "later filters make more than {TERMS_MAX} terms of the synonyms of `{word}`"
                );
                return Err((at, problem));
            }
        }
    }
    Ok(())
}

impl Synonyms {
    fn add_rule(&mut self, rule: &str, expand: bool) -> Result<(), String> {
        let (words, replacement) = parse(rule)?;
        let words = self.add_entries(words);
        let standing_for = match replacement {
            Some(replacement) => self.add_entries(replacement),
            None if expand => words.clone(),
            None => words[..words.len().min(1)].to_vec(),
        };
        let mut lens = standing_for.iter().map(|&i| self.entries[i].text.len());
        if lens.any(|len| len > SYNONYM_BYTES_MAX) {
            return Err(format!(
                "has a synonym of more than {SYNONYM_BYTES_MAX} bytes"
            ));
        }
        for word in words {
            let Entry { text, synonyms, .. } = &mut self.entries[word];
            let itself = expand.then_some(&word);
            extend(synonyms, itself.into_iter().chain(&standing_for), text)?;
        }
        Ok(())
    }

    /// The entries of some words, each once.
    fn add_entries(&mut self, words: Vec<String>) -> Vec<usize> {
        let mut seen = HashSet::default();
        let entries = words.into_iter().map(|word| {
            *self.by_text.entry(word).or_insert_with_key(|word| {
                self.entries.push(Entry {
                    text: word.clone(),
                    is_final: false,
                    synonyms: Vec::new(),
                });
                self.entries.len() - 1
            })
        });
        entries.filter(|entry| seen.insert(*entry)).collect()
    }

    /// Registers an entry as a sequence of words, if the chain splits it.
    fn add_sequence(&mut self, at: usize, chain: &Chain) -> Result<(), String> {
        let entry = &mut self.entries[at];
        if entry.text.len() > SYNONYM_BYTES_MAX {
            return Ok(());
        }
        let mut tokens = chain.tokens_of_definition(&entry.text);
        tokens.retain(is_compared);
        let (Some(first), Some(last)) = (tokens.first(), tokens.last()) else {
            return Ok(());
        };
        // Symbols get their positions later, so the length of a sequence with symbols is not known
        // here.
        let has_symbols = tokens.iter().any(|token| token.kind == Kind::Symbol);
        let ends_are_words = first.kind == Kind::Word && last.kind == Kind::Word;
        if has_symbols || !ends_are_words || first.position == last.position {
            return Ok(());
        }
        entry.is_final = entry.text.contains(char::is_whitespace);
        let mut all = String::new();
        for token in &tokens {
            key(&mut all, first, token);
            self.sequences.entry(all.clone()).or_default();
        }
        let sequence = self.sequences.entry(all).or_default();
        let sequence = sequence.get_or_insert_default();
        // An entry that only replaces others is also emitted where a text contains it, so that
        // queries for those others find it.
        let terms = if entry.synonyms.is_empty() {
            std::slice::from_ref(&at)
        } else {
            &entry.synonyms[..]
        };
        sequence.stays |= terms.contains(&at);
        extend(&mut sequence.terms, terms, &entry.text)
    }

    pub(crate) fn entry(&self, at: usize) -> &Entry {
        &self.entries[at]
    }

    /// The entries that replace a term.
    pub(crate) fn of(&self, term: &str) -> Option<&[usize]> {
        let synonyms = &self.entries[*self.by_text.get(term)?].synonyms;
        (!synonyms.is_empty()).then_some(&synonyms[..])
    }

    pub(crate) fn has_sequences(&self) -> bool {
        !self.sequences.is_empty()
    }

    /// Finds the longest multi-word entry at the start of `tokens`. Returns a token that spans it,
    /// its number of tokens, and its replacement.
    pub(crate) fn sequence_at(&self, tokens: &[Token]) -> Option<(Token, usize, &Sequence)> {
        let first = tokens.first().filter(|first| is_compared(first))?;
        let mut all = String::new();
        let mut longest = None;
        for (at, token) in tokens.iter().enumerate().filter(|(_, t)| is_compared(t)) {
            key(&mut all, first, token);
            match self.sequences.get(&all) {
                None => break,
                Some(None) => {}
                Some(Some(sequence)) => longest = Some((at, sequence)),
            }
        }
        let (at, sequence) = longest?;
        let whole = Token {
            end: tokens[at].end,
            position_length: tokens[at].position - first.position + 1,
            part: Part::default(),
            ..first.clone()
        };
        Some((whole, at + 1, sequence))
    }
}

/// Adds the synonyms of a word that it does not have yet.
fn extend<'a>(
    known: &mut Vec<usize>,
    synonyms: impl IntoIterator<Item = &'a usize>,
    word: &str,
) -> Result<(), String> {
    for synonym in synonyms {
        if !known.contains(synonym) {
            known.push(*synonym);
        }
        if known.len() > SYNONYMS_MAX {
            return Err(format!("`{word}` has more than {SYNONYMS_MAX} synonyms"));
        }
    }
    Ok(())
}

/// Whether a token counts when a text is matched against multi-word entries. Spaces and derived
/// forms do not.
fn is_compared(token: &Token) -> bool {
    token.kind != Kind::Space && token.form == Form::Written
}

/// Appends a token to the key of a sequence. Gaps that stop words left are part of it.
fn key(key: &mut String, first: &Token, token: &Token) {
    let place = token.position - first.position;
    let term = &token.text;
    write!(key, "{place} {} {term}", term.len()).expect("a string takes all text");
}

/// The words of a rule, and what they are replaced by. A backslash before a space, a comma, `=>` or a
/// backslash makes it part of a word.
fn parse(rule: &str) -> Result<(Vec<String>, Option<Vec<String>>), String> {
    let mut words = Vec::new();
    let mut left = None;
    // The word that is being read, and whether a space followed it.
    let mut word = String::new();
    let mut ended = false;
    let mut rest = rule;
    while let Some(c) = rest.chars().next() {
        let arrow = rest.starts_with("=>");
        rest = &rest[if arrow { 2 } else { c.len_utf8() }..];
        if arrow || c == ',' {
            words.extend(Some(std::mem::take(&mut word)).filter(|word| !word.is_empty()));
            ended = false;
            if arrow && left.replace(std::mem::take(&mut words)).is_some() {
                return Err("has more than one `=>`".to_owned());
            }
            continue;
        }
        if c == ' ' {
            ended = !word.is_empty();
            continue;
        }
        if ended {
            return Err(r"has a space within a word; write `\ ` for it".to_owned());
        }
        if c != '\\' {
            word.push(c);
            continue;
        }
        let special = [" ", ",", "=>", r"\"]
            .into_iter()
            .find(|s| rest.starts_with(s));
        let Some(special) = special else {
            return Err(
                r"has a `\` that is not before a space, a comma, `=>` or another `\`".to_owned(),
            );
        };
        word.push_str(special);
        rest = &rest[special.len()..];
    }
    words.extend(Some(word).filter(|word| !word.is_empty()));
    Ok(match left {
        Some(left) => (left, Some(words)),
        None => (words, None),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(rule: &str, left: &[&str], right: Option<&[&str]>) {
        let (words, replacement) = parse(rule).unwrap();
        assert_eq!(words, left);
        assert_eq!(
            replacement.as_deref(),
            right
                .map(|right| right.iter().map(|w| (*w).to_owned()).collect::<Vec<_>>())
                .as_deref()
        );
    }

    #[test]
    fn rules_have_one_or_two_sides() {
        check(
            "car, automobile ,,auto",
            &["car", "automobile", "auto"],
            None,
        );
        check(
            "pc => personal\\ computer, desktop",
            &["pc"],
            Some(&["personal computer", "desktop"]),
        );
        check(r"\=> => \\, \,", &["=>"], Some(&[r"\", ","]));
        check("the =>", &["the"], Some(&[]));
        check("", &[], None);
        assert!(parse("personal computer, pc").is_err());
        assert!(parse("a => b => c").is_err());
        assert!(parse(r"a\b").is_err());
    }
}
