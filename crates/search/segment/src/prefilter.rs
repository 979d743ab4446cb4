//! Indexes that find candidates: the rows for which a condition may be true.
//!
//! The condition is then evaluated for the candidates, so results are exact although the index's
//! terms are hashed or shortened. The files are text indexes whose positions are all 0. Terms are
//! stored, so they must never change: `docs/formats/text-index.md` defines them.
//!
//! | module   | what it knows                                        |
//! |----------|------------------------------------------------------|
//! | `ngram`  | the n-grams of texts, for `like` and `=~`            |
//! | `values` | all values in a JSON document, each with its path    |

mod ngram;
mod values;

use holdfast_expr::{Operand, PathStep, Predicate};
use holdfast_index::Cancel;
use holdfast_text::inverted::TextIndex;
use holdfast_types::FieldId;
use roaring::RoaringBitmap;
use serde_json::Value as Json;

use self::ngram::Grams;
use crate::filter::json::path_reader;

/// The kind of a prefilter index, which narrows down the rows that a condition must test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prefilter {
    /// The n-grams of a text field, or of the strings at a path of a JSON field.
    Ngram {
        /// The path below a JSON field.
        path: Vec<PathStep>,
        /// Length of the shortest n-grams in characters, at least 1.
        min_gram: u32,
        /// Length of the longest n-grams in characters.
        max_gram: u32,
    },
    /// All values at and below a path of a JSON field.
    JsonValues {
        /// The path below the field.
        path: Vec<PathStep>,
    },
}

impl Prefilter {
    /// Returns a function that takes a row's text or JSON document, and calls its second argument with
    /// each term of the row.
    pub(crate) fn term_reader(&self, is_json: bool) -> impl Fn(&str, &mut dyn FnMut(&str)) {
        let (Self::Ngram { path, .. } | Self::JsonValues { path }) = self;
        let read_path = path_reader(path);
        move |text, each| match self {
            Self::Ngram {
                min_gram, max_gram, ..
            } => {
                let grams = Grams::new(*min_gram, *max_gram);
                if !is_json {
                    grams.for_each_term(text, each);
                } else if let Some(Json::String(text)) = read_path(text) {
                    grams.for_each_term(&text, each);
                }
            }
            Self::JsonValues { .. } => {
                if let Some(value) = read_path(text) {
                    values::for_each_term(&value, each);
                }
            }
        }
    }

    /// The candidates of a condition in the index over this field. `None` if it does not narrow them
    /// down, or the work is cancelled.
    pub(crate) fn candidates(
        &self,
        field: FieldId,
        index: &TextIndex,
        condition: &Predicate,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        let rows = match (self, condition) {
            (
                Self::Ngram {
                    path,
                    min_gram,
                    max_gram,
                },
                Predicate::Like {
                    operand: Operand::Column(access),
                    pattern,
                },
            ) if access.field == field && access.path == *path => {
                Grams::new(*min_gram, *max_gram).rows(index, &pattern.substrings(), cancel)
            }
            (Self::Ngram { .. }, _) => None,
            (Self::JsonValues { path }, _) => values::Lookup {
                index,
                field,
                root: path,
                cancel,
            }
            .candidates(condition),
        };
        rows.filter(|_| !cancel.is_cancelled())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_those_of_the_format() {
        let terms = |prefilter: Prefilter, text: &str| {
            let mut terms = Vec::new();
            prefilter.term_reader(true)(text, &mut |term| terms.push(term.to_owned()));
            terms
        };
        let path = Vec::new();
        let min_gram = 2;
        let max_gram = 9;
        let grams = Prefilter::Ngram {
            path,
            min_gram,
            max_gram,
        };
        assert_eq!(terms(grams, "\"abé\""), ["22936", "070b4", "179dd"]);
        let values = Prefilter::JsonValues { path: Vec::new() };
        assert_eq!(
            terms(values, r#"{"a":[-1.5],"b":"x","c":true,"d":null}"#),
            [
                "00000000o",
                "4ba32994o",
                "4c5b3d96n4007ffffffffffff",
                "ed586a13n4007ffffffffffff",
                "58f3da60sx",
                "aa985963t"
            ]
        );
    }
}
