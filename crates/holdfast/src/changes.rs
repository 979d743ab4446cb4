//! `holdfast changes`: prints the changes of a collection as JSON Lines.

use std::{
    collections::HashSet,
    error::Error,
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use holdfast_commands::{RemoteFlags, split_collection};
use holdfast_meta::{
    DEFAULT_DATABASE,
    property::{TTL, TTL_FIELD},
};
use holdfast_proto::admin::{
    Change, ChangeBatch, ReadChanges,
    change::{Key, Kind},
    method::CHANGES_READ,
    read_changes::From,
};
use holdfast_types::Timestamp;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::cli::parse_time;

const WAIT_MS: u32 = 10_000;
/// How long a server may be unable to answer, and the pause between tries.
const PATIENCE: Duration = Duration::from_secs(120);
const PAUSE: Duration = Duration::from_millis(500);
/// Interval between the cursors that are printed while nothing changes.
const IDLE_CURSORS: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(crate) struct ChangesFlags {
    /// The collection. It need not be loaded.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// Leave out the inserts and deletes of all other namespaces.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Begin after this moment, such as 2027-01-05T10:31:07.250Z or '10 minutes ago'. Without this or
    /// a cursor, now.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "cursor")]
    since: Option<Timestamp>,
    /// Continue at a cursor that was printed earlier.
    #[arg(long)]
    cursor: Option<String>,
    /// Keep the cursor in this file. If the file exists, continue there.
    #[arg(long, value_name = "FILE", conflicts_with = "cursor")]
    cursor_file: Option<PathBuf>,
    /// Wait for more changes instead of ending at the present.
    #[arg(long, short)]
    follow: bool,
    /// About how many bytes of changes come between two cursors.
    #[arg(long, value_name = "BYTES", default_value_t = 8 << 20)]
    batch_bytes: u32,
}

/// Runs `holdfast changes`, until the present, the drop of the collection, or a closed output.
pub(crate) async fn run(server: &RemoteFlags, flags: ChangesFlags) -> anyhow::Result<()> {
    let (database, collection) = split_collection(&flags.collection);
    let stored = flags.cursor_file.as_deref().map(read_cursor).transpose()?;
    let cursor = stored.flatten().or(flags.cursor).map(From::Cursor);
    let mut request = ReadChanges {
        database: database.unwrap_or(DEFAULT_DATABASE).to_owned(),
        collection: collection.to_owned(),
        from: cursor.or(flags.since.map(since)),
        // The first call does not wait, because a broken connection is retried only after an answer.
        wait_ms: 0,
        bytes_max: flags.batch_bytes,
        namespace: flags.namespace,
    };
    let client = server.connect().await?;
    let mut answered = None::<Instant>;
    let mut printed = Instant::now();
    // The cursor before the first changes that the cursor file has passed.
    let mut first_cursor = None::<String>;
    let mut noted = HashSet::new();
    loop {
        let answer =
            tokio::time::timeout(PATIENCE, client.try_call(CHANGES_READ, request.clone())).await;
        let answer = answer.map_err(|_| anyhow!("the server has not answered for {PATIENCE:?}"));
        let batch = match answer? {
            Ok(batch) => batch,
            Err(lost) if is_passing(&lost) && answered.is_some_and(|t| t.elapsed() < PATIENCE) => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(refused) => return Err(client.explain(&refused)),
        };
        let is_dropped = batch
            .changes
            .last()
            .is_some_and(|it| it.kind() == Kind::Drop);
        let is_last = is_dropped || (batch.is_caught_up && !flags.follow);
        for note in batch.changes.iter().flat_map(notes_about) {
            if noted.insert(note) {
                writeln!(io::stderr(), "note: {note}").context("standard error")?;
            }
        }
        if is_last || !batch.changes.is_empty() || printed.elapsed() >= IDLE_CURSORS {
            match print(&batch) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    return check_nothing_skipped(first_cursor.as_deref());
                }
                written => written.context("standard output")?,
            }
            printed = Instant::now();
        }
        if let Some(file) = &flags.cursor_file {
            let written = write_cursor(file, &batch.cursor);
            written.with_context(|| format!("--cursor-file: {}", file.display()))?;
            first_cursor = first_cursor.or_else(|| cursor_before(&batch, &request));
        }
        if is_last {
            return Ok(());
        }
        request.from = Some(From::Cursor(batch.cursor));
        request.wait_ms = if flags.follow { WAIT_MS } else { 0 };
        answered = Some(Instant::now());
    }
}

/// Fails after a closed output if the cursor file has passed changes, because nothing shows how many
/// of them were read.
fn check_nothing_skipped(first_cursor: Option<&str>) -> anyhow::Result<()> {
    if let Some(cursor) = first_cursor {
        bail!(
            "the output was closed, and the cursor file may be past changes that were never read. To get all changes of this run again, put this cursor into the file: {cursor}"
        );
    }
    Ok(())
}

/// A cursor that gives the changes of a batch again. `None` if it has none.
fn cursor_before(batch: &ChangeBatch, request: &ReadChanges) -> Option<String> {
    let first = batch.changes.first()?;
    Some(match &request.from {
        Some(From::Cursor(cursor)) => cursor.clone(),
        // A new stream begins with a definition, and a timestamp is a cursor too.
        Some(From::SinceMs(_)) | None => first.timestamp.to_string(),
    })
}

/// Says which rows the stream does not show, if this change is a definition that has such rows.
fn notes_about(change: &Change) -> Vec<&'static str> {
    if change.kind() != Kind::Definition {
        return Vec::new();
    }
    let definition: Value = serde_json::from_str(&change.json).unwrap_or_default();
    let property = |key: &str| definition["properties"][key].as_str();
    let seconds = property(TTL).and_then(|it| it.parse::<u64>().ok());
    let mut notes = Vec::new();
    if seconds.is_some_and(|it| it > 0) || property(TTL_FIELD).is_some() {
        notes.push("rows of this collection expire, which gives no change, so expire your copies of them too");
    }
    if definition["begins_with_rows"] == true {
        notes.push("this is a branch or a restored collection, and its first rows are not in the stream, so begin with an export");
    }
    notes
}

/// Whether an error is transient: the server is busy, restarting or changing its role, or the
/// connection broke (the status then has a source).
fn is_passing(lost: &Status) -> bool {
    matches!(lost.code(), Code::Unavailable | Code::ResourceExhausted) || lost.source().is_some()
}

/// A timestamp is sent as a cursor, which an earlier release refuses. It would ignore a new field.
fn since(moment: Timestamp) -> From {
    if moment.is_time() {
        From::SinceMs(moment.unix_ms())
    } else {
        From::Cursor(moment.to_string())
    }
}

fn print(batch: &ChangeBatch) -> io::Result<()> {
    let mut out = io::BufWriter::new(io::stdout().lock());
    for change in &batch.changes {
        print_change(&mut out, change)?;
    }
    let time = Timestamp(batch.timestamp).to_utc();
    let cursor = json!({"op": "cursor", "time": time, "cursor": batch.cursor});
    writeln!(out, "{cursor}")?;
    out.flush()
}

fn print_change(out: &mut impl Write, change: &Change) -> io::Result<()> {
    let (op, has_shard, object) = match change.kind() {
        Kind::Insert => ("insert", true, Some("row")),
        Kind::Delete => ("delete", true, None),
        Kind::Truncate => ("truncate", true, None),
        Kind::Definition => ("definition", false, Some("definition")),
        Kind::Drop => ("drop", false, None),
        Kind::Unspecified => {
            let problem = "the server has sent a change of an unknown kind: upgrade this program";
            return Err(io::Error::other(problem));
        }
    };
    // The timestamp is a string, because many readers of JSON round large numbers.
    let ts = change.timestamp;
    let time = Timestamp(change.timestamp).to_utc();
    write!(out, r#"{{"op":"{op}","time":"{time}","timestamp":"{ts}""#)?;
    if has_shard {
        write!(out, r#","shard":{}"#, change.shard)?;
    }
    if !change.partition.is_empty() {
        write!(out, r#","partition":{}"#, json!(change.partition))?;
    }
    if let Some(namespace) = &change.namespace {
        write!(out, r#","namespace":{}"#, json!(namespace))?;
    }
    match &change.key {
        Some(Key::IntKey(key)) => write!(out, r#","key":{key}"#)?,
        Some(Key::TextKey(key)) => write!(out, r#","key":{}"#, json!(key))?,
        None => {}
    }
    if let Some(name) = object {
        write!(out, r#","{name}":{}"#, change.json)?;
    }
    writeln!(out, "}}")
}

fn read_cursor(file: &Path) -> anyhow::Result<Option<String>> {
    match fs::read_to_string(file) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("--cursor-file: {}", file.display())),
    }
}

/// Saves the cursor to `file`. After a crash, the file holds this cursor or an earlier one.
fn write_cursor(file: &Path, cursor: &str) -> io::Result<()> {
    let new = file.with_added_extension("new");
    let mut written = fs::File::create(&new)?;
    writeln!(written, "{cursor}")?;
    written.sync_all()?;
    fs::rename(new, file)
}
