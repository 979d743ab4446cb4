//! Conditions on the elements of an array of structs: `element_filter` and the `match_…` functions.

use holdfast_types::FieldId;

use super::Predicate;

/// How many elements of a row must satisfy a condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Quantifier {
    /// `element_filter`: at least one element passes. Queries, counts and searches by element then
    /// return the passing elements instead of the row.
    Filter,
    /// `match_any`: at least one element passes.
    Any,
    /// `match_all`: no element fails the condition.
    All,
    /// `match_least`: at least this many elements pass. Never 0.
    AtLeast(u64),
    /// `match_most`: at most this many elements pass.
    AtMost(u64),
    /// `match_exact`: exactly this many elements pass.
    Exactly(u64),
}

impl Quantifier {
    /// Whether a row passes if the condition is true for `passing` elements, and false for
    /// `failing` ones.
    #[must_use]
    pub fn holds(self, passing: u64, failing: u64) -> bool {
        match self {
            Self::Filter | Self::Any => passing > 0,
            Self::All => failing == 0,
            Self::AtLeast(threshold) => passing >= threshold,
            Self::AtMost(threshold) => passing <= threshold,
            Self::Exactly(threshold) => passing == threshold,
        }
    }

    /// The name of the quantifier's function in the filter language.
    #[must_use]
    pub fn function(self) -> &'static str {
        match self {
            Self::Filter => "element_filter",
            Self::Any => "MATCH_ANY",
            Self::All => "MATCH_ALL",
            Self::AtLeast(_) => "MATCH_LEAST",
            Self::AtMost(_) => "MATCH_MOST",
            Self::Exactly(_) => "MATCH_EXACT",
        }
    }

    /// The threshold of `match_least`, `match_most` or `match_exact`; otherwise `None`.
    #[must_use]
    pub fn threshold(self) -> Option<u64> {
        match self {
            Self::Filter | Self::Any | Self::All => None,
            Self::AtLeast(n) | Self::AtMost(n) | Self::Exactly(n) => Some(n),
        }
    }
}

impl Predicate {
    /// The `element_filter` among the conjuncts: its struct, and the conjunct itself.
    #[must_use]
    pub fn element_filter(&self) -> Option<(FieldId, &Self)> {
        self.conjuncts().iter().find_map(|part| match part {
            Self::Elements {
                parent,
                quantifier: Quantifier::Filter,
                ..
            } => Some((*parent, part)),
            _ => None,
        })
    }

    /// A filter that passes the same rows, but selects no elements: it has `match_any` in place of
    /// `element_filter`.
    #[must_use]
    pub fn by_rows(&self) -> Self {
        let mut filter = self.clone();
        let conjuncts = match &mut filter {
            Self::And(children) => &mut children[..],
            other => std::slice::from_mut(other),
        };
        for part in conjuncts {
            if let Self::Elements { quantifier, .. } = part
                && *quantifier == Quantifier::Filter
            {
                *quantifier = Quantifier::Any;
            }
        }
        filter
    }
}
