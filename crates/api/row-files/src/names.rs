//! What the columns of a file are for, by their names.

use std::collections::HashSet;

use holdfast_proto::{json::rows::resembling, schema::to_wire};
use holdfast_types::{CollectionSchema, FieldSchema, StructSchema};

use crate::Source;

/// Where the values of a column go.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Target<'s> {
    /// Into this field, which may be the dynamic field.
    Field(&'s FieldSchema),
    /// Into the fields of this struct of this collection.
    Struct(&'s StructSchema, &'s CollectionSchema),
    /// Into the dynamic field, under the column's name.
    DynamicKey,
    /// Nowhere: the column is a data frame's row index, or the caller excludes it.
    Nothing,
}

/// The target of each column, which is renamed as `source` says. `is_index` identifies the names that
/// are not part of the rows.
///
/// # Errors
/// Returns the problem and the file's columns, to be appended to an error message.
pub(crate) fn targets<'s, 'n>(
    source: &'n Source,
    names: &mut [&'n str],
    schema: &'s CollectionSchema,
    is_index: impl Fn(&str) -> bool,
) -> Result<Vec<Target<'s>>, String> {
    let kept: Vec<&str> = names
        .iter()
        .copied()
        .filter_map(|it| source.field_for(it))
        .collect();
    let mut found = find(&kept, schema, |it| {
        source.columns().is_none() && is_index(it)
    })?
    .into_iter();
    let targets = names.iter_mut().map(|name| {
        *name = source.field_for(name)?;
        found.next()
    });
    Ok(targets.map(|it| it.unwrap_or(Target::Nothing)).collect())
}

fn find<'s>(
    names: &[&str],
    schema: &'s CollectionSchema,
    is_index: impl Fn(&str) -> bool,
) -> Result<Vec<Target<'s>>, String> {
    let target = |name: &&str| match schema.field(name) {
        Some(field) => Target::Field(field),
        None if let Some(parent) = schema.struct_named(name) => Target::Struct(parent, schema),
        None if is_index(name) => Target::Nothing,
        None => Target::DynamicKey,
    };
    let targets: Vec<Target> = names.iter().map(target).collect();
    match check(names, &targets, schema) {
        Ok(()) => Ok(targets),
        Err(problem) => Err(format!("{problem}. The file has {}", listed(names))),
    }
}

fn check(names: &[&str], targets: &[Target], schema: &CollectionSchema) -> Result<(), String> {
    let columns = || names.iter().copied().zip(targets);
    let mut given = HashSet::new();
    for (name, target) in columns() {
        if *target != Target::Nothing && !given.insert(name) {
            return Err(format!("column {}: it is there twice", shown(name)));
        }
        if let Target::Field(field) = target
            && field.parent.is_some()
        {
            return Err(format!(
                "struct field '{}' must be provided as a struct array; flat sub-field '{name}' is not supported",
                field.top_name()
            ));
        }
    }
    let mut others = columns().filter(|(_, target)| **target == Target::DynamicKey);
    let wire = to_wire(schema, "");
    for (name, _) in others.clone() {
        let field = resembling(&wire, name);
        if let Some(field) = field.filter(|field| !given.contains(field)) {
            return Err(format!(
                "column {}: the field is called {field}, so give the column exactly that name",
                shown(name)
            ));
        }
    }
    let mut required = schema.fields.iter().filter(|field| {
        !(can_be_null(field) || field.auto_id || schema.function_of(field.id).is_some())
    });
    if let Some(field) = required.find(|field| !given.contains(field.top_name())) {
        return Err(format!(
            "field {}: it is required, and no column has its name",
            field.top_name()
        ));
    }
    match others.next() {
        Some((name, _)) if schema.dynamic().is_none() => Err(format!(
            "column {}: the collection has neither this field nor dynamic keys, so write the file without it",
            shown(name)
        )),
        _ => Ok(()),
    }
}

/// Whether a row needs no value for a field.
pub(crate) fn can_be_null(field: &FieldSchema) -> bool {
    field.nullable || field.default.is_some()
}

fn listed(names: &[&str]) -> String {
    const NAMES_MAX: usize = 30;
    let first: Vec<String> = names.iter().take(NAMES_MAX).map(|n| shown(n)).collect();
    match names.len() {
        0 => "no columns".to_owned(),
        1 => format!("the one column {}", first[0]),
        2..=NAMES_MAX => format!("the columns {}", first.join(", ")),
        all => format!("{all} columns: {}, …", first.join(", ")),
    }
}

/// Formats text from a file for quoting in an error message.
pub(crate) fn shown(text: &str) -> String {
    const CHARS_MAX: usize = 60;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}
