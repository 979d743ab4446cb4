//! Finds the rows that pass a filter whose fields have updates.
//!
//! Indexes, dictionaries and columns have the values from before the updates. So they answer for the
//! rows without updates, and the updated rows are tested with their new values. That is done for each
//! condition by itself, so that a changed price does not make a text be matched again.

use arrow_array::ArrayRef;
use holdfast_expr::Predicate;
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, FieldId, Timestamp};

use super::{UpdatedRows, layers::Copier};
use crate::{SegmentError, error::both, explain::FilterTrace, filter};

/// Updated rows are tested one by one, without layers, if they are fewer than all updated rows divided
/// by this, or than [`LAYERED_ROWS_MIN`].
const FEW_DIVISOR: usize = 32;
const LAYERED_ROWS_MIN: usize = 256;

/// Returns the values that some rows of a segment have in a field, without their updates.
pub(crate) type StoredValues<'a> = &'a dyn Fn(FieldId, &[u32]) -> Result<ArrayRef, SegmentError>;

/// Returns those of some rows that pass a condition, without their updates.
pub(crate) type StoredPassing<'a> = &'a dyn Fn(&Predicate, BitSet) -> Result<BitSet, SegmentError>;

/// Evaluates filters over the rows of a segment as they are at a timestamp.
#[derive(Clone, Copy)]
pub(crate) struct UpdatedFilter<'a> {
    pub(crate) updates: &'a UpdatedRows,
    pub(crate) at: Timestamp,
    pub(crate) schema: &'a CollectionSchema,
    pub(crate) stored_values: StoredValues<'a>,
    pub(crate) stored_passing: StoredPassing<'a>,
    pub(crate) trace: FilterTrace<'a>,
    pub(crate) cancel: &'a Cancel,
}

impl UpdatedFilter<'_> {
    /// Returns the subset of `rows` for which the filter is true. The parser's limit on nesting also
    /// limits this recursion.
    pub(crate) fn passing(&self, filter: &Predicate, rows: BitSet) -> Result<BitSet, SegmentError> {
        let fields = self.updates.fields_read_by(filter);
        if fields.is_empty() {
            return (self.stored_passing)(filter, rows);
        }
        let (Predicate::And(children) | Predicate::Or(children)) = filter else {
            return self.passing_whole(filter, &fields, rows);
        };

        // Conditions on the same fields stay together, such as the two ends of a range.
        let mut groups: Vec<(Vec<FieldId>, Vec<&Predicate>)> = Vec::new();
        for child in children {
            let fields = self.updates.fields_read_by(child);
            match groups.iter_mut().find(|(of, _)| *of == fields) {
                Some((_, group)) => group.push(child),
                None => groups.push((fields, vec![child])),
            }
        }
        let is_divided = |child: &Predicate| matches!(child, Predicate::And(_) | Predicate::Or(_));
        if groups.len() == 1 {
            if !children.iter().any(is_divided) {
                return self.passing_whole(filter, &fields, rows);
            }
            groups = children.iter().map(|it| (Vec::new(), vec![it])).collect();
        }
        groups.sort_by_key(|(fields, _)| fields.len());

        let mut undecided = rows;
        if matches!(filter, Predicate::And(_)) {
            for condition in groups.iter().filter_map(|(_, it)| filter::all_of(it)) {
                undecided = self.passing(&condition, undecided)?;
            }
            return Ok(undecided);
        }
        let mut passing = BitSet::new(undecided.len());
        for (_, group) in groups {
            let condition = match group[..] {
                [only] => only.clone(),
                _ => Predicate::Or(group.into_iter().cloned().collect()),
            };
            let found = self.passing(&condition, undecided.clone())?;
            undecided.and_not(&found);
            passing.or(&found);
        }
        Ok(passing)
    }

    /// Like [`Self::passing`], without dividing the condition. It reads the updated `fields`.
    fn passing_whole(
        &self,
        condition: &Predicate,
        fields: &[FieldId],
        mut rows: BitSet,
    ) -> Result<BitSet, SegmentError> {
        let changed = self.updates.changed_among(fields, &rows);
        rows.and_not(&changed);
        let stored = match rows.count() {
            0 => Ok(rows),
            _ => (self.stored_passing)(condition, rows),
        };
        let (mut passing, updated) =
            both(stored, self.passing_updated(condition, fields, changed))?;
        passing.or(&updated);
        Ok(passing)
    }

    /// Returns the subset of `rows`, which all have updates, for which the condition is true.
    fn passing_updated(
        &self,
        condition: &Predicate,
        fields: &[FieldId],
        mut rows: BitSet,
    ) -> Result<BitSet, SegmentError> {
        let copier = Copier::new(self, condition);
        let mut passing = BitSet::new(rows.len());
        let all_changed = || {
            self.updates
                .changed_among(fields, &BitSet::full(rows.len()))
        };
        if rows.count() >= LAYERED_ROWS_MIN
            && rows.count() >= all_changed().count() / FEW_DIVISOR
            && let Some(layers) = self.updates.layers()
            && let Some(stack) = layers.stack(&copier, fields, rows.len())?
        {
            // Another read may have brought the layers to a later timestamp.
            let period = (self.at, stack.at());
            let mut outdated = self
                .updates
                .rows_between(&condition.fields(), period, rows.len());
            outdated.and(&rows);
            rows.and_not(&outdated);
            stack.decide(&copier, &mut rows, &mut passing)?;
            rows.or(&outdated);
        }
        copier.test_each(&rows, &mut passing)?;
        Ok(passing)
    }
}
