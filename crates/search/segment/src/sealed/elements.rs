//! The elements of arrays of structs that pass a filter, and the rows that indexes find for it.
//!
//! An index over a struct's field is an array index: it lists the rows in which some element has a
//! value. That answers a single condition on one field. For several conditions it only narrows down
//! the rows to read, because they must all hold for the same element.

use holdfast_expr::{CompareOp, Predicate, Quantifier};
use holdfast_index::{BitSet, Cancel};
use roaring::RoaringBitmap;

use super::SealedSegment;
use crate::{SegmentError, filter::elements::Elements};

/// A superset of the rows that have an element for which a condition is true.
struct Candidates {
    rows: RoaringBitmap,
    /// Whether every candidate row really has a passing element.
    are_exact: bool,
}

impl SealedSegment {
    /// The elements of `rows` that pass the filter's `element_filter`, numbered through all rows of
    /// the segment. `None` if the filter has none.
    pub(super) fn passing_elements(
        &self,
        filter: &Predicate,
        rows: &BitSet,
        cancel: &Cancel,
    ) -> Result<Option<BitSet>, SegmentError> {
        let Some((_, condition)) = filter.element_filter() else {
            return Ok(None);
        };
        let core = &*self.core;
        let schema = self.schema();
        let mut parts = Vec::with_capacity(core.scalars.chunks());
        for chunk in 0..core.scalars.chunks() {
            let of_chunk = core.scalars.rows_of(chunk);
            let selected = &rows.words()[of_chunk.start / 64..of_chunk.end.div_ceil(64)];
            let batch = core.batch_to_filter(chunk, condition, &schema, of_chunk.len())?;
            let elements = Elements::eval(condition, &batch, &schema, selected, cancel)?;
            parts.push(elements.into_passing());
        }
        let mut passing = BitSet::new(parts.iter().map(BitSet::len).sum());
        let mut first = 0;
        for part in parts {
            part.ones().for_each(|element| passing.set(first + element));
            first += part.len();
        }
        Ok(Some(passing))
    }

    /// The rows for which a condition on elements is true, if indexes know them.
    pub(super) fn elements_by_index(
        &self,
        quantifier: Quantifier,
        predicate: &Predicate,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        let takes_one = matches!(
            quantifier,
            Quantifier::Filter | Quantifier::Any | Quantifier::AtLeast(1)
        );
        let found = takes_one.then(|| self.with_element(predicate, cancel))??;
        found.are_exact.then_some(found.rows)
    }

    /// Returns a superset of the rows that pass a condition on elements. `None` for other
    /// conditions, and if no index rules out a row.
    pub(super) fn element_candidates(
        &self,
        condition: &Predicate,
        cancel: &Cancel,
    ) -> Option<RoaringBitmap> {
        match condition {
            Predicate::Elements {
                quantifier,
                predicate,
                ..
            } if !quantifier.holds(0, 0) => Some(self.with_element(predicate, cancel)?.rows),
            _ => None,
        }
    }

    /// What indexes know about the rows with an element that passes. The parser's limit on nesting
    /// also limits this recursion.
    fn with_element(&self, predicate: &Predicate, cancel: &Cancel) -> Option<Candidates> {
        match predicate {
            _ if is_lookup(predicate) => Some(Candidates {
                rows: self.eval_by_index(predicate, cancel)?,
                are_exact: true,
            }),
            Predicate::Or(children) => {
                let mut any = Candidates {
                    rows: RoaringBitmap::new(),
                    are_exact: true,
                };
                for child in children {
                    let found = self.with_element(child, cancel)?;
                    any.rows |= found.rows;
                    any.are_exact &= found.are_exact;
                }
                Some(any)
            }
            Predicate::And(children) => {
                let mut all: Option<RoaringBitmap> = None;
                let mut rest = &children[..];
                while let Some(first) = rest.first() {
                    let found = if is_lookup(first) {
                        self.eval_first_by_index(rest, cancel)
                    } else {
                        self.with_element(first, cancel).map(|c| (c.rows, 1))
                    };
                    let Some((mut rows, answered)) = found else {
                        rest = &rest[1..];
                        continue;
                    };
                    // The two ends of a range are one lookup.
                    if answered == children.len() {
                        let are_exact = true;
                        return Some(Candidates { rows, are_exact });
                    }
                    if let Some(before) = all {
                        rows &= before;
                    }
                    all = Some(rows);
                    rest = &rest[answered..];
                }
                let are_exact = false;
                all.map(|rows| Candidates { rows, are_exact })
            }
            _ => None,
        }
    }
}

/// Whether an index answers `condition` by listing the rows of some values. It answers negations by
/// subtracting rows, which is wrong for a row with several elements.
fn is_lookup(condition: &Predicate) -> bool {
    !matches!(
        condition,
        Predicate::Const(_)
            | Predicate::And(_)
            | Predicate::Or(_)
            | Predicate::Not(_)
            | Predicate::Compare {
                op: CompareOp::Ne,
                ..
            }
    )
}
