//! Looks for many values in an array, in one pass over its elements.

use std::collections::HashMap;

use holdfast_expr::{ContainsMode, predicate::exact_int};
use holdfast_types::{DataType, Value};
use serde_json::Value as Json;

use super::operand::{Scalar, rounded};

/// Up to this many values, comparing each with every element is faster than hashing.
pub(super) const COMPARED_MAX: usize = 8;

/// A normalized value for hashing, so that equal values such as 1 and 1.0 have the same key.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum Key<'a> {
    Null,
    Bool(bool),
    Int(i64),
    /// The bits of a number that no `Int` is equal to.
    Float(u64),
    Str(&'a str),
    List(Box<[Key<'a>]>),
}

impl<'a> Key<'a> {
    /// Returns a scalar's key, or `None` if no literal can equal the scalar.
    pub(super) fn of_scalar(scalar: Scalar<'a>) -> Option<Self> {
        Some(match scalar {
            Scalar::Bool(b) => Self::Bool(b),
            Scalar::Int(i) => Self::Int(i),
            Scalar::Float(x) => exact_int(x).map_or(Self::Float(x.to_bits()), Self::Int),
            Scalar::Str(s) => Self::Str(s),
            Scalar::Other => return None,
        })
    }

    /// Returns a JSON value's key, or `None` if no literal can equal the value.
    pub(super) fn of_json(json: &'a Json) -> Option<Self> {
        match json {
            Json::Null => Some(Self::Null),
            Json::Array(items) => {
                let keys: Option<_> = items.iter().map(Self::of_json).collect();
                keys.map(Self::List)
            }
            other => Self::of_scalar(Scalar::of_json(other)?),
        }
    }

    /// The key of a literal that is compared with elements of this type.
    fn of_value(value: &'a Value, element: Option<&DataType>) -> Self {
        match value {
            Value::Null => Self::Null,
            Value::Bool(b) => Self::Bool(*b),
            Value::Int(i) => Self::Int(*i),
            Value::Float(x) => {
                let x = if element == Some(&DataType::Float) {
                    rounded(*x)
                } else {
                    *x
                };
                exact_int(x).map_or(Self::Float(x.to_bits()), Self::Int)
            }
            Value::Str(s) => Self::Str(s),
            Value::List(items) => {
                Self::List(items.iter().map(|v| Self::of_value(v, None)).collect())
            }
        }
    }
}

/// The values that a contains condition looks for, as a hash set.
pub(super) struct Members<'a> {
    /// Each value, with the last row in which it was found.
    values: HashMap<Key<'a>, Option<usize>>,
    /// How many of the values a row's array must contain.
    needed: usize,
}

impl<'a> Members<'a> {
    /// Builds the set. `values` must not be empty.
    pub(super) fn new(values: &'a [Value], element: Option<&DataType>, mode: ContainsMode) -> Self {
        let mut keys = HashMap::new();
        for value in values {
            keys.insert(Key::of_value(value, element), None);
        }
        Self {
            needed: match mode {
                ContainsMode::One | ContainsMode::All => keys.len(),
                ContainsMode::Any => 1,
            },
            values: keys,
        }
    }

    /// Whether a row's elements include enough of the values. Call it at most once per row.
    pub(super) fn are_in(&mut self, row: usize, elements: impl Iterator<Item = Key<'a>>) -> bool {
        let needed = self.needed;
        let found = elements.filter(|element| {
            let last = self.values.get_mut(element);
            last.is_some_and(|last| last.replace(row) != Some(row))
        });
        found.take(needed).count() == needed
    }
}
