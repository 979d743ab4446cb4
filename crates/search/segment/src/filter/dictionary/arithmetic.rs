//! Comparisons with one arithmetic operation, such as `price * 1.2 < 100`.
//!
//! Adding, subtracting, multiplying or dividing by a constant keeps or reverses the order of numbers. So
//! a binary search finds the codes that pass. It evaluates the operation as a scan does, because solving
//! the comparison for the field would round and overflow differently.

use std::{cmp::Ordering, ops::Range};

use holdfast_expr::{ArithOp, CompareOp, Operand};

use super::{CodeSet, Entry, Kind, Postings};
use crate::filter::{calculation::Calculation, leaf, operand::Scalar};

/// A search gives up after this many steps. That happens if many values overflow, or if integers and
/// floats with different results alternate.
const STEPS_MAX: usize = 256;

/// The condition `value <operation> constant <comparison> literal`.
#[derive(Clone, Copy)]
pub(super) struct Arithmetic<'p> {
    operation: ArithOp,
    constant: Scalar<'p>,
    comparison: CompareOp,
    literal: Scalar<'p>,
}

impl<'p> Arithmetic<'p> {
    /// Returns `None` if the comparison has another form.
    pub(super) fn of(calculation: Calculation<'p>) -> Option<Self> {
        let Calculation {
            left: Operand::Arith { op, left, right },
            op: comparison,
            right: Operand::Literal(literal),
        } = calculation
        else {
            return None;
        };
        let commutes = matches!(op, ArithOp::Add | ArithOp::Mul);
        let constant = match (&**left, &**right) {
            (Operand::Column(_), Operand::Literal(constant)) => constant,
            (Operand::Literal(constant), Operand::Column(_)) if commutes => constant,
            _ => return None,
        };
        Some(Self {
            operation: *op,
            constant: Scalar::of_value(constant)?,
            comparison,
            literal: Scalar::of_value(literal)?,
        })
    }

    /// The result of the condition for one value. `None` means unknown.
    #[inline]
    pub(super) fn test(&self, entry: Entry) -> Option<bool> {
        if let (Entry::Int(value), Scalar::Int(constant), Scalar::Int(literal)) =
            (entry, self.constant, self.literal)
        {
            let result = self.operation.integers(value, constant)?;
            return Some(self.comparison.holds(result.cmp(&literal)));
        }
        let result = Scalar::arith(self.operation, number(entry)?, self.constant)?;
        Some(leaf::holds(self.comparison, result, self.literal))
    }

    /// Finds the codes for which the condition has the result `wanted` by a binary search. `None` if
    /// the operation does not keep the order, or the search gives up.
    pub(super) fn search(&self, values: &Postings, wanted: bool) -> Option<CodeSet> {
        if !matches!(
            self.operation,
            ArithOp::Add | ArithOp::Sub | ArithOp::Mul | ArithOp::Div
        ) {
            return None;
        }
        let mut found = Vec::new();
        let mut open = vec![values.codes_of_kind(Kind::Number)];
        for _ in 0..STEPS_MAX {
            let Some(codes) = open.pop() else {
                return Some(CodeSet::union(found));
            };
            if codes.len() > 1 && !self.is_uniform(values, &codes) {
                let middle = codes.start.midpoint(codes.end);
                open.extend([codes.start..middle, middle..codes.end]);
            } else if !codes.is_empty() && self.test(values.entries[codes.start]) == Some(wanted) {
                found.push(codes);
            }
        }
        None
    }

    /// Whether the first and the last of these numbers prove that all have the same result. Integers
    /// and floats are calculated differently, so the bounds of each type are tested.
    fn is_uniform(&self, values: &Postings, codes: &Range<usize>) -> bool {
        let (int_min, float_min) = as_both_types(values.entries[codes.start], f64::ceil);
        let (int_max, float_max) = as_both_types(values.entries[codes.end - 1], f64::floor);
        let ints = (int_min <= int_max).then(|| [int_min, int_max].map(Scalar::Int));
        let floats = (values.has_floats).then(|| [float_min, float_max].map(Scalar::Float));
        let bounds = ints.into_iter().chain(floats).flatten();
        let mut orders = bounds.map(|bound| self.order(bound));
        let first = orders.next().flatten();
        first.is_some() && orders.all(|order| order == first)
    }

    /// How the result of the operation compares with the literal. `None` if it has no result.
    fn order(&self, value: Scalar<'p>) -> Option<Ordering> {
        Scalar::arith(self.operation, value, self.constant)?.compare(self.literal)
    }
}

fn number(entry: Entry) -> Option<Scalar<'static>> {
    match entry {
        Entry::Int(value) => Some(Scalar::Int(value)),
        Entry::Float { bits } => Some(Scalar::Float(f64::from_bits(bits))),
        _ => None,
    }
}

/// Converts a number to the nearest integer in the direction of `round`, and to the nearest float.
fn as_both_types(entry: Entry, round: fn(f64) -> f64) -> (i64, f64) {
    match number(entry) {
        Some(Scalar::Int(value)) => (value, value as f64),
        Some(Scalar::Float(value)) => (round(value) as i64, value),
        _ => unreachable!("only the codes of numbers are searched"),
    }
}
