//! Arithmetic and comparisons of constants, computed once while parsing.

use std::cmp::Ordering;

use holdfast_types::Value;

use super::literal::describe;
use crate::{
    error::ExprError,
    predicate::{ArithOp, CompareOp, compare_int_float},
};

pub(super) fn negate(at: usize, value: &Value) -> Result<Value, ExprError> {
    match value {
        Value::Int(int) => int
            .checked_neg()
            .map(Value::Int)
            .ok_or_else(|| overflow(at)),
        Value::Float(float) => Ok(Value::Float(-float)),
        other => Err(ExprError::new(
            at,
            format!("`-` needs a number, not {}", describe(other)),
        )),
    }
}

pub(super) fn arith(
    at: usize,
    op: ArithOp,
    left: &Value,
    right: &Value,
) -> Result<Value, ExprError> {
    check_shift(at, op, right)?;
    let is_zero = matches!(right, Value::Int(0)) || matches!(right, Value::Float(x) if *x == 0.0);
    let divides = matches!(op, ArithOp::Div | ArithOp::Mod);
    match (left, right) {
        (Value::Int(_) | Value::Float(_), _) if divides && is_zero => Err(by_zero(at, op)),
        (Value::Int(l), Value::Int(r)) => op
            .integers(*l, *r)
            .map(Value::Int)
            .ok_or_else(|| overflow(at)),
        _ => {
            let l = float(at, op, left)?;
            let r = float(at, op, right)?;
            if op.needs_integers() {
                return Err(ExprError::new(at, integers_only(op)));
            }
            op.floats(l, r)
                .map(Value::Float)
                .ok_or_else(|| overflow(at))
        }
    }
}

/// The error for `/` or `%` with a constant zero.
pub(super) fn by_zero(at: usize, op: ArithOp) -> ExprError {
    let verb = match op {
        ArithOp::Mod => "modulo",
        _ => "divide",
    };
    ExprError::new(
        at,
        format!("cannot {verb} by zero: `{op}` has a divisor of zero"),
    )
}

/// Returns the error message for a float operand of `%` or a bitwise operator.
pub(super) fn integers_only(op: ArithOp) -> String {
    let what = match op {
        ArithOp::Mod => "modulo",
        _ => "bitwise operations",
    };
    format!("{what} can only apply on integer types: `{op}` needs integers")
}

/// Refuses a shift by more bits than an integer has.
pub(super) fn check_shift(at: usize, op: ArithOp, amount: &Value) -> Result<(), ExprError> {
    match (op, amount) {
        (ArithOp::ShiftLeft | ArithOp::ShiftRight, Value::Int(bits)) if !(0..64).contains(bits) => {
            let problem = format!("shift amount must be in range [0, 64), got {bits}");
            Err(ExprError::new(at, problem))
        }
        _ => Ok(()),
    }
}

/// Computes a constant power. The result is an integer if both operands and the result are 64-bit
/// integers, and otherwise a float.
pub(super) fn power(at: usize, base: &Value, exponent: &Value) -> Result<Value, ExprError> {
    if let (Value::Int(base), Value::Int(exponent)) = (base, exponent) {
        let exact = u32::try_from(*exponent)
            .ok()
            .and_then(|e| base.checked_pow(e));
        if let Some(exact) = exact {
            return Ok(Value::Int(exact));
        }
    }
    let result = float(at, "**", base)?.powf(float(at, "**", exponent)?);
    if result.is_finite() {
        Ok(Value::Float(result))
    } else {
        Err(overflow(at))
    }
}

/// The result of comparing two constants, or an error if they cannot be compared.
pub(super) fn compare(
    at: usize,
    op: CompareOp,
    left: &Value,
    right: &Value,
) -> Result<bool, ExprError> {
    let order = match (left, right) {
        (Value::Bool(l), Value::Bool(r)) if op.is_equality() => Some(l.cmp(r)),
        _ => order(left, right),
    };
    order.map(|order| op.holds(order)).ok_or_else(|| {
        ExprError::new(
            at,
            format!(
                "{} and {} cannot be compared with `{op}`",
                describe(left),
                describe(right)
            ),
        )
    })
}

/// The order of two numbers or two strings; `None` for other pairs.
pub(super) fn order(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Int(l), Value::Int(r)) => Some(l.cmp(r)),
        (Value::Float(l), Value::Float(r)) => l.partial_cmp(r),
        (Value::Int(l), Value::Float(r)) => compare_int_float(*l, *r),
        (Value::Float(l), Value::Int(r)) => compare_int_float(*r, *l).map(Ordering::reverse),
        (Value::Str(l), Value::Str(r)) => Some(l.cmp(r)),
        _ => None,
    }
}

fn float(at: usize, op: impl std::fmt::Display, value: &Value) -> Result<f64, ExprError> {
    match value {
        Value::Int(int) => Ok(*int as f64),
        Value::Float(float) => Ok(*float),
        other => Err(ExprError::new(
            at,
            format!("`{op}` needs numbers, not {}", describe(other)),
        )),
    }
}

fn overflow(at: usize) -> ExprError {
    ExprError::new(at, "the constant is too large to compute")
}
