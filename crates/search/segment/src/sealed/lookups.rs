//! Conditions whose rows are lists in a scalar index: a value, some values, or a range.
//!
//! The number of such rows is known before any is read, and they go straight into a bit set.

use std::ops::Bound;

use holdfast_expr::{CompareOp, FieldAccess, Operand, Predicate};
use holdfast_index::{RowLists, ScalarIndex};
use holdfast_types::Value;

use super::{SealedSegment, indexes::literal_for};
use crate::JsonCast;

type Bounds<'a> = (Bound<&'a Value>, Bound<&'a Value>);

impl SealedSegment {
    /// Looks up the first conjunct in a scalar index, and passes its row lists to `read`. Also
    /// returns the number of conjuncts answered: the two bounds of a range are looked up together,
    /// because far more rows may pass each bound than both.
    pub(super) fn look_up<T>(
        &self,
        conjuncts: &[Predicate],
        read: impl Fn(RowLists<'_>) -> T,
    ) -> Option<(T, usize)> {
        let first = conjuncts.first()?;
        if let Predicate::In {
            operand: Operand::Column(access),
            values,
        } = first
        {
            return self.ask_indexes(access, |index, cast| {
                let values = values.values().map(|it| literal_for(access, cast, &it));
                let values: Vec<Value> = values.collect::<Option<_>>()?;
                Some((read(index.lists_of(&values)?), 1))
            });
        }
        let (access, bounds) = bounds_of(first)?;
        let ask = |bounds: Bounds<'_>, answered: usize| {
            self.ask_indexes(access, |index, cast| {
                Some((read(between(index, access, cast, bounds)?), answered))
            })
        };
        let second = conjuncts.get(1).and_then(bounds_of);
        let both = match (bounds, second.filter(|(of, _)| *of == access)) {
            ((from, Bound::Unbounded), Some((_, (Bound::Unbounded, to))))
            | ((Bound::Unbounded, to), Some((_, (from, Bound::Unbounded)))) => ask((from, to), 2),
            _ => None,
        };
        both.or_else(|| ask(bounds, 1))
    }
}

/// Returns the column and the bounds, if `condition` restricts a column to a range.
fn bounds_of(condition: &Predicate) -> Option<(&FieldAccess, Bounds<'_>)> {
    let Predicate::Compare {
        left: Operand::Column(access),
        op,
        right: Operand::Literal(value),
    } = condition
    else {
        return None;
    };
    let bounds = match op {
        CompareOp::Eq => (Bound::Included(value), Bound::Included(value)),
        CompareOp::Lt => (Bound::Unbounded, Bound::Excluded(value)),
        CompareOp::Le => (Bound::Unbounded, Bound::Included(value)),
        CompareOp::Gt => (Bound::Excluded(value), Bound::Unbounded),
        CompareOp::Ge => (Bound::Included(value), Bound::Unbounded),
        CompareOp::Ne => return None,
    };
    Some((access, bounds))
}

fn between<'i>(
    index: &'i ScalarIndex,
    access: &FieldAccess,
    cast: Option<JsonCast>,
    (from, to): Bounds<'_>,
) -> Option<RowLists<'i>> {
    let convert = |bound: Bound<&Value>| match bound {
        Bound::Included(value) => literal_for(access, cast, value).map(Bound::Included),
        Bound::Excluded(value) => literal_for(access, cast, value).map(Bound::Excluded),
        Bound::Unbounded => Some(Bound::Unbounded),
    };
    index.lists_between(convert(from)?.as_ref(), convert(to)?.as_ref())
}
