//! Literals and template values, and their conversion to the type of the field they are compared
//! with.

use holdfast_types::{Category, DataType, Value};

use crate::{
    MAX_DEPTH, MAX_LIST_VALUES,
    error::{ExprError, excerpt},
};

/// The literal as error messages show it, of limited length.
pub(super) fn describe(value: &Value) -> String {
    match value {
        Value::Null => "null".into(),
        Value::Bool(_) | Value::Int(_) | Value::Float(_) => value.to_string(),
        Value::Str(text) => format!("the string {}", excerpt(text)),
        Value::List(values) => format!("a list of {}", values.len()),
    }
}

/// The name of the data type that holds the literal.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "None",
        Value::Bool(_) => "Bool",
        Value::Int(_) => "Int64",
        Value::Float(_) => "Double",
        Value::Str(_) => "VarChar",
        Value::List(_) => "Array",
    }
}

/// The error for 2^63 without a minus.
pub(super) fn two_pow_63(at: usize) -> ExprError {
    ExprError::new(
        at,
        "9223372036854775808 does not fit a 64-bit integer; write it with a decimal point for a float",
    )
}

/// The error for bytes where a value is expected.
pub(super) fn blob(at: usize, name: &str) -> ExprError {
    let name = excerpt(name);
    let what = format!(
        "the template {name} has bytes, which can be the second argument of bloom_match; any other use"
    );
    ExprError::unsupported(at, what)
}

/// The value of a template. It comes from the client, so it is checked like the text of the filter.
pub(super) fn template(at: usize, name: &str, value: &Value) -> Result<Value, ExprError> {
    validate(value, MAX_DEPTH).map_err(|why| {
        ExprError::new(at, format!("the value of template {} {why}", excerpt(name)))
    })?;
    Ok(value.clone())
}

fn validate(value: &Value, levels: usize) -> Result<(), &'static str> {
    match value {
        Value::Null => Err("is null, which cannot be compared; use `is null`"),
        Value::Float(float) if !float.is_finite() => Err("is not a finite number"),
        Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Str(_) => Ok(()),
        Value::List(_) if levels == 0 => Err("is nested too deep"),
        Value::List(values) if values.len() > MAX_LIST_VALUES => {
            Err("is a list of too many values")
        }
        Value::List(values) => values
            .iter()
            .try_for_each(|value| validate(value, levels - 1)),
    }
}

/// Converts the value to the type `wanted`; if that is impossible, returns it as the error.
/// Integers become floats for a float type. Floats are rounded to what a `Float` field can hold, so
/// that `field == 0.1` finds 0.1.
pub(super) fn cast(value: Value, wanted: &DataType) -> Result<Value, Value> {
    match wanted.category() {
        Category::Bool if matches!(value, Value::Bool(_)) => Ok(value),
        Category::Integer | Category::Timestamp if matches!(value, Value::Int(_)) => Ok(value),
        Category::Text if matches!(value, Value::Str(_)) => Ok(value),
        Category::Bool | Category::Integer | Category::Timestamp | Category::Text => Err(value),
        Category::Floating => {
            let float = value.as_float().ok_or(value)?;
            Ok(Value::Float(rounded(float, wanted)))
        }
        Category::Array => {
            let Value::List(values) = value else {
                return Err(value);
            };
            let values = values
                .into_iter()
                .map(|v| cast(v, wanted.element_or_self()));
            values.collect::<Result<_, _>>().map(Value::List)
        }
        Category::Geometry | Category::Json | Category::Vector => Err(value),
    }
}

/// The value, if it is a number.
pub(super) fn number(value: Value) -> Result<Value, Value> {
    match value {
        Value::Int(_) | Value::Float(_) => Ok(value),
        other => Err(other),
    }
}

fn rounded(float: f64, wanted: &DataType) -> f64 {
    let single = f64::from(float as f32);
    // A number beyond the range of `Float` is not rounded: it is above or below every stored value.
    if *wanted == DataType::Float && single.is_finite() {
        single
    } else {
        float
    }
}
