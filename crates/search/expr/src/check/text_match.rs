//! The functions that look for terms: which fields they read, and the limits of their options.

use std::ops::RangeInclusive;

use holdfast_types::{Value, limits::MAX_VARCHAR_LENGTH};

use super::{Checker, Typed, literal};
use crate::{
    MAX_EDIT_DISTANCE, MAX_MINIMUM_MATCH,
    ast::{Expr, TextFunction, TextMatch},
    error::{ExprError, excerpt},
    predicate::{FieldAccess, MatchMode, Operand, Predicate},
};

impl Checker<'_> {
    pub(super) fn text_match(&self, call: Box<TextMatch<'_>>) -> Result<Typed, ExprError> {
        let TextMatch {
            function,
            column,
            text,
            option,
        } = *call;
        let access = self.matched_column(column, function)?;
        let at = text.at;
        let Typed::Const(Value::Str(text)) = self.typed(text)? else {
            return Err(ExprError::new(
                at,
                "the second argument is the text to look for, a string in quotes",
            ));
        };
        // Limit the length, because each segment splits the text into terms that take many times
        // its memory.
        if text.len() > MAX_VARCHAR_LENGTH as usize {
            let problem = format!(
                "the text to look for has {} bytes, and at most {MAX_VARCHAR_LENGTH} are allowed",
                text.len()
            );
            return Err(ExprError::new(at, problem));
        }
        let mode = match (function, option) {
            (TextFunction::Terms | TextFunction::Fuzzy, None) => MatchMode::Terms { minimum: 1 },
            (TextFunction::Terms, Some(minimum)) => MatchMode::Terms {
                minimum: self.option(minimum, "minimum_should_match", 1..=MAX_MINIMUM_MATCH)?,
            },
            (TextFunction::Fuzzy, Some(distance)) => {
                let distance = self.option(distance, "it", 0..=MAX_EDIT_DISTANCE);
                let distance = distance.map_err(|e| {
                    let range = format!("max_edit_distance should be in [0, {MAX_EDIT_DISTANCE}]");
                    ExprError::new(e.position, format!("{range}: {}", e.message))
                })?;
                match distance {
                    0 => MatchMode::Terms { minimum: 1 },
                    distance => MatchMode::Fuzzy { distance },
                }
            }
            (TextFunction::Phrase, None) => MatchMode::Phrase { slop: 0 },
            (TextFunction::Phrase, Some(slop)) => MatchMode::Phrase {
                slop: self.option(slop, "\"slop\"", 0..=u32::MAX)?,
            },
        };
        let matched = Predicate::TextMatch { access, text, mode };
        Ok(Typed::Condition(matched))
    }

    /// Resolves the column of a text match function, whose field must have `enable_match`.
    fn matched_column(
        &self,
        column: Expr<'_>,
        function: TextFunction,
    ) -> Result<FieldAccess, ExprError> {
        let asker = match function {
            TextFunction::Terms => "text_match",
            TextFunction::Fuzzy => "text_match_fuzzy",
            TextFunction::Phrase => "phrase_match",
        };
        let at = column.at;
        let found = match self.typed(column)? {
            Typed::Operand(Operand::Column(access)) if access.data_type.is_text() => {
                let field = self.schema.field_by_id(access.field);
                if field.is_some_and(|field| field.enables_match()) {
                    return Ok(access);
                }
                let name = field.map_or("", |field| field.name.as_str());
                return Err(ExprError::new(
                    at,
                    format!(
                        "field {} does not enable match; {asker} needs a field that was created with enable_analyzer and enable_match",
                        excerpt(name)
                    ),
                ));
            }
            Typed::Operand(operand) => self.describe(&operand),
            Typed::Const(value) => literal::describe(&value),
            Typed::Condition(_) => "a condition".into(),
        };
        Err(ExprError::new(
            at,
            format!(
                "{} operation on non-string is unsupported: {asker} needs a VarChar field, not {found}",
                asker.replace('_', " ")
            ),
        ))
    }

    /// Checks that a function's option is an integer in `range`.
    fn option(
        &self,
        value: Expr<'_>,
        what: &str,
        range: RangeInclusive<u32>,
    ) -> Result<u32, ExprError> {
        let at = value.at;
        let value = self.typed(value)?;
        if let Typed::Const(Value::Int(int)) = &value
            && let Ok(number) = u32::try_from(*int)
            && range.contains(&number)
        {
            return Ok(number);
        }
        let found = match &value {
            Typed::Const(value) => literal::describe(value),
            Typed::Operand(operand) => self.describe(operand),
            Typed::Condition(_) => "a condition".into(),
        };
        let (min, max) = range.into_inner();
        let rule = match value {
            Typed::Const(Value::Int(int)) if int < i64::from(min) => format!(">= {min}"),
            Typed::Const(Value::Int(_)) => format!("<= {max}"),
            _ => "a const integer expression".to_owned(),
        };
        let problem = format!(
            "{what} should be {rule}, got {found}: {what} is a whole number from {min} to {max}"
        );
        Err(ExprError::new(at, problem))
    }
}
