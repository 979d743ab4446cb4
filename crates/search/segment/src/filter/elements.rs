//! Evaluates conditions on the elements of an array of structs.
//!
//! The fields of a struct are list columns with the same lengths. Their values, without the lists
//! around them, form a batch with a row for each element, over which the condition is evaluated like
//! any other.

use std::{ops::Range, sync::Arc};

use arrow_array::{Array, ListArray, RecordBatch, RecordBatchOptions};
use arrow_schema::Schema;
use holdfast_expr::{Predicate, Quantifier};
use holdfast_index::{BitSet, Cancel};
use holdfast_types::{CollectionSchema, columns};

use super::{Evaluation, Slice, TextMatches, Truth, eval_selected};
use crate::{
    SegmentError,
    fields::{self, downcast},
};

/// For each row of `batch`, the positions in its array of the elements that pass the filter's
/// `element_filter`. The batch has the fields that this reads. The other conditions of the filter are
/// not evaluated.
///
/// # Errors
/// [`SegmentError::Internal`] if the filter has no `element_filter`;
/// [`SegmentError::UnknownField`] if it was parsed for another schema.
pub fn passing_offsets(
    filter: &Predicate,
    batch: &RecordBatch,
    schema: &CollectionSchema,
) -> Result<Vec<Vec<i64>>, SegmentError> {
    let condition = filter.element_filter().map_or(filter, |(_, found)| found);
    let rows = BitSet::full(batch.num_rows());
    let elements = Elements::eval(condition, batch, schema, rows.words(), &Cancel::new())?;
    let passes = |element: usize| elements.truth.get(element) == Some(true);
    let offsets = |row: usize| -> Vec<i64> {
        let numbered = (0_i64..).zip(range(&elements.lists, row));
        let passing = numbered.filter(|(_, element)| passes(*element));
        passing.map(|(offset, _)| offset).collect()
    };
    Ok((0..batch.num_rows()).map(offsets).collect())
}

/// The result of a condition for the elements of some rows. Elements are numbered from 0, in the
/// order of their rows.
pub(crate) struct Elements {
    /// The column of one of the struct's fields, which gives each row's elements.
    lists: ListArray,
    /// The elements of the selected rows.
    selected: Vec<u64>,
    /// The condition's result for each element. Undefined for elements that are not selected.
    truth: Truth,
}

impl Elements {
    /// Evaluates the condition inside a [`Predicate::Elements`] for the elements of the selected rows.
    pub(crate) fn eval(
        condition: &Predicate,
        batch: &RecordBatch,
        schema: &CollectionSchema,
        selected_rows: &[u64],
        cancel: &Cancel,
    ) -> Result<Self, SegmentError> {
        let Predicate::Elements {
            array, predicate, ..
        } = condition
        else {
            return Err(SegmentError::Internal(
                "a condition on rows was evaluated for elements".to_owned(),
            ));
        };
        let lists = fields::column(batch, schema, array.field)?;
        let lists = downcast::<ListArray>(&*lists)?.clone();
        let count = values_of(&lists).len();
        let mut selected = vec![0_u64; count.div_ceil(64)];
        for row in BitSet::from_words(selected_rows.to_vec(), lists.len()).ones() {
            for (word, mask) in masks(range(&lists, row)) {
                selected[word] |= mask;
            }
        }
        let elements = Slice {
            batch: &flattened(predicate, batch, schema, count)?,
            schema,
            first_row: 0,
            texts: &TextMatches::default(),
        };
        let truth = eval_selected(predicate, elements, &selected, cancel)?;
        Ok(Self {
            lists,
            selected,
            truth,
        })
    }

    /// A bit for each element. It is set if the row is selected and the condition is true.
    pub(crate) fn into_passing(self) -> BitSet {
        let count = self.truth.len();
        let mut passing = BitSet::from_words(self.truth.into_yes(), count);
        passing.and(&BitSet::from_words(self.selected, count));
        passing
    }

    /// Whether enough elements of a selected row pass. `None` if its array is null.
    fn quantified(&self, row: usize, quantifier: Quantifier) -> Option<bool> {
        let count = |words: &[u64]| -> u64 {
            let ones = |(word, mask): (usize, u64)| u64::from((words[word] & mask).count_ones());
            masks(range(&self.lists, row)).map(ones).sum()
        };
        let holds = || quantifier.holds(count(self.truth.yes()), count(self.truth.no()));
        self.lists.is_valid(row).then(holds)
    }
}

impl Evaluation<'_> {
    pub(super) fn elements(
        &self,
        condition: &Predicate,
        quantifier: Quantifier,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let elements = Elements::eval(condition, self.batch, self.schema, selected, &self.cancel)?;
        Ok(self.each(selected, |row| elements.quantified(row, quantifier)))
    }
}

/// A batch with a row for each of the `count` elements, and the fields that `predicate` reads. It
/// copies no values.
fn flattened(
    predicate: &Predicate,
    batch: &RecordBatch,
    schema: &CollectionSchema,
    count: usize,
) -> Result<RecordBatch, SegmentError> {
    let mut definitions = Vec::new();
    let mut arrays = Vec::new();
    for id in predicate.fields() {
        let field = schema.field_by_id(id);
        let field = field.ok_or(SegmentError::UnknownField(id))?;
        let column = fields::column(batch, schema, id)?;
        let lists: &ListArray = downcast(&*column)?;
        let values = values_of(lists);
        definitions.push(columns::arrow_field(&field.element()));
        arrays.push(lists.values().slice(values.start, values.len()));
    }
    // Fails if the fields differ in their number of elements.
    let options = RecordBatchOptions::new().with_row_count(Some(count));
    let flat = Arc::new(Schema::new(definitions));
    Ok(RecordBatch::try_new_with_options(flat, arrays, &options)?)
}

/// Returns the range of child values that belongs to the array's rows. A sliced list array also
/// holds the values of other rows.
fn values_of(lists: &ListArray) -> Range<usize> {
    let offsets = lists.value_offsets();
    offsets[0] as usize..offsets[lists.len()] as usize
}

/// The numbers of a row's elements.
fn range(lists: &ListArray, row: usize) -> Range<usize> {
    let offsets = lists.value_offsets();
    (offsets[row] - offsets[0]) as usize..(offsets[row + 1] - offsets[0]) as usize
}

/// Returns the index and mask of each word that a range of bits covers.
fn masks(bits: Range<usize>) -> impl Iterator<Item = (usize, u64)> {
    let below = |bit: usize| match bit {
        0..64 => (1_u64 << bit) - 1,
        _ => u64::MAX,
    };
    (bits.start / 64..bits.end.div_ceil(64)).map(move |word| {
        let first = word * 64;
        let mask = below(bits.end - first) & !below(bits.start.saturating_sub(first));
        (word, mask)
    })
}
