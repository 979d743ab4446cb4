//! Finds the rows of a batch that satisfy a predicate.
//!
//! Conditions have three values, see [`holdfast_expr::predicate`]. Cheap conditions are evaluated
//! first. Expensive ones (text patterns, JSON) are evaluated only for the selected rows: those that
//! the conditions before them have not decided. A JSON document is parsed at most once per row, and
//! only the paths in the predicate are extracted.
//!
//! Before a float literal is compared with a `Float` column, it is rounded to binary32, so that
//! `price == 0.1` finds the row that was written as 0.1.
//!
//! | module      | what it does                                         |
//! |-------------|------------------------------------------------------|
//! | [`truth`]   | three-valued results: true, false or unknown per row |
//! | [`operand`] | reads the value of an operand in a row               |
//! | [`leaf`]    | evaluates conditions on one or two operands          |
//! | [`calculation`] | compares calculated numbers, 64 rows at a time   |
//! | [`members`] | looks for many values in arrays                      |
//! | `elements`  | evaluates conditions on the elements of structs      |
//! | [`ranges`]  | rules out all rows by the ranges of their values     |
//! | [`dictionary`] | answers conditions without reading the rows       |
//! | [`estimate`] | estimates what a filter will cost                   |
//! | [`in_memory`] | filters rows in memory, with dictionaries and text indexes |
//! | [`json`]    | extracts paths from JSON text                        |
//! | [`spatial`] | evaluates conditions on geometries                   |
//! | [`text`]    | looks for terms in texts                             |

mod calculation;
pub(crate) mod dictionary;
pub(crate) mod elements;
pub(crate) mod estimate;
pub(crate) mod in_memory;
pub(crate) mod json;
mod leaf;
mod members;
mod operand;
pub(crate) mod ranges;
pub(crate) mod spatial;
#[cfg(test)]
mod tests;
pub(crate) mod text;
pub(crate) mod truth;

use std::{
    borrow::Cow,
    collections::{HashMap, hash_map::Entry},
};

use arrow_array::{ArrayRef, RecordBatch};
use holdfast_expr::{FieldAccess, Predicate};
use holdfast_index::Cancel;
use holdfast_types::{Category, CollectionSchema, DataType, FieldId};

pub use self::elements::passing_offsets;
use self::json::JsonColumn;
pub(crate) use self::text::TextMatches;
pub use self::truth::Truth;
use crate::{SegmentError, fields, table};

/// Rows evaluated at once if the predicate reads JSON or splits texts into terms.
const PARSED_ROWS: usize = 1_024;
/// Maximum memory for the JSON values that are extracted at once. Fewer rows are evaluated at a
/// time if they might exceed it.
const EXTRACTED_BYTES_MAX: usize = 32 << 20;
/// Rows evaluated at once if the predicate neither reads JSON nor analyzes text.
const ROWS: usize = 65_536;

/// Evaluates `predicate` for every row of `batch`.
///
/// # Errors
/// [`SegmentError::UnknownField`] if the predicate was parsed for another schema.
pub fn eval(
    predicate: &Predicate,
    batch: &RecordBatch,
    schema: &CollectionSchema,
) -> Result<Truth, SegmentError> {
    let selected = truth::full(batch.num_rows());
    let texts = TextMatches::prepare(predicate, schema, &Cancel::new(), |_| None)?;
    let rows = Slice {
        batch,
        schema,
        first_row: 0,
        texts: &texts,
    };
    eval_selected(predicate, rows, &selected, &Cancel::new())
}

/// The rows over which a predicate is evaluated.
#[derive(Clone, Copy)]
pub(crate) struct Slice<'a> {
    pub(crate) batch: &'a RecordBatch,
    pub(crate) schema: &'a CollectionSchema,
    /// Number of the batch's first row in its segment.
    pub(crate) first_row: usize,
    /// The text matches of the predicate.
    pub(crate) texts: &'a TextMatches<'a>,
}

/// Like [`eval`], but only for the rows whose bit is set in `selected`. The results of other rows
/// are undefined.
pub(crate) fn eval_selected(
    predicate: &Predicate,
    rows: Slice<'_>,
    selected: &[u64],
    cancel: &Cancel,
) -> Result<Truth, SegmentError> {
    let batch = rows.batch;
    let mut parses = rows.texts.analyzes();
    predicate.visit_accesses(&mut |access| parses |= access.data_type == DataType::Json);
    let step = if parses { PARSED_ROWS } else { ROWS };
    let mut truth = Truth::with_capacity(batch.num_rows());
    for start in (0..batch.num_rows()).step_by(step) {
        cancel.check()?;
        let len = step.min(batch.num_rows() - start);
        let selected = &selected[start / 64..(start + len).div_ceil(64)];
        if selected.iter().all(|word| *word == 0) {
            truth.append(&Truth::unknown(len));
            continue;
        }
        let slice = Slice {
            batch: &batch.slice(start, len),
            first_row: rows.first_row + start,
            ..rows
        };
        let mut evaluation = Evaluation::new(predicate, slice, cancel)?;
        truth.append(&evaluation.in_parts(predicate, selected)?);
    }
    Ok(truth)
}

/// The batch, with an additional column for each vector field that `predicate` reads. Vectors are
/// stored separately from the columns that filters read. A filter only needs to know which of them
/// are null, and `presence` returns a column with that information.
pub(crate) fn with_presence<'b>(
    predicate: &Predicate,
    batch: &'b RecordBatch,
    schema: &CollectionSchema,
    presence: impl Fn(FieldId) -> Result<ArrayRef, SegmentError>,
) -> Result<Cow<'b, RecordBatch>, SegmentError> {
    let mut vectors: Vec<FieldId> = Vec::new();
    predicate.visit_accesses(&mut |access| {
        if access.data_type.has_vectors() {
            vectors.push(access.field);
        }
    });
    vectors.sort_unstable();
    vectors.dedup();
    vectors
        .into_iter()
        .try_fold(Cow::Borrowed(batch), |batch, field| {
            table::with_column(&batch, schema, field, presence(field)?).map(Cow::Owned)
        })
}

/// The rows of `selected` for which `predicate` is true.
pub(crate) fn passing(
    predicate: &Predicate,
    rows: Slice<'_>,
    selected: &[u64],
    cancel: &Cancel,
) -> Result<Vec<u64>, SegmentError> {
    let mut words = eval_selected(predicate, rows, selected, cancel)?.into_yes();
    for (word, selected) in words.iter_mut().zip(selected) {
        *word &= selected;
    }
    Ok(words)
}

/// The evaluation of one predicate over one slice of rows.
struct Evaluation<'a> {
    batch: &'a RecordBatch,
    schema: &'a CollectionSchema,
    rows: usize,
    first_row: usize,
    columns: HashMap<FieldId, ArrayRef>,
    json: HashMap<FieldId, JsonColumn>,
    texts: &'a TextMatches<'a>,
    cancel: Cancel,
}

impl<'a> Evaluation<'a> {
    fn new(predicate: &Predicate, rows: Slice<'a>, cancel: &Cancel) -> Result<Self, SegmentError> {
        let Slice {
            batch,
            schema,
            first_row,
            texts,
        } = rows;
        let mut accesses: Vec<&FieldAccess> = Vec::new();
        predicate.visit_accesses(&mut |access| accesses.push(access));
        let mut columns = HashMap::new();
        let mut json: HashMap<FieldId, JsonColumn> = HashMap::new();
        for access in accesses {
            let id = access.field;
            if let Entry::Vacant(place) = columns.entry(id) {
                place.insert(fields::column(batch, schema, id)?);
            }
            if access.data_type == DataType::Json {
                json.entry(id)
                    .or_insert_with(|| JsonColumn::new(batch.num_rows()))
                    .add_path(&access.path);
            }
        }
        Ok(Self {
            batch,
            schema,
            rows: batch.num_rows(),
            first_row,
            columns,
            json,
            texts,
            cancel: cancel.clone(),
        })
    }

    /// Evaluates the selected rows in batches that keep their extracted JSON values within the
    /// memory limit.
    fn in_parts(&mut self, predicate: &Predicate, selected: &[u64]) -> Result<Truth, SegmentError> {
        if self.json.is_empty() {
            return self.node(predicate, selected);
        }
        let mut row_bytes = vec![0; self.rows];
        for (id, json) in &self.json {
            json.add_bytes_max(fields::downcast(&self.columns[id])?, &mut row_bytes);
        }
        let mut truth = Truth::unknown(self.rows);
        let is_selected = |row: &usize| selected[row / 64] >> (row % 64) & 1 == 1;
        let mut rows = (0..self.rows).filter(is_selected).peekable();
        while rows.peek().is_some() {
            let mut part = vec![0; selected.len()];
            let mut bytes = 0;
            while let Some(row) = rows.next_if(|_| bytes < EXTRACTED_BYTES_MAX) {
                part[row / 64] |= 1 << (row % 64);
                bytes += row_bytes[row];
            }
            truth.set_from(&self.node(predicate, &part)?, &part);
            self.json.values_mut().for_each(JsonColumn::clear);
        }
        Ok(truth)
    }

    /// Evaluates a predicate recursively for the selected rows. The parser's nesting limit bounds
    /// the recursion.
    fn node(&mut self, predicate: &Predicate, selected: &[u64]) -> Result<Truth, SegmentError> {
        // A filter can have thousands of conditions.
        self.cancel.check()?;
        match predicate {
            Predicate::Const(value) => Ok(Truth::constant(self.rows, *value)),
            Predicate::And(children) => {
                let mut truth = Truth::constant(self.rows, true);
                let mut selected = selected.to_vec();
                for child in cheapest_first(children) {
                    let child = self.node(child, &selected)?;
                    truth.and(&child);
                    if !truth::exclude(&mut selected, child.no()) {
                        break;
                    }
                }
                Ok(truth)
            }
            Predicate::Or(children) => {
                let mut truth = Truth::constant(self.rows, false);
                let mut selected = selected.to_vec();
                for child in cheapest_first(children) {
                    let child = self.node(child, &selected)?;
                    truth.or(&child);
                    if !truth::exclude(&mut selected, child.yes()) {
                        break;
                    }
                }
                Ok(truth)
            }
            Predicate::Not(child) => Ok(self.node(child, selected)?.not()),
            leaf => {
                self.read_json(leaf, selected)?;
                let truth = self.leaf(leaf, selected)?;
                // A cancelled leaf skips rows, so its result must not be used.
                self.cancel.check()?;
                Ok(truth)
            }
        }
    }

    /// Parses the JSON documents that `leaf` needs, for the rows of `selected`.
    fn read_json(&mut self, leaf: &Predicate, selected: &[u64]) -> Result<(), SegmentError> {
        let mut wanted: Vec<FieldId> = Vec::new();
        leaf.visit_accesses(&mut |access| {
            if access.data_type == DataType::Json {
                wanted.push(access.field);
            }
        });
        wanted.sort_unstable();
        wanted.dedup();
        for id in wanted {
            if let (Some(json), Some(column)) = (self.json.get_mut(&id), self.columns.get(&id)) {
                json.read(fields::downcast(column)?, selected);
            }
        }
        Ok(())
    }
}

/// Returns the conjunction of `conditions`, or `None` if the list is empty.
pub(crate) fn all_of(conditions: &[&Predicate]) -> Option<Predicate> {
    match conditions {
        [] => None,
        [only] => Some(Predicate::clone(only)),
        _ => Some(Predicate::And(
            conditions.iter().copied().cloned().collect(),
        )),
    }
}

/// The order in which conditions are evaluated row by row.
pub(crate) fn cheapest_first(children: &[Predicate]) -> Vec<&Predicate> {
    let mut sorted: Vec<&Predicate> = children.iter().collect();
    sorted.sort_by_cached_key(|child| cost(child));
    sorted
}

/// Estimates the cost of evaluating a filter over `rows` rows, in compared vector elements. `None`
/// if the cost depends on the length of the values.
pub(crate) fn cost_for(predicate: &Predicate, rows: usize) -> Option<u64> {
    /// The highest cost per row that counts as predictable: that of looking up a string in a list.
    const PREDICTABLE_MAX: u32 = 8;
    /// Number of vector elements that a search compares in the time of one scalar comparison.
    const ELEMENTS: u64 = 4;
    /// The fixed cost of evaluating a condition, expressed in rows.
    const START_ROWS: u64 = 256;
    let varies = predicate.has(&|part| {
        !matches!(
            part,
            Predicate::And(_) | Predicate::Or(_) | Predicate::Not(_)
        ) && cost(part) > PREDICTABLE_MAX
    });
    (!varies)
        .then(|| (ELEMENTS * u64::from(cost(predicate))).saturating_mul(rows as u64 + START_ROWS))
}

/// Rough cost per row, in comparisons of two numbers.
pub(crate) fn cost(predicate: &Predicate) -> u32 {
    match predicate {
        Predicate::Const(_) => 0,
        Predicate::And(children) | Predicate::Or(children) => {
            children.iter().map(cost).fold(0, u32::saturating_add)
        }
        Predicate::Not(child) => cost(child),
        // For arrays of about ten elements.
        Predicate::Elements { predicate, .. } => cost(predicate).saturating_mul(10).max(10),
        leaf => {
            let mut sum = match leaf {
                Predicate::Like { pattern, .. } if pattern.is_regex() => 50,
                Predicate::Like { .. } | Predicate::Call { .. } => 10_u32,
                Predicate::Spatial { .. } => 500,
                Predicate::In { .. } => 4,
                Predicate::TextMatch { .. } => 1_000,
                _ => 0,
            };
            leaf.visit_accesses(&mut |access| {
                sum = sum.saturating_add(match access.data_type.category() {
                    Category::Json | Category::Geometry => 200,
                    Category::Array => 10,
                    Category::Text => 4,
                    Category::Bool
                    | Category::Integer
                    | Category::Floating
                    | Category::Timestamp
                    | Category::Vector => 1,
                });
            });
            sum
        }
    }
}
