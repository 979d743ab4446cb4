//! `holdfast import`: loads files of this machine into a collection.

use std::{
    cell::Cell,
    io::{Write, stderr, stdin},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use clap::Args;
use holdfast_admin::{import_code_of, text::Table};
use holdfast_client::server::{Server, Unreachable};
use holdfast_commands::{ConfirmFlags, RemoteFlags, print, split_collection};
use holdfast_import::{
    Changes, Conversions, Event, Local, Options, Patterns, Plan, Report, STANDARD_INPUT, Stage,
    collection_name, cut_here, upload::Conversion,
};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_runtime::{MemoryBudget, escape};
use holdfast_types::{Failure, counted, shell::Commands};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

/// The import's memory budget in bytes. Rows and file pages that need too large a share of it are
/// refused.
const MEMORY_BUDGET: u64 = 4 << 30;

#[derive(Debug, Args)]
pub(crate) struct ImportFlags {
    /// Parquet, CSV, Excel, JSON, JSON Lines, Arrow, NumPy or .fvecs files on this machine, or folders with them. Or
    /// text, Markdown, MDX, reStructuredText, HTML, PDF and Word documents, which are split into passages. A dash stands for standard input.
    #[arg(value_name = "FILE|FOLDER", required = true)]
    paths: Vec<PathBuf>,
    /// The collection, which is created unless it exists. Without this, it is named after the first file
    /// or folder.
    #[arg(long, value_name = "[DATABASE.]NAME")]
    collection: Option<String>,
    /// The partition, which is created unless it exists.
    #[arg(long, value_name = "NAME")]
    partition: Option<String>,
    /// The namespace of all rows. Without this, a column $namespace may name that of each row.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
    /// Make the collection, namespace or partition equal to the files: write what differs, and delete the
    /// other rows. The passages of other folders stay. Asks before it deletes most rows.
    #[arg(long, conflicts_with = "replace")]
    sync: bool,
    /// In the stored rows that the files have too, clear the fields and dynamic keys that the files lack.
    /// Without this, they keep their values.
    #[arg(long)]
    clear_missing: bool,
    /// Only change stored rows: leave out those whose keys the collection does not have.
    #[arg(long, conflicts_with = "sync")]
    update_only: bool,
    /// Give all passages of the documents a value, such as readers='["staff"]'. It is JSON, or else text.
    /// Can be given several times.
    #[arg(long, value_name = "FIELD=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// If the collection exists, replace it by a new one with only these rows. The old one is kept
    /// under another name, for `restore undo`, until the next replacement. Aliases and snapshots stay with the name. The new one
    /// keeps the metric, indexes, functions and properties, unless other flags name new ones.
    #[arg(long)]
    replace: bool,
    /// Let a replacement keep no metric, index, function, property, shards or consistency level.
    #[arg(long, requires = "replace")]
    fresh: bool,
    /// Drop the replaced collection instead of keeping it.
    #[arg(long, requires = "replace")]
    drop_replaced: bool,
    /// Reserve no disk space. If the rows need that of the history, the server then gives up history
    /// instead of refusing them.
    #[arg(long)]
    no_reserve: bool,
    /// Fail if the collection exists, instead of adding to it.
    #[arg(long)]
    must_be_new: bool,
    /// Import the documents among the files, even if there are tables too.
    #[arg(long)]
    documents: bool,
    /// The most tokens in a passage of a document. By default 256, or what the collection had before.
    #[arg(long, value_name = "NUMBER")]
    passage_tokens: Option<usize>,
    /// The rules by which documents become passages: 1 for those of release 0.6.0, or 2. By default, what the
    /// collection had before, or else the latest.
    #[arg(long, value_name = "NUMBER")]
    reading: Option<u32>,
    /// The name with which the paths of a folder's documents begin, if it is not the folder's own.
    #[arg(long = "as", value_name = "NAME")]
    folder_name: Option<String>,
    /// Read only the documents that match this pattern, such as '*.md' or guides/. Can be given several times. The
    /// collection remembers the patterns of each folder, and an empty one removes them.
    #[arg(long, value_name = "PATTERN")]
    include_path: Vec<String>,
    /// Leave out the documents and folders that match this pattern, such as drafts/. It is remembered likewise.
    #[arg(long, value_name = "PATTERN")]
    exclude_path: Vec<String>,
    /// Also read the documents that .gitignore names. The collection remembers that.
    #[arg(long)]
    no_gitignore: bool,
    /// Leave them out again.
    #[arg(long, conflicts_with = "no_gitignore")]
    gitignore: bool,
    /// Answer in JSON Lines, as an upload does. This is for the Python package.
    #[arg(long, hide = true)]
    json_lines: bool,
    /// The database, unless --collection names one. This is for the Python package too.
    #[arg(long, hide = true)]
    default_database: Option<String>,
    /// Where the rows are within a JSON value, such as hits.hits, or . for an object of columns.
    #[arg(long, value_name = "PATH")]
    rows: Option<String>,
    /// Make a nested JSON value a column, such as embedding=vector.dense. Can be given several times.
    #[arg(long = "column", value_name = "NAME=PATH", value_parser = parse_pair)]
    columns: Vec<(String, String)>,
    /// The encoding of text files, such as latin1, if it is not UTF-8.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// Search this column by keywords, with BM25. Can be given several times.
    #[arg(long, value_name = "COLUMN")]
    text: Vec<String>,
    /// The analyzer for keywords, such as standard or chinese. By default, one for the language of the text.
    #[arg(long, value_name = "NAME|JSON")]
    analyzer: Option<String>,
    /// Search this column by meaning, with vectors that the server computes.
    #[arg(long, value_name = "COLUMN")]
    embed: Vec<String>,
    /// The embedding model, if the model server has several.
    #[arg(long, value_name = "NAME", requires = "embed")]
    model: Option<String>,
    /// A parameter of the embedding function, such as truncate=true. Can be given several times.
    #[arg(long = "model-param", value_name = "NAME=VALUE", value_parser = parse_setting, requires = "embed")]
    model_params: Vec<(String, String)>,
    /// Where the model runs. By default, the first of these that the server has.
    #[arg(long, value_parser = ["openai", "tei", "local"], requires = "embed")]
    model_server: Option<String>,
    /// The primary key. Of rows with the same key, the last one is kept.
    #[arg(long, value_name = "COLUMN")]
    key: Option<String>,
    /// Use no column as the primary key.
    #[arg(long, conflicts_with = "key")]
    generate_key: bool,
    /// The type of a column, such as zip=varchar. Can be given several times.
    #[arg(long = "type", value_name = "COLUMN=TYPE", value_parser = parse_pair)]
    types: Vec<(String, String)>,
    /// The field for a column. Can be given several times.
    #[arg(long, value_name = "COLUMN=FIELD", value_parser = parse_pair)]
    rename: Vec<(String, String)>,
    /// Leave out this column. Can be given several times.
    #[arg(long, value_name = "COLUMN")]
    exclude: Vec<String>,
    /// The metric of dense vectors: COSINE, which is the default, IP or L2.
    #[arg(long)]
    metric: Option<String>,
    /// Store the float vectors of a new collection in 16 bits, which halves their size. Reads then return
    /// rounded values.
    #[arg(long)]
    float16: bool,
    /// The separator of CSV files, if it is not a comma, semicolon, tab or bar.
    #[arg(long, value_name = "CHARACTER")]
    separator: Option<String>,
    /// The line of CSV files or the row of a sheet that names the columns, if a title above it is not
    /// recognized.
    #[arg(long, value_name = "NUMBER")]
    header_line: Option<u64>,
    /// The text that stands for null in CSV and JSON files, such as NA.
    #[arg(long, value_name = "TEXT")]
    null: Option<String>,
    /// The decimal mark in CSV files, for numbers such as 1,234 that can be read in two ways.
    #[arg(long, value_parser = ["comma", "point"])]
    decimal: Option<String>,
    /// The order in CSV files, for dates such as 04/03/2026 that can be read in two ways.
    #[arg(long, value_parser = ["day-first", "month-first"])]
    date_order: Option<String>,
    /// The sheet of an Excel workbook that has several.
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,
    /// The zone of times without an offset, such as Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    timezone: Option<String>,
}

/// The file that `holdfast convert` reads from standard input.
#[derive(Debug, Args)]
pub(crate) struct ConvertFlags {
    /// The name of the file.
    #[arg(long)]
    name: String,
    /// The sheet of a workbook.
    #[arg(long)]
    sheet: Option<String>,
    /// A column whose values are not needed.
    #[arg(long)]
    exclude: Vec<String>,
    /// The reading of a document.
    #[arg(long, requires = "passage_tokens")]
    reading: Option<u32>,
    /// The size of its passages.
    #[arg(long, requires = "reading")]
    passage_tokens: Option<usize>,
}

/// Runs `holdfast convert`.
pub(crate) fn convert(flags: &ConvertFlags) -> anyhow::Result<()> {
    let file =
        holdfast_import::upload::Seekable::in_server(stdin().as_fd().try_clone_to_owned()?.into())?;
    if let Some((reading, tokens)) = flags.reading.zip(flags.passage_tokens) {
        return cut_here(&flags.name, file, reading, tokens);
    }
    let conversion = Conversion {
        name: &flags.name,
        sheet: flags.sheet.as_deref(),
        excluded: &flags.exclude,
    };
    conversion.run_here(file)
}

/// Parses `NAME=VALUE`, where the value may contain `=`.
pub(crate) fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("it has no =")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses `COLUMN=VALUE`, where the column name may contain `=`.
fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (column, value) = text.rsplit_once('=').ok_or("it has no =")?;
    Ok((column.to_owned(), value.to_owned()))
}

/// Returns the output, and an error if some documents could not be read.
pub(crate) async fn run(
    remote: &RemoteFlags,
    flags: ImportFlags,
) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let as_lines = flags.json_lines;
    let failed = |code: &str, error: anyhow::Error| {
        if !as_lines {
            return Err(error);
        }
        let line = json!({ "failed": { "code": code, "message": format!("{error:#}") } });
        Ok((format!("{line}\n"), Err(error)))
    };
    let server = match remote.connect_to_milvus_api().await {
        Ok(server) => server,
        Err(error) if error.is::<Unreachable>() => return failed("unavailable", error),
        Err(error) => return failed("unauthenticated", error),
    };
    let as_json = remote.json;
    let commands = remote.commands();
    let importing = tokio::task::spawn_blocking(move || import(&server, flags, &commands, as_json));
    // The Parquet decoder panics on some corrupt input.
    let outcome = importing.await.context("a file is damaged").flatten();
    outcome.or_else(|error| failed(import_code_of(&error), error))
}

fn import(
    server: &Server,
    flags: ImportFlags,
    commands: &Commands,
    as_json: bool,
) -> anyhow::Result<(String, anyhow::Result<()>)> {
    let conversions = Conversions {
        encoding: flags.encoding,
        rows: flags.rows,
        columns: flags.columns,
        sheet: flags.sheet,
        excluded: flags.exclude.clone(),
    };
    let name = match flags.collection {
        Some(name) => name,
        None if flags.paths[0] == Path::new(STANDARD_INPUT) => {
            bail!("standard input has no name for the collection: give --collection")
        }
        None => collection_name(&std::path::absolute(&flags.paths[0])?.to_string_lossy()),
    };
    let (database, collection) = split_collection(&name);
    let options = Options {
        database: database.map(str::to_owned).or(flags.default_database),
        collection: Some(collection.to_owned()),
        partition: flags.partition,
        namespace: flags.namespace,
        dry_run: flags.confirm.dry_run,
        replace: flags.replace,
        fresh: flags.fresh,
        drop_replaced: flags.drop_replaced,
        no_reserve: flags.no_reserve,
        must_be_new: flags.must_be_new,
        clear_missing: flags.clear_missing,
        update_only: flags.update_only,
        set: (flags.set.into_iter())
            .map(|(name, value)| {
                (
                    name,
                    serde_json::from_str(&value).unwrap_or_else(|_| json!(value)),
                )
            })
            .collect(),
        key: flags.key,
        generate_key: flags.generate_key,
        text: flags.text,
        analyzer: flags.analyzer,
        embed: flags.embed,
        model_server: flags.model_server,
        model: flags.model,
        model_params: flags.model_params.into_iter().collect(),
        types: flags.types.into_iter().collect(),
        rename: flags.rename.into_iter().collect(),
        exclude: flags.exclude,
        metric: flags.metric,
        float16: flags.float16,
        separator: flags.separator,
        header_line: flags.header_line,
        null: flags.null,
        decimal: flags.decimal,
        date_order: flags.date_order,
        timezone: flags.timezone,
    };
    // The progress bar is drawn on standard error, if that is a terminal.
    let bar = ProgressBar::no_length();
    let above = bar.clone();
    let server = &server.notifying(move |why| {
        // Ignore a write error: it must not stop the import.
        drop(above.suspend(|| writeln!(stderr(), "{}", escape::lines(why, "\n"))));
    });
    let current = Cell::new(None);
    let notes_shown = Cell::new(0);
    let budget = MemoryBudget::new(MEMORY_BUDGET);
    let local = Local {
        paths: &flags.paths,
        conversions,
        documents: flags.documents,
        passage_tokens: flags.passage_tokens,
        reading: flags.reading,
        folder_name: flags.folder_name,
        patterns: Patterns {
            include: flags.include_path,
            exclude: flags.exclude_path,
            gitignore: (flags.gitignore || flags.no_gitignore).then_some(flags.gitignore),
        },
        sync: flags.sync,
        commands,
        confirm: &|effect| {
            bar.suspend(|| {
                if flags.json_lines && !flags.confirm.yes {
                    bail!("{effect} Nothing was changed, because that needs a confirmation");
                }
                writeln!(stderr(), "{}", escape::lines(effect, "\n"))?;
                flags.confirm.require().map(drop)
            })
        },
        ask: &|effect| bar.suspend(|| flags.confirm.allows_this(as_json, effect).map(drop)),
    };
    let report = local.run(server, &options, &budget, &|event| {
        match event {
            _ if flags.json_lines => {
                let line = print(&format!("{}\n", json!(event)));
                line.map_err(|error| Failure::internal(error.to_string()))?;
            }
            Event::Progress { stage, rows, total } => {
                if current.replace(Some(stage)) != Some(stage) {
                    bar.set_style(style(stage));
                    bar.update(|it| {
                        it.set_pos(0);
                        it.set_len(total.unwrap_or(0));
                    });
                    bar.reset();
                }
                bar.set_length(total.unwrap_or(0));
                bar.set_position(rows);
            }
            // A sync runs again and again, with the same schema.
            Event::Plan(plan) if as_json || (flags.sync && plan.exists) => {}
            Event::Plan(plan) => {
                notes_shown.set(plan.notes.len());
                // Ignore a write error here: printing the final report will hit it again.
                drop(bar.suspend(|| print(&schema(&plan))));
            }
        }
        Ok(())
    });
    bar.finish_and_clear();
    let report = report?;
    let outcome = report.check_complete();
    let output = if flags.json_lines {
        let damage = Vec::from_iter(outcome.as_ref().err().map(ToString::to_string));
        format!("{}\n", json!({ "done": report, "damage": damage }))
    } else if as_json {
        serde_json::to_string_pretty(&report)? + "\n"
    } else {
        notes(&report.plan.notes[notes_shown.get()..]) + &summary(&report)
    };
    Ok((output, outcome))
}

fn style(stage: Stage) -> ProgressStyle {
    const BAR: &str = "{wide_bar} {human_pos} of {human_len} rows, {eta} left";
    let template = match stage {
        Stage::Splitting => "splitting {wide_bar} {human_pos} of {human_len} documents".to_owned(),
        Stage::Reading => "reading {spinner} {human_pos} rows".to_owned(),
        Stage::Checking => format!("checking {BAR}"),
        Stage::Downloading => {
            "downloading the model {wide_bar} {bytes} of {total_bytes}".to_owned()
        }
        Stage::Loading => "loading the collection {spinner}".to_owned(),
        Stage::Fetching => "reading the collection {spinner} {human_pos} rows".to_owned(),
        Stage::Comparing => format!("comparing {BAR}"),
        Stage::Writing => format!("writing {BAR}"),
        Stage::Deleting => format!("deleting {BAR}"),
    };
    ProgressStyle::with_template(&template).expect("the templates are valid")
}

fn schema(plan: &Plan) -> String {
    let mut table = Table::new(&["FIELD", "TYPE", "NOTE"]);
    for field in &plan.fields {
        let dim = field.dim.map(|it| format!("({it})")).unwrap_or_default();
        let renamed = field.column.as_ref().filter(|it| **it != field.name);
        let remarks = [
            field.key.then(|| "primary key".to_owned()),
            field.nullable.then(|| "nullable".to_owned()),
            renamed.map(|it| format!("from the column {it:?}")),
            Some(field.note.clone()).filter(|it| !it.is_empty()),
        ];
        let remarks = Vec::from_iter(remarks.into_iter().flatten()).join(", ");
        table.row([
            field.name.clone(),
            format!("{}{dim}", field.data_type),
            remarks,
        ]);
    }
    let mut text = String::new();
    table.print(&mut text, "");
    text + "\n" + &notes(&plan.notes)
}

fn notes(notes: &[String]) -> String {
    notes.iter().flat_map(|it| ["Note: ", it, "\n"]).collect()
}

fn summary(report: &Report) -> String {
    let Report {
        plan,
        written,
        skipped,
        ..
    } = report;
    let state = if plan.exists { "existing" } else { "new" };
    let target = match &*plan.database {
        DEFAULT_DATABASE => format!("the {state} collection {}", plan.collection),
        database => format!("the {state} collection {database}.{}", plan.collection),
    };
    if let Some(changes) = report.changes {
        return differences(changes, &target, report.dry_run);
    }
    let rows = |count: u64| counted(count, "row");
    match skipped {
        _ if report.dry_run => format!(
            "Would import {} into {target}. Nothing was changed.\n",
            rows(plan.rows)
        ),
        0 => format!("Imported {} into {target}.\n", rows(*written)),
        _ => format!(
            "Imported {} into {target}. It had {skipped} more with these values already.\n",
            rows(*written)
        ),
    }
}

fn differences(changes: Changes, target: &str, is_dry_run: bool) -> String {
    let Changes {
        added,
        changed,
        deleted,
        unchanged,
        embedded,
    } = changes;
    let counts = format!(
        "{added} added, {changed} changed, {deleted} deleted, {unchanged} unchanged; {embedded} embedded"
    );
    if is_dry_run {
        format!("Rows of {target} would be: {counts}. Nothing was changed.\n")
    } else {
        format!("Rows of {target}: {counts}.\n")
    }
}
