//! Text queries, and whether a text satisfies one. Exact: this is what an index has to agree with.
//!
//! | module   | what it contains                                                        |
//! |----------|-------------------------------------------------------------------------|
//! | `fuzzy`  | whether two terms are spelled almost alike                              |
//! | `phrase` | what a phrase consists of                                               |
//! | `slop`   | whether the occurrences of its terms in a text are close enough for it  |

mod fuzzy;
mod phrase;
mod slop;

use std::collections::{BTreeMap, BTreeSet};

use ahash::HashMap;

pub(crate) use self::{fuzzy::Fuzzy, phrase::Phrase};
use crate::{Analyzer, Version, stop::Stop};

/// Maximum words of a phrase. Comparing takes time proportional to their number times that of their
/// positions.
pub const PHRASE_WORDS_MAX: usize = 256;

/// An analyzed text query: a term, fuzzy or phrase match.
#[derive(Clone, Debug)]
pub struct TextQuery {
    /// The query's distinct terms, numbered from 0.
    pub(crate) terms: Terms,
    pub(crate) condition: Condition,
    pub(crate) stop: Stop,
}

/// The terms of a query. They are numbered as they come.
#[derive(Clone, Debug, Default)]
pub(crate) struct Terms(HashMap<String, usize>);

impl Terms {
    fn number(&mut self, term: &str) -> usize {
        let next = self.0.len();
        match self.0.get(term) {
            Some(&known) => known,
            None => *self.0.entry(term.to_owned()).or_insert(next),
        }
    }

    /// The terms in the order of their numbers.
    pub(crate) fn list(&self) -> Vec<&str> {
        let mut list = vec![""; self.0.len()];
        for (term, &number) in &self.0 {
            list[number] = term;
        }
        list
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Condition {
    /// At least `minimum` words of the query.
    AnyOf { words: Vec<Word>, minimum: usize },
    /// A term that is spelled almost like one of the query.
    Fuzzy(Fuzzy),
    /// All words, at positions that differ from those in the query by at most `slop`.
    Phrase { phrase: Phrase, slop: u32 },
}

/// A word of a query, with its alternative terms. A text contains the word if it has any of them.
#[derive(Clone, Debug)]
pub(crate) struct Word {
    pub(crate) terms: Vec<usize>,
    /// How often the word occurs in the query.
    pub(crate) times: usize,
}

/// The phrase is too long to be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a phrase of {0} words is too long; at most {PHRASE_WORDS_MAX} are allowed")]
pub struct PhraseTooLong(pub usize);

impl TextQuery {
    /// Creates a query for texts with at least `minimum` of the words in `text`; 0 counts as 1. A
    /// repeated word counts each time, and a word with several terms counts once. A query without
    /// words matches nothing.
    #[must_use]
    pub fn any_of(analyzer: &Analyzer, text: &str, minimum: u32) -> Self {
        let mut terms = Terms::default();
        let mut times: BTreeMap<Vec<usize>, usize> = BTreeMap::new();
        let mut by_position: BTreeMap<u32, BTreeSet<usize>> = BTreeMap::new();
        let mut of_several = Vec::new();
        analyzer.analyze_query(text, |token| {
            let term = terms.number(&token.text);
            if analyzer.version() == Version::One || !token.kind.takes_place() {
                *times.entry(vec![term]).or_default() += 1;
            } else if token.position_length > 1 {
                of_several.push((token.position..token.position + token.position_length, term));
            } else {
                by_position.entry(token.position).or_default().insert(term);
            }
        });
        // A synonym that spans several words counts for each of them. If those words have terms of
        // their own, a position without a term is a stop word and is skipped.
        for (positions, term) in of_several {
            by_position.entry(positions.start).or_default();
            let has_terms = by_position.range(positions.clone()).count() > 1;
            for position in positions {
                if !has_terms || by_position.contains_key(&position) {
                    by_position.entry(position).or_default().insert(term);
                }
            }
        }
        for word in by_position.into_values() {
            *times.entry(word.into_iter().collect()).or_default() += 1;
        }
        let words = times
            .into_iter()
            .map(|(terms, times)| Word { terms, times });
        Self {
            terms,
            condition: Condition::AnyOf {
                words: words.collect(),
                minimum: minimum.max(1) as usize,
            },
            stop: analyzer.stop.clone(),
        }
    }

    /// Texts with a term that differs from one in `text` by at most `distance` edits. An edit inserts,
    /// removes or replaces a character, or swaps two neighbours. Comparing takes time exponential in
    /// `distance`.
    #[must_use]
    pub fn fuzzy(analyzer: &Analyzer, text: &str, distance: u32) -> Self {
        let mut terms = Terms::default();
        analyzer.analyze_query(text, |token| {
            terms.number(&token.text);
        });
        Self {
            condition: Condition::Fuzzy(Fuzzy::new(&terms.list(), distance as usize)),
            terms,
            stop: analyzer.stop.clone(),
        }
    }

    /// Creates a query for texts that have the words of `text` in order, allowing for `slop`
    /// positions. A text matches if [`Self::slop_of`] is at most `slop`, except that a phrase
    /// without words matches nothing.
    ///
    /// # Errors
    /// `text` has more than [`PHRASE_WORDS_MAX`] words.
    pub fn phrase(analyzer: &Analyzer, text: &str, slop: u32) -> Result<Self, PhraseTooLong> {
        let mut terms = Terms::default();
        let phrase = Phrase::read(analyzer, text, &mut terms)?;
        Ok(Self {
            terms,
            condition: Condition::Phrase { phrase, slop },
            stop: analyzer.stop.clone(),
        })
    }

    /// Whether a text satisfies the query.
    #[must_use]
    pub fn matches(&self, analyzer: &Analyzer, text: &str) -> bool {
        if self.terms.0.is_empty() {
            return false;
        }
        match &self.condition {
            Condition::AnyOf { words, minimum } => {
                let mut has = vec![false; self.terms.0.len()];
                self.for_each_term(analyzer, text, |term, _| has[term] = true);
                let found = words.iter().filter(|w| w.terms.iter().any(|&t| has[t]));
                found.map(|word| word.times).sum::<usize>() >= *minimum
            }
            Condition::Fuzzy(fuzzy) => {
                let mut found = false;
                analyzer.for_each_token(text, |term, _| {
                    found = found || (!self.stop.is_set() && fuzzy.is_near(term));
                });
                found
            }
            Condition::Phrase { phrase, slop } => {
                phrase.is_within(&self.occurrences(analyzer, text), *slop, &self.stop)
            }
        }
    }

    /// The smallest slop with which a text contains this phrase, or `None` if it lacks one of its
    /// words, or if the query is not a phrase. An empty phrase is contained in every text.
    #[must_use]
    pub fn slop_of(&self, analyzer: &Analyzer, text: &str) -> Option<u32> {
        let Condition::Phrase { phrase, .. } = &self.condition else {
            return None;
        };
        if self.terms.0.is_empty() {
            return Some(0);
        }
        let occurrences = self.occurrences(analyzer, text);
        let is_enough = |slop| phrase.is_within(&occurrences, slop, &self.stop);
        if !is_enough(u32::MAX) {
            return None;
        }
        let mut low = 0;
        let mut high = 0_u32;
        while high < u32::MAX && !is_enough(high) {
            low = high + 1;
            high = high.saturating_mul(2).max(1);
        }
        while low < high {
            let middle = low + (high - low) / 2;
            if is_enough(middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Some(high)
    }

    /// Calls `each` for the tokens that are terms of the query.
    fn for_each_term(&self, analyzer: &Analyzer, text: &str, mut each: impl FnMut(usize, u32)) {
        analyzer.for_each_occurrence(text, |term, occurrence| {
            if let Some(&term) = self.terms.0.get(term) {
                each(term, occurrence);
            }
        });
    }

    /// Returns the occurrences of each query term in `text`, numbered as in a text index.
    fn occurrences(&self, analyzer: &Analyzer, text: &str) -> Vec<Vec<u32>> {
        let mut lists = vec![Vec::new(); self.terms.0.len()];
        self.for_each_term(analyzer, text, |term, occurrence| {
            lists[term].push(occurrence);
        });
        for list in &mut lists {
            // Tokenizers whose words overlap do not always go forward.
            list.sort_unstable();
            list.dedup();
        }
        lists
    }
}

#[cfg(test)]
mod tests;
