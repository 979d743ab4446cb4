//! The value of a scalar field in one row, for ranking, sorting and aggregating.

use std::cmp::Ordering;

use arrow_array::{
    Array, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array, Int32Array, Int64Array,
    StringArray,
};
use holdfast_expr::predicate::{compare_int_float, exact_int};
use holdfast_types::Pk;
use serde_json::Value as Json;

use crate::{GroupValue, SegmentError};

/// The value of a field or JSON path in a row.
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
    /// The JSON text of a boolean, a list or an object that is the value of a JSON path.
    Json(Box<str>),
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

    /// The value of a JSON path. A missing value is null. As in filters, 1.0 is the same as 1, and an
    /// integer that does not fit `i64` is rounded to a float.
    #[must_use]
    pub fn of_json(value: Option<Json>) -> Self {
        match value {
            None | Some(Json::Null) => Self::Null,
            Some(Json::String(text)) => Self::Text(text.into()),
            Some(Json::Number(number)) => match number.as_i64() {
                Some(int) => Self::Int(int),
                None => number.as_f64().map_or(Self::Null, Self::of_json_float),
            },
            Some(mut other @ (Json::Bool(_) | Json::Array(_) | Json::Object(_))) => {
                other.sort_all_objects();
                Self::Json(other.to_string().into())
            }
        }
    }

    /// A JSON number, as an integer if one is equal to it.
    pub(crate) fn of_json_float(float: f64) -> Self {
        exact_int(float).map_or(Self::Float(float), Self::Int)
    }

    /// The key of the group of the rows that have this value.
    pub(crate) fn into_group(self) -> GroupValue {
        match self {
            Self::Null => GroupValue::Null,
            Self::Int(int) => GroupValue::Int(int),
            Self::Float(float) => GroupValue::Json(Json::from(float).to_string().into()),
            Self::Text(text) => GroupValue::Str(text),
            Self::Json(text) => GroupValue::Json(text),
        }
    }

    /// The value that the rows of a group have in one field or path.
    #[must_use]
    pub fn of_group(group: &GroupValue) -> Self {
        match group {
            GroupValue::Null | GroupValue::Tuple(_) => Self::Null,
            GroupValue::Bool(truth) => Self::Int(i64::from(*truth)),
            GroupValue::Int(int) => Self::Int(*int),
            GroupValue::Str(text) => Self::Text(text.clone()),
            GroupValue::Json(text) => match text.parse() {
                Ok(float) => Self::Float(float),
                Err(_) => Self::Json(text.clone()),
            },
        }
    }

    /// The value, if it is a number.
    #[must_use]
    pub fn number(&self) -> Option<f64> {
        match self {
            Self::Int(int) => Some(*int as f64),
            Self::Float(float) => Some(*float),
            Self::Null | Self::Text(_) | Self::Json(_) => None,
        }
    }

    /// The memory that the value takes, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        let text = match self {
            Self::Text(text) | Self::Json(text) => text.len(),
            Self::Null | Self::Int(_) | Self::Float(_) => 0,
        };
        (size_of::<Self>() + text) as u64
    }

    /// The order of two values of one field or path. Equal if one is null. As in Milvus, JSON values of
    /// different types are ordered by the first character of their JSON text.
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
            (Self::Text(a), Self::Text(b)) | (Self::Json(a), Self::Json(b)) => a.cmp(b),
            (Self::Null, _) | (_, Self::Null) => Ordering::Equal,
            (Self::Text(_), _) | (_, Self::Json(_)) => Ordering::Less,
            (Self::Json(_), _) | (_, Self::Text(_)) => Ordering::Greater,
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
