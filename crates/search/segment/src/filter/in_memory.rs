//! Filters rows in memory that never change, and builds on use what makes that faster.

use std::sync::Arc;

use arrow_array::{RecordBatch, StringArray};
use holdfast_expr::Predicate;
use holdfast_index::{BitSet, Cancel};
use holdfast_text::{
    Analyzer,
    inverted::{TextIndex, TextIndexBuilder},
};
use holdfast_types::{CollectionSchema, FieldId};
use parking_lot::Mutex;

use super::{Slice, TextMatches, dictionary::Dictionaries};
use crate::{
    FilterMethod, SegmentError, built_on_use::BuiltOnUse, explain::FilterTrace, fields,
    vectors::array_bytes,
};

/// The dictionaries and text indexes over one batch of rows.
#[derive(Debug)]
pub(crate) struct Lookups {
    pub(crate) dictionaries: Dictionaries,
    text_indexes: Mutex<Vec<(FieldId, Arc<BuiltOnUse<TextIndex>>)>>,
    /// Whether the rows are read again, so that it is worth building anything.
    is_kept: bool,
}

impl Lookups {
    pub(crate) fn new(rows: usize) -> Self {
        Self {
            dictionaries: Dictionaries::new(rows),
            text_indexes: Mutex::default(),
            is_kept: true,
        }
    }

    /// For rows that only one read filters.
    pub(crate) fn none(rows: usize) -> Self {
        Self {
            is_kept: false,
            ..Self::new(rows)
        }
    }

    /// Returns the subset of `rows` for which the filter is true. `batch` has all that the filter reads.
    pub(crate) fn passing(
        &self,
        (batch, schema, rows): (&RecordBatch, &CollectionSchema, BitSet),
        filter: &Predicate,
        texts: &TextMatches<'_>,
        trace: FilterTrace<'_>,
        cancel: &Cancel,
    ) -> Result<BitSet, SegmentError> {
        self.dictionaries.build_due(filter, schema, batch, cancel);
        let selected = rows.count();
        let texts = texts.with_indexes(|field, analyzer| {
            let index = self.is_kept.then(|| self.text_index(field))?;
            index.record_work(selected);
            // A build takes about as long as matching every text once.
            if index.is_due(batch.num_rows()) {
                let column = fields::column(batch, schema, field).ok()?;
                let column = fields::downcast(&*column).ok()?;
                let bytes = array_bytes(column);
                index.build(bytes, cancel, || build_text_index(column, analyzer, cancel));
            }
            index.get().is_some().then_some(index)
        });

        let scan = |filter: &Predicate, rows: BitSet| {
            let method = if texts.is_indexed(filter) {
                FilterMethod::Index
            } else {
                FilterMethod::Scan
            };
            trace.add(method, filter, schema);
            self.dictionaries.record_scan(filter, schema, rows.count());
            let slice = Slice {
                batch,
                schema,
                first_row: 0,
                texts: &texts,
            };
            let words = super::passing(filter, slice, rows.words(), cancel)?;
            Ok(BitSet::from_words(words, batch.num_rows()))
        };
        let conditions = filter.conjuncts();
        let (rows, rest) = self
            .dictionaries
            .apply(conditions, schema, rows, scan, trace, cancel)?;
        match rest[..] {
            [] => Ok(rows),
            [only] => scan(only, rows),
            _ if rest.len() == conditions.len() => scan(filter, rows),
            _ => scan(&Predicate::And(rest.into_iter().cloned().collect()), rows),
        }
    }

    fn text_index(&self, field: FieldId) -> Arc<BuiltOnUse<TextIndex>> {
        let mut indexes = self.text_indexes.lock();
        match indexes.iter().find(|(of, _)| *of == field) {
            Some((_, index)) => Arc::clone(index),
            None => Arc::clone(&indexes.push_mut((field, Arc::default())).1),
        }
    }
}

fn build_text_index(
    texts: &StringArray,
    analyzer: &Analyzer,
    cancel: &Cancel,
) -> Option<TextIndex> {
    let mut builder = TextIndexBuilder::new();
    let mut rows = 0;
    for text in texts {
        if let Some(text) = text {
            builder.add(rows, analyzer, text);
        }
        rows += 1;
        // A cancelled analyzer leaves out terms.
        cancel.check().ok()?;
    }
    TextIndex::open(builder.finish(rows as usize).into()).ok()
}
