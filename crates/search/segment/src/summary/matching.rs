//! The rows of a segment that a summary must read, and the dictionaries that have their values.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_index::BitSet;
use holdfast_types::RowIdx;

use super::{Input, InputValues, SortKey, Summary};
use crate::{
    QuerySpec, RowRef, SegmentError, filter::dictionary::Dictionary, updates::UpdatedRows,
};

/// A query whose matching rows are added to a summary.
#[derive(Debug)]
pub struct SummaryQuery {
    /// Which rows match. `fields` and `limit` have no effect.
    pub spec: Arc<QuerySpec>,
    /// See [`Summary::inputs`].
    pub inputs: Vec<Input>,
    /// The inputs that are worth the memory of a dictionary. A declared field that is only aggregated is
    /// not, because its column is read almost as quickly.
    pub(crate) dictionary_inputs: Vec<Input>,
    /// See [`Summary::order`].
    pub(crate) order: Option<(Arc<[SortKey]>, usize)>,
}

impl SummaryQuery {
    /// The query that adds the rows of `spec` to `summary`.
    #[must_use]
    pub fn new(spec: Arc<QuerySpec>, summary: &impl Summary) -> Self {
        let inputs = summary.inputs();
        let (keys, aggregated) = inputs.split_at(summary.key_count());
        let paths = aggregated.iter().filter(|it| it.json_path().is_some());
        Self {
            spec,
            dictionary_inputs: keys.iter().chain(paths).cloned().collect(),
            inputs,
            order: summary.order(),
        }
    }

    /// Moves the rows out of `rows` whose inputs may have been updated, so that dictionaries have
    /// outdated values for them.
    pub(crate) fn take_updated(&self, updates: &UpdatedRows, rows: &mut BitSet) -> Option<BitSet> {
        let mut fields = updates.fields_among(self.inputs.iter().filter_map(Input::json_path));
        let declared = self.inputs.iter().filter(|it| it.json_path().is_none());
        fields.extend(
            declared
                .map(Input::field)
                .filter(|it| updates.has_field(*it)),
        );
        updates.take_changed(&fields, rows)
    }
}

/// The rows of a segment that match a query. Rows that can't change the summary may be left out.
#[derive(Debug)]
pub struct MatchingRows {
    /// The segment's first row. Its number is not 0 for the slice of a namespace.
    pub first_row: RowRef,
    /// The rows, each in one part.
    pub parts: Vec<MatchingPart>,
}

/// Matching rows whose values are read from the same dictionaries.
#[derive(Debug)]
pub struct MatchingPart {
    /// The row of the segment at which `rows` and the dictionaries begin.
    pub(crate) base: usize,
    pub(crate) rows: BitSet,
    /// The inputs that are not read from columns, each with its dictionary.
    pub(crate) dictionaries: Vec<(Input, Arc<Dictionary>)>,
}

impl MatchingPart {
    /// Rows of a segment whose values are all read from columns.
    pub(crate) fn without_dictionaries(rows: BitSet) -> Self {
        Self {
            base: 0,
            rows,
            dictionaries: Vec::new(),
        }
    }

    /// The number of rows.
    #[must_use]
    pub fn count(&self) -> usize {
        self.rows.count()
    }

    /// The rows, in ascending order.
    pub fn rows(&self) -> impl Iterator<Item = RowIdx> {
        self.rows.ones().map(|row| RowIdx((self.base + row) as u32))
    }

    /// The length in bytes of the longest text in an input's dictionary. `None` if the input has no
    /// dictionary, so that its field must be fetched.
    #[must_use]
    pub fn dictionary_text_bytes_max(&self, input: &Input) -> Option<u64> {
        Some(self.dictionary(input)?.text_bytes_max() as u64)
    }

    /// The values of each input in some of [`Self::rows`]. For the inputs without a dictionary,
    /// `fetched` has the fields of these rows.
    ///
    /// # Errors
    /// [`SegmentError::UnknownField`] if `fetched` lacks a field.
    pub fn values(
        &self,
        inputs: &[Input],
        rows: &[RowIdx],
        fetched: &RecordBatch,
    ) -> Result<Vec<InputValues>, SegmentError> {
        let rows = rows.iter().map(|row| row.0 as usize - self.base);
        let values = inputs.iter().map(|input| match self.dictionary(input) {
            Some(dictionary) => Ok(InputValues::of_dictionary(dictionary, rows.clone())),
            None => InputValues::of_batch(input, fetched),
        });
        values.collect()
    }

    fn dictionary(&self, input: &Input) -> Option<&Arc<Dictionary>> {
        let found = self.dictionaries.iter().find(|(own, _)| own == input);
        found.map(|(_, dictionary)| dictionary)
    }
}
