//! Reads the value of an operand in a row.

use std::cmp::Ordering;

use arrow_array::{
    Array, ArrayRef, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array, Int32Array,
    Int64Array, ListArray, StringArray,
};
use arrow_schema::DataType as Arrow;
use holdfast_expr::{
    ArithOp, FieldAccess, Operand, PathStep,
    predicate::{compare_int_float, exact_int},
};
use holdfast_types::{Category, DataType, Value};
use serde_json::Value as Json;

use super::{
    Evaluation,
    json::{JsonColumn, Slot},
};
use crate::{SegmentError, fields::downcast};

/// The value of an operand in a row.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scalar<'a> {
    Bool(bool),
    Int(i64),
    Float(f64),
    Str(&'a str),
    /// A JSON list or object, which is not equal to any scalar.
    Other,
}

impl<'a> Scalar<'a> {
    /// Converts a literal. Returns `None` for null and lists.
    pub(super) fn of_value(value: &'a Value) -> Option<Self> {
        match value {
            Value::Null | Value::List(_) => None,
            Value::Bool(b) => Some(Self::Bool(*b)),
            Value::Int(i) => Some(Self::Int(*i)),
            Value::Float(x) => Some(Self::Float(*x)),
            Value::Str(s) => Some(Self::Str(s)),
        }
    }

    /// Converts a JSON value. Returns `None` for null. Integers that do not fit `i64` become
    /// floats.
    pub(super) fn of_json(value: &'a Json) -> Option<Self> {
        match value {
            Json::Bool(b) => Some(Self::Bool(*b)),
            Json::Number(n) => n
                .as_i64()
                .map(Self::Int)
                .or_else(|| n.as_f64().map(Self::Float)),
            Json::String(s) => Some(Self::Str(s)),
            Json::Array(_) | Json::Object(_) => Some(Self::Other),
            Json::Null => None,
        }
    }

    /// Compares numbers by value and text by bytes. `None` if the types cannot be compared.
    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        match (self, other) {
            (Self::Int(a), Self::Int(b)) => Some(a.cmp(&b)),
            (Self::Float(a), Self::Float(b)) => a.partial_cmp(&b),
            (Self::Int(a), Self::Float(b)) => compare_int_float(a, b),
            (Self::Float(a), Self::Int(b)) => compare_int_float(b, a).map(Ordering::reverse),
            (Self::Str(a), Self::Str(b)) => Some(a.cmp(b)),
            (Self::Bool(a), Self::Bool(b)) => Some(a.cmp(&b)),
            _ => None,
        }
    }

    pub(super) fn equals(self, other: Self) -> bool {
        self.compare(other).is_some_and(Ordering::is_eq)
    }

    pub(super) fn arith(op: ArithOp, left: Self, right: Self) -> Option<Self> {
        match (left, right) {
            (Self::Int(a), Self::Int(b)) => op.integers(a, b).map(Self::Int),
            _ if op.needs_integers() => op.integers(left.int()?, right.int()?).map(Self::Int),
            _ => op.floats(left.float()?, right.float()?).map(Self::Float),
        }
    }

    /// The integer that is equal to this value. The JSON numbers `11` and `11.0` are the same.
    fn int(self) -> Option<i64> {
        match self {
            Self::Int(i) => Some(i),
            Self::Float(x) => exact_int(x),
            Self::Bool(_) | Self::Str(_) | Self::Other => None,
        }
    }

    fn float(self) -> Option<f64> {
        match self {
            Self::Int(i) => Some(i as f64),
            Self::Float(x) => Some(x),
            Self::Bool(_) | Self::Str(_) | Self::Other => None,
        }
    }
}

/// Rounds a float literal to binary32, the precision of `Float` columns.
pub(super) fn rounded(value: f64) -> f64 {
    f64::from(value as f32)
}

/// A scalar column, downcast to its array type.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScalarColumn<'a> {
    Bool(&'a BooleanArray),
    Int8(&'a Int8Array),
    Int16(&'a Int16Array),
    Int32(&'a Int32Array),
    Int64(&'a Int64Array),
    Float(&'a Float32Array),
    Double(&'a Float64Array),
    Str(&'a StringArray),
}

impl<'a> ScalarColumn<'a> {
    pub(super) fn new(column: &'a dyn Array) -> Result<Self, SegmentError> {
        Ok(match column.data_type() {
            Arrow::Boolean => Self::Bool(downcast(column)?),
            Arrow::Int8 => Self::Int8(downcast(column)?),
            Arrow::Int16 => Self::Int16(downcast(column)?),
            Arrow::Int32 => Self::Int32(downcast(column)?),
            Arrow::Int64 => Self::Int64(downcast(column)?),
            Arrow::Float32 => Self::Float(downcast(column)?),
            Arrow::Float64 => Self::Double(downcast(column)?),
            Arrow::Utf8 => Self::Str(downcast(column)?),
            other => {
                return Err(SegmentError::Internal(format!(
                    "a column of {other} has no scalars"
                )));
            }
        })
    }

    pub(super) fn array(self) -> &'a dyn Array {
        match self {
            Self::Bool(a) => a,
            Self::Int8(a) => a,
            Self::Int16(a) => a,
            Self::Int32(a) => a,
            Self::Int64(a) => a,
            Self::Float(a) => a,
            Self::Double(a) => a,
            Self::Str(a) => a,
        }
    }

    /// The value, without a check for null.
    pub(super) fn value(self, row: usize) -> Scalar<'a> {
        match self {
            Self::Bool(a) => Scalar::Bool(a.value(row)),
            Self::Int8(a) => Scalar::Int(a.value(row).into()),
            Self::Int16(a) => Scalar::Int(a.value(row).into()),
            Self::Int32(a) => Scalar::Int(a.value(row).into()),
            Self::Int64(a) => Scalar::Int(a.value(row)),
            Self::Float(a) => Scalar::Float(a.value(row).into()),
            Self::Double(a) => Scalar::Float(a.value(row)),
            Self::Str(a) => Scalar::Str(a.value(row)),
        }
    }

    pub(super) fn get(self, row: usize) -> Option<Scalar<'a>> {
        (!self.array().is_null(row)).then(|| self.value(row))
    }
}

/// Reads an operand row by row.
pub(super) enum Reader<'a> {
    /// A constant. `None` means null.
    Literal(Option<Scalar<'a>>),
    Column(ScalarColumn<'a>),
    Element {
        list: &'a ListArray,
        values: ScalarColumn<'a>,
        index: usize,
    },
    Length(&'a ListArray),
    Json {
        column: &'a JsonColumn,
        slot: Slot<'a>,
    },
    JsonLength {
        column: &'a JsonColumn,
        slot: Slot<'a>,
    },
    Arith {
        op: ArithOp,
        left: Box<Reader<'a>>,
        right: Box<Reader<'a>>,
    },
}

impl<'a> Reader<'a> {
    /// Returns the operand's value in `row`, or `None` if it has none. The parser's nesting limit
    /// bounds the recursion.
    pub(super) fn get(&self, row: usize) -> Option<Scalar<'a>> {
        match self {
            Self::Literal(value) => *value,
            Self::Column(column) => column.get(row),
            Self::Element {
                list,
                values,
                index,
            } => {
                if list.is_null(row) || *index >= list.value_length(row) as usize {
                    return None;
                }
                values.get(list.value_offsets()[row] as usize + index)
            }
            Self::Length(list) => {
                (!list.is_null(row)).then(|| Scalar::Int(list.value_length(row).into()))
            }
            Self::Json { column, slot } => Scalar::of_json(column.value(row, *slot)?),
            Self::JsonLength { column, slot } => {
                let length = column.value(row, *slot)?.as_array()?.len();
                i64::try_from(length).ok().map(Scalar::Int)
            }
            Self::Arith { op, left, right } => Scalar::arith(*op, left.get(row)?, right.get(row)?),
        }
    }
}

impl Evaluation<'_> {
    pub(super) fn column(&self, access: &FieldAccess) -> Result<&ArrayRef, SegmentError> {
        self.columns
            .get(&access.field)
            .ok_or(SegmentError::UnknownField(access.field))
    }

    pub(super) fn json<'p>(
        &self,
        access: &'p FieldAccess,
    ) -> Result<(&JsonColumn, Slot<'p>), SegmentError> {
        self.json
            .get(&access.field)
            .and_then(|column| Some((column, column.slot(&access.path)?)))
            .ok_or(SegmentError::UnknownField(access.field))
    }

    pub(super) fn reader<'a>(&'a self, operand: &'a Operand) -> Result<Reader<'a>, SegmentError> {
        Ok(match operand {
            Operand::Literal(value) => Reader::Literal(Scalar::of_value(value)),
            Operand::Column(access) => self.access(access)?,
            Operand::Arith { op, left, right } => Reader::Arith {
                op: *op,
                left: Box::new(self.reader(left)?),
                right: Box::new(self.reader(right)?),
            },
            Operand::ArrayLength(access) if access.data_type == DataType::Json => {
                let (column, slot) = self.json(access)?;
                Reader::JsonLength { column, slot }
            }
            Operand::ArrayLength(access) => Reader::Length(downcast(self.column(access)?)?),
        })
    }

    pub(super) fn access<'a>(
        &'a self,
        access: &'a FieldAccess,
    ) -> Result<Reader<'a>, SegmentError> {
        Ok(match access.data_type.category() {
            Category::Json => {
                let (column, slot) = self.json(access)?;
                Reader::Json { column, slot }
            }
            Category::Array if let Some(PathStep::Index(index)) = access.path.first() => {
                let list: &ListArray = downcast(self.column(access)?)?;
                Reader::Element {
                    list,
                    values: ScalarColumn::new(list.values())?,
                    index: *index,
                }
            }
            Category::Bool
            | Category::Integer
            | Category::Floating
            | Category::Text
            | Category::Timestamp
            | Category::Geometry
            | Category::Array
            | Category::Vector => Reader::Column(ScalarColumn::new(self.column(access)?)?),
        })
    }
}
