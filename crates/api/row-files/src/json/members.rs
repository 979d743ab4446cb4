//! Treats the members of JSON rows as columns, to survey or rename them.

use std::borrow::Cow;

use holdfast_proto::json::read::{each_member, plain};
use holdfast_types::{CollectionSchema, DataType, Failure, FieldSchema};
use serde_json::Value;

use super::{LAYOUTS, Row, checked, each_row, extended};
use crate::{Cell, Form, Memory, Position, Source, Visit};

/// How the values of a JSON file are read by a caller that infers a schema.
#[derive(Clone, Debug, Default)]
pub struct JsonOptions {
    /// The columns whose strings stay strings in a JSON field, even if they spell JSON.
    pub literal_strings: Vec<String>,
    /// The string that stands for null.
    pub null_text: Option<String>,
    /// Whether an object that fills the file is a row, even if it has lists of objects.
    pub has_documents: bool,
}

impl JsonOptions {
    fn is_null(&self, value: &str) -> bool {
        let null = self.null_text.as_ref().filter(|_| value.starts_with('"'));
        null.is_some_and(|null| plain(value).is_ok_and(|text| text == **null))
    }
}

/// See [`crate::survey()`].
pub(crate) fn survey(
    source: &Source,
    form: Form,
    memory: &mut Memory,
    visit: Visit<'_>,
) -> Result<u64, Failure> {
    let name = source.name();
    let mut rows = 0;
    let mut is_wrapper = false;
    each_row(source, form, memory, &mut |row: Row<'_>| {
        let position = Position {
            row: rows,
            line: Some(row.line),
        };
        let mut visited = Ok(());
        let mut is_all_nested = true;
        let mut has_rows = false;
        let read = each_member::<serde_json::Error>(row.text, |key, value| {
            let scalar = extended::scalar(value);
            is_all_nested &= scalar.is_none() && value.starts_with(['[', '{']);
            has_rows |= row.is_doubtful && !source.json.has_documents && holds_rows(value, 3);
            if visited.is_ok() {
                let cell = if source.field_for(&key).is_none() || source.json.is_null(value) {
                    Cell::Null
                } else {
                    Cell::Json(scalar.as_deref().unwrap_or(value))
                };
                visited = visit(position, &key, cell);
            }
            Ok(())
        });
        read.map_err(|_| {
            Failure::invalid(format!(
                "file {name}, {position}: a row must be an object. {LAYOUTS}"
            ))
        })?;
        is_wrapper = row.is_doubtful && (is_all_nested || has_rows);
        rows += 1;
        visited
    })?;
    if is_wrapper {
        Err(Failure::invalid(format!(
            "file {name}: it is one object that holds columns or rows. {LAYOUTS}. `holdfast import FILE --rows PATH` names the rows in an object. If it is a single row, end its name with .jsonl"
        )))
    } else {
        Ok(rows)
    }
}

/// Whether a JSON value looks like a container of rows: a list of objects or lists, at most `depth`
/// objects deep. Two sibling objects that contain lists count too, because rows may be stored by
/// key.
fn holds_rows(value: &str, depth: u32) -> bool {
    if let Some(items) = value.strip_prefix('[') {
        return items.trim_start().starts_with(['{', '[']);
    }
    let mut is_found = false;
    let mut objects = 0;
    let look = |_, member: &str| {
        is_found |= holds_rows(member, depth - 1);
        objects += usize::from(member.starts_with('{') && member.contains('['));
        Ok(())
    };
    depth > 0 && each_member::<serde_json::Error>(value, look).is_ok() && (is_found || objects > 1)
}

/// Renames a row's keys as [`Source::with_columns`] specifies, and gives its values the form that their fields take. Anything but an object is returned
/// unchanged.
pub(super) fn for_fields<'r>(
    source: &Source,
    schema: &CollectionSchema,
    row: &'r str,
) -> Cow<'r, str> {
    let is_json = |field: &FieldSchema| field.data_type == DataType::Json && !field.is_dynamic;
    let keeps_values = || {
        source.json.null_text.is_none()
            && !schema.fields.iter().any(is_json)
            && !row.contains("\"$")
    };
    if source
        .columns()
        .is_none_or(|it| it.is_empty() && keeps_values())
    {
        return row.into();
    }
    let mut text = "{".to_owned();
    let read = each_member::<serde_json::Error>(row, |key, value| {
        if let Some(field) = source.field_for(&key) {
            let comma = if text.len() > 1 { "," } else { "" };
            let is_typed = schema
                .field(field)
                .is_some_and(|it| it.data_type != DataType::Json);
            let scalar = extended::scalar(value).filter(|_| is_typed);
            let value = match &scalar {
                Some(scalar) => scalar,
                None if source.json.is_null(value) => "null",
                None => value,
            };
            let is_string = schema.field(field).is_some_and(is_json)
                && value.starts_with('"')
                && (source
                    .json
                    .literal_strings
                    .iter()
                    .any(|column| *column == *key)
                    || is_plain_string(value));
            let encoded = is_string.then(|| Value::from(value).to_string());
            let is_vector = schema
                .field(field)
                .is_some_and(|it| *it.declared_type() == DataType::FLOAT_VECTOR);
            let encoded = if is_vector && value.starts_with('"') {
                crate::vector_as_json(&plain(value)?)
            } else {
                encoded
            };
            let value = encoded.as_deref().unwrap_or(value);
            text.extend([comma, &Value::from(field).to_string(), ":", value]);
        }
        Ok(())
    });
    read.map_or(row.into(), |()| (text + "}").into())
}

/// Whether a string must stay a string in a JSON field. Such a field parses strings as JSON text,
/// as exports and bulk writers intend. In a column of mixed values, other strings must not be
/// parsed, not even `"123"`.
fn is_plain_string(value: &str) -> bool {
    let is_encoded = |text: &str| text.starts_with(['"', '[', '{', 'n']) && checked(text).is_ok();
    plain(value).is_ok_and(|it| !is_encoded(&it))
}
