//! Which rows of a column have a value, and where it is in the payload.

use arrow_buffer::NullBuffer;
use holdfast_types::{Failure, FieldSchema};

/// Which rows of one field have a value. It has been checked that values are missing only if the
/// field is nullable or has a default.
pub(super) struct Presence<'a> {
    pub(super) field: &'a FieldSchema,
    pub(super) rows: usize,
    /// One flag per row. Empty if every row has a value.
    valid: &'a [bool],
    /// The offsets of the arrays, if the rows here are really array elements. Otherwise empty.
    offsets: &'a [i32],
}

/// The positions of the values in a payload of known length.
pub(super) struct Layout<'a> {
    rows: usize,
    valid: &'a [bool],
    /// Whether rows without a value are missing from the payload.
    compact: bool,
}

impl<'a> Presence<'a> {
    pub(super) fn new(
        field: &'a FieldSchema,
        rows: usize,
        valid: &'a [bool],
    ) -> Result<Self, Failure> {
        if !valid.is_empty() && valid.len() != rows {
            return Err(Failure::invalid(format!(
                "the length of valid_data of field({}) is wrong[expected={rows}][actual={}]",
                field.name,
                valid.len()
            )));
        }
        if !field.nullable
            && field.default.is_none()
            && let Some(row) = valid.iter().position(|v| !v)
        {
            return Err(super::bad_row(field, row, "null value is not allowed"));
        }
        Ok(Self {
            field,
            rows,
            valid,
            offsets: &[],
        })
    }

    /// The elements of arrays with these offsets, as the rows of `field`.
    pub(super) fn of_elements(field: &'a FieldSchema, offsets: &'a [i32]) -> Self {
        let rows = offsets.last().and_then(|end| usize::try_from(*end).ok());
        Self {
            field,
            rows: rows.unwrap_or(0),
            valid: &[],
            offsets,
        }
    }

    /// Returns the index of the request's row that contains the row or array element `at`.
    pub(super) fn request_row(&self, at: usize) -> usize {
        let starts_before = |start: &i32| usize::try_from(*start).is_ok_and(|start| start <= at);
        let next = self.offsets.partition_point(starts_before);
        next.checked_sub(1).unwrap_or(at)
    }

    /// Assigns a payload of `values` values to the rows.
    pub(super) fn layout(&self, values: usize) -> Result<Layout<'a>, Failure> {
        let present = self.present();
        if values != self.rows && values != present {
            return Err(Failure::invalid(format!(
                "the num_rows ({values}) of field ({}) is not equal to passed num_rows ({present}): invalid parameter[expected={present}][actual={values}]",
                self.field.name
            )));
        }
        Ok(Layout {
            rows: self.rows,
            valid: self.valid,
            compact: values == present,
        })
    }

    /// Number of rows that have a value.
    pub(super) fn present(&self) -> usize {
        if self.valid.is_empty() {
            self.rows
        } else {
            self.valid.iter().filter(|v| **v).count()
        }
    }

    /// The validity mask of the column if rows without a value become null.
    pub(super) fn nulls(&self) -> Option<NullBuffer> {
        if self.present() == self.rows {
            None
        } else {
            Some(NullBuffer::from(self.valid))
        }
    }
}

impl Layout<'_> {
    /// For each row, the position of its value in the payload.
    pub(super) fn iter(&self) -> impl Iterator<Item = Option<usize>> + '_ {
        let mut next = 0;
        (0..self.rows).map(move |row| {
            if self.valid.get(row) == Some(&false) {
                return None;
            }
            let position = if self.compact { next } else { row };
            next += 1;
            Some(position)
        })
    }
}
