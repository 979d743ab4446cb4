//! Columns whose values are in the names of folders, like `year=2024/`, as Hive partitioning has them.

use std::path::Path;

use anyhow::{Context, anyhow};
use holdfast_proto::{
    json::rows::{JsonRows, RowForm},
    milvus::schema::FieldData,
    schema::to_wire,
};
use holdfast_row_files::ColumnMap;
use holdfast_types::CollectionSchema;
use serde_json::{Map, Value};

/// Columns, each with the value that all rows of a file have.
pub(crate) type Constants = Vec<(String, Option<String>)>;

/// Parses the Hive partition columns from a file's path within the imported folder.
pub(crate) fn constants(file: &Path) -> Constants {
    let folders = file.parent().into_iter().flatten();
    let pairs = folders.filter_map(|it| it.to_str()?.split_once('='));
    let is_null = |value| ["", "NULL", "__HIVE_DEFAULT_PARTITION__"].contains(&value);
    pairs
        .map(|(name, value)| (unescaped(name), (!is_null(value)).then(|| unescaped(value))))
        .collect()
}

fn unescaped(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let byte = part.get(..2).and_then(|it| u8::from_str_radix(it, 16).ok());
        bytes.push(byte.unwrap_or(b'%'));
        bytes.extend(part.bytes().skip(byte.map_or(0, |_| 2)));
    }
    String::from_utf8(bytes).unwrap_or_else(|_| text.to_owned())
}

/// Returns the constants keyed by field name, and a schema for reading the file in which those
/// fields are nullable.
pub(crate) fn split(
    constants: &Constants,
    columns: &ColumnMap,
    schema: &CollectionSchema,
) -> anyhow::Result<(Map<String, Value>, CollectionSchema)> {
    let mut row = Map::new();
    let mut rest = schema.clone();
    for (column, value) in constants {
        let Some(name) = columns.get(column).map_or(Some(column), Option::as_ref) else {
            continue;
        };
        let field = rest.fields.iter_mut().find(|it| it.name == *name);
        let field = field.with_context(|| format!("the collection has no field for {column:?} in the names of folders: give it to --rename or --exclude"))?;
        field.nullable = true;
        row.insert(name.clone(), value.clone().into());
    }
    Ok((row, rest))
}

/// Builds columns that repeat `row` for `rows` rows.
pub(crate) fn columns(
    row: &Map<String, Value>,
    rows: usize,
    schema: &CollectionSchema,
) -> anyhow::Result<Vec<FieldData>> {
    if row.is_empty() {
        return Ok(Vec::new());
    }
    let wire = to_wire(schema, "");
    let text = serde_json::to_string(row)?;
    let mut all = JsonRows::new(&wire, RowForm::File);
    let added = (0..rows).try_for_each(|at| all.add(at, &text));
    let columns = added.and_then(|()| all.finish(rows));
    columns.map_err(|problem| {
        anyhow!(
            "in the name of a folder, field {}",
            problem.trim_start_matches('.')
        )
    })
}
