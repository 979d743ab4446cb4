//! Decides from the smallest and the largest value of columns that no row can pass a filter.

use std::{cmp::Ordering, sync::Arc};

use arrow_array::ArrayRef;
use holdfast_expr::{CompareOp, FieldAccess, InList, Operand, Predicate};
use holdfast_types::{Category, DataType, FieldId, Value};

use super::operand::{Scalar, ScalarColumn, rounded};
use crate::SegmentError;

/// Only this many parts of a filter are looked at, so that a decision takes microseconds.
const PARTS_MAX: usize = 64;

/// Min/max statistics of a numeric or string column.
#[derive(Debug, Default)]
pub(crate) struct ValueRange {
    /// The smallest and the largest value. `None` if all are null or NaN.
    ends: Option<(Value, Value)>,
    has_null: bool,
    has_nan: bool,
}

/// Whether a condition may be true for some row, and whether it may be false for some row.
#[derive(Clone, Copy)]
struct Possible {
    holds: bool,
    fails: bool,
}

impl Possible {
    const BOTH: Self = Self {
        holds: true,
        fails: true,
    };

    fn not(self) -> Self {
        Self {
            holds: self.fails,
            fails: self.holds,
        }
    }

    fn and(self, other: Self) -> Self {
        Self {
            holds: self.holds && other.holds,
            fails: self.fails || other.fails,
        }
    }
}

/// Whether it is certain that the filter is true for no row. `range_of` gives the range of a field,
/// if it is known.
pub(crate) fn rules_out(
    filter: &Predicate,
    range_of: &dyn Fn(FieldId) -> Option<Arc<ValueRange>>,
) -> bool {
    let mut judge = Judge {
        range_of,
        parts_left: PARTS_MAX,
    };
    !judge.possible(filter).holds
}

struct Judge<'a> {
    range_of: &'a dyn Fn(FieldId) -> Option<Arc<ValueRange>>,
    parts_left: usize,
}

impl Judge<'_> {
    fn possible(&mut self, condition: &Predicate) -> Possible {
        self.parts_left = self.parts_left.saturating_sub(1);
        match condition {
            Predicate::Const(holds) => Possible {
                holds: *holds,
                fails: !*holds,
            },
            Predicate::And(children) => self.all(children, |possible| possible),
            Predicate::Or(children) => self.all(children, Possible::not).not(),
            Predicate::Not(child) => self.possible(child).not(),
            Predicate::Compare {
                left: Operand::Column(access),
                op,
                right: Operand::Literal(literal),
            } => self.by_range(access, |range| {
                range.compare(*op, literal_for(access, Scalar::of_value(literal)?))
            }),
            Predicate::In {
                operand: Operand::Column(access),
                values,
            } => self.by_range(access, |range| Some(range.is_in(access, values))),
            Predicate::IsNull { access } => self.by_range(access, |range| {
                Some(Possible {
                    holds: range.has_null,
                    fails: range.ends.is_some() || range.has_nan,
                })
            }),
            Predicate::Compare { .. }
            | Predicate::Elements { .. }
            | Predicate::In { .. }
            | Predicate::Like { .. }
            | Predicate::Call { .. }
            | Predicate::Exists { .. }
            | Predicate::Contains { .. }
            | Predicate::BoolColumn(_)
            | Predicate::Spatial { .. }
            | Predicate::TextMatch { .. } => Possible::BOTH,
        }
    }

    /// The conjunction of the children, each changed by `each`.
    fn all(&mut self, children: &[Predicate], each: fn(Possible) -> Possible) -> Possible {
        let mut all = Possible {
            holds: true,
            fails: false,
        };
        for child in children {
            if self.parts_left == 0 {
                return all.and(Possible::BOTH);
            }
            all = all.and(each(self.possible(child)));
        }
        all
    }

    fn by_range(
        &self,
        access: &FieldAccess,
        decide: impl FnOnce(&ValueRange) -> Option<Possible>,
    ) -> Possible {
        let has_range = match access.data_type.category() {
            Category::Integer | Category::Floating | Category::Text | Category::Timestamp => true,
            Category::Bool
            | Category::Geometry
            | Category::Json
            | Category::Array
            | Category::Vector => false,
        };
        let range = has_range.then(|| (self.range_of)(access.field)).flatten();
        range
            .and_then(|range| decide(&range))
            .unwrap_or(Possible::BOTH)
    }
}

/// The literal as it is compared with the column.
fn literal_for<'a>(access: &FieldAccess, literal: Scalar<'a>) -> Scalar<'a> {
    match literal {
        Scalar::Float(x) if access.data_type == DataType::Float => Scalar::Float(rounded(x)),
        other => other,
    }
}

impl ValueRange {
    /// The range of a column without nulls.
    pub(crate) fn between(min: Value, max: Value) -> Self {
        Self {
            ends: Some((min, max)),
            ..Self::default()
        }
    }

    /// Computes the range of a numeric or string column from its chunks.
    pub(crate) fn of(columns: &[ArrayRef]) -> Result<Self, SegmentError> {
        let mut range = Self::default();
        let mut ends: Option<(Scalar<'_>, Scalar<'_>)> = None;
        for column in columns {
            let values = ScalarColumn::new(&**column)?;
            for row in 0..column.len() {
                match values.get(row) {
                    None => range.has_null = true,
                    Some(Scalar::Float(x)) if x.is_nan() => range.has_nan = true,
                    Some(value) => {
                        let (min, max) = ends.get_or_insert((value, value));
                        if value.compare(*max) == Some(Ordering::Greater) {
                            *max = value;
                        } else if value.compare(*min) == Some(Ordering::Less) {
                            *min = value;
                        }
                    }
                }
            }
        }
        range.ends = ends.map(|(min, max)| (owned(min), owned(max)));
        Ok(range)
    }

    /// Returns which results `column op literal` can have. `None` if the literal can't be compared
    /// with the values.
    fn compare(&self, op: CompareOp, literal: Scalar<'_>) -> Option<Possible> {
        // NaN differs from everything, and is neither smaller nor larger.
        let mut possible = Possible {
            holds: self.has_nan && op == CompareOp::Ne,
            fails: self.has_nan && op != CompareOp::Ne,
        };
        if let Some((min, max)) = &self.ends {
            let order = |end: &Value| Scalar::of_value(end)?.compare(literal);
            let orders = order(min)?..=order(max)?;
            for order in [Ordering::Less, Ordering::Equal, Ordering::Greater] {
                possible.holds |= orders.contains(&order) && op.holds(order);
                possible.fails |= orders.contains(&order) && !op.holds(order);
            }
        }
        Some(possible)
    }

    fn is_in(&self, access: &FieldAccess, list: &InList) -> Possible {
        Possible {
            holds: self.may_have(list.ints(), |x| Scalar::Int(*x))
                || self.may_have(list.floats(), |x| literal_for(access, Scalar::Float(*x)))
                || self.may_have(list.strs(), |x| Scalar::Str(x)),
            fails: self.ends.is_some() || self.has_nan,
        }
    }

    /// Whether one of these ascending values may be in the range.
    fn may_have<T>(&self, values: &[T], scalar: impl Fn(&T) -> Scalar<'_>) -> bool {
        let Some((min, max)) = &self.ends else {
            return false;
        };
        let is = |value: &T, order: Ordering, end: &Value| {
            Scalar::of_value(end).and_then(|end| scalar(value).compare(end)) == Some(order)
        };
        let below = values.partition_point(|value| is(value, Ordering::Less, min));
        values
            .get(below)
            .is_some_and(|first| !is(first, Ordering::Greater, max))
    }
}

/// Returns the indexes of `places`, stably sorted by value with null and NaN first. Each place is
/// an index into `parts` and a row within that part.
pub(crate) fn ascending(
    parts: &[ArrayRef],
    places: &[(usize, usize)],
) -> Result<Vec<u32>, SegmentError> {
    let parts = parts.iter().map(|part| ScalarColumn::new(&**part));
    let parts: Vec<_> = parts.collect::<Result<_, _>>()?;
    let value = |place: u32| {
        let (part, row) = places[place as usize];
        let value = parts[part].get(row);
        value.filter(|value| !matches!(value, Scalar::Float(x) if x.is_nan()))
    };
    let mut order: Vec<u32> = (0..places.len() as u32).collect();
    order.sort_by(|a, b| match (value(*a), value(*b)) {
        (Some(a), Some(b)) => a.compare(b).unwrap_or(Ordering::Equal),
        (a, b) => a.is_some().cmp(&b.is_some()),
    });
    Ok(order)
}

fn owned(scalar: Scalar<'_>) -> Value {
    match scalar {
        Scalar::Bool(b) => Value::Bool(b),
        Scalar::Int(i) => Value::Int(i),
        Scalar::Float(x) => Value::Float(x),
        Scalar::Str(s) => Value::Str(s.to_owned()),
        Scalar::Other => Value::Null,
    }
}
