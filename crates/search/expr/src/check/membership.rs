//! `in` and the contains functions: which values their lists may have.

use holdfast_types::{DataType, Value};

use super::{Checker, Typed, condition, literal, logic};
use crate::{
    ast::Expr,
    error::ExprError,
    predicate::{
        CompareOp, ContainsMode, FieldAccess, InList, Operand, PathStep, Predicate, exact_int,
    },
};

/// Maximum number of nested lists in one `in` list. Each takes a pass over the rows.
const LISTS_MAX: usize = 1_024;
/// Maximum memory of a path that is compared with the nested lists of an `in`. The path is copied
/// for each list.
const PATH_BYTES_MAX: usize = 512;

impl Checker<'_> {
    pub(super) fn is_in(
        &self,
        sides: Box<[Expr<'_>; 2]>,
        negated: bool,
    ) -> Result<Typed, ExprError> {
        let [left, right] = *sides;
        let left_at = left.at;
        let right_at = right.at;
        let Typed::Operand(operand) = self.typed(left)? else {
            return Err(ExprError::new(
                left_at,
                "the left side of `in` is a field; `not` binds tighter, so write `field not in [...]`",
            ));
        };
        let Typed::Const(Value::List(values)) = self.typed(right)? else {
            return Err(ExprError::new(
                right_at,
                "the right-hand side of 'in' must be a list of constants, as in `field in [1, 2]`",
            ));
        };
        Ok(condition(self.one_of(right_at, operand, values)?, negated))
    }

    /// The condition that the operand equals one of the values.
    fn one_of(
        &self,
        at: usize,
        operand: Operand,
        values: Vec<Value>,
    ) -> Result<Predicate, ExprError> {
        let mut scalars = Vec::with_capacity(values.len());
        let mut lists = Vec::new();
        for value in values {
            match self.member(at, &operand, value)? {
                list @ Value::List(_) => lists.push(list),
                scalar => scalars.push(scalar),
            }
        }
        let mut parts = match &operand {
            Operand::Column(access) if !lists.is_empty() => equalities(at, access, lists)?,
            _ => Vec::new(),
        };
        if !parts.is_empty() && scalars.is_empty() {
            return Ok(logic::or(parts));
        }
        let is_array = operand.result_type().is_some_and(DataType::is_array);
        let operand = match operand {
            // The list is empty. The length is null where the array is, and `In` can read it.
            Operand::Column(access) if is_array => Operand::ArrayLength(access),
            other => other,
        };
        let values = InList::new(scalars);
        parts.push(Predicate::In { operand, values });
        Ok(logic::or(parts))
    }

    /// Converts a value of an `in` list to the operand's type.
    fn member(&self, at: usize, operand: &Operand, value: Value) -> Result<Value, ExprError> {
        let wanted = operand.result_type();
        let fitted = match wanted {
            Some(wanted) => literal::cast(value, wanted),
            None if matches!(operand, Operand::Column(_)) => Ok(value),
            None => literal::number(value),
        };
        fitted.map_err(|value| {
            let remedy = if wanted.is_some_and(DataType::is_array) {
"; use array_contains_any, or one element as in `field[0]`"
} else {
""
};
            let problem = format!(
                "a value in list cannot be casted to {}: the list has {}, which {} is never equal to{remedy}",
                wanted.unwrap_or(&DataType::Double),
                literal::describe(&value),
                self.describe(operand)
            );
            ExprError::new(at, problem)
        })
    }

    pub(super) fn contains(
        &self,
        mode: ContainsMode,
        sides: Box<[Expr<'_>; 2]>,
    ) -> Result<Typed, ExprError> {
        let [array, values] = *sides;
        let at = values.at;
        let access = self.array_access(array, "a contains function")?;
        let values = match (mode, self.typed(values)?) {
            (ContainsMode::One, Typed::Const(value)) => vec![value],
            (ContainsMode::All | ContainsMode::Any, Typed::Const(Value::List(values))) => values,
            (ContainsMode::One, _) => {
                return Err(ExprError::new(at, "the second argument is a constant"));
            }
            _ => {
                let problem = format!(
                    "Contains{mode:?} operation element must be an array: the second argument is a list of constants"
                );
                return Err(ExprError::new(at, problem));
            }
        };
        let (mode, values) = match access.data_type.element() {
            None => (mode, values),
            Some(element) => as_elements(mode, values, element).map_err(|value| {
                let problem = format!(
                    "cannot cast value to {element}: {} is no element of {}",
                    literal::describe(&value),
                    self.describe(&Operand::Column(access.clone()))
                );
                ExprError::new(at, problem)
            })?,
        };
        Ok(Typed::Condition(Predicate::Contains {
            access,
            mode,
            values,
        }))
    }
}

/// `access == list` for each of the lists.
fn equalities(
    at: usize,
    access: &FieldAccess,
    lists: Vec<Value>,
) -> Result<Vec<Predicate>, ExprError> {
    let step_bytes = |step: &PathStep| match step {
        PathStep::Key(key) => size_of::<PathStep>() + key.len(),
        PathStep::Index(_) => size_of::<PathStep>(),
    };
    let path_bytes: usize = access.path.iter().map(step_bytes).sum();
    if lists.len() > LISTS_MAX || path_bytes > PATH_BYTES_MAX {
        let problem = format!(
            "`in` compares at most {LISTS_MAX} lists with a path of at most {PATH_BYTES_MAX} bytes; use `==` and `or`"
        );
        return Err(ExprError::new(at, problem));
    }
    let equals = |list| Predicate::Compare {
        left: Operand::Column(access.clone()),
        op: CompareOp::Eq,
        right: Operand::Literal(list),
    };
    Ok(lists.into_iter().map(equals).collect())
}

/// Rewrites a contains condition as an equivalent one with values of the type `element`. Fails with
/// a value that can't be converted.
fn as_elements(
    mode: ContainsMode,
    values: Vec<Value>,
    element: &DataType,
) -> Result<(ContainsMode, Vec<Value>), Value> {
    // As in Milvus, a list for integers may have floats, which compare by value.
    let takes_floats = element.is_integer() && !matches!(mode, ContainsMode::One);
    let given = values.len();
    let mut elements = Vec::with_capacity(given);
    for value in values {
        match value {
            Value::Float(float) if takes_floats => {
                elements.extend(exact_int(float).map(Value::Int));
            }
            other => elements.push(literal::cast(other, element)?),
        }
    }
    Ok(match mode {
        // No integer array contains a fraction. Unlike `false`, an empty `Any` stays unknown for a
        // null array.
        ContainsMode::All if elements.len() < given => (ContainsMode::Any, Vec::new()),
        _ => (mode, elements),
    })
}
