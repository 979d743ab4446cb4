//! Comparisons: which types can be compared. Literals are moved to the right side.

use std::cmp::Ordering;

use holdfast_types::{Category, DataType, Value};

use super::{Checker, Typed, constant, is_number, literal, logic, time};
use crate::{
    ast::{Expr, Kind, Range},
    error::ExprError,
    predicate::{CompareOp, Operand, Predicate, exact_int},
};

impl Checker<'_> {
    pub(super) fn compare(
        &self,
        at: usize,
        op: CompareOp,
        sides: Box<[Expr<'_>; 2]>,
    ) -> Result<Typed, ExprError> {
        if sides.iter().any(time::is_literal) {
            return self.compare_time(at, op, sides);
        }
        let after_not = matches!(sides[0].kind, Kind::Not(_));
        let predicate = match self.both(sides)? {
            (Typed::Const(left), Typed::Const(right)) => {
                return constant::compare(at, op, &left, &right)
                    .map(|truth| Typed::Const(Value::Bool(truth)));
            }
            (Typed::Operand(operand), Typed::Const(value)) => {
                self.with_literal(at, operand, op, value)?
            }
            (Typed::Const(value), Typed::Operand(operand)) => {
                self.with_literal(at, operand, op.flipped(), value)?
            }
            (Typed::Operand(left), Typed::Operand(right)) => self.columns(at, left, op, right)?,
            (Typed::Condition(_), _) if after_not => {
                return Err(ExprError::new(
                    at,
                    format!(
                        "`not` binds tighter than `{op}`; write `not (...)` around the comparison"
                    ),
                ));
            }
            (Typed::Condition(_), _) | (_, Typed::Condition(_)) => {
                return Err(ExprError::new(
                    at,
                    "a condition cannot be compared; use `and`, `or` and `not`, or a range as in `1 < field <= 5`",
                ));
            }
        };
        Ok(Typed::Condition(predicate))
    }

    /// Checks a range of the form `first op field op last`.
    pub(super) fn range(&self, at: usize, range: Box<Range<'_>>) -> Result<Typed, ExprError> {
        if time::is_literal(&range.first) {
            return self.time_range(at, range);
        }
        let range = *range;
        let bounds_at = range.first.at;
        let access = self.access(range.access)?;
        let (Typed::Const(first), Typed::Const(last)) =
            (self.typed(range.first)?, self.typed(range.last)?)
        else {
            return Err(ExprError::new(at, "the ends of a range are constants"));
        };
        let operand = Operand::Column(access);
        let Some(order) = constant::order(&first, &last) else {
            return Err(ExprError::new(
                bounds_at,
                format!(
                    "invalid range: bounds are not comparable: {} and {} are not the ends of one range",
                    literal::describe(&first),
                    literal::describe(&last)
                ),
            ));
        };
        let upwards = matches!(range.first_op, CompareOp::Lt | CompareOp::Le);
        let inclusive = matches!(range.first_op, CompareOp::Le | CompareOp::Ge)
            && matches!(range.last_op, CompareOp::Le | CompareOp::Ge);
        let backwards = if upwards {
            Ordering::Greater
        } else {
            Ordering::Less
        };
        if order == backwards || (order.is_eq() && !inclusive) {
            return Err(ExprError::new(
                bounds_at,
                "invalid range: lowerbound is greater than upperbound, or excludes it: the range is empty",
            ));
        }
        let one = self.with_literal(at, operand.clone(), range.first_op.flipped(), first)?;
        let other = self.with_literal(at, operand, range.last_op, last)?;
        Ok(Typed::Condition(logic::and(vec![one, other])))
    }

    fn with_literal(
        &self,
        at: usize,
        left: Operand,
        op: CompareOp,
        value: Value,
    ) -> Result<Predicate, ExprError> {
        let wanted = left.result_type();
        let fitted = match (wanted, value) {
            (Some(wanted), Value::Float(float)) if wanted.is_integer() => {
                Ok(with_integer_literal(op, float))
            }
            (Some(wanted), value) if !has_operator(wanted, op) => Err(value),
            (Some(wanted), value) => literal::cast(value, wanted).map(|value| (op, value)),
            (None, value @ (Value::Int(_) | Value::Float(_))) => Ok((op, value)),
            (None, value) if is_plain(&left) => match value {
                Value::Str(_) => Ok((op, value)),
                Value::Bool(_) | Value::List(_) if op.is_equality() => Ok((op, value)),
                other => Err(other),
            },
            (None, value) => Err(value),
        };
        match fitted {
            Ok((op, value)) => Ok(Predicate::Compare {
                left,
                op,
                right: Operand::Literal(value),
            }),
            Err(value) => {
                let hint = match wanted.map(DataType::category) {
                    Some(Category::Bool) => "; compare with `== true` or `== false`",
                    Some(Category::Text) => "; write a string in quotes",
                    Some(Category::Array) => {
                        "; use array_contains, or one element as in `field[0]`"
                    }
                    Some(Category::Integer | Category::Floating) => "; write a number",
                    Some(Category::Timestamp) => {
                        "; write a time as in `ISO '2025-05-01T00:00:00Z'`"
                    }
                    Some(Category::Geometry | Category::Json | Category::Vector) | None => "",
                };
                let cause = mismatch(&type_name(&left), literal::type_name(&value));
                Err(ExprError::new(
                    at,
                    format!(
                        "{cause}{} cannot be compared with {} by `{op}`{hint}",
                        self.describe(&left),
                        literal::describe(&value)
                    ),
                ))
            }
        }
    }

    fn columns(
        &self,
        at: usize,
        left: Operand,
        op: CompareOp,
        right: Operand,
    ) -> Result<Predicate, ExprError> {
        let comparable = match (left.result_type(), right.result_type()) {
            (Some(l), Some(r)) if l.is_numeric() => r.is_numeric(),
            (Some(l), Some(r)) => {
                l.is_primitive() && l.category() == r.category() && has_operator(l, op)
            }
            _ => !is_plain(&left) && !is_plain(&right) || is_json_arith_and_number(&left, &right),
        };
        if comparable {
            return Ok(Predicate::Compare { left, op, right });
        }
        let is_json = |operand: &Operand| matches!(operand, Operand::Column(access) if access.data_type == DataType::Json);
        let is_array = |operand: &Operand| operand.result_type().is_some_and(DataType::is_array);
        let cause = if is_json(&left) || is_json(&right) {
            "two column comparison with JSON type is not supported: ".to_owned()
        } else if is_array(&left) || is_array(&right) {
            "field-to-field comparison involving ARRAY fields is not supported: ".to_owned()
        } else {
            mismatch(&type_name(&left), &type_name(&right))
        };
        Err(ExprError::new(
            at,
            format!(
                "{cause}{} and {} cannot be compared by `{op}`",
                self.describe(&left),
                self.describe(&right)
            ),
        ))
    }
}

/// Returns Milvus's error message for comparing two types. Empty if the types are not the problem.
fn mismatch(left: &str, right: &str) -> String {
    if left == right || left == "JSON" {
        String::new()
    } else {
        format!("comparisons between {left} and {right} are not supported: ")
    }
}

fn type_name(operand: &Operand) -> String {
    let data_type = operand.result_type().unwrap_or(&DataType::Json);
    match data_type.element() {
        Some(element) => format!("Array[{element}]"),
        None => data_type.to_string(),
    }
}

/// Whether the operand is a column, not computed.
fn is_plain(operand: &Operand) -> bool {
    matches!(operand, Operand::Column(_))
}

/// Whether values of this type can be compared by `op`.
fn has_operator(data_type: &DataType, op: CompareOp) -> bool {
    match data_type.category() {
        Category::Integer | Category::Floating | Category::Text => true,
        Category::Bool | Category::Array => op.is_equality(),
        // A time is compared with an `ISO` literal only, in `time`.
        Category::Timestamp | Category::Geometry | Category::Json | Category::Vector => false,
    }
}

/// Whether one side is arithmetic on JSON, and so a number, and the other is a numeric column.
fn is_json_arith_and_number(left: &Operand, right: &Operand) -> bool {
    let typed_number = |operand: &Operand| operand.result_type().is_some_and(DataType::is_numeric);
    let arith = |operand: &Operand| !is_plain(operand) && is_number(operand);
    (arith(left) && typed_number(right)) || (typed_number(left) && arith(right))
}

/// Converts the comparison of an integer with a float to an equivalent one with an integer, where
/// there is one. `==` and `!=` with a fraction stay as they are: no integer is equal to it, but for
/// a null row the result is still unknown.
fn with_integer_literal(op: CompareOp, float: f64) -> (CompareOp, Value) {
    if let Some(int) = exact_int(float) {
        return (op, Value::Int(int));
    }
    let (op_to_int, whole) = match op {
        CompareOp::Eq | CompareOp::Ne => return (op, Value::Float(float)),
        CompareOp::Lt | CompareOp::Le => (CompareOp::Le, float.floor()),
        CompareOp::Gt | CompareOp::Ge => (CompareOp::Ge, float.ceil()),
    };
    match exact_int(whole) {
        Some(int) => (op_to_int, Value::Int(int)),
        // The float is outside the range of `i64`.
        None => (op, Value::Float(float)),
    }
}
