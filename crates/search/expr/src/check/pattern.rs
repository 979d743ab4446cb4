//! Checks the operands and patterns of `like`, `=~` and `!~`.

use holdfast_types::{DataType, Value};

use super::{Checker, Typed, condition};
use crate::{
    ast::Expr,
    error::ExprError,
    predicate::{LikePattern, Operand, Predicate, Regex},
};

impl Checker<'_> {
    pub(super) fn like(&self, sides: Box<[Expr<'_>; 2]>) -> Result<Typed, ExprError> {
        let [left, right] = *sides;
        let at = right.at;
        let operand = self.matched_text(left, "like", "like operation on non-string or no-json")?;
        let Typed::Const(Value::Str(pattern)) = self.typed(right)? else {
            return Err(ExprError::new(at, "the right side of `like` is a string"));
        };
        let pattern = LikePattern::new(&pattern);
        Ok(Typed::Condition(Predicate::Like { operand, pattern }))
    }

    pub(super) fn regex(
        &self,
        sides: Box<[Expr<'_>; 2]>,
        negated: bool,
    ) -> Result<Typed, ExprError> {
        let [left, right] = *sides;
        let at = right.at;
        let operator = if negated { "!~" } else { "=~" };
        let operand = self.matched_text(left, operator, "regex match on non-string or non-json")?;
        let Typed::Const(Value::Str(pattern)) = self.typed(right)? else {
            return Err(ExprError::new(
                at,
                "regex pattern should be a string literal or template variable whose value is a string",
            ));
        };
        let regex = Regex::new(&pattern)
            .map_err(|problem| ExprError::new(at, format!("invalid regex pattern: {problem}")))?;
        let pattern = LikePattern::Regex(regex);
        Ok(condition(Predicate::Like { operand, pattern }, negated))
    }

    /// Checks that the left side of a pattern operator is a string or JSON value of the row.
    /// `refusal` is Milvus's error message for other fields.
    fn matched_text(
        &self,
        left: Expr<'_>,
        operator: &str,
        refusal: &str,
    ) -> Result<Operand, ExprError> {
        let at = left.at;
        let problem = match self.typed(left)? {
            Typed::Operand(Operand::Column(access))
                if access.result_type().is_none_or(DataType::is_text) =>
            {
                return Ok(Operand::Column(access));
            }
            Typed::Operand(operand) => format!(
                "{refusal} field is unsupported: `{operator}` needs text, not {}",
                self.describe(&operand)
            ),
            Typed::Const(_) | Typed::Condition(_) => {
                format!("the left side of `{operator}` is a field")
            }
        };
        Err(ExprError::new(at, problem))
    }
}
