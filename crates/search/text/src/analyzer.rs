//! [`Analyzer`]: turns texts into tokens.

use std::{fmt, sync::Arc};

use holdfast_types::limits::MAX_VARCHAR_LENGTH;

use crate::{
    Token, Version,
    chain::{Chain, Tokenizer},
    definition,
    field::ONE,
    files::Contents,
    params::InvalidAnalyzer,
    recent::Recent,
    stop::Stop,
    token::{Extent, Kind, Numbering},
    unicode::Composed,
    version,
};

/// Turns texts into tokens: a tokenizer followed by filters. Cheap to clone, and used by any number
/// of threads at once.
#[derive(Clone)]
pub struct Analyzer {
    chain: Arc<Chain>,
    version: Version,
    numbering: Numbering,
    pub(crate) stop: Stop,
}

impl fmt::Debug for Analyzer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Analyzer").finish_non_exhaustive()
    }
}

impl Analyzer {
    /// The analyzer that a new field gets for the JSON text of `analyzer_params`. An empty text and
    /// `{}` describe the standard analyzer. A recent definition costs only a cache lookup.
    ///
    /// # Errors
    /// The definition is not valid, asks for what is not supported, or exceeds a limit.
    pub fn new(params: &str) -> Result<Self, InvalidAnalyzer> {
        Self::with_files(params, &Contents::new())
    }

    /// Like [`Self::new`], with the files that the definition names.
    ///
    /// # Errors
    /// As [`Self::new`]. Also fails if a named file is missing.
    pub fn with_files(params: &str, files: &Contents) -> Result<Self, InvalidAnalyzer> {
        Self::stored(&version::wrap(Some(params), files))
    }

    /// The analyzer of a stored definition.
    pub(crate) fn stored(definition: &str) -> Result<Self, InvalidAnalyzer> {
        static RECENT: Recent<Analyzer> = Recent::new();
        RECENT.get(definition, || definition::read(definition, ONE))
    }

    pub(crate) fn from_chain(chain: Chain, version: Version) -> Self {
        let numbering = if version > Version::One && chain.traits().has_extents {
            Numbering::Extents
        } else {
            Numbering::Positions
        };
        Self {
            chain: Arc::new(chain),
            version,
            numbering,
            stop: Stop::default(),
        }
    }

    /// Returns a copy of the analyzer that stops soon after `cancelled` returns true, as do the
    /// queries built with it. Results are then incomplete, so the caller must check `cancelled`
    /// afterwards and discard them.
    #[must_use]
    pub fn until(&self, cancelled: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self {
            stop: Stop::when(cancelled),
            ..self.clone()
        }
    }

    /// The version of the analysis rules that this analyzer follows.
    #[must_use]
    pub fn version(&self) -> Version {
        self.version
    }

    /// The maximum length of a text in bytes, if there is such a limit. One pass of a regular
    /// expression over a term cannot be interrupted, so an analyzer with one is not for texts
    /// longer than a `VarChar`.
    #[must_use]
    pub fn text_bytes_max(&self) -> Option<usize> {
        let has_expression = self.chain.traits().has_expression;
        has_expression.then_some(MAX_VARCHAR_LENGTH as usize)
    }

    /// Checks a text that may be longer than a `VarChar`. `is_matched` says whether a text index keeps
    /// the positions of its words.
    ///
    /// # Errors
    /// The text exceeds a limit. The string is the end of an error message, for the caller to
    /// complete.
    pub fn check_long_text(&self, text: &str, is_matched: bool) -> Result<(), String> {
        if let Some(max) = self.text_bytes_max().filter(|max| text.len() > *max) {
            return Err(format!(
                "the text has {} bytes, and an analyzer with a regular expression takes at most {max}",
                text.len()
            ));
        }
        let max = self.numbering.word_max();
        if !is_matched || text.len() <= max as usize {
            return Ok(());
        }
        let mut last = 0;
        self.analyze(text, |token| last = last.max(Extent::of(token).start.word));
        if last <= max {
            Ok(())
        } else {
            Err(format!(
                "the text has more than {} words, which is the most that enable_match takes with an analyzer that finds parts of words",
                u64::from(max) + 1
            ))
        }
    }

    /// All tokens of a text, in the order in which the chain finds them.
    #[must_use]
    pub fn tokens(&self, text: &str) -> Vec<Token> {
        let mut tokens = Vec::new();
        self.analyze(text, |token| tokens.push(token.clone()));
        tokens
    }

    /// Calls `each` with the term and the position of every token, without allocating for each.
    pub fn for_each_token(&self, text: &str, mut each: impl FnMut(&str, u32)) {
        self.analyze(text, |token| each(&token.text, token.position));
    }

    /// Calls `each` with the term of every token, and the number that a text index stores for it.
    pub(crate) fn for_each_occurrence(&self, text: &str, mut each: impl FnMut(&str, u32)) {
        self.analyze(text, |token| {
            each(&token.text, self.numbering.number(Extent::of(token)));
        });
    }

    pub(crate) fn numbering(&self) -> Numbering {
        self.numbering
    }

    /// Calls `each` with every token.
    pub(crate) fn analyze(&self, text: &str, mut each: impl FnMut(&Token)) {
        if self.version == Version::One {
            self.chain
                .tokenize(text, &self.stop, &mut |token| each(token));
            return;
        }
        let composed = Composed::new(text);
        // Tokenizers count words only. Which symbols take a position as well is known here, after
        // all filters.
        let mut symbols = 0_u32;
        let mut symbol_start = None;
        let mut finish = |token: &mut Token| {
            let found = (token.start, token.end, token.position);
            if symbol_start.is_some_and(|start| start != token.start) {
                symbols += 1;
            }
            symbol_start = (token.kind == Kind::Symbol).then_some(token.start);
            token.position = token.position.saturating_add(symbols);
            (token.start, token.end) = composed.in_original(token.start, token.end);
            each(token);
            // Restore the token, because the chain may emit it again with another term.
            (token.start, token.end, token.position) = found;
        };
        self.chain.tokenize(&composed.text, &self.stop, &mut finish);
    }

    /// Calls `each` with the tokens of a query. Spaces and punctuation are skipped, unless the
    /// query has nothing else.
    pub(crate) fn analyze_query(&self, text: &str, mut each: impl FnMut(&Token)) {
        let mut has_words = false;
        let mut has_others = false;
        self.analyze(text, |token| {
            if token.kind.takes_place() {
                has_words = true;
                each(token);
            } else {
                has_others = true;
            }
        });
        if has_others && !has_words {
            let mut has_punctuation = false;
            self.analyze(text, |token| {
                if token.kind == Kind::Punctuation {
                    has_punctuation = true;
                    each(token);
                }
            });
            if !has_punctuation {
                self.analyze(text, each);
            }
        }
    }
}

#[cfg(test)]
mod tests;
