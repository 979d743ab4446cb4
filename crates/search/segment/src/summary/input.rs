//! What a summary reads from each row, and the values that it gets.

use std::{borrow::Cow, sync::Arc};

use arrow_array::{Array, ArrayRef, RecordBatch, StringArray, UInt32Array};
use arrow_select::take::take;
use holdfast_expr::FieldAccess;
use holdfast_types::{FieldId, columns};

use crate::{
    Cell, GroupValue, SegmentError,
    fields::downcast,
    filter::{dictionary::Dictionary, json},
    grouping::scalar_groups,
};

/// A value of each row, by which a summary sorts or groups, or which it aggregates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A declared field.
    Field(FieldId),
    /// A path into a JSON field. That includes dynamic keys.
    JsonPath(FieldAccess),
}

impl Input {
    /// The field that holds the value.
    #[must_use]
    pub fn field(&self) -> FieldId {
        match self {
            Self::Field(field) => *field,
            Self::JsonPath(access) => access.field,
        }
    }

    /// The path, unless the input is a whole field.
    #[must_use]
    pub fn json_path(&self) -> Option<&FieldAccess> {
        match self {
            Self::Field(_) => None,
            Self::JsonPath(access) => Some(access),
        }
    }
}

/// The values of one [`Input`] in a batch of rows.
#[derive(Debug)]
pub struct InputValues(Stored);

#[derive(Debug)]
enum Stored {
    /// The column of a declared field.
    Column(ArrayRef),
    /// The values that were parsed from JSON documents.
    Parsed(Vec<Cell>),
    /// The code of each row in a dictionary.
    Codes(Arc<Dictionary>, Vec<u32>),
}

impl InputValues {
    /// Reads the values from a batch that has the input's field.
    pub(crate) fn of_batch(input: &Input, batch: &RecordBatch) -> Result<Self, SegmentError> {
        let field = input.field();
        let column = columns::column(batch, field).ok_or(SegmentError::UnknownField(field))?;
        let Some(access) = input.json_path() else {
            return Ok(Self(Stored::Column(Arc::clone(column))));
        };
        let read = json::path_reader(&access.path);
        let documents: &StringArray = downcast(&**column)?;
        let cells = documents.iter().map(|it| Cell::of_json(it.and_then(&read)));
        Ok(Self(Stored::Parsed(cells.collect())))
    }

    /// Looks up the values of rows in a dictionary. None of them may be a list or an object.
    pub(super) fn of_dictionary(
        dictionary: &Arc<Dictionary>,
        rows: impl Iterator<Item = usize>,
    ) -> Self {
        let codes = rows.map(|row| dictionary.code(row)).collect();
        Self(Stored::Codes(Arc::clone(dictionary), codes))
    }

    /// The values at these positions of the batch.
    pub(super) fn take(&self, positions: &[u32]) -> Result<Self, SegmentError> {
        let each = positions.iter().map(|at| *at as usize);
        Ok(Self(match &self.0 {
            Stored::Column(column) => {
                Stored::Column(take(column, &UInt32Array::from(positions.to_vec()), None)?)
            }
            Stored::Parsed(cells) => Stored::Parsed(each.map(|at| cells[at].clone()).collect()),
            Stored::Codes(dictionary, codes) => {
                Stored::Codes(Arc::clone(dictionary), each.map(|at| codes[at]).collect())
            }
        }))
    }

    /// The code of each row and the number of possible codes, if the values are from a dictionary.
    pub(super) fn codes(&self) -> Option<(&[u32], usize)> {
        match &self.0 {
            Stored::Codes(dictionary, codes) => Some((codes, dictionary.distinct_values())),
            Stored::Column(_) | Stored::Parsed(_) => None,
        }
    }

    pub(super) fn is_null(&self, position: usize) -> bool {
        match &self.0 {
            Stored::Column(column) => column.is_null(position),
            Stored::Parsed(cells) => cells[position] == Cell::Null,
            Stored::Codes(dictionary, codes) => dictionary.is_null(codes[position]),
        }
    }

    /// The values, for sorting and aggregating.
    pub(super) fn cells(&self) -> Result<Cow<'_, [Cell]>, SegmentError> {
        Ok(match &self.0 {
            Stored::Column(column) => Cell::of_column(&**column)?.into(),
            Stored::Parsed(cells) => cells.into(),
            Stored::Codes(dictionary, codes) => dictionary.cells(codes).into(),
        })
    }

    /// The values as the keys of groups.
    pub(super) fn groups(&self) -> Result<Vec<GroupValue>, SegmentError> {
        Ok(match &self.0 {
            Stored::Column(column) => scalar_groups(column)?,
            Stored::Parsed(cells) => cells.iter().cloned().map(Cell::into_group).collect(),
            Stored::Codes(dictionary, codes) => {
                codes.iter().map(|code| dictionary.group(*code)).collect()
            }
        })
    }
}
