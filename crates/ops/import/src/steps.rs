//! The steps of an import. Nothing is created or stored before all rows have passed their checks.

use std::sync::Arc;

use anyhow::{Context, ensure};
use holdfast_client::{
    request,
    server::{Collection, Server},
};
use holdfast_proto::{
    field_data::{absent_column, struct_to_columns, to_column_in},
    kv::{self, pair},
    milvus::{
        milvus::RenameCollectionRequest,
        schema::{self as wire, FieldData},
    },
    schema::{check_name, to_domain},
};
use holdfast_row_files::exported_schema;
use holdfast_runtime::MemoryBudget;
use holdfast_types::{
    CollectionSchema, DataType, Failure, FunctionKind, Zone, namespace::NAMESPACE_COLUMN,
};
use tokio::runtime::Handle;

use crate::{
    Event, Input, Options, Plan, Report, Stage,
    collection::{self, Existing, TIMEZONE},
    doubts,
    files::{Files, Group},
    infer, join,
    keys::{self, GIVEN_KEYS},
    layout::{self, Layout},
    lengths::{self, Lengths},
    names, namespaces,
    profile::Profile,
    report::Observer,
    types,
    write::{TEMPORARY, Writer},
};

/// Imports files into a collection. Blocks, so call it on a runtime's blocking thread. `observer`
/// can stop the import by returning a failure.
///
/// # Errors
/// A file can't be read, a row does not fit, or the server refuses a call.
pub fn run(
    server: &Server,
    inputs: &[Input],
    options: &Options,
    budget: &Arc<MemoryBudget>,
    observer: &dyn Fn(Event) -> Result<(), Failure>,
) -> anyhow::Result<Report> {
    options.check()?;
    let file_names = Vec::from_iter(inputs.iter().map(Input::name));
    options.check_formats(&file_names)?;
    let first = inputs.first().context("there are no files to import")?;
    let name = options
        .collection
        .clone()
        .unwrap_or_else(|| names::collection_name(&first.name()));
    check_name("collection", &name)?;
    let server = server.in_database(options.database.as_deref().unwrap_or("default"));
    let at = Collection {
        server: &server,
        name: &name,
    };
    let runtime = Handle::current();
    let existing = runtime.block_on(collection::find(at))?;
    if let Some(old) = existing.as_ref().filter(|_| options.replace) {
        return replace(at, old.id, inputs, options, budget, observer);
    }
    observer(Stage::Reading.at(0, None))?;
    let mut files = Files {
        csv: options.csv()?,
        arrays: None,
        json: Arc::new(options.json(&file_names)),
        groups: Group::all(
            inputs,
            options
                .partition
                .as_deref()
                .or(options.namespace.as_deref())
                .unwrap_or_default(),
        )?,
        columns: Arc::new(
            options
                .exclude
                .iter()
                .map(|it| (it.clone(), None))
                .collect(),
        ),
        budget: Arc::clone(budget),
    };
    let mut planned =
        plan(at, existing.as_ref(), &mut files, options, observer).map_err(with_remedy)?;
    observer(Event::Plan(planned.plan.clone()))?;
    let lengths = check_rows(&files, &planned, observer).map_err(with_remedy)?;
    let raised = lengths.make_room(&mut planned.new);
    planned.plan.notes.extend(raised);
    let mut report = Report {
        plan: planned.plan,
        dry_run: options.dry_run,
        written: 0,
        skipped: 0,
    };
    if options.dry_run {
        return Ok(report);
    }

    let mut target = match existing {
        Some(existing) => existing,
        None => {
            let created =
                runtime.block_on(collection::create(at, planned.new, options, observer))?;
            // The server describes what it had to guess about a model.
            let functions = created.schema.functions_of(FunctionKind::TextEmbedding);
            let described = functions.filter(|it| !it.description.is_empty());
            report
                .plan
                .notes
                .extend(described.map(|it| it.description.clone()));
            created
        }
    };
    target
        .schema
        .fields
        .extend(planned.schema.field(NAMESPACE_COLUMN).cloned());
    report
        .plan
        .notes
        .extend(runtime.block_on(collection::create_indexes(at, planned.indexes))?);
    report.plan.fields = planned.layout.fields(&target.schema, true);
    if let Some(partition) = &options.partition {
        runtime.block_on(collection::ensure_partition(at, partition))?;
    }
    match runtime.block_on(collection::make_searchable(
        at,
        &target.schema,
        options,
        observer,
    )) {
        Err(error) if report.plan.exists && collection::is_denied(&error) => {
            report.plan.notes.push(format!(
                "The collection is left indexed and loaded as it was, because {error}."
            ));
        }
        other => other?,
    }
    let writer = Writer {
        at,
        target: &target,
        files: &files,
        options,
        observer,
    };
    if report.plan.rows > 0 {
        writer.run(planned.has_keys, &mut report)?;
    }
    Ok(report)
}

/// If the error is about a column that no field can hold (bytes within a struct, or plain texts
/// mixed with lists) or a long text, adds what helps. The readers don't know the flags, because bulk
/// imports share them.
fn with_remedy(error: anyhow::Error) -> anyhow::Error {
    let message = format!("{error:#}");
    if message.contains("non-UTF-8 data") || message.contains("json is invalid") {
        return error.context(
            "a column has a value that does not fit; correct it, or give the column to --exclude",
        );
    }
    if message.contains("length of varchar field") {
        return error.context(
            "a text is too long; shorten it, or raise the max_length of its field with alter_collection_field",
        );
    }
    error
}

/// Imports into a new collection, which takes the name of the existing one only when it has all rows.
fn replace(
    at: Collection<'_>,
    old_id: i64,
    inputs: &[Input],
    options: &Options,
    budget: &Arc<MemoryBudget>,
    observer: Observer<'_>,
) -> anyhow::Result<Report> {
    let runtime = Handle::current();
    let name = format!("replacement_of_{old_id}");
    let new = Collection { name: &name, ..at };
    // An interrupted attempt may have had other files.
    if !options.dry_run && runtime.block_on(collection::find(new))?.is_some() {
        runtime.block_on(at.server.call(request!(DropCollectionRequest, new)))?;
    }
    let mut report = run(
        at.server,
        inputs,
        &Options {
            collection: Some(name.clone()),
            ..options.clone()
        },
        budget,
        observer,
    )?;
    at.name.clone_into(&mut report.plan.collection);
    if !options.dry_run {
        let rename = RenameCollectionRequest {
            db_name: at.server.database.clone(),
            old_name: name.clone(),
            new_name: at.name.to_owned(),
            ..Default::default()
        };
        runtime
            .block_on(async {
                at.server.call(request!(DropCollectionRequest, at)).await?;
                at.server.call(rename).await
            })
            .with_context(|| {
                format!(
                    "the rows are in the collection {name}, which can't take the name {}",
                    at.name
                )
            })?;
    }
    report.plan.notes.push("The earlier collection is replaced. Within the recovery window, `holdfast restore dropped` brings it back.".to_owned());
    Ok(report)
}

struct Planned {
    plan: Plan,
    /// The schema and the properties to create the collection with, unless it exists.
    new: wire::CollectionSchema,
    schema: CollectionSchema,
    /// The indexes that a new collection gets from an export.
    indexes: Vec<collection::ExportedIndex>,
    zone: Zone,
    layout: Layout,
    /// Whether the files have the primary key.
    has_keys: bool,
    /// Whether the collection is created with the schema of an export.
    recreates_export: bool,
}

fn plan(
    at: Collection<'_>,
    existing: Option<&Existing>,
    files: &mut Files,
    options: &Options,
    observer: Observer<'_>,
) -> anyhow::Result<Planned> {
    let exported = exported_schema(&files.open(&files.groups[0])?[0], &mut files.memory())?;
    let may_be_key = |column: &str, is_first| match (existing, &options.key, &exported) {
        (Some(Existing { schema, .. }), ..) => {
            layout::field_for(column, schema, options) == Some(&*schema.primary().name)
        }
        (None, Some(key), _) => key == column,
        (None, None, Some(schema)) => schema
            .fields
            .iter()
            .any(|it| it.is_primary_key && it.name == column),
        (None, None, None) => !options.generate_key && names::key_rank(column, is_first).is_some(),
    };
    let is_vector = |column: &str| {
        let field = existing.and_then(|it| {
            it.schema
                .field(layout::field_for(column, &it.schema, options)?)
        });
        let declared = options
            .types
            .get(column)
            .and_then(|it| types::parse(it).ok());
        declared.as_ref().or(field.map(|it| &it.data_type)) == Some(&DataType::FLOAT_VECTOR)
    };
    let mut profile = Profile::read(files, &may_be_key, &is_vector, observer)?;
    let mut notes = Vec::from_iter(join::join(files, &mut profile)?);
    let namespace_column = namespaces::find_column(&profile, existing, options)?;
    if let Some(column) = &namespace_column {
        profile.find_duplicates_within(column, files, observer)?;
    }
    let is_export = exported.is_some();
    let indexes = match (&exported, existing) {
        (Some(exported), None) => collection::exported_indexes(exported, options)?,
        _ => Vec::new(),
    };
    ensure!(
        profile.rows > 0 || exported.is_some(),
        "file {}: it has no rows",
        files.groups[0].name
    );
    let mut empty = files.groups.iter().filter(|it| it.rows == 0);
    if let Some(first) = empty.next() {
        notes.push(format!(
            "Files without rows: {}, such as {}.",
            1 + empty.count(),
            first.name
        ));
    }
    if files.are_documents() {
        notes.push(
            "Each file is one row. If the rows are inside the files, name them with --rows."
                .to_owned(),
        );
    }
    layout::check_columns(&files.groups[0].name, &profile, options, &mut notes)?;
    let mut new = wire::CollectionSchema::default();
    let (mut schema, properties) = match existing {
        Some(existing) => {
            if options.analyzer.is_some() || options.model.is_some() {
                notes.push(
                    "The collection keeps the analyzer and the model that it has.".to_owned(),
                );
            }
            (existing.schema.clone(), &existing.properties)
        }
        None => {
            new = infer::schema(&profile, exported, options, &mut notes)?;
            // Other properties of an exported collection, such as a TTL or quotas, are not about its rows.
            new.properties
                .retain(|it| it.key == TIMEZONE && options.timezone.is_none());
            new.properties
                .extend(options.timezone.iter().map(|it| pair(TIMEZONE, it)));
            // The files are read by the schema that clients see, which has no stored key.
            let is_empty_export = std::mem::take(&mut new.enable_namespace) && profile.rows == 0;
            let schema = to_domain(&new)?;
            if is_empty_export || namespace_column.is_some() || options.namespace.is_some() {
                new.enable_namespace = true;
                for field in &mut new.fields {
                    field.is_partition_key = false;
                    field.is_clustering_key = false;
                }
                notes.push(
                    "The collection gets namespaces, so each read and write must name one."
                        .to_owned(),
                );
            }
            (schema, &new.properties)
        }
    };
    let zone = Handle::current().block_on(collection::zone(at, properties))?;
    ensure!(
        options.timezone.as_ref().is_none_or(|it| it == zone.name()),
        "--timezone: the collection exists, and has the zone {}",
        zone.name()
    );
    if existing.is_none() && !is_export {
        doubts::check(&profile, files, &schema, options, &mut notes)?;
    }
    if existing.is_none()
        && is_export
        && indexes.is_empty()
        && options.metric.is_none()
        && schema
            .fields
            .iter()
            .any(|it| it.data_type.is_dense_vector())
    {
        notes.push("This export lists no indexes, so vectors are searched by COSINE. If the source had another metric, give it to --metric.".to_owned());
    }
    schema
        .fields
        .extend(namespace_column.map(|_| holdfast_client::namespaces::column()));
    let layout = Layout::new(&profile, &schema, &zone, options, &mut notes)?;
    files.columns = Arc::new(layout.changed.clone());
    let key = schema.primary();
    let key_column = layout
        .column_of(&key.name)
        .and_then(|it| profile.column(it));
    if let Some(column) = key_column.filter(|_| key.auto_id) {
        let name = &column.name;
        ensure!(
            existing.is_none()
                || kv::get(properties, keys::FIRST_KEYS).is_some()
                || kv::get(properties, GIVEN_KEYS)
                    .is_some_and(|it| it.eq_ignore_ascii_case("true")),
            "the collection generates its keys. Give the column {name:?} to --exclude, or set the property {GIVEN_KEYS} to keep its values"
        );
        ensure!(
            column.values() == profile.rows,
            "only some rows have the key {name:?}. Import them separately, or give the column to --exclude"
        );
    }
    if key.auto_id {
        if profile.rows > 0 {
            new.properties
                .extend([GIVEN_KEYS, TEMPORARY].map(|it| pair(it, "true")));
        }
        if key_column.is_none() {
            new.properties.extend(keys::numbering(files));
        } else {
            new.properties.push(pair(keys::FIRST_KEYS, "none"));
        }
    }
    if existing.is_some() {
        notes.push(match key_column {
            Some(_) => format!("Rows replace those with the same {}.", key.name),
            None => "The rows have no key, so they are added, unless a file with exactly this content was imported before.".to_owned(),
        });
    }
    Ok(Planned {
        plan: Plan {
            database: at.server.database.clone(),
            collection: at.name.to_owned(),
            exists: existing.is_some(),
            rows: profile.rows,
            fields: layout.fields(&schema, existing.is_some()),
            notes,
        },
        has_keys: key_column.is_some(),
        recreates_export: is_export && existing.is_none(),
        new,
        indexes,
        schema,
        zone,
        layout,
    })
}

/// Validates all rows by converting them as the server will.
fn check_rows(files: &Files, planned: &Planned, observer: Observer<'_>) -> anyhow::Result<Lengths> {
    let Planned { schema, zone, .. } = planned;
    let allowed = if planned.recreates_export {
        lengths::without_limits(schema)
    } else {
        schema.clone()
    };
    let mut lengths = Lengths::default();
    let mut done = 0;
    let total = Some(files.rows());
    files.read(schema, u64::MAX, &mut |group, mut piece| {
        lengths.measure(&piece.columns);
        let checked = check_piece(
            std::mem::take(&mut piece.columns),
            piece.rows as usize,
            &allowed,
            zone,
        );
        checked.map_err(|failure| piece.locate(failure, &group.name))?;
        done += u64::from(piece.rows);
        Ok(observer(Stage::Checking.at(done, total))?)
    })?;
    Ok(lengths)
}

fn check_piece(
    columns: Vec<FieldData>,
    rows: usize,
    schema: &CollectionSchema,
    zone: &Zone,
) -> Result<(), Failure> {
    for field in &schema.fields {
        let is_optional = field.nullable || field.auto_id || schema.function_of(field.id).is_some();
        if !is_optional && !columns.iter().any(|it| it.field_name == field.top_name()) {
            absent_column(field, 1)?;
        }
    }
    namespaces::check_names(&columns)?;
    for data in columns {
        if let Some(parent) = schema.struct_named(&data.field_name) {
            struct_to_columns(data, parent, schema, rows)?;
        } else if let Some(field) = schema.field(&data.field_name).or(schema.dynamic()) {
            to_column_in(data, field, rows, zone)?;
        }
    }
    Ok(())
}
