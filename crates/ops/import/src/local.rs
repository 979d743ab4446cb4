//! An import of the files of this machine, which may be documents, and which may delete rows.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context, bail, ensure};
use holdfast_client::server::{Refused, Server, Unreachable};
use holdfast_runtime::MemoryBudget;
use holdfast_types::{Failure, FunctionKind, counted, shell::Commands};

use crate::{
    Conversions, Event, Options, Patterns, Report,
    contents::{Mix, fit_documents, may_be_documents},
    convert,
    documents::{
        self, Choices, Documents, Folders, Format, Listing, Origin, Reading, TOKENS, has_passages,
    },
    files,
    layout::NoColumn,
    report::Observer,
    steps::{Destination, Import, Source},
};

/// Asks whether an import may have this effect. An error stops the import.
pub type Confirm<'a> = &'a dyn Fn(&str) -> anyhow::Result<()>;

/// The files of a command, and the choices that an upload does not have.
pub struct Local<'a> {
    /// Files and folders.
    pub paths: &'a [PathBuf],
    /// How text files are changed before they are read.
    pub conversions: Conversions,
    /// Read documents, even if there are tables among the files.
    pub documents: bool,
    /// The maximum size of the passages of documents.
    pub passage_tokens: Option<usize>,
    /// The number of the reading by which documents become passages.
    pub reading: Option<u32>,
    /// The name with which the paths of the only folder begin.
    pub folder_name: Option<String>,
    /// Which documents of the folders are read.
    pub patterns: Patterns,
    /// Make the collection equal to the tables, or to the folders of documents.
    pub sync: bool,
    /// Called before a sync deletes most rows, or a folder overwrites what may be another one.
    pub confirm: Confirm<'a>,
    /// Called before an import destroys what its flags have asked for.
    pub ask: Confirm<'a>,
    /// Writes the commands that the notes name.
    pub commands: &'a Commands,
}

/// A command that is running.
#[derive(Clone, Copy)]
struct Run<'a> {
    local: &'a Local<'a>,
    server: &'a Server,
    options: &'a Options,
    budget: &'a Arc<MemoryBudget>,
    observer: Observer<'a>,
}

impl Local<'_> {
    /// Like [`crate::run`]. Documents that can't be read do not fail the import: the report lists them.
    ///
    /// # Errors
    /// As [`crate::run`], and if a sync is not confirmed.
    pub fn run(
        &self,
        server: &Server,
        options: &Options,
        budget: &Arc<MemoryBudget>,
        observer: &dyn Fn(Event) -> Result<(), Failure>,
    ) -> anyhow::Result<Report> {
        options.check()?;
        ensure!(
            !self.sync || !options.replace,
            "give either --sync or --replace"
        );
        let run = Run {
            local: self,
            server,
            options,
            budget,
            observer,
        };
        run.documents_or_tables()
    }

    /// Whether a flag is given that says that the files are documents.
    fn wants_documents(&self) -> bool {
        self.documents
            || self.reading.is_some()
            || self.folder_name.is_some()
            || !self.patterns.is_empty()
    }

    /// The first flag that is given although documents don't take it.
    fn flag_for_tables(&self) -> Option<&'static str> {
        let mut flags = self.conversions.for_tables().into_iter();
        flags.find_map(|(flag, is_given)| is_given.then_some(flag))
    }
}

impl<'a> Run<'a> {
    fn destination(&self) -> anyhow::Result<Destination<'a>> {
        let name = self.options.collection.as_deref().unwrap_or_default();
        Destination::find(self.server, name, self.options)
    }

    fn documents_or_tables(&self) -> anyhow::Result<Report> {
        let Self { local, options, .. } = *self;
        let destination = self.destination()?;
        let is_wanted = local.wants_documents();
        if !is_wanted && !local.paths.iter().all(|it| may_be_documents(it)) {
            return self.tables(destination);
        }
        let reading = match local.reading {
            Some(number) => Reading::of(number).with_context(|| {
                let latest = Reading::LATEST.number();
                format!("--reading: it takes a number from 1 to {latest}")
            })?,
            None => destination.reading(options)?,
        };
        let existing = destination.existing.as_ref();
        let has_passages = existing.is_some_and(has_passages);
        let listing = match self.list(&destination, reading) {
            // Folders of tables may have the same name.
            Err(_)
                if !is_wanted
                    && !has_passages
                    && local.paths.iter().any(|it| files::has_tables(it)) =>
            {
                return self.tables(destination);
            }
            listing => listing?,
        };
        // A table that appears in a folder of documents must not change what the command means.
        if is_wanted || (has_passages && !listing.is_empty()) {
            return self.documents(destination, &listing, reading);
        }
        let mix = Mix::of(local.paths, &listing);
        if mix.tables == 0 {
            return self.documents(destination, &listing, reading);
        }
        let may_be_documents = mix.documents > 0
            && (existing.is_none() || options.replace)
            && local.flag_for_tables().is_none()
            && fit_documents(options);
        if !may_be_documents {
            return self.tables(destination);
        }
        // What replaces a collection of tables is more likely the next version of those.
        let destination = if mix.are_tables_stray() && existing.is_none() {
            destination
        } else {
            match self.tables(destination) {
                // Nothing was changed so far, and the passages have that column.
                Err(error) if error.is::<NoColumn>() && !options.replace => self.destination()?,
                Err(error) if error.is::<Refused>() || error.is::<Unreachable>() => {
                    return Err(error);
                }
                Err(error) => {
                    return Err(error.context("the tables of the folder can't be imported (--documents imports its documents instead)"));
                }
                Ok(report) => return Ok(report),
            }
        };
        let mut report = self.documents(destination, &listing, reading)?;
        let note = "The folder also has tables. To import those instead, name them.";
        report.plan.notes.push(note.to_owned());
        Ok(report)
    }

    fn list(&self, destination: &Destination<'_>, reading: Reading) -> anyhow::Result<Listing> {
        let Self { local, options, .. } = *self;
        let existing = destination.existing.as_ref().filter(|_| !options.fresh);
        let folders = Folders::recall(existing.map_or(&[], |it| &it.properties), options)?;
        let choices = Choices {
            name: local.folder_name.as_deref(),
            patterns: &local.patterns,
            reading,
            replaces: options.replace,
        };
        Listing::of(local.paths, folders, choices)
    }

    fn import(&self, source: Source<'_>, destination: Destination<'_>) -> anyhow::Result<Report> {
        let import = Import {
            source,
            is_sync: self.local.sync,
            confirm: self.local.confirm,
            ask: self.local.ask,
            commands: self.local.commands,
            options: self.options,
            budget: self.budget,
            observer: self.observer,
        };
        import.run(destination)
    }

    fn tables(&self, destination: Destination<'_>) -> anyhow::Result<Report> {
        ensure!(
            self.local.passage_tokens.is_none(),
            "--passage-tokens is for documents, but there are tables among the files: add --documents, or leave it out"
        );
        let (inputs, notes) = files::find(self.local.paths, &self.local.conversions)?;
        let mut report = self.import(Source::Tables(&inputs), destination)?;
        report.plan.notes.extend(notes);
        Ok(report)
    }

    fn documents(
        &self,
        destination: Destination<'_>,
        listing: &Listing,
        reading: Reading,
    ) -> anyhow::Result<Report> {
        let Self { local, options, .. } = *self;
        let existing = destination.existing.as_ref();
        if listing.is_empty() && !(local.sync && existing.is_some_and(has_passages)) {
            bail!(self.about_no_documents(listing));
        }
        if let Some(flag) = local.flag_for_tables() {
            bail!("{flag} is for tables, and these files are documents: leave it out");
        }
        documents::check_options(options)?;
        ensure!(
            local.passage_tokens.is_none_or(|it| TOKENS.contains(&it)),
            "--passage-tokens: it takes a number from {} to {}",
            TOKENS.start(),
            TOKENS.end()
        );
        let documents = Documents {
            origin: Origin::Local(listing),
            encoding: local.conversions.encoding()?,
            tokens: local
                .passage_tokens
                .or(destination.inherited_tokens(options)),
            reading,
        };
        let has_model = existing
            .is_some_and(|it| it.schema.functions_of(FunctionKind::TextEmbedding).count() > 0);
        let mut report = self.import(Source::Documents(&documents), destination)?;
        report.plan.notes.extend(listing.notes());
        if reading < Reading::LATEST && local.reading.is_none() {
            let offer = self.offer_latest_reading(report.plan.rows, has_model);
            report.plan.notes.push(offer);
        }
        Ok(report)
    }

    fn about_no_documents(&self, listing: &Listing) -> String {
        let tables = if self.local.wants_documents() {
            ""
        } else {
            "no Parquet, CSV, JSON or NumPy files, and "
        };
        let mut message = format!(
            "{} has {tables}no documents, whose names end with {}.",
            self.local.paths[0].display(),
            Format::ENDINGS
        );
        if listing.others.iter().any(|it| convert::is_workbook(it)) {
            message += " To import a workbook, name it instead of its folder.";
        }
        message.extend(listing.notes_on_choices().map(|it| format!(" {it}")));
        message.trim_end_matches('.').to_owned()
    }

    /// Says what the latest reading would cost. Only a dry run reads the documents again to count that.
    fn offer_latest_reading(&self, passages: u64, has_model: bool) -> String {
        let estimate = || {
            let verb = if has_model { "embed" } else { "write" };
            format!("{verb} about {} again", counted(passages, "passage"))
        };
        let cost = match self.options.dry_run.then(|| self.try_latest_reading()) {
            None => format!("{}; --dry-run counts them", estimate()),
            Some(Ok(report)) => {
                let changes = report.changes.unwrap_or_default();
                format!(
                    "add {}, change {}, delete {} and embed {}",
                    counted(changes.added, "passage"),
                    changes.changed,
                    changes.deleted,
                    changes.embedded
                )
            }
            Some(Err(error)) => format!("{}, but fails now: {error:#}", estimate()),
        };
        format!(
            "The collection keeps an earlier reading of documents. --reading {} searches passages with their titles, leaves out navigation and what .gitignore names, and reads more formats. It would {cost}.",
            Reading::LATEST.number()
        )
    }

    fn try_latest_reading(&self) -> anyhow::Result<Report> {
        let observer = |event| match event {
            Event::Plan(_) => Ok(()),
            Event::Progress { .. } => (self.observer)(event),
        };
        let quiet = Run {
            observer: &observer,
            ..*self
        };
        let destination = self.destination()?;
        let listing = self.list(&destination, Reading::LATEST)?;
        quiet.documents(destination, &listing, Reading::LATEST)
    }
}
