//! Comparisons of times: `field [± INTERVAL '…'] op ISO '…'`, either way round.
//!
//! These comparisons are rewritten to compare the field with integers, so that indexes and the
//! value ranges of segments apply.

use std::cmp::Ordering;

use holdfast_types::{DataType, Interval, Value, timestamptz::RANGE};

use super::{Checker, Typed, logic};
use crate::{
    ast::{Expr, Kind, Range},
    error::ExprError,
    predicate::{ArithOp, CompareOp, Operand, Predicate},
};

pub(super) fn is_literal(expr: &Expr<'_>) -> bool {
    matches!(expr.kind, Kind::Time(_))
}

/// The error for a time or interval literal outside a comparison of times.
pub(super) fn misplaced(at: usize) -> ExprError {
    ExprError::new(
        at,
        "`ISO` and `INTERVAL` are for comparisons as in `field + INTERVAL 'P1D' > ISO '2025-05-01T00:00:00Z'`",
    )
}

impl Checker<'_> {
    /// A comparison of which one side is a time.
    pub(super) fn compare_time(
        &self,
        at: usize,
        op: CompareOp,
        sides: Box<[Expr<'_>; 2]>,
    ) -> Result<Typed, ExprError> {
        let [left, right] = *sides;
        let (side, op, limit) = match (&left.kind, &right.kind) {
            (_, &Kind::Time(limit)) => (left, op, limit),
            (&Kind::Time(limit), _) => (right, op.flipped(), limit),
            _ => return Err(misplaced(at)),
        };
        let (field, interval) = without_interval(side)?;
        let column = self.time_column(field.at, self.typed(field)?)?;
        Ok(Typed::Condition(moved(&column, interval, op, limit)))
    }

    /// Checks a range of the form `ISO '…' op field op ISO '…'`.
    pub(super) fn time_range(&self, at: usize, range: Box<Range<'_>>) -> Result<Typed, ExprError> {
        let range = *range;
        let (Kind::Time(first), Kind::Time(last)) = (range.first.kind, range.last.kind) else {
            return Err(ExprError::new(
                at,
                "both ends of a range of times need `ISO`",
            ));
        };
        let column = self.time_column(range.access.at, self.column(Box::new(range.access))?)?;
        Ok(Typed::Condition(logic::and(vec![
            compare(&column, range.first_op.flipped(), first),
            compare(&column, range.last_op, last),
        ])))
    }

    fn time_column(&self, at: usize, side: Typed) -> Result<Operand, ExprError> {
        let problem = match side {
            Typed::Operand(column) if column.result_type() == Some(&DataType::Timestamptz) => {
                return Ok(column);
            }
            Typed::Operand(other) => {
                format!("{} is not a timestamptz datatype", self.describe(&other))
            }
            Typed::Const(_) | Typed::Condition(_) => {
                "a time is compared with a Timestamptz field".to_owned()
            }
        };
        Err(ExprError::new(at, problem))
    }
}

/// Divides `field + INTERVAL '…'` into its parts.
fn without_interval(side: Expr<'_>) -> Result<(Expr<'_>, Interval), ExprError> {
    let Kind::Arith(op, parts) = side.kind else {
        return Ok((side, Interval::default()));
    };
    let [field, added] = *parts;
    match (op, added.kind) {
        (ArithOp::Add, Kind::Interval(interval)) => Ok((field, interval)),
        (ArithOp::Sub, Kind::Interval(interval)) => Ok((field, -interval)),
        _ => Err(misplaced(side.at)),
    }
}

/// Builds the predicate for `column + interval op limit`.
fn moved(column: &Operand, interval: Interval, op: CompareOp, limit: i64) -> Predicate {
    let thresholds = interval.thresholds(limit);
    if let Some(only) = thresholds.only() {
        return compare(column, op, only);
    }
    let is = |op, time| compare(column, op, time);
    let start = thresholds.month.start;
    let end = thresholds.month.end;
    logic::or(vec![
        logic::and(vec![is(CompareOp::Lt, start), is(op, thresholds.before)]),
        logic::and(vec![
            is(CompareOp::Ge, start),
            is(CompareOp::Lt, end),
            is(op, thresholds.within),
        ]),
        logic::and(vec![is(CompareOp::Ge, end), is(op, thresholds.after)]),
    ])
}

/// Builds the predicate for `column op time`. A time outside the field's range has no literal, so
/// the nearest valid time is used.
fn compare(column: &Operand, op: CompareOp, time: i64) -> Predicate {
    let nearest = time.clamp(*RANGE.start(), *RANGE.end());
    let op = match nearest.cmp(&time) {
        Ordering::Equal => op,
        Ordering::Less if op.holds(Ordering::Less) => CompareOp::Le,
        Ordering::Less => CompareOp::Gt,
        Ordering::Greater if op.holds(Ordering::Greater) => CompareOp::Ge,
        Ordering::Greater => CompareOp::Lt,
    };
    Predicate::Compare {
        left: column.clone(),
        op,
        right: Operand::Literal(Value::Int(nearest)),
    }
}
