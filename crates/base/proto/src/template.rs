//! Values for the `{name}` placeholders of a filter.

use std::collections::HashMap;

use holdfast_types::{Code, Failure, Value};

use crate::{
    json::read,
    milvus::schema::{
        TemplateArrayValue, TemplateValue, template_array_value::Data, template_value::Val,
    },
};

/// Maximum nesting depth of lists.
const MAX_DEPTH: usize = 32;

/// The maximum memory that [`to_domain`] takes besides its input.
#[must_use]
pub fn domain_bytes(templates: &HashMap<String, TemplateValue>) -> u64 {
    let lists = templates.values().map(|value| match &value.val {
        Some(Val::ArrayVal(list)) => values_in(list),
        _ => 0,
    });
    // A table has up to twice as many slots as entries, each with a name and a value.
    ((lists.sum::<usize>() + 4 * templates.len()) * size_of::<Value>()) as u64
}

/// The capacity that a list needs. prost limits this recursion.
fn values_in(list: &TemplateArrayValue) -> usize {
    match &list.data {
        None => 0,
        Some(Data::BoolData(a)) => a.data.len(),
        Some(Data::LongData(a)) => a.data.len(),
        Some(Data::DoubleData(a)) => a.data.len(),
        Some(Data::StringData(a)) => a.data.len(),
        Some(Data::ArrayData(a)) => a.data.iter().map(|inner| 2 + values_in(inner)).sum(),
        Some(Data::JsonData(a)) => {
            // A list begins with room for four, and doubles when it is full.
            let room = |byte: &u8| match byte {
                b'[' => 5,
                b',' => 2,
                b'"' => 1,
                _ => 0,
            };
            let texts = a.data.iter();
            texts
                .map(|text| {
                    2 + text.len() / size_of::<Value>() + text.iter().map(room).sum::<usize>()
                })
                .sum()
        }
    }
}

/// Converts the values of all placeholders in a request.
///
/// # Errors
/// [`Code::InvalidArgument`] or [`Code::Unsupported`], with the placeholder.
pub fn to_domain(
    templates: HashMap<String, TemplateValue>,
) -> Result<HashMap<String, Value>, Failure> {
    templates
        .into_iter()
        .map(|(name, value)| match value_of(value) {
            Ok(value) => Ok((name, value)),
            Err(failure) => Err(failure.within(format_args!("expr_template_values.{name}"))),
        })
        .collect()
}

fn value_of(value: TemplateValue) -> Result<Value, Failure> {
    match value.val {
        None => Err(Failure::invalid("no value")),
        Some(Val::BoolVal(b)) => Ok(Value::Bool(b)),
        Some(Val::Int64Val(i)) => Ok(Value::Int(i)),
        Some(Val::FloatVal(x)) => Ok(Value::Float(x)),
        Some(Val::StringVal(s)) => Ok(Value::Str(s)),
        Some(Val::ArrayVal(list)) => list_of(list, 0),
        Some(Val::BytesVal(_)) => Err(Failure::new(Code::Unsupported, "bytes are not built")),
    }
}

fn list_of(list: TemplateArrayValue, depth: usize) -> Result<Value, Failure> {
    if depth == MAX_DEPTH {
        return Err(too_deep());
    }
    let values: Vec<Value> = match list.data {
        None => Vec::new(),
        Some(Data::BoolData(a)) => a.data.into_iter().map(Value::Bool).collect(),
        Some(Data::LongData(a)) => a.data.into_iter().map(Value::Int).collect(),
        Some(Data::DoubleData(a)) => a.data.into_iter().map(Value::Float).collect(),
        Some(Data::StringData(a)) => a.data.into_iter().map(Value::Str).collect(),
        Some(Data::ArrayData(a)) => a
            .data
            .into_iter()
            .map(|inner| list_of(inner, depth + 1))
            .collect::<Result<_, _>>()?,
        Some(Data::JsonData(a)) => a
            .data
            .iter()
            .map(|text| {
                let text = std::str::from_utf8(text).map_err(not_json)?;
                json_value(text.trim_ascii(), depth + 1).map_err(|Refused(failure)| failure)
            })
            .collect::<Result<_, _>>()?,
    };
    Ok(Value::List(values))
}

/// Why a JSON element is not a valid value.
struct Refused(Failure);

impl From<serde_json::Error> for Refused {
    fn from(error: serde_json::Error) -> Self {
        Self(not_json(error))
    }
}

fn not_json(error: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("an element is not JSON: {error}"))
}

/// Converts JSON text. Only single values are parsed as JSON values, which are larger than ours.
fn json_value(text: &str, depth: usize) -> Result<Value, Refused> {
    if depth == MAX_DEPTH {
        return Err(Refused(too_deep()));
    }
    if text.starts_with('[') {
        let mut items = Vec::new();
        read::each_item::<Refused>(text, |_, item| {
            items.push(json_value(item, depth + 1)?);
            Ok(())
        })?;
        return Ok(Value::List(items));
    }
    let objects = || {
        let message = "JSON objects as values are not built";
        Refused(Failure::new(Code::Unsupported, message))
    };
    if text.starts_with('{') {
        serde_json::from_str::<serde::de::IgnoredAny>(text)?;
        return Err(objects());
    }
    match serde_json::from_str(text)? {
        serde_json::Value::Null => Ok(Value::Null),
        serde_json::Value::Bool(b) => Ok(Value::Bool(b)),
        serde_json::Value::Number(n) => match (n.as_i64(), n.as_f64()) {
            (Some(i), _) => Ok(Value::Int(i)),
            (None, Some(x)) => Ok(Value::Float(x)),
            (None, None) => Err(Refused(Failure::invalid(format!(
                "{n} is not a number in range"
            )))),
        },
        serde_json::Value::String(s) => Ok(Value::Str(s)),
        serde_json::Value::Array(_) | serde_json::Value::Object(_) => Err(objects()),
    }
}

fn too_deep() -> Failure {
    Failure::invalid(format!("lists are nested deeper than {MAX_DEPTH}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::milvus::schema::{
        BoolArray, DoubleArray, JsonArray, LongArray, StringArray, TemplateArrayValueArray,
    };

    fn convert(val: Option<Val>) -> Result<Value, Failure> {
        let templates = HashMap::from([("x".to_owned(), TemplateValue { val })]);
        to_domain(templates).map(|mut values| values.remove("x").expect("same names"))
    }

    fn list(data: Data) -> Option<Val> {
        Some(Val::ArrayVal(TemplateArrayValue { data: Some(data) }))
    }

    #[test]
    fn every_kind_becomes_its_value() {
        use Value::{Bool, Float, Int, List, Null, Str};
        let text = || "a".to_owned();
        let cases = [
            (Some(Val::BoolVal(true)), Bool(true)),
            (Some(Val::Int64Val(-7)), Int(-7)),
            (Some(Val::FloatVal(0.5)), Float(0.5)),
            (Some(Val::StringVal(text())), Str(text())),
            (
                list(Data::BoolData(BoolArray { data: vec![true] })),
                List(vec![Bool(true)]),
            ),
            (
                list(Data::LongData(LongArray { data: vec![1, 2] })),
                List(vec![Int(1), Int(2)]),
            ),
            (
                list(Data::DoubleData(DoubleArray { data: vec![1.0] })),
                List(vec![Float(1.0)]),
            ),
            (
                list(Data::StringData(StringArray { data: vec![text()] })),
                List(vec![Str(text())]),
            ),
            (
                list(Data::JsonData(JsonArray {
                    data: vec!["1".into(), "[\"a\", null, 1.5]".into()],
                })),
                List(vec![Int(1), List(vec![Str(text()), Null, Float(1.5)])]),
            ),
            (
                Some(Val::ArrayVal(TemplateArrayValue { data: None })),
                List(vec![]),
            ),
        ];
        for (wire, expect) in cases {
            assert_eq!(convert(wire), Ok(expect));
        }
    }

    #[test]
    fn values_that_cannot_be_compared_are_refused_by_name() {
        #[track_caller]
        fn check(val: Option<Val>, expect: &str) {
            assert_eq!(convert(val).expect_err("refused").message, expect);
        }
        check(None, "expr_template_values.x: no value");
        check(
            Some(Val::BytesVal("b".into())),
            "expr_template_values.x: bytes are not built",
        );
        let json = |text: &'static str| {
            list(Data::JsonData(JsonArray {
                data: vec![text.into()],
            }))
        };
        check(
            json("{}"),
            "expr_template_values.x: JSON objects as values are not built",
        );
        let mut deep = TemplateArrayValue { data: None };
        for _ in 0..MAX_DEPTH {
            deep = TemplateArrayValue {
                data: Some(Data::ArrayData(TemplateArrayValueArray {
                    data: vec![deep],
                })),
            };
        }
        check(
            Some(Val::ArrayVal(deep)),
            "expr_template_values.x: lists are nested deeper than 32",
        );
    }
}
