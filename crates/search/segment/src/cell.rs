//! The value of a scalar field in one row, for ranking, sorting and aggregating.

use std::cmp::Ordering;

use arrow_array::{
    Array, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array, Int32Array, Int64Array,
    RecordBatch, StringArray,
};
use holdfast_expr::predicate::compare_int_float;
use holdfast_types::{FieldId, Pk, columns};

use crate::SegmentError;

/// The value of a field in a row.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Cell {
    /// No value.
    #[default]
    Null,
    /// An integer, a boolean as 0 or 1, or a time in microseconds.
    Int(i64),
    /// A `Float` or a `Double`.
    Float(f64),
    /// A text, or a JSON document.
    Text(Box<str>),
}

impl Cell {
    /// The values of a column.
    ///
    /// # Errors
    /// [`SegmentError::Invalid`] for a column of lists, vectors or bytes.
    pub fn of_column(column: &dyn Array) -> Result<Vec<Self>, SegmentError> {
        let any = column.as_any();
        macro_rules! read {
            ($($array:ty => $cell:expr,)*) => {
                $(if let Some(column) = any.downcast_ref::<$array>() {
                    return Ok(column.iter().map(|value| value.map_or(Self::Null, $cell)).collect());
                })*
            };
        }
        read! {
            Int64Array => Self::Int,
            Int32Array => |int: i32| Self::Int(i64::from(int)),
            Int16Array => |int: i16| Self::Int(i64::from(int)),
            Int8Array => |int: i8| Self::Int(i64::from(int)),
            BooleanArray => |truth: bool| Self::Int(i64::from(truth)),
            Float64Array => Self::Float,
            Float32Array => |float: f32| Self::Float(f64::from(float)),
            StringArray => |text: &str| Self::Text(text.into()),
        }
        Err(SegmentError::Invalid(format!(
            "a column of {} has no scalar values",
            column.data_type()
        )))
    }

    /// The values of a field in a batch.
    ///
    /// # Errors
    /// As [`Self::of_column`]; [`SegmentError::UnknownField`] if the batch lacks the field.
    pub fn of_field(batch: &RecordBatch, field: FieldId) -> Result<Vec<Self>, SegmentError> {
        let column = columns::column(batch, field).ok_or(SegmentError::UnknownField(field))?;
        Self::of_column(&**column)
    }

    /// The value as a number. `None` if it is null or a text.
    #[must_use]
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Int(int) => Some(*int as f64),
            Self::Float(float) => Some(*float),
            Self::Null | Self::Text(_) => None,
        }
    }

    /// The memory that the value takes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let text = match self {
            Self::Text(text) => text.len(),
            Self::Null | Self::Int(_) | Self::Float(_) => 0,
        };
        (size_of::<Self>() + text) as u64
    }

    /// The order of two values of one column. Equal if they cannot be compared.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => a.cmp(b),
            // Adding zero turns -0 into 0.
            (Self::Float(a), Self::Float(b)) => (a + 0.0).total_cmp(&(b + 0.0)),
            (Self::Int(a), Self::Float(b)) => compare_int_float(*a, *b).unwrap_or(Ordering::Equal),
            (Self::Float(a), Self::Int(b)) => {
                compare_int_float(*b, *a).map_or(Ordering::Equal, Ordering::reverse)
            }
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::Null | Self::Text(_), _) | (_, Self::Null | Self::Text(_)) => Ordering::Equal,
        }
    }
}

impl From<&Pk> for Cell {
    fn from(key: &Pk) -> Self {
        match key {
            Pk::Int(int) => Self::Int(*int),
            Pk::Str(text) => Self::Text(text.as_ref().into()),
        }
    }
}
