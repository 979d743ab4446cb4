//! Checks the arguments of `empty`, `starts_with`, `bloom_match` and `random_sample`, and where
//! `random_sample` appears.

use holdfast_types::{DataType, Value};

use super::{Checker, Typed, literal, logic};
use crate::{
    ast::{Builtin, Call, Expr, Kind},
    error::ExprError,
    predicate::{
        BloomFilter, CompareOp, FieldAccess, Function, LikePattern, Operand, Predicate, Sample,
    },
};

/// The fraction of `random_sample` must be at least this far from 0 and from 1, as in Milvus.
const SHARE_MARGIN: f64 = 1e-10;
/// The hint in errors about a misplaced `random_sample`.
const PLACE: &str = "write it last, as in `a > 1 and random_sample(0.1)`";

impl Checker<'_> {
    /// Checks a whole filter, which may end with `and random_sample(..)`.
    pub(super) fn sampled(&self, mut expr: Expr<'_>) -> Result<Predicate, ExprError> {
        let Some(share) = take_sample(&mut expr) else {
            return self.condition(expr);
        };
        let rest = self.condition(expr)?;
        let at = share.at;
        let share = match self.typed(share)? {
            Typed::Const(value @ (Value::Int(_) | Value::Float(_))) => value.as_float(),
            _ => None,
        };
        let share = share.ok_or_else(|| {
            let problem =
                "\"float factor\" should be a const float expression, as in random_sample(0.1)";
            ExprError::new(at, problem)
        })?;
        if share <= SHARE_MARGIN || share >= 1.0 - SHARE_MARGIN {
            let problem = format!(
                "the sample factor should be between 0 and 1 and not too close to 0 or 1(the difference should be larger than 1e-10), but got {share:?}"
            );
            return Err(ExprError::new(at, problem));
        }
        let sample = Predicate::Call {
            function: Function::RandomSample(Sample { share, seed: 0 }),
            arguments: vec![Operand::Column(FieldAccess::column(
                self.schema.client_primary(),
            ))],
        };
        Ok(logic::and(vec![rest, sample]))
    }

    pub(super) fn call(&self, at: usize, call: Box<Call<'_>>) -> Result<Typed, ExprError> {
        let mut arguments = call.arguments.into_iter();
        let mut next = || arguments.next().expect("the parser counted the arguments");
        let predicate = match call.function {
            Builtin::Empty => match self.text(next(), "empty")? {
                Operand::Literal(text) => Predicate::Const(text.as_str() == Some("")),
                left => Predicate::Compare {
                    left,
                    op: CompareOp::Eq,
                    right: Operand::Literal(Value::Str(String::new())),
                },
            },
            Builtin::StartsWith => {
                let text = self.text(next(), "starts_with")?;
                starts_with(text, self.text(next(), "starts_with")?)
            }
            Builtin::BloomMatch => {
                let column = next();
                self.bloom_match(column, &next())?
            }
            Builtin::RandomSample => {
                let problem = "random sample expression can only be the last expression in the logical and expression";
                return Err(ExprError::new(at, format!("{problem}; {PLACE}")));
            }
        };
        Ok(Typed::Condition(predicate))
    }

    /// Checks that an argument is a string literal or a string value of the row.
    fn text(&self, argument: Expr<'_>, asker: &str) -> Result<Operand, ExprError> {
        let at = argument.at;
        let found = match self.typed(argument)? {
            Typed::Const(text @ Value::Str(_)) => return Ok(Operand::Literal(text)),
            Typed::Operand(operand) if operand.result_type().is_some_and(DataType::is_text) => {
                return Ok(operand);
            }
            other => self.describe_typed(&other),
        };
        let problem = format!("{asker} needs a VarChar field or a string, not {found}");
        Err(ExprError::new(at, problem))
    }

    fn bloom_match(&self, column: Expr<'_>, set: &Expr<'_>) -> Result<Predicate, ExprError> {
        let at = column.at;
        let is_supported = |access: &FieldAccess| {
            let of = &access.data_type;
            of.is_integer() || *of == DataType::VarChar || *of == DataType::Json
        };
        let operand = match self.typed(column)? {
            Typed::Operand(Operand::Column(access)) if is_supported(&access) => {
                Operand::Column(access)
            }
            other => {
                let problem = format!(
                    "bloom_match only supports INT8/INT16/INT32/INT64/VARCHAR fields and JSON paths, not {}",
                    self.describe_typed(&other)
                );
                return Err(ExprError::new(at, problem));
            }
        };
        let Kind::Blob { bytes, .. } = &set.kind else {
            return Err(ExprError::new(
                set.at,
                "the second argument of bloom_match must be a {template} placeholder carrying a client pre-built filter blob (bytes)",
            ));
        };
        let filter = BloomFilter::new((*bytes).clone()).map_err(|problem| {
            let problem = format!("bloom_match filter blob is invalid: {problem}");
            ExprError::new(set.at, problem)
        })?;
        let domains = match (filter.has_integers(), filter.has_texts()) {
            (true, false) if operand.result_type().is_some_and(DataType::is_text) => {
                Some(("int64", "utf8"))
            }
            (false, true) if operand.result_type().is_some_and(DataType::is_integer) => {
                Some(("utf8", "int64"))
            }
            _ => None,
        };
        if let Some((found, wanted)) = domains {
            let problem = format!(
                "bloom_match filter blob was built from the {found} value domain but {} requires the {wanted} domain; rebuild the filter from values of the field's type",
                self.describe(&operand)
            );
            return Err(ExprError::new(set.at, problem));
        }
        Ok(Predicate::Call {
            function: Function::BloomMatch(filter),
            arguments: vec![operand],
        })
    }

    fn describe_typed(&self, typed: &Typed) -> String {
        match typed {
            Typed::Const(value) => literal::describe(value),
            Typed::Operand(operand) => self.describe(operand),
            Typed::Condition(_) => "a condition".into(),
        }
    }
}

fn starts_with(text: Operand, prefix: Operand) -> Predicate {
    match (text, prefix) {
        (Operand::Literal(Value::Str(text)), Operand::Literal(Value::Str(prefix))) => {
            Predicate::Const(text.starts_with(&prefix))
        }
        (operand, Operand::Literal(Value::Str(prefix))) => Predicate::Like {
            operand,
            pattern: LikePattern::Prefix(prefix.into()),
        },
        (text, prefix) => Predicate::Call {
            function: Function::StartsWith,
            arguments: vec![text, prefix],
        },
    }
}

/// If the filter ends with `and random_sample(share)`, puts `true` there and returns the share.
fn take_sample<'a>(expr: &mut Expr<'a>) -> Option<Expr<'a>> {
    let share = match &mut expr.kind {
        Kind::And(parts) => return take_sample(parts.last_mut()?),
        Kind::Call(call) if call.function == Builtin::RandomSample => call.arguments.pop(),
        _ => return None,
    };
    expr.kind = Kind::Literal(Value::Bool(true));
    share
}

/// Refuses `random_sample` as an operand of `or` or `not`. `operator` is Milvus's name for that
/// operator.
pub(super) fn refuse_sample(operands: &[Expr<'_>], operator: &str) -> Result<(), ExprError> {
    let is_sample = |operand: &&Expr<'_>| matches!(&operand.kind, Kind::Call(call) if call.function == Builtin::RandomSample);
    match operands.iter().find(is_sample) {
        None => Ok(()),
        Some(sample) => Err(ExprError::new(
            sample.at,
            format!("random sample expression cannot be used in {operator} expression; {PLACE}"),
        )),
    }
}
