//! Valid names for columns and files.

use std::path::Path;

use holdfast_proto::schema::{field_to_domain, field_to_wire};
use holdfast_types::{DataType, FieldId, FieldSchema, limits::MAX_NAME_LENGTH, name};

use crate::documents::Format;

/// The collection for a file or folder of this name: `books` for `data/books.csv.gz`.
#[must_use]
pub fn collection_name(path: &str) -> String {
    let mut stem = path.rsplit('/').find(|it| !it.is_empty()).unwrap_or(path);
    if Format::of(Path::new(stem)).is_some()
        && let Some((before, _)) = stem.rsplit_once('.')
    {
        stem = before;
    }
    while crate::convert::is_readable(stem)
        && let Some((before, _)) = stem.rsplit_once('.')
    {
        stem = before;
    }
    valid(stem)
}

/// Returns `given` if it is a valid field name, and otherwise a similar valid name.
pub(crate) fn valid(given: &str) -> String {
    /// Maximum length of a generated name. Leaves room for suffixes.
    const LENGTH_MAX: usize = MAX_NAME_LENGTH - 20;
    if is_valid(given) && given.len() <= LENGTH_MAX {
        return given.to_owned();
    }
    let ascii = deunicode::deunicode(given);
    let words = ascii.split(|c: char| !c.is_ascii_alphanumeric());
    let mut made = Vec::from_iter(words.filter(|it| !it.is_empty())).join("_");
    made.truncate(LENGTH_MAX);
    if made.is_empty() {
        made.push_str("unnamed");
    } else if !made.starts_with(name::begins) {
        made.insert(0, '_');
    } else if !is_valid(&made) {
        // The name is a keyword of the filter language.
        made.push('_');
    }
    made
}

fn is_valid(name: &str) -> bool {
    let field = FieldSchema::plain(FieldId(0), name, DataType::Bool);
    field_to_domain(&field_to_wire(&field), field.id).is_ok()
}

/// `wanted`, with a number after it if it is taken.
pub(crate) fn free(wanted: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let mut name = wanted.to_owned();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{wanted}_{number}");
    }
    name
}

/// How likely a column of this name is the primary key. Lower is more likely.
pub(crate) fn key_rank(column: &str, is_first: bool) -> Option<usize> {
    const USUAL: [&str; 7] = ["id", "_id", "ids", "_key", "pk", "uuid", "key"];
    let lower = column.trim().to_lowercase();
    let ends_so = lower.ends_with("_id") || lower.ends_with(" id") || column.ends_with("Id");
    let usual = USUAL.iter().position(|it| *it == lower);
    usual.or((is_first && ends_so).then_some(USUAL.len()))
}

/// Whether the name says that a column has vectors.
pub(crate) fn suggests_vectors(column: &str) -> bool {
    let lower = column.to_lowercase();
    let mut words = lower.split(|c: char| !c.is_alphabetic());
    lower.contains("vector")
        || lower.contains("embedding")
        || words.any(|word| ["v", "vec", "emb", "dense", "sparse"].contains(&word))
}

/// Returns the description for a field that is named differently from its `column`. Later imports
/// match the column to the field by it.
pub(crate) fn origin(column: &str) -> String {
    format!("column: {column}")
}
