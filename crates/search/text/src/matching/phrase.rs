//! Parses a phrase query into a graph of pieces.
//!
//! Most phrases are a sequence of words, each with one term or with alternatives. The parts of
//! compounds and synonyms of several words make a graph of it: `nyc pizza` can be read as two
//! pieces, or as `new`, `york` and `pizza`.

use std::collections::{BTreeMap, BTreeSet};

use super::{PHRASE_WORDS_MAX, PhraseTooLong, Terms};
use crate::{
    Analyzer, Token, Version,
    token::{Extent, Form, Kind, Numbering},
};

#[derive(Clone, Debug)]
pub(crate) struct Phrase {
    /// The phrase's pieces, in topological order.
    pub(super) pieces: Vec<Piece>,
    /// The phrase as a sequence of words: with the shortest pieces, and with the longest if that
    /// differs.
    pub(super) readings: Vec<Vec<Place>>,
    pub(super) numbering: Numbering,
    /// Whether one word of a text may match several words of the phrase, as in analyzer version 1.
    pub(super) shares_words: bool,
}

/// A unit of a phrase: a word, a part of a word, or several words.
#[derive(Clone, Debug, Default)]
pub(super) struct Piece {
    /// The alternative terms, any of which matches the piece.
    pub(super) terms: Vec<usize>,
    /// The punctuation terms that must precede the piece. `after` has those that must follow it.
    pub(super) before: Vec<usize>,
    pub(super) after: Vec<usize>,
    /// The pieces that can directly precede this piece. Empty if it begins the phrase.
    pub(super) follows: Vec<Link>,
    /// The last piece that can directly follow this piece. `None` if it ends the phrase.
    pub(super) last_follower: Option<usize>,
    /// A matching text has at least one of these terms at this point of the phrase, in every
    /// reading.
    alternatives: Vec<usize>,
}

/// How a piece follows another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) piece: usize,
    /// Minimum number of words between the two pieces in a text, for words that filters dropped
    /// from the phrase.
    pub(super) least: u32,
    /// Number of words between the two pieces that cost no slop.
    pub(super) free: u32,
}

/// One word position in a linear reading of the phrase.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// The pieces that must all match the same word of the text.
    pub(super) pieces: Vec<usize>,
    /// The word's position relative to the start of the phrase.
    pub(super) offset: u32,
}

impl Phrase {
    /// The phrase of a text. Adds its terms to `terms`.
    pub(super) fn read(
        analyzer: &Analyzer,
        text: &str,
        terms: &mut Terms,
    ) -> Result<Self, PhraseTooLong> {
        if analyzer.version() == Version::One {
            return Self::of_all_tokens(analyzer, text, terms);
        }
        let mut found = Found::default();
        analyzer.analyze(text, |token| found.add(token, terms));
        if found.words > PHRASE_WORDS_MAX {
            return Err(PhraseTooLong(found.words));
        }
        if found.words == 0 {
            // Spaces and punctuation have no order among themselves.
            analyzer.analyze_query(text, |token| found.add_without_words(token, terms));
        }
        let (extents, mut pieces) = found.pieces();
        if pieces.len() > PHRASE_WORDS_MAX {
            return Err(PhraseTooLong(pieces.len()));
        }
        link(&extents, &mut pieces);
        let mut readings = vec![reading(&extents, false), reading(&extents, true)];
        readings.dedup();
        Ok(Self {
            pieces,
            readings,
            numbering: analyzer.numbering(),
            shares_words: false,
        })
    }

    /// Builds a phrase by the rules of analyzer version 1, where a text must have every token of
    /// the phrase.
    fn of_all_tokens(
        analyzer: &Analyzer,
        text: &str,
        terms: &mut Terms,
    ) -> Result<Self, PhraseTooLong> {
        let mut pieces = Vec::new();
        let mut places = Vec::new();
        let mut tokens = 0;
        analyzer.for_each_token(text, |term, offset| {
            tokens += 1;
            if tokens <= PHRASE_WORDS_MAX {
                let terms = vec![terms.number(term)];
                places.push(Place {
                    pieces: vec![pieces.len()],
                    offset,
                });
                pieces.push(Piece {
                    alternatives: terms.clone(),
                    terms,
                    ..Piece::default()
                });
            }
        });
        if tokens > PHRASE_WORDS_MAX {
            return Err(PhraseTooLong(tokens));
        }
        Ok(Self {
            pieces,
            readings: vec![places],
            numbering: Numbering::Positions,
            shares_words: true,
        })
    }

    /// Returns sets of terms such that a matching text has at least one term from each set.
    pub(crate) fn needs(&self) -> BTreeSet<&[usize]> {
        let pieces = self.pieces.iter();
        pieces.map(|piece| &piece.alternatives[..]).collect()
    }
}

/// The numbers of the terms that have each extent.
type TermsByExtent = BTreeMap<Extent, BTreeSet<usize>>;

/// The tokens of a phrase.
#[derive(Default)]
struct Found {
    words: usize,
    last_position: Option<u32>,
    /// For the first and last word of each token: the most exact form, and its terms.
    terms: BTreeMap<(u32, u32), (Form, TermsByExtent)>,
    /// Each punctuation token's position, whether it touches the preceding word, and its term.
    punctuation: BTreeSet<(u32, bool, usize)>,
    /// Where the last word ends in the text, with the punctuation that touches it.
    word_end: Option<u32>,
}

impl Found {
    fn add(&mut self, token: &Token, terms: &mut Terms) {
        if token.kind.takes_place() && self.last_position < Some(token.position) {
            self.words += 1;
            self.last_position = Some(token.position);
        }
        if self.words > PHRASE_WORDS_MAX {
            return;
        }
        match token.kind {
            Kind::Space => {}
            Kind::Punctuation => {
                let touches = self.word_end == Some(token.start);
                if touches {
                    self.word_end = Some(token.end);
                }
                let term = terms.number(&token.text);
                self.punctuation.insert((token.position, touches, term));
            }
            Kind::Word | Kind::Symbol => {
                self.word_end = Some(token.end);
                self.add_term(token, terms);
            }
        }
    }

    /// Makes a piece of the first token of a phrase that has no words. Punctuation must be at the
    /// same position.
    fn add_without_words(&mut self, token: &Token, terms: &mut Terms) {
        if self.terms.is_empty() {
            self.add_term(token, terms);
        }
    }

    fn add_term(&mut self, token: &Token, terms: &mut Terms) {
        let extent = Extent::of(token);
        let words = self.terms.entry((extent.start.word, extent.end.word));
        let (form, known) = words.or_insert_with(|| (token.form, BTreeMap::new()));
        if token.form < *form {
            *form = token.form;
            known.clear();
        }
        if token.form == *form {
            let term = terms.number(&token.text);
            known.entry(extent).or_default().insert(term);
        }
    }

    /// The pieces by where they start, with their punctuation.
    fn pieces(self) -> (Vec<Extent>, Vec<Piece>) {
        let all = self.terms.into_values().flat_map(|(_, terms)| terms);
        let all: BTreeMap<Extent, BTreeSet<usize>> = all.collect();
        let extents: Vec<Extent> = all.keys().copied().collect();
        let piece = |terms: BTreeSet<usize>| Piece {
            terms: terms.into_iter().collect(),
            ..Piece::default()
        };
        let mut pieces: Vec<Piece> = all.into_values().map(piece).collect();
        if pieces.len() > PHRASE_WORDS_MAX {
            return (extents, pieces);
        }
        for (position, touches, term) in self.punctuation {
            let ends_before = |e: &Extent| e.end.ends_word() && e.end.word + 1 == position;
            let starts_after = |e: &Extent| e.start.starts_word() && e.start.word == position;
            let goes_back =
                extents.iter().any(ends_before) && (touches || !extents.iter().any(starts_after));
            for (extent, piece) in extents.iter().zip(&mut pieces) {
                match goes_back {
                    true if ends_before(extent) => piece.after.push(term),
                    false if starts_after(extent) => piece.before.push(term),
                    _ => {}
                }
            }
        }
        (extents, pieces)
    }
}

/// Returns the pieces that can directly follow the piece `after`, with no room for another in
/// between. With `None`, returns the pieces that can come first.
fn next(extents: &[Extent], after: Option<usize>) -> Vec<usize> {
    let is_later = |at: &usize| after.is_none_or(|after| extents[*at].start >= extents[after].end);
    let later = (0..extents.len()).filter(is_later);
    let first_end = later.clone().map(|at| extents[at].end).min();
    let next = later.filter(|&at| Some(extents[at].start) < first_end);
    next.collect()
}

/// Records which pieces follow each other, and which overlap.
fn link(extents: &[Extent], pieces: &mut [Piece]) {
    for (at, extent) in extents.iter().enumerate() {
        for follower in next(extents, Some(at)) {
            let end = extent.end;
            let start = extents[follower].start;
            let (least, free) = if end.word == start.word {
                // The number of dropped parts between the two pieces is unknown, but each had at
                // least one character.
                (0, u32::from(start.character - end.character))
            } else {
                (end.words_until(start), end.words_until(start))
            };
            pieces[follower].follows.push(Link {
                piece: at,
                least,
                free,
            });
            pieces[at].last_follower = Some(follower);
        }
        let overlapping = extents.iter().zip(&*pieces);
        let overlapping = overlapping.filter(|(other, _)| other.overlaps(*extent));
        let terms = overlapping.flat_map(|(_, piece)| piece.terms.iter().copied());
        let terms: BTreeSet<usize> = terms.collect();
        pieces[at].alternatives = terms.into_iter().collect();
    }
}

/// The phrase as a sequence of words. A piece of several words takes one position.
fn reading(extents: &[Extent], longest: bool) -> Vec<Place> {
    let mut places: Vec<Place> = Vec::new();
    let mut last = None;
    loop {
        let choices = next(extents, last).into_iter();
        let chosen = if longest {
            choices.max_by_key(|&at| extents[at].end)
        } else {
            choices.min_by_key(|&at| extents[at].end)
        };
        let Some(at) = chosen else {
            return places;
        };
        let further = last.map_or(0, |last| extents[at].start.word - extents[last].end.word);
        let offset = places.last().map_or(0, |place| place.offset) + further;
        match places.last_mut() {
            Some(place) if further == 0 => place.pieces.push(at),
            _ => places.push(Place {
                pieces: vec![at],
                offset,
            }),
        }
        last = Some(at);
    }
}
