//! Detects ambiguous input. If a wrong guess would drop a line or leave rows without a vector, the
//! import stops and names the flag that decides. Otherwise it adds a note.

use anyhow::{bail, ensure};
use holdfast_row_files::{Cell, vector_as_json};
use holdfast_types::{CollectionSchema, DataType, shell::option};

use crate::{
    Options,
    files::Files,
    kinds::{self, Kind},
    layout::{field_for, is_left_out},
    names::suggests_vectors,
    profile::{Column, Profile},
    reshape::children,
    types::USUAL_DIM_MIN,
};

/// A reason to suspect that a text value is not meant literally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Doubt {
    /// `\N`, the null of PostgreSQL's and MySQL's text format.
    EscapedNull,
    /// An apostrophe that only keeps a spreadsheet from reading a number or a formula.
    Apostrophe,
    /// A string that is JSON itself.
    Json,
}

impl Doubt {
    pub(crate) fn about(cell: &Cell<'_>, text: &str) -> Option<Self> {
        let is_guarded =
            |rest: &str| rest.starts_with(|c: char| c.is_ascii_digit() || "=+-@".contains(c));
        match cell {
            Cell::Untyped(r"\N") => Some(Self::EscapedNull),
            Cell::Untyped(_) => text
                .strip_prefix('\'')
                .is_some_and(is_guarded)
                .then_some(Self::Apostrophe),
            Cell::Json(json) if !json.starts_with('"') => None,
            _ => (text == "null" || (text.starts_with(['[', '{']) && !children(text).is_empty()))
                .then_some(Self::Json),
        }
    }
}

/// The path of a long list of floats within a nested value. It is empty for a text that spells such a list.
pub(crate) fn vector_path(text: &str, is_nested: bool) -> Option<String> {
    fn search(value: &str, depth: u32) -> Option<String> {
        if matches!(
            kinds::of(&Cell::Json(value)),
            Some((Kind::Doubles, Some(USUAL_DIM_MIN..)))
        ) {
            return Some(String::new());
        }
        let depth = depth.checked_sub(1)?;
        children(value)
            .into_iter()
            .find_map(|(key, child)| Some(format!(".{key}{}", search(child, depth)?)))
    }
    if is_nested {
        search(text, 6)
    } else if text.contains('.') {
        search(&vector_as_json(text)?, 0)
    } else {
        None
    }
}

/// Checks for ambiguous values in those columns of a new collection that no option names.
pub(crate) fn check(
    profile: &Profile,
    files: &Files,
    schema: &CollectionSchema,
    options: &Options,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let named = options.columns();
    let has_dense_vectors = schema
        .fields
        .iter()
        .any(|it| it.data_type.is_dense_vector());
    for column in &profile.columns {
        let name = &column.name;
        let field = field_for(name, schema, options).and_then(|field| schema.field(field));
        let Some(field) =
            field.filter(|_| !is_left_out(column, options) && !options.types.contains_key(name))
        else {
            continue;
        };
        if named.iter().all(|(_, it)| *it != name) && *name == profile.columns[0].name {
            check_header(column, &files.groups[0].name)?;
        }
        let with_type = |kind: &str| option("--type", &format!("{name}={kind}"));
        if field.data_type.is_dense_vector() {
            if let Some(file) = files
                .groups
                .iter()
                .find(|it| it.rows > 0 && !it.columns.contains(name))
            {
                bail!(
                    "file {} has no column {name:?}, so a search would not find its rows. Leave the file out, or confirm the column with {}",
                    file.name,
                    with_type("float_vector")
                );
            }
            if let lacking @ 1.. = profile.rows.saturating_sub(column.values()) {
                notes.push(format!("Rows without a vector in column {name:?}, which a search of it does not find: {lacking}."));
            }
        }
        let has_lists = column.kinds.keys().any(|it| it.is_list()) && column.length_max > 1;
        ensure!(
            has_dense_vectors || !has_lists || !suggests_vectors(name),
            "column {name:?} is named like a vector, but not all its values are lists of numbers. {} shows the first that is not, and {} keeps them as they are",
            with_type("float_vector"),
            with_type("json")
        );
        // The values of a sparse vector are a long list of floats, but no dense vector.
        let is_sparse = column.has_only(&[Kind::Sparse]);
        if is_sparse && column.vector_path.is_some() && field.data_type == DataType::Json {
            notes.push(format!(
                "Column {name:?} stays JSON, although it looks like sparse vectors. {} makes it searchable.",
                with_type("sparse_float_vector")
            ));
        }
        let path = column.vector_path.as_deref();
        match path.filter(|_| !has_dense_vectors && !is_sparse) {
            Some("") => bail!(
                "column {name:?} has texts that look like vectors. Decide with {} or {}",
                with_type("float_vector"),
                with_type("varchar")
            ),
            Some(path) => bail!(
                "column {name:?} has vectors inside. Take them out of a JSON file with {}, or leave them there with {}{}",
                option("--column", &format!("embedding={name}{path}")),
                with_type("json"),
                if files.are_documents() {
                    ". If each file has many rows, name them with --rows"
                } else {
                    ""
                }
            ),
            None => {}
        }
        for (doubt, example) in &column.doubts {
            notes.push(match doubt {
                Doubt::EscapedNull => format!(r"Column {name:?} keeps \N in {} as text, like all other backslashes. --null '\N' makes it null; to keep tabs and line breaks too, export CSV.", example.place),
                Doubt::Apostrophe => format!("Column {name:?} keeps the apostrophe of {example}. If it was added for a spreadsheet, import a JSON or Parquet export instead."),
                Doubt::Json if column.has_literal_strings() => continue,
                Doubt::Json if field.data_type == DataType::Json => format!("In column {name:?}, a string such as {example} is read as the JSON that it spells."),
                Doubt::Json if example.text == "null" => continue,
                Doubt::Json => format!("Column {name:?} stays text, although {example} is JSON. {} lets filters read it.", with_type("json")),
            });
        }
    }
    Ok(())
}

/// Refuses a first line that is a sentence, or a word with its vector.
fn check_header(first: &Column, file: &str) -> anyhow::Result<()> {
    let words: Vec<&str> = first.name.split_whitespace().collect();
    let is_sentence = words.len() >= 4 && first.name.ends_with(['.', '?', '!']);
    let floats = words
        .iter()
        .filter(|word| word.contains('.') && word.parse::<f64>().is_ok())
        .count();
    ensure!(
        !first.is_untyped || (!is_sentence && floats < 2),
        "file {file}, line 1: {:?} seems to be a row. Add a header above it; if it is the header, give that column to --rename",
        first.name
    );
    Ok(())
}
