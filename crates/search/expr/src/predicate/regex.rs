//! Regular expressions, with the syntax and meaning of RE2. Matching takes time linear in the text.

mod syntax;

use std::sync::Arc;

use super::Substrings;

/// Maximum length of a regular expression, in bytes.
pub const MAX_REGEX_BYTES: usize = 16 << 10;
/// Maximum size of each automaton of a regular expression, in bytes.
const AUTOMATON_BYTES_MAX: usize = 2 << 20;
/// Maximum size of a thread's state cache for one regular expression, in bytes.
const STATES_BYTES_MAX: usize = 512 << 10;
/// Memory of the shortest expression.
const BASE_BYTES: usize = 128 << 10;
/// Estimated memory per byte of a regular expression, with counted repetitions and Unicode classes
/// expanded.
const BYTE_BYTES: usize = 4 << 10;

/// A regular expression. It matches a text if it matches any part of it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Regex(Arc<Compiled>);

#[derive(Debug)]
struct Compiled {
    pattern: Box<str>,
    matcher: regex::Regex,
    substrings: Substrings,
}

impl PartialEq for Regex {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Regex {}

impl Regex {
    /// Compiles an expression.
    ///
    /// # Errors
    /// A message that names the syntax error or the exceeded limit.
    pub fn new(pattern: &str) -> Result<Self, String> {
        if pattern.len() > MAX_REGEX_BYTES {
            return Err(format!(
                "it has {} bytes, and at most {MAX_REGEX_BYTES} are allowed",
                pattern.len()
            ));
        }
        let translated = syntax::translate(pattern)?.text;
        let tree = regex_syntax::parse(&translated).map_err(|error| match error {
            regex_syntax::Error::Parse(error) => error.kind().to_string(),
            regex_syntax::Error::Translate(error) => error.kind().to_string(),
            _ => "it cannot be parsed".to_owned(),
        })?;
        let matcher = regex::RegexBuilder::new(&translated)
            .size_limit(AUTOMATON_BYTES_MAX)
            .dfa_size_limit(STATES_BYTES_MAX)
            .build()
            .map_err(|_| {
                format!(
                    "compiled, it takes more than {AUTOMATON_BYTES_MAX} bytes; use lower counts, or smaller classes"
                )
            })?;
        Ok(Self(Arc::new(Compiled {
            pattern: pattern.into(),
            matcher,
            substrings: Substrings::of_regex(&tree),
        })))
    }

    /// Estimates the work to compile a pattern, without compiling it. Invalid patterns are reported
    /// by [`Self::new`], not here.
    pub(crate) fn cost(pattern: &str) -> usize {
        if pattern.len() > MAX_REGEX_BYTES {
            return 0;
        }
        syntax::translate(pattern).map_or(pattern.len(), |translation| translation.cost)
    }

    /// Estimates the peak memory of a pattern in bytes, without compiling it.
    pub(crate) fn bytes_max(pattern: &str) -> usize {
        let length = if ["{", "\\p", "\\P"].iter().any(|it| pattern.contains(it)) {
            Self::cost(pattern)
        } else {
            pattern.len()
        };
        (BASE_BYTES + BYTE_BYTES.saturating_mul(length)).min(3 * AUTOMATON_BYTES_MAX)
    }

    /// The expression as it was written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0.pattern
    }

    /// Whether a part of `text` matches.
    #[must_use]
    pub fn matches(&self, text: &str) -> bool {
        self.0.matcher.is_match(text)
    }

    pub(super) fn substrings(&self) -> &Substrings {
        &self.0.substrings
    }
}

#[cfg(test)]
mod tests;
