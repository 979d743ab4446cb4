//! Plans an import: the schema, which column fills which field, and whether all rows fit.

use std::sync::Arc;

use anyhow::ensure;
use holdfast_client::server::Collection;
use holdfast_proto::{
    field_data::{absent_column, struct_to_columns, to_column_in},
    kv::{self, pair},
    milvus::schema::{self as wire, FieldData},
    schema::to_domain,
};
use holdfast_row_files::exported_schema;
use holdfast_types::{
    CollectionSchema, DataType, Failure, FieldSchema, Zone,
    property::{GIVEN_KEYS, IMPORT_ALLOWS_KEYS, IMPORT_FIRST_KEYS, Properties, TIMEZONE},
};
use prost::Message;
use tokio::runtime::Handle;

use crate::{
    Options, Plan, Stage,
    collection::{self, Existing},
    documents::PAGE,
    doubts,
    empty_texts::{self, EmptyTexts},
    files::Files,
    float16, growth, header, infer, join, key_types, keys,
    lacking::Lacking,
    layout::{self, Layout},
    lengths::{self, Lengths},
    long_texts::LongTexts,
    names, namespaces, notations, overwrites,
    profile::Profile,
    replace::Replaced,
    report::Observer,
    types,
};

/// What an import does with the rows that are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The rows of tables are added to them.
    Add,
    /// They are made equal to the rows of tables.
    Sync,
    /// They are compared with the passages of documents.
    Passages,
}

/// What an import has found out before it changes anything.
#[derive(Clone)]
pub(crate) struct Planned {
    pub(crate) plan: Plan,
    /// The schema and the properties to create the collection with, unless it exists.
    pub(crate) new: wire::CollectionSchema,
    pub(crate) schema: CollectionSchema,
    /// The fields of `schema` that a sync has to add to the collection.
    pub(crate) added: Vec<wire::FieldSchema>,
    /// The indexes that a new collection gets from an export, or from the one that it replaces.
    pub(crate) indexes: Vec<collection::ExportedIndex>,
    /// The metric of the collection that is replaced.
    pub(crate) metric: Option<String>,
    pub(crate) zone: Zone,
    pub(crate) layout: Layout,
    /// What stored rows keep when they are compared with the files.
    pub(crate) kept: Lacking,
    /// What the files lack, if stored rows lose it.
    pub(crate) cleared: Lacking,
    /// Whether the files have the primary key.
    pub(crate) has_keys: bool,
    /// The mean size of a row of the files. Set by [`check_rows`].
    pub(crate) row_bytes: u64,
    /// Whether the collection is created with the schema of an export.
    recreates_export: bool,
}

/// Profiles the files, and finds the schema that holds them. A new collection takes over what it can
/// from its `predecessor`.
pub(crate) fn plan(
    at: Collection<'_>,
    existing: Option<&Existing>,
    predecessor: Option<&Replaced<'_>>,
    files: &mut Files,
    mode: Mode,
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
        declared.as_ref().or(field.map(FieldSchema::declared_type)) == Some(&DataType::FLOAT_VECTOR)
    };
    let mut profile = Profile::read(files, &may_be_key, &is_vector, observer)?;
    let mut notes = Vec::from_iter(join::join(files, &mut profile)?);
    notes.extend(files.about_titles()?);
    let stored = existing.map(|it| &it.schema);
    if let Some(schema) = stored {
        let finding = key_types::find(at, schema, &profile, options);
        files.csv.key_types = Handle::current().block_on(finding)?;
    }
    notes.extend(notations::choose(files, &mut profile, stored, options)?);
    let namespace_column = namespaces::find_column(&profile, existing, options)?;
    if let Some(column) = &namespace_column {
        ensure!(
            mode == Mode::Add,
            "the column {column:?} names the namespace of each row, but rows are compared in one namespace at a time: give its rows alone with --namespace, and the column to --exclude"
        );
        profile.find_duplicates_within(column, files, observer)?;
    }
    let is_export = exported.is_some();
    let mut indexes = match (&exported, existing) {
        (Some(exported), None) => collection::exported_indexes(exported, options)?,
        _ => Vec::new(),
    };
    // Files without rows say that the stored ones are gone.
    let is_emptied = profile.rows == 0 && existing.is_some() && mode != Mode::Add;
    ensure!(
        profile.rows > 0 || exported.is_some() || is_emptied,
        "file {}: it has no rows",
        files.groups[0].name
    );
    let mut empty = files.groups.iter().filter(|it| it.rows == 0);
    if let Some(first) = empty.next().filter(|_| mode != Mode::Passages) {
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
    if let Some(existing) = existing.filter(|_| mode == Mode::Sync) {
        header::check(files, &existing.schema, options)?;
        notes.extend(header::about_gaps(files, options));
    }
    if !is_emptied {
        layout::check_columns(&files.groups[0].name, &profile, options, &mut notes)?;
    }
    let given = options;
    let completed = predecessor.map(|it| it.complete(given, &profile));
    let options = completed.as_ref().unwrap_or(given);
    let mut new = wire::CollectionSchema::default();
    let (mut schema, properties) = match existing {
        Some(existing) => {
            let names_model = options.model.is_some()
                || options.model_server.is_some()
                || !options.model_params.is_empty();
            if options.analyzer.is_some() || names_model {
                notes.push(
                    "The collection keeps the analyzer and the model that it has.".to_owned(),
                );
            }
            if options.float16 {
                float16::check_existing(&existing.schema)?;
            }
            (existing.schema.clone(), &existing.properties)
        }
        None => {
            new = infer::schema(at.server, &profile, exported, options, &mut notes)?;
            if let Some(predecessor) = predecessor {
                predecessor.pass_on(&mut new, given, &profile, &mut notes);
            }
            if options.float16 {
                float16::apply(at.server, &mut new, &mut notes)?;
            }
            // Later runs will bring other rows.
            match mode {
                Mode::Add => {}
                Mode::Sync => {
                    empty_texts::allow(&mut new);
                    if !is_export {
                        growth::allow_empty_cells(&mut new);
                    }
                }
                Mode::Passages => {
                    let page = options.rename.get(PAGE).map_or(PAGE, String::as_str);
                    let fields = new.fields.iter_mut();
                    let fields =
                        fields.filter(|it| it.name == page || options.set.contains_key(&it.name));
                    fields.for_each(|it| it.nullable = true);
                }
            }
            // Other properties of an exported collection, such as a TTL or quotas, are not about its rows.
            let timezone = options.timezone.as_deref();
            let timezone = timezone.or(predecessor.and_then(Replaced::timezone));
            new.properties
                .retain(|it| it.key == TIMEZONE && timezone.is_none());
            new.properties.extend(timezone.map(|it| pair(TIMEZONE, it)));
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
    if existing.is_none() {
        notes.extend(float16::about(&schema));
    }
    let metric = predecessor.and_then(Replaced::metric);
    if let Some(predecessor) = predecessor {
        indexes = predecessor.indexes_for(&schema, indexes, options);
    }
    if existing.is_none()
        && metric.is_none()
        && indexes.is_empty()
        && options.metric.is_none()
        && schema
            .fields
            .iter()
            .any(|it| it.data_type.is_dense_vector() && schema.function_of(it.id).is_none())
    {
        notes.push("The files name no metric, so vectors are searched by COSINE. If they were made for L2 or IP, give that to --metric.".to_owned());
    }
    schema
        .fields
        .extend(namespace_column.map(|_| holdfast_client::namespaces::column()));
    let mut added = Vec::new();
    if existing.is_some() && (mode == Mode::Sync || !options.set.is_empty()) {
        added = growth::plan_fields(at.server, &mut schema, &profile, options, &mut notes)?;
    }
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
                || kv::get(properties, IMPORT_FIRST_KEYS).is_some()
                || properties.is_on(GIVEN_KEYS),
            "the collection generates its keys. Give the column {name:?} to --exclude, or set the property {GIVEN_KEYS} to keep its values"
        );
        ensure!(
            column.values() == profile.rows,
            "only some rows have the key {name:?}. Import them separately, or give the column to --exclude"
        );
    }
    if key.auto_id && mode != Mode::Add {
        new.properties.push(pair(IMPORT_FIRST_KEYS, "none"));
    } else if key.auto_id {
        if profile.rows > 0 {
            new.properties
                .extend([GIVEN_KEYS, IMPORT_ALLOWS_KEYS].map(|it| pair(it, "true")));
        }
        if key_column.is_none() {
            new.properties.extend(keys::numbering(files));
        } else {
            new.properties.push(pair(IMPORT_FIRST_KEYS, "none"));
        }
    }
    let has_keys = key_column.is_some();
    ensure!(
        !options.update_only || (existing.is_some() && has_keys),
        "--update-only needs a collection that exists, and a column with its primary key"
    );
    let mut kept = Lacking::default();
    let mut cleared = Lacking::default();
    if existing.is_some() && (mode != Mode::Add || has_keys) && !is_emptied {
        let lacking = Lacking::new(&schema, &layout);
        if options.clear_missing {
            cleared = lacking;
        } else {
            kept = lacking;
        }
    }
    if let Some(existing) = existing.filter(|_| mode == Mode::Add) {
        notes.push(if !has_keys {
            overwrites::WITHOUT_KEYS.to_owned()
        } else if kept.is_empty() {
            Handle::current().block_on(overwrites::with_keys(at, existing, &cleared, options))?
        } else {
            overwrites::keeping(existing, &kept)
        });
    }
    Ok(Planned {
        added,
        kept,
        cleared,
        plan: Plan {
            database: at.server.database.clone(),
            collection: at.name.to_owned(),
            exists: existing.is_some(),
            rows: profile.rows,
            passages: mode == Mode::Passages,
            fields: layout.fields(&schema, existing.is_some()),
            notes,
        },
        has_keys,
        row_bytes: 0,
        recreates_export: is_export && existing.is_none(),
        new,
        indexes,
        metric,
        schema,
        zone,
        layout,
    })
}

/// Validates all rows by converting them as the server will, and adds what it has noticed to the plan.
pub(crate) fn check_rows(
    files: &Files,
    planned: &mut Planned,
    observer: Observer<'_>,
) -> anyhow::Result<()> {
    let schema = &planned.kept.optional_in(&planned.schema);
    let zone = &planned.zone;
    let allowed = if planned.recreates_export {
        lengths::without_limits(schema)
    } else {
        schema.clone()
    };
    let mut lengths = Lengths::default();
    let mut empty_texts = EmptyTexts::new(schema, &planned.kept);
    let mut long_texts = LongTexts::new(schema);
    let mut done = 0;
    let mut bytes = 0;
    let total = Some(files.rows());
    files.read(schema, u64::MAX, &mut |group, mut piece| {
        bytes += piece
            .columns
            .iter()
            .map(Message::encoded_len)
            .sum::<usize>() as u64;
        lengths.measure(&piece.columns);
        empty_texts.count(&piece);
        long_texts.count(&piece);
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
    planned.row_bytes = bytes.div_ceil(done.max(1));
    let notes = &mut planned.plan.notes;
    notes.extend(lengths.make_room(&mut planned.new));
    notes.extend(empty_texts.notes());
    notes.extend(long_texts.notes());
    Ok(())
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
