//! Arrays of structs: the names of their fields, `element_filter` and the `match_…` functions.

use holdfast_types::{CollectionSchema, StructSchema, Value, schema::struct_field_name};

use super::{Checker, Typed};
use crate::{
    ast::{ELEMENT, Elements, Expr, Function, Kind, UnresolvedAccess},
    error::{ExprError, excerpt},
    predicate::{FieldAccess, Operand, Predicate, Quantifier},
};

/// Refuses an `element_filter` that is not the last condition of the filter's `and`, because it
/// selects elements of the rows that pass the other conditions. `problem`, if set, is the reason
/// why `expr` may not contain one.
pub(super) fn check_placement(expr: &Expr<'_>, problem: Option<&str>) -> Result<(), ExprError> {
    match (&expr.kind, problem) {
        (Kind::Elements(call), Some(problem))
            if matches!(call.function, Function::Plain(Quantifier::Filter)) =>
        {
            Err(ExprError::new(
                expr.at,
                format!("element filter expression {problem}; MATCH_ANY can be used anywhere"),
            ))
        }
        (Kind::And(parts), _) => parts.iter().enumerate().try_for_each(|(i, part)| {
            let not_last = "can only be the last expression in the logical and expression";
            check_placement(part, (i + 1 < parts.len()).then_some(not_last).or(problem))
        }),
        (Kind::Or(parts), _) => {
            let problem = "can only be the last expression in the logical and expression, and not a part of `or`";
            let mut parts = parts.iter();
            parts.try_for_each(|part| check_placement(part, Some(problem)))
        }
        (Kind::Not(inner), _) => check_placement(inner, Some("cannot be used in unary expression")),
        _ => Ok(()),
    }
}

/// The column that stands for an array of structs. All its fields have the same lengths and nulls,
/// and a scalar one is cheapest to read.
pub(super) fn column_of(schema: &CollectionSchema, parent: &StructSchema) -> Option<FieldAccess> {
    let fields = schema.fields_of(parent.id);
    let cheapest = fields.min_by_key(|field| field.data_type.has_vectors());
    cheapest.map(FieldAccess::column)
}

impl Checker<'_> {
    pub(super) fn elements(&self, at: usize, call: Box<Elements<'_>>) -> Result<Typed, ExprError> {
        let Elements {
            function,
            name_at,
            name,
            condition,
            threshold,
        } = *call;
        let quantifier = match function {
            Function::Plain(quantifier) => quantifier,
            Function::WithThreshold(make) => self.counted(at, make, threshold)?,
        };
        if let Some((outer, _)) = self.within {
            let nested = match quantifier {
                Quantifier::Filter => "ElementFilter",
                _ => quantifier.function(),
            };
            return Err(ExprError::new(
                at,
                format!(
                    "nested {nested} is not supported, already inside a condition on the elements of {}",
                    excerpt(&outer.name)
                ),
            ));
        }
        let parent = self.schema.struct_named(name);
        let found = parent.and_then(|parent| Some((parent, column_of(self.schema, parent)?)));
        let Some((parent, any_column)) = found else {
            return Err(ExprError::new(
                name_at,
                format!(
                    "array field not found: {} is not an array of structs, which {} needs",
                    excerpt(name),
                    quantifier.function()
                ),
            ));
        };
        let inner = Checker {
            within: Some((parent, quantifier)),
            ..*self
        };
        let condition_at = condition.at;
        let predicate = inner.condition(condition)?;
        if let Some(problem) = refusal(&predicate, quantifier) {
            let function = quantifier.function();
            return Err(ExprError::new(
                condition_at,
                format!("invalid predicate expression in {function}: {problem}"),
            ));
        }
        let read = predicate.fields();
        let read = read.first().and_then(|id| self.schema.field_by_id(*id));
        Ok(Typed::Condition(Predicate::Elements {
            parent: parent.id,
            array: read.map_or(any_column, FieldAccess::column),
            quantifier,
            predicate: Box::new(predicate),
        }))
    }

    /// The quantifier of a function with a threshold.
    fn counted(
        &self,
        at: usize,
        make: fn(u64) -> Quantifier,
        threshold: Option<Expr<'_>>,
    ) -> Result<Quantifier, ExprError> {
        let at = threshold.as_ref().map_or(at, |threshold| threshold.at);
        let Some(Typed::Const(Value::Int(count))) = threshold.map(|t| self.typed(t)).transpose()?
        else {
            return Err(ExprError::new(at, "the threshold is a whole number"));
        };
        let quantifier = make(count.unsigned_abs());
        let problem = match quantifier {
            Quantifier::AtLeast(_) if count <= 0 => "must be positive",
            _ if count < 0 => "cannot be negative",
            _ => return Ok(quantifier),
        };
        let function = quantifier.function();
        Err(ExprError::new(
            at,
            format!("count in {function} {problem}, got: {count}"),
        ))
    }

    /// Resolves `$[field]`, the only kind of name that a condition on elements allows. Returns
    /// `None` for an ordinary name outside such a condition.
    pub(super) fn element_access(
        &self,
        raw: &UnresolvedAccess<'_>,
    ) -> Result<Option<FieldAccess>, ExprError> {
        let refuse = |message: String| Err(ExprError::new(raw.at, message));
        let (parent, member) = match (self.within, raw.member) {
            (None, _) if raw.name != ELEMENT => return Ok(None),
            (Some((parent, _)), Some(member)) if raw.name == ELEMENT && raw.steps.is_empty() => {
                (parent, member)
            }
            (None, _) => {
                return refuse(
                    "`$[field]` syntax can only be used inside ElementFilter or MATCH_*, as in \
                     `element_filter(chunks, $[page] > 1)`"
                        .to_owned(),
                );
            }
            (Some((_, quantifier)), _) => {
                let function = match quantifier {
                    Quantifier::Filter => quantifier.function(),
                    _ => "MATCH predicate",
                };
                return refuse(format!(
                    "{function} can only use element-level fields, written as `$[field]`; put \
                     conditions on the row before it, with `and`"
                ));
            }
        };
        let name = struct_field_name(&parent.name, member);
        match self.schema.field(&name) {
            None => refuse(format!("array field not found: {}", excerpt(&name))),
            Some(field) if field.data_type.has_vectors() => refuse(format!(
                "field {} has vectors, which cannot be compared",
                excerpt(&name)
            )),
            Some(field) => Ok(Some(FieldAccess::column(&field.element()))),
        }
    }
}

/// Returns the reason why `condition` can't be applied to elements, or `None` if it can. As in
/// Milvus, the `match_…` functions accept fewer conditions than `element_filter`.
fn refusal(condition: &Predicate, quantifier: Quantifier) -> Option<&'static str> {
    let is_match = quantifier != Quantifier::Filter;
    match condition {
        Predicate::And(children) | Predicate::Or(children) => {
            children.iter().find_map(|c| refusal(c, quantifier))
        }
        Predicate::Not(child) => refusal(child, quantifier),
        Predicate::IsNull { .. } => {
            Some("the fields of an element are never null; ask whether the array `is null`")
        }
        call @ Predicate::Call { .. } if call.is_approximate() => Some(
            "bloom_match is not supported inside element_filter element expressions, and function calls are not supported inside MATCH predicate; use `in`",
        ),
        Predicate::TextMatch { .. } => Some("terms are not matched in elements; use `like`"),
        Predicate::Call { .. } if is_match => {
            Some("function calls are not supported inside MATCH predicate; use element_filter")
        }
        Predicate::Const(_) if is_match => {
            Some("it must use element-level fields, but is the same for every element")
        }
        Predicate::BoolColumn(_) if is_match => Some(
            "raw element columns are not supported inside MATCH predicate; write `$[field] == true`",
        ),
        Predicate::Compare {
            right: Operand::Column(_),
            ..
        } if is_match => Some(
            "column-to-column comparison is not supported inside MATCH predicate; compare their \
             difference with 0, or use element_filter",
        ),
        _ => None,
    }
}
