//! Which column fills which field.

use std::fmt;

use anyhow::{bail, ensure};
use holdfast_client::server::Collection;
use holdfast_row_files::{ColumnMap, UNNAMED};
use holdfast_types::{
    CollectionSchema, DataType, FieldSchema, FunctionKind, Zone,
    shell::{Commands, operand, option},
};

use crate::{
    Options, PlannedField,
    infer::UNKNOWN_DIM,
    kinds::Kind,
    names,
    profile::{Column, Profile},
    types,
};

/// The error for an option that names a column which the files lack.
#[derive(Debug)]
pub(crate) struct NoColumn(String);

impl fmt::Display for NoColumn {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Whether a column is skipped: the options exclude it, or it is unnamed and either empty or the
/// row index of a data frame.
pub(crate) fn is_left_out(column: &Column, options: &Options) -> bool {
    let is_wanted = options.columns().iter().any(|it| *it.1 == column.name);
    let is_noise = match column.name.strip_prefix(UNNAMED) {
        Some("0") => column.has_only(&[Kind::Integer]),
        Some(_) => column.has_only(&[]),
        None => column.name.starts_with("__index_level_") && column.has_only(&[Kind::Integer]),
    };
    options.exclude.contains(&column.name) || (is_noise && !is_wanted)
}

/// Refuses options that name no column, and a first line that is not a header.
pub(crate) fn check_columns(
    first_file: &str,
    profile: &Profile,
    options: &Options,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    for (flag, name) in options.columns() {
        if profile.column(name).is_none() {
            bail!(NoColumn(format!(
                "{flag}: there is no column {name:?}. The columns are {:?}",
                Vec::from_iter(profile.columns.iter().take(50).map(|it| &it.name))
            )));
        }
    }
    let used = profile
        .columns
        .iter()
        .filter(|it| it.is_untyped && !is_left_out(it, options));
    let mut used = used.filter(|it| !options.rename.contains_key(&it.name));
    for column in used.clone() {
        if column
            .name
            .strip_prefix(UNNAMED)
            .is_some_and(|it| it != "0")
            && let Some((_, example)) = column.kinds.values().next()
        {
            bail!(
                "{example} is in a column without a name. If the header is not the first line, give its number to --header-line. Otherwise name the column, or give {:?} to --rename or --exclude",
                column.name
            );
        }
    }
    if let Some(column) = used.find(|it| it.name.parse::<f64>().is_ok_and(f64::is_finite)) {
        // A header may contain years, but hardly in its first column. Spark writes no header by
        // default.
        ensure!(
            column.name != profile.columns[0].name,
            "file {first_file}, line 1: it begins with the number {}, so it seems to be a row. Add a header above it; if it is the header, give that column to --rename",
            column.name
        );
        notes.push(format!(
            "The first line is read as the header, although it has the number {}. If it is a row, add a header above it.",
            column.name
        ));
    }
    notes.extend(profile.total_row.iter().map(|example| {
        format!("The last row has {example}, and is imported like any other. If it is a totals row, remove it.")
    }));
    notes.extend(profile.short_lines.iter().map(|(count, first)| {
        format!("Lines with fewer values than the header, whose last columns are left empty: {count}, such as {}.", first.place)
    }));
    Ok(())
}

/// The field or struct that a column fills.
pub(crate) fn field_for<'s>(
    column: &str,
    schema: &'s CollectionSchema,
    options: &Options,
) -> Option<&'s str> {
    let find = |is: &dyn Fn(&FieldSchema) -> bool| {
        schema
            .fields
            .iter()
            .find(|it| is(it))
            .map(FieldSchema::top_name)
    };
    if let Some(name) = options.rename.get(column) {
        return find(&|it| it.top_name() == name);
    }
    let origin = names::origin(column);
    let valid = names::valid(column);
    find(&|it| it.top_name() == column)
        .or_else(|| find(&|it| it.description == origin))
        .or_else(|| find(&|it| !it.auto_id && it.top_name().eq_ignore_ascii_case(&valid)))
}

/// The columns that fill fields, each with the name of its field.
#[derive(Clone)]
pub(crate) struct Layout {
    filled: Vec<(String, String)>,
    /// The columns that the readers rename or leave out.
    pub(crate) changed: ColumnMap,
    /// The dynamic keys that columns fill.
    pub(crate) dynamic_keys: Vec<String>,
}

impl Layout {
    pub(crate) fn new(
        profile: &Profile,
        schema: &CollectionSchema,
        zone: &Zone,
        options: &Options,
        notes: &mut Vec<String>,
    ) -> anyhow::Result<Self> {
        let mut filled = Vec::new();
        let mut changed = ColumnMap::new();
        let mut dynamic = Vec::new();
        for column in &profile.columns {
            let name = &column.name;
            let has_field = schema.field(name).is_some() && !options.exclude.contains(name);
            if is_left_out(column, options) && !has_field {
                if column.values() > 0 && !column.has_only(&[]) {
                    notes.push(format!("Column {name:?} is left out as the index of a data frame. --rename keeps it."));
                }
                changed.insert(name.clone(), None);
                continue;
            }
            let found = field_for(name, schema, options);
            let target = found.unwrap_or(options.rename.get(name).unwrap_or(name));
            // The JSON reader looks for other spellings of vectors only if some column is in this map.
            if target != name || column.has_vectors_as_text {
                changed.insert(name.clone(), Some(target.to_owned()));
            }
            let field = schema.field(target);
            check_options(name, field, schema, options)?;
            if let Some(field) = field {
                check_values(column, field, schema, zone, notes)?;
            }
            match found {
                Some(found) => filled.push((name.clone(), found.to_owned())),
                None if schema.enable_dynamic_field => dynamic.push(column),
                None => bail!(
                    "the collection exists, and has no field for the column {name:?}. Give it to --rename or --exclude, name a new --collection, or start over with --replace"
                ),
            }
        }
        if !dynamic.is_empty() {
            let names = Vec::from_iter(dynamic.iter().take(10).map(|it| &it.name));
            let as_text = if dynamic.iter().any(|it| it.is_untyped) {
                " Values from CSV files are text, unless the stored rows have another type there."
            } else {
                ""
            };
            notes.push(format!(
                "Columns without a field become dynamic keys: {}, such as {names:?}.{as_text}",
                dynamic.len()
            ));
        }
        let keys = dynamic.iter().map(|it| &it.name);
        let keys = keys.map(|it| options.rename.get(it).unwrap_or(it).clone());
        Ok(Self {
            filled,
            changed,
            dynamic_keys: keys.collect(),
        })
    }

    pub(crate) fn column_of(&self, field: &str) -> Option<&String> {
        self.filled.iter().find(|it| it.1 == field).map(|it| &it.0)
    }

    /// The fields as users see them.
    pub(crate) fn fields(&self, schema: &CollectionSchema, exists: bool) -> Vec<PlannedField> {
        let planned = |field: &FieldSchema| {
            let column = self.column_of(field.top_name());
            let function = schema.function_of(field.id);
            let input =
                function.and_then(|it| Some((it.kind, &schema.field_by_id(it.input)?.name)));
            PlannedField {
                name: field.name.clone(),
                column: column.cloned(),
                data_type: types::name(field.declared_type()),
                dim: field
                    .dim
                    .filter(|it| exists || function.is_none() || *it != UNKNOWN_DIM),
                key: field.is_primary,
                nullable: field.nullable,
                note: match input {
                    Some((kind, input)) => format!("{kind} of {input}"),
                    None if column.is_some() => String::new(),
                    None if field.auto_id => "generated".to_owned(),
                    None if field.is_dynamic => "dynamic keys".to_owned(),
                    None => "not in the files".to_owned(),
                },
            }
        };
        schema.fields.iter().map(planned).collect()
    }
}

fn is_input(field: &FieldSchema, schema: &CollectionSchema, kind: FunctionKind) -> bool {
    schema.functions_of(kind).any(|it| it.input == field.id)
}

/// Refuses `--embed` for a text field of an existing collection that no model reads, and names the
/// command that gives it one.
pub(crate) fn check_embedded(
    at: Collection<'_>,
    schema: &CollectionSchema,
    options: &Options,
    commands: &Commands,
) -> anyhow::Result<()> {
    for column in &options.embed {
        let field = field_for(column, schema, options).and_then(|it| schema.field(it));
        if let Some(field) = field.filter(|it| it.data_type.is_text())
            && !is_input(field, schema, FunctionKind::TextEmbedding)
        {
            let collection = operand(&format!("{}.{}", at.server.database, at.name));
            let mut flags = vec![option("--text", &field.name)];
            flags.extend(options.model.iter().map(|it| option("--model", it)));
            flags.extend(
                options
                    .model_server
                    .iter()
                    .map(|it| option("--provider", it)),
            );
            for (key, value) in &options.model_params {
                flags.push(option("--model-param", &format!("{key}={value}")));
            }
            bail!(
                "--embed: the collection exists, and no model reads its field {}. `{}` adds the embeddings; then run the import again. A search uses both them and the keywords with anns_field=\"*\"",
                field.name,
                commands.line(format!("models change {} {collection}", flags.join(" ")))
            );
        }
    }
    Ok(())
}

/// Checks that the options for a column agree with the schema of an existing collection, which an
/// import never changes.
fn check_options(
    column: &String,
    field: Option<&FieldSchema>,
    schema: &CollectionSchema,
    options: &Options,
) -> anyhow::Result<()> {
    let wanted = options
        .types
        .get(column)
        .map(|it| types::parse(it))
        .transpose()?;
    let feeds = |kind| field.is_some_and(|it| is_input(it, schema, kind));
    let is_key = field.is_some_and(|it| it.is_primary);
    for (flag, differs) in [
        ("--key", options.key.as_ref() == Some(column) && !is_key),
        ("--generate-key", options.generate_key && is_key),
        (
            "--text",
            options.text.contains(column) && !feeds(FunctionKind::Bm25),
        ),
        (
            "--embed",
            options.embed.contains(column) && !feeds(FunctionKind::TextEmbedding),
        ),
        (
            "--type",
            wanted.is_some() && wanted.as_ref() != field.map(FieldSchema::declared_type),
        ),
    ] {
        ensure!(
            !differs,
            "{flag}: the collection exists, and its schema treats the column {column:?} differently. Name a new --collection, or leave the flag out"
        );
    }
    Ok(())
}

fn check_values(
    column: &Column,
    field: &FieldSchema,
    schema: &CollectionSchema,
    zone: &Zone,
    notes: &mut Vec<String>,
) -> anyhow::Result<()> {
    let name = &column.name;
    ensure!(
        schema.function_of(field.id).is_none(),
        "a function of the collection computes the field {}, so give the column {name:?} to --exclude",
        field.name
    );
    if let Some(place) = column.blank.as_ref().map(|it| &it.place) {
        ensure!(
            !(field.is_primary && column.is_untyped),
            "{place}, column {name:?}: the primary key is empty"
        );
        let functions = schema.functions_of(FunctionKind::TextEmbedding);
        let mut outputs = functions
            .filter(|it| it.input == field.id)
            .filter_map(|it| schema.field_by_id(it.output));
        if let Some(output) = outputs.find(|it| !it.nullable) {
            bail!(
                "{place}, column {name:?}: it is empty, but the field {} needs a vector in each row. Fill it in, remove the row, or create the collection again with --replace and --embed",
                output.name
            );
        }
    }
    if field.is_primary
        && let Some((count, example)) = column.keys.as_ref().and_then(|it| it.repeated.as_ref())
    {
        notes.push(format!(
            "Rows with a duplicate key replace the earlier row: {count}, such as {example}."
        ));
    }
    if field.data_type.is_numeric()
        && let Some(example) = column.example(Kind::Digits)
    {
        notes.push(format!(
            "The field {} is a number, so it does not keep {example} as it is written.",
            field.name
        ));
    }
    if field.data_type == DataType::Timestamptz && column.example(Kind::LocalTime).is_some() {
        notes.push(format!(
            "Times without an offset in column {name:?} are read in {}, the --timezone of the collection.",
            zone.name()
        ));
    }
    Ok(())
}
