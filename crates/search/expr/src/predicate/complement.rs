//! Builds the complement of a filter. A plain `not` would miss the rows for which the filter is
//! unknown.

use holdfast_types::Value;

use super::{
    ArithOp, CompareOp, ContainsMode, FieldAccess, LikePattern, Operand, PathStep, Predicate,
};
use crate::check::logic::{and, not, or};

impl Predicate {
    /// A condition that is true for the rows for which this one is false or unknown: `IS NOT TRUE` in
    /// SQL. It misses only rows for which arithmetic has no result, or whose whole document is JSON null.
    #[must_use]
    pub fn complement(&self) -> Self {
        self.is_not(true)
    }

    /// Builds a condition that holds where `self` is unknown or the opposite of `truth`.
    fn is_not(&self, truth: bool) -> Self {
        let each = |children: &[Self]| children.iter().map(|c| c.is_not(truth)).collect();
        let mut cases = Vec::new();
        match self {
            Self::And(children) if truth => return or(each(children)),
            Self::Or(children) if !truth => return or(each(children)),
            Self::And(children) | Self::Or(children) => return and(each(children)),
            Self::Not(child) => return child.is_not(!truth),
            Self::Const(_) | Self::IsNull { .. } | Self::Exists { .. } => {}
            Self::Elements { array, .. } => missing(array, &mut cases),
            Self::Compare { left, right, .. } => {
                unknown(left, &mut cases);
                unknown(right, &mut cases);
            }
            Self::In { operand, .. } => unknown(operand, &mut cases),
            Self::Like { operand, pattern } => {
                unknown(operand, &mut cases);
                if pattern.is_regex() && operand.result_type().is_none() {
                    // This pattern matches every string, and no other JSON value.
                    cases.push(not(Self::Like {
                        operand: operand.clone(),
                        pattern: LikePattern::new("%"),
                    }));
                }
            }
            Self::Call { arguments, .. } => {
                for argument in arguments {
                    unknown(argument, &mut cases);
                }
            }
            Self::Contains { access, .. }
            | Self::BoolColumn(access)
            | Self::Spatial { access, .. }
            | Self::TextMatch { access, .. } => missing(access, &mut cases),
        }
        cases.push(if truth {
            not(self.clone())
        } else {
            self.clone()
        });
        or(cases)
    }
}

/// Adds the cases in which an operand has no value.
fn unknown(operand: &Operand, cases: &mut Vec<Predicate>) {
    match operand {
        Operand::Literal(_) => {}
        Operand::Column(access) => missing(access, cases),
        Operand::ArrayLength(access) => {
            missing(access, cases);
            // `All` with an empty list is true for every array, and for no other value.
            cases.push(not(Predicate::Contains {
                access: access.clone(),
                mode: ContainsMode::All,
                values: Vec::new(),
            }));
        }
        Operand::Arith { op, left, right } => {
            for side in [&**left, &**right] {
                unknown(side, cases);
                if matches!(side, Operand::Column(_)) && side.result_type().is_none() {
                    let signs = [CompareOp::Lt, CompareOp::Ge].map(|op| compared(side, op, 0));
                    cases.push(not(or(signs.into())));
                }
            }
            let divides = matches!(op, ArithOp::Div | ArithOp::Mod);
            if divides && !matches!(**right, Operand::Literal(_)) {
                cases.push(compared(right, CompareOp::Eq, 0));
            }
        }
    }
}

/// Adds the cases in which a row has nothing at a path.
fn missing(access: &FieldAccess, cases: &mut Vec<Predicate>) {
    let mut access = access.clone();
    if access.data_type.is_array()
        && let Some(PathStep::Index(index)) = access.path.pop()
    {
        let length = Operand::ArrayLength(access.clone());
        let index = i64::try_from(index).unwrap_or(i64::MAX);
        cases.push(compared(&length, CompareOp::Le, index));
    }
    cases.push(Predicate::IsNull { access });
}

fn compared(operand: &Operand, op: CompareOp, number: i64) -> Predicate {
    Predicate::Compare {
        left: operand.clone(),
        op,
        right: Operand::Literal(Value::Int(number)),
    }
}
