//! The values of a CSV file as JSON.

use holdfast_types::{Category, FieldSchema, VectorType};
use serde_json::{Number, Value};

use super::{
    KeyType,
    literal::{as_json, as_typed_json},
    records::Cell,
};
use crate::names::{Target, can_be_null, shown};
use crate::spellings::{postgres_array_as_json, sparsevec_as_json, vector_as_json};

/// How a file writes null.
#[derive(Clone, Copy, Debug)]
pub(super) struct Null<'k> {
    pub(super) key: &'k str,
    /// Whether the file writes nulls without quotes. If so, a quoted null key is ordinary text:
    /// polars, DuckDB and Postgres write an empty string that way.
    pub(super) quotes_make_text: bool,
}

impl Null<'_> {
    /// Whether a value is null even in a column of text.
    pub(super) fn is(self, cell: Cell<'_>) -> bool {
        cell.text == self.key && !(cell.is_quoted && self.quotes_make_text)
    }
}

/// Adds a value to the text of a row. `key_type` is the type of a dynamic key, if that is known.
///
/// # Errors
/// Returns the problem, to be appended to an error message.
pub(super) fn write(
    row: &mut String,
    (target, key_type): (Target<'_>, Option<KeyType>),
    cell: Cell<'_>,
    null: Null<'_>,
) -> Result<(), String> {
    let mut push_text = |is_required: bool| {
        if null.is(cell) && !is_required {
            row.push_str("null");
        } else {
            row.push_str(&Value::from(cell.text).to_string());
        }
    };
    let text = cell.text.trim();
    let is_null = text.is_empty() || text == null.key.trim() || text.eq_ignore_ascii_case("nan");
    let field = match target {
        Target::Field(field) => field,
        Target::Struct(..) => {
            row.push_str(&as_typed_json(if is_null { "null" } else { text }, 2)?);
            return Ok(());
        }
        Target::DynamicKey if let Some(key_type) = key_type => {
            row.push_str(&if is_null {
                "null".to_owned()
            } else {
                key_value(text, key_type)?
            });
            return Ok(());
        }
        // Any other dynamic key is text, as in Milvus.
        Target::DynamicKey | Target::Nothing => {
            push_text(false);
            return Ok(());
        }
    };
    match field.data_type.category() {
        Category::Text => push_text(!can_be_null(field)),
        _ if is_null => row.push_str("null"),
        Category::Integer | Category::Floating => {
            check_number(field, text)?;
            row.extend(["\"", text, "\""]);
        }
        Category::Timestamp | Category::Geometry => row.push_str(&Value::from(text).to_string()),
        Category::Bool => row.push_str(&Value::from(text.to_ascii_lowercase()).to_string()),
        Category::Array if let Some(json) = postgres_array_as_json(text) => row.push_str(&json),
        Category::Vector if let Some(json) = other_spelling(field, text) => row.push_str(&json),
        Category::Array if field.data_type.element_or_self().is_text() => {
            row.push_str(&as_typed_json(text, 1)?);
        }
        Category::Json | Category::Array | Category::Vector => row.push_str(&as_json(text)?),
    }
    Ok(())
}

/// The JSON of a dynamic key's value, which must have this type.
fn key_value(text: &str, key_type: KeyType) -> Result<String, String> {
    let (value, expected) = match key_type {
        KeyType::Json => return Ok(as_json(text)?.to_string()),
        KeyType::Bool => (
            text.to_ascii_lowercase().parse().ok().map(Value::Bool),
            "true or false",
        ),
        KeyType::Number => {
            let number = text
                .parse()
                .ok()
                .or_else(|| Number::from_f64(text.parse().ok()?));
            (number.map(Value::Number), "numbers")
        }
    };
    let problem = || {
        format!(
            "stored rows have {expected} there, but this one has {}. Correct it, or import JSON Lines to mix types",
            shown(text)
        )
    };
    value.map(|it| it.to_string()).ok_or_else(problem)
}

/// The JSON of a vector that is not written as a list.
fn other_spelling(field: &FieldSchema, text: &str) -> Option<String> {
    match field.declared_type().vector()? {
        VectorType::Sparse => sparsevec_as_json(text),
        VectorType::Float if !text.starts_with('[') => vector_as_json(text),
        VectorType::Float
        | VectorType::Float16
        | VectorType::BFloat16
        | VectorType::Binary
        | VectorType::Int8 => None,
    }
}

/// Refuses locale-specific number formats.
fn check_number(field: &FieldSchema, text: &str) -> Result<(), String> {
    if text.parse::<f64>().is_err() {
        return Err(format!(
            "{} is not a number. Write it like 1234.5, with a decimal point and without thousands separators or units; if it stands for null, name it in the option nullkey",
            shown(text)
        ));
    }
    let thousands = text.trim_start_matches('-').strip_suffix(".000");
    let may_be_thousands = |digits: &str| (1..=3).contains(&digits.len()) && digits != "0";
    if field.data_type.is_integer() && thousands.is_some_and(may_be_thousands) {
        return Err(format!(
            "the point in {text} may stand before decimals or between thousands: write whole numbers without one"
        ));
    }
    Ok(())
}
