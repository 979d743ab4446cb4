//! The steps of an import. Nothing is created or stored before all rows have passed their checks.

use std::{borrow::Cow, cell::Cell, sync::Arc};

use anyhow::{Context, bail, ensure};
use holdfast_client::server::{Collection, Server};
use holdfast_proto::{
    kv::{self, pair},
    milvus::common::MsgBase,
    schema::check_name,
};
use holdfast_runtime::MemoryBudget;
use holdfast_types::{
    Failure, FunctionKind,
    namespace::NAMESPACE_COLUMN,
    property::{IMPORT_REPLACED, Properties},
    shell::Commands,
};
use tokio::runtime::Handle;

use crate::{
    Event, Input, Options, Refusals, Report, Stage, Unreadable,
    collection::{self, Existing},
    documents::{self, Documents, Origin, Reading, UploadedDocuments},
    files::{Files, Group},
    growth, layout,
    local::Confirm,
    notations,
    plan::{Mode, Planned, check_rows, plan},
    replace::{self, Replaced},
    report::Observer,
    space,
    sync::Comparison,
    types,
    write::Writer,
};

/// The files that a server has received.
#[derive(Clone, Copy)]
pub enum Upload<'a> {
    /// Files of rows.
    Tables(&'a [Input]),
    /// Documents, each of which replaces the passages with its name as their path.
    Documents(&'a UploadedDocuments<'a>),
}

/// Imports an upload into a collection. Blocks, so call it on a runtime's blocking thread. `observer`
/// can stop the import by returning a failure.
///
/// # Errors
/// A file can't be read, a row does not fit, or the server refuses a call.
pub fn run(
    server: &Server,
    upload: Upload<'_>,
    options: &Options,
    budget: &Arc<MemoryBudget>,
    observer: &dyn Fn(Event) -> Result<(), Failure>,
) -> anyhow::Result<Report> {
    options.check()?;
    let name = options.collection.as_deref().unwrap_or_default();
    let destination = Destination::find(server, name, options)?;
    let uploaded;
    let source = match upload {
        Upload::Tables(inputs) => Source::Tables(inputs),
        Upload::Documents(files) => {
            documents::check_options(options)?;
            uploaded = Documents {
                origin: Origin::Uploaded(files),
                encoding: None,
                tokens: destination.inherited_tokens(options),
                reading: destination.reading(options)?,
            };
            Source::Documents(&uploaded)
        }
    };
    let import = Import {
        source,
        is_sync: false,
        confirm: &|effect| bail!("an upload can't be confirmed: {effect}"),
        ask: &|_| Ok(()),
        commands: &Commands::default(),
        options,
        budget,
        observer,
    };
    let report = import.run(destination)?;
    if options.dry_run {
        Unreadable::refuse(&report.unreadable)?;
    }
    Unreadable::refuse(&report.unreadable).context("the other documents are stored")?;
    report.refused.refuse()?;
    Ok(report)
}

/// The collection that an import is for.
pub(crate) struct Destination<'a> {
    server: Server,
    name: &'a str,
    pub(crate) existing: Option<Existing>,
}

impl<'a> Destination<'a> {
    pub(crate) fn find(server: &Server, name: &'a str, options: &Options) -> anyhow::Result<Self> {
        check_name("collection", name)?;
        let server = server.in_database(options.database.as_deref().unwrap_or("default"));
        let at = Collection {
            server: &server,
            name,
        };
        let existing = Handle::current().block_on(collection::find(at))?;
        if options.must_be_new && existing.is_some() {
            bail!(
                "collection or alias {name} already exists, so nothing was imported: choose another name, or import into the existing collection"
            );
        }
        Ok(Self {
            server,
            name,
            existing,
        })
    }

    /// The size of passages that a replacement takes over.
    pub(crate) fn inherited_tokens(&self, options: &Options) -> Option<usize> {
        let old = self.existing.as_ref();
        let old = old.filter(|_| options.replace && !options.fresh)?;
        Some(documents::tokens_for(Some(old), options))
    }

    /// The reading of documents, unless the user chooses one. A replacement embeds all passages anyway.
    pub(crate) fn reading(&self, options: &Options) -> anyhow::Result<Reading> {
        documents::reading_for(self.existing.as_ref().filter(|_| !options.replace))
    }
}

/// Where the rows come from.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Tables(&'a [Input]),
    Documents(&'a Documents<'a>),
}

/// All that describes an import, except its destination.
pub(crate) struct Import<'a> {
    pub(crate) source: Source<'a>,
    /// Whether the stored rows that the files lack are deleted.
    pub(crate) is_sync: bool,
    /// Asks about what the user may not have meant.
    pub(crate) confirm: Confirm<'a>,
    /// Asks about what the flags have asked for.
    pub(crate) ask: Confirm<'a>,
    pub(crate) commands: &'a Commands,
    pub(crate) options: &'a Options,
    pub(crate) budget: &'a Arc<MemoryBudget>,
    pub(crate) observer: Observer<'a>,
}

impl Import<'_> {
    pub(crate) fn run(&self, destination: Destination<'_>) -> anyhow::Result<Report> {
        let at = Collection {
            server: &destination.server,
            name: destination.name,
        };
        match destination.existing {
            Some(old) if self.options.replace => replace::run(self, at, &old),
            existing => self.fill(at, existing, None),
        }
    }

    /// Stores the rows in a collection, which is created unless it is `existing`. A new one may be
    /// meant for the place of a `replaced` one.
    pub(crate) fn fill(
        &self,
        at: Collection<'_>,
        existing: Option<Existing>,
        replaced: Option<&Replaced<'_>>,
    ) -> anyhow::Result<Report> {
        let observer = self.observer;
        if let Some(existing) = &existing {
            layout::check_embedded(at, &existing.schema, self.options, self.commands)?;
        }
        let predecessor = replaced.filter(|_| !self.options.fresh);
        let mut options = Cow::Borrowed(self.options);
        let (mode, passages, mut files) = match self.source {
            Source::Tables(inputs) => {
                ensure!(
                    options.set.is_empty(),
                    "--set is for documents, and these files are tables: add a column, or update the rows afterwards"
                );
                let mode = if self.is_sync { Mode::Sync } else { Mode::Add };
                (mode, None, self.open(inputs)?)
            }
            Source::Documents(documents) => {
                let passages = documents.split(existing.as_ref(), &options, observer)?;
                if options.replace {
                    Unreadable::refuse(&passages.unreadable)
                        .context("nothing was replaced, because passages would be lost")?;
                }
                if existing.is_none() {
                    options = Cow::Owned(documents::for_new_collection(&options));
                }
                // The earlier functions take the place of the default.
                if predecessor.is_some_and(|it| !it.old.schema.functions.is_empty()) {
                    options.to_mut().text.clone_from(&self.options.text);
                }
                let files = self.open(std::slice::from_ref(&passages.input))?;
                (Mode::Passages, Some(passages), files)
            }
        };
        let earlier = match mode {
            Mode::Add => predecessor.map(|it| it.old),
            Mode::Sync => existing.as_ref(),
            Mode::Passages => None,
        };
        if let Some(earlier) = earlier {
            notations::recall(&earlier.properties, options.to_mut());
        }
        let options = &*options;
        let passages = passages.as_ref();
        let mut planned = plan(
            at,
            existing.as_ref(),
            predecessor,
            &mut files,
            mode,
            options,
            observer,
        )
        .map_err(with_remedy)?;
        // A note can quote a refusal of the server, with the command that helps.
        for note in &mut planned.plan.notes {
            *note = self.commands.complete(note);
        }
        if let Some(predecessor) = predecessor {
            predecessor.pass_on_properties(&mut planned);
        }
        let notations = notations::as_properties(options);
        let remembered = notations.iter().map(|(key, value)| pair(*key, *value));
        planned.new.properties.extend(remembered);
        if let Some(replaced) = replaced.filter(|_| !options.drop_replaced) {
            let id = pair(IMPORT_REPLACED, replaced.old.id.to_string());
            planned.new.properties.push(id);
        }
        if let Some(passages) = passages {
            planned.plan.notes.extend_from_slice(&passages.notes);
            planned.new.properties.extend(passages.properties());
        }
        observer(Event::Plan(planned.plan.clone()))?;
        let mut checked = check_rows(&files, &mut planned, observer).map_err(with_remedy);
        if mode == Mode::Sync && existing.is_some() {
            checked = checked.context(
                "the files do not fit the collection; if the table has changed its types, import it once with --replace in the place of --sync",
            );
        }
        checked?;
        if let Some(replaced) = replaced {
            let effect = Handle::current().block_on(replaced.effect(&planned, options))?;
            if !options.dry_run {
                (self.ask)(&effect)?;
            }
            planned.plan.notes.push(effect);
        }
        let target = if options.dry_run {
            None
        } else {
            let preparing = self.prepare(at, existing, predecessor, &mut planned);
            Some(Handle::current().block_on(preparing)?)
        };
        let mut report = Report {
            plan: planned.plan.clone(),
            dry_run: options.dry_run,
            written: 0,
            skipped: 0,
            changes: None,
            unreadable: passages.map(|it| it.unreadable.clone()).unwrap_or_default(),
            refused: Refusals::default(),
        };
        report.refused.are_passages = passages.is_some();
        let writer = target.as_ref().map(|target| Writer {
            at,
            target,
            files: &files,
            options,
            observer,
        });
        let comparison = Comparison {
            at,
            id: target.as_ref().map(|it| it.id),
            files: &files,
            planned: &planned,
            passages,
            is_sync: self.is_sync,
            rows_left: Cell::new(0),
            options,
            observer,
        };
        if mode != Mode::Add {
            self.write_difference(&comparison, writer.as_ref(), &mut report)?;
        } else if !planned.kept.is_empty() || options.update_only {
            comparison.check_new_rows(&mut report)?;
            if let Some(writer) = writer {
                let renews = writer.target.properties.ttl().is_some();
                writer.run_with(!options.update_only, &mut report, |report| {
                    comparison.merge_all(renews, report)
                })?;
            }
        } else if let Some(writer) = writer.filter(|_| report.plan.rows > 0) {
            writer.run(&planned, &mut report)?;
        }
        Ok(report)
    }

    fn open(&self, inputs: &[Input]) -> anyhow::Result<Files> {
        let options = self.options;
        let names = Vec::from_iter(inputs.iter().map(Input::name));
        options.check_formats(&names)?;
        (self.observer)(Stage::Reading.at(0, None))?;
        let part = options.partition.as_ref().or(options.namespace.as_ref());
        let excluded = options.exclude.iter().map(|it| (it.clone(), None));
        Ok(Files {
            csv: options.csv()?,
            arrays: None,
            json: Arc::new(options.json(&names)),
            groups: Group::all(inputs, part.map_or("", String::as_str))?,
            columns: Arc::new(excluded.collect()),
            budget: Arc::clone(self.budget),
        })
    }

    /// Creates what does not exist of the collection, its partition and its indexes, and loads it.
    async fn prepare(
        &self,
        at: Collection<'_>,
        existing: Option<Existing>,
        predecessor: Option<&Replaced<'_>>,
        planned: &mut Planned,
    ) -> anyhow::Result<Existing> {
        let options = self.options;
        let base = space::announce(MsgBase::default(), planned.plan.rows, planned, options);
        let plan = &mut planned.plan;
        let mut target = match existing {
            Some(existing) => {
                collection::check_same(at, existing.id).await?;
                existing
            }
            None => {
                let new = std::mem::take(&mut planned.new);
                let created = collection::create(
                    at,
                    new,
                    predecessor.map(|it| it.old),
                    base,
                    options,
                    self.observer,
                )
                .await?;
                // The server describes what it had to guess about a model.
                let functions = created.schema.functions_of(FunctionKind::TextEmbedding);
                let described = functions.filter(|it| !it.description.is_empty());
                plan.notes
                    .extend(described.map(|it| it.description.clone()));
                // Only now is the dimension of a model's vectors known.
                for field in &mut planned.schema.fields {
                    field.dim = created
                        .schema
                        .field(&field.name)
                        .map_or(field.dim, |it| it.dim);
                }
                created
            }
        };
        let namespaces = planned.schema.field(NAMESPACE_COLUMN).cloned();
        target.schema.fields.extend(namespaces);
        let indexes = std::mem::take(&mut planned.indexes);
        plan.notes
            .extend(collection::create_indexes(at, indexes).await?);
        plan.fields = planned.layout.fields(&target.schema, true);
        if let Some(partition) = &options.partition {
            collection::ensure_partition(at, partition).await?;
        }
        let metric = planned.metric.as_deref();
        match collection::make_searchable(at, &target.schema, metric, options, self.observer).await
        {
            Err(error) if plan.exists && collection::is_denied(&error) => {
                plan.notes.push(format!(
                    "The collection is left indexed and loaded as it was, because {error}."
                ));
            }
            other => other?,
        }
        Ok(target)
    }

    /// Counts what differs between the files and the stored rows. With a `writer`, also writes it.
    fn write_difference(
        &self,
        comparison: &Comparison<'_>,
        writer: Option<&Writer<'_>>,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        let difference = comparison.difference()?;
        let changes = *report.changes.insert(difference.changes);
        let findings = &difference.findings;
        report.plan.notes.extend_from_slice(&findings.notes);
        let mut doubts = findings.doubts.clone();
        doubts.extend(
            difference
                .large_deletion(comparison.at.name)
                .filter(|_| self.is_sync),
        );
        let doubts = (!doubts.is_empty()).then(|| doubts.join(" "));
        let kept = &comparison.planned.kept.fields;
        if changes.changed > 0 && !kept.is_empty() {
            report.plan.notes.push(format!(
                "Changed rows keep their values in the fields that the files lack: {}. --clear-missing clears them.",
                Vec::from_iter(kept.iter().cloned()).join(", ")
            ));
        }
        if comparison.passages.is_some() && difference.without_origin() > 0 && !kept.is_empty() {
            report.plan.notes.push(format!(
                "The passages of new documents have no values in {}. --set gives them some.",
                Vec::from_iter(kept.iter().cloned()).join(", ")
            ));
        }
        let added = &comparison.planned.added;
        for field in added {
            let name = &field.name;
            let data_type = comparison
                .planned
                .schema
                .field(name)
                .map(|it| &it.data_type);
            let note = data_type.map(|it| {
                format!(
                    "The collection gets the new field {name}, of the type {}.",
                    types::name(it)
                )
            });
            report.plan.notes.extend(note);
        }
        let cleared = difference.cleared_values();
        report.plan.notes.extend(cleared.clone());
        let Some(writer) = writer else {
            let note =
                doubts.map(|effect| format!("{effect} That needs a confirmation, or --yes."));
            report.plan.notes.extend(note);
            return Ok(());
        };
        match (doubts, cleared) {
            (Some(effect), Some(cleared)) => (self.confirm)(&format!("{effect} {cleared}"))?,
            (Some(effect), None) => (self.confirm)(&effect)?,
            (None, Some(cleared)) => (self.ask)(&cleared)?,
            (None, None) => {}
        }
        if !added.is_empty() {
            Handle::current().block_on(async {
                collection::check_same(writer.at, writer.target.id).await?;
                growth::add_fields(writer.at, added).await
            })?;
        }
        if let Some(passages) = comparison.passages {
            Handle::current().block_on(passages.remember_rules(writer.at, writer.target))?;
        }
        report.plan.notes.extend(remember_notations(writer)?);
        let sends_keys = comparison.planned.has_keys && changes.added + changes.changed > 0;
        writer.run_with(sends_keys, report, |report| {
            let made = comparison.apply(&difference, &mut report.refused)?;
            report.changes = Some(made);
            report.written = made.added + made.changed;
            report.skipped = made.unchanged;
            Ok(())
        })?;
        // This comes last, so that the next run recognizes a renamed folder again if this one is interrupted.
        if let Some(passages) = comparison.passages {
            let remembering =
                passages.remember_folders(writer.at, writer.target, &findings.forgotten);
            report
                .plan
                .notes
                .extend(Handle::current().block_on(remembering)?);
        }
        Ok(())
    }
}

/// Stores the notations in the collection, unless they are there. Returns a note if that is refused.
fn remember_notations(writer: &Writer<'_>) -> anyhow::Result<Option<String>> {
    let mut set = notations::as_properties(writer.options);
    set.retain(|(key, value)| kv::get(&writer.target.properties, key) != Some(value));
    let is_stored =
        set.is_empty() || Handle::current().block_on(collection::alter(writer.at, &set, &[]))?;
    let note =
        "This user may not set properties, so the next sync needs --decimal or --date-order again.";
    Ok((!is_stored).then(|| note.to_owned()))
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
