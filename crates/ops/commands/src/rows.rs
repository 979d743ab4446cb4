//! `holdfast search`, `query`, `delete`, `namespaces` and `drop`.

mod wrapped;

use std::io::Write;

use anyhow::{Context, ensure};
use clap::{Args, builder::NonEmptyStringValueParser};
use holdfast_admin::{
    rows::{self, Row, Selection},
    text::Table,
};
use holdfast_client::server::{Collection, Server, request};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::{
    kv::DELETE_IDS,
    milvus::common::{ConsistencyLevel, MsgBase},
};
use holdfast_types::{
    Timestamp,
    backup::DeleteId,
    counted,
    shell::{operand, option},
};
use serde_json::{Value, json};

use crate::{
    answer::Answer,
    confirm::ConfirmFlags,
    connection::{RemoteFlags, split_collection},
    names,
};

/// Longer values are cut in a table, unless --fields names them.
const CELL_CHARS_MAX: usize = 120;
/// Longer values are cut in a hit that is shown as a paragraph, unless --fields names them.
const PARAGRAPH_CHARS_MAX: usize = 360;

#[derive(Debug, Args)]
struct RowFlags {
    /// The collection. COLLECTION@TIME reads its past.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// The namespace, if the collection has namespaces.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Only rows that match, such as 'year > 1900'.
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// The fields to show, separated by commas, or '*'. Without this, all but the vectors.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    fields: Vec<String>,
}

/// The flags of `holdfast search`.
#[derive(Debug, Args)]
pub struct SearchFlags {
    #[command(flatten)]
    rows: RowFlags,
    /// A text, or a vector such as '[0.1, 0.2]'.
    query: String,
    /// Search only this field. Without this, a text is searched by keywords and by meaning, as far as
    /// the collection has both.
    #[arg(long = "in", value_name = "FIELD")]
    within: Vec<String>,
    /// Show only the best hit for each value of this field, such as path for one passage of each document.
    #[arg(long, value_name = "FIELD")]
    group_by: Option<String>,
    /// Maximum number of hits.
    #[arg(long, default_value_t = 10)]
    limit: u64,
}

/// The flags of `holdfast query`.
#[derive(Debug, Args)]
pub struct QueryFlags {
    #[command(flatten)]
    rows: RowFlags,
    /// Maximum number of rows. `holdfast export` writes all.
    #[arg(long, default_value_t = 100)]
    limit: u64,
    /// Print only the number of rows that match.
    #[arg(long, conflicts_with_all = ["limit", "fields"])]
    count: bool,
}

/// The flags of `holdfast namespaces`.
#[derive(Debug, Args)]
pub struct NamespacesFlags {
    /// The collection. COLLECTION@TIME reads its past.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// Only the names that begin with this.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

/// The flags of `holdfast delete`.
#[derive(Debug, Args)]
pub struct DeleteFlags {
    /// The collection.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// The namespace, if the collection has namespaces.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// The rows to delete, such as 'year < 1900'.
    #[arg(long, value_name = "EXPRESSION", value_parser = NonEmptyStringValueParser::new())]
    filter: String,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

/// The flags of `holdfast drop`.
#[derive(Debug, Args)]
pub struct DropFlags {
    /// The collection.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// Drop only this namespace. The collection and its other namespaces stay.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

/// Connects to the database of a collection. Also returns the collection's name there.
pub async fn connect<'c>(
    remote: &RemoteFlags,
    collection: &'c str,
) -> anyhow::Result<(Server, &'c str)> {
    // Split off `@TIME` first, because a time may contain a dot too.
    let (database, _) = split_collection(collection.split('@').next().unwrap_or_default());
    let name = &collection[database.map_or(0, |it| it.len() + 1)..];
    let server = remote.connect_to_milvus_api().await?;
    Ok((
        server.in_database(database.unwrap_or(DEFAULT_DATABASE)),
        name,
    ))
}

impl RowFlags {
    fn selection(&self, limit: u64) -> Selection {
        Selection {
            namespace: self.namespace.clone(),
            filter: self.filter.clone().unwrap_or_default(),
            fields: self.fields.clone(),
            limit,
        }
    }

    /// Formats rows as a table. A row with a score starts with that score.
    fn table(&self, rows: &[(Option<f32>, Row)]) -> String {
        let mut names: Vec<&str> = Vec::new();
        for name in rows.iter().flat_map(|it| it.1.keys()) {
            if !names.contains(&&**name) {
                names.push(name);
            }
        }
        let score = rows.first().and_then(|it| it.0).map(|_| "SCORE");
        let mut table = Table::new(&[score.as_slice(), &names].concat());
        for (score, row) in rows {
            let cell = |name: &&str| {
                let value = row.get(*name).unwrap_or(&Value::Null);
                let text = if score.is_some() {
                    running_text(value)
                } else {
                    text_of(value)
                };
                self.cut(name, text, CELL_CHARS_MAX)
            };
            table.row(
                score
                    .iter()
                    .map(|it| format!("{it:.4}"))
                    .chain(names.iter().map(cell)),
            );
        }
        let mut text = String::new();
        table.print(&mut text, "no rows match");
        text
    }

    /// Shortens the text of a field, unless --fields names it.
    fn cut(&self, name: &str, text: String, chars_max: usize) -> String {
        match text.char_indices().nth(chars_max) {
            Some((end, _)) if !self.fields.iter().any(|it| it == name) => {
                format!("{}…", &text[..end])
            }
            _ => text,
        }
    }
}

fn text_of(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A value as text, with a space in place of each break between its lines.
fn running_text(value: &Value) -> String {
    let text = text_of(value);
    let lines = text.lines().map(str::trim).filter(|it| !it.is_empty());
    Vec::from_iter(lines).join(" ")
}

/// Runs `holdfast search`. Returns its output.
pub async fn search(remote: &RemoteFlags, flags: &SearchFlags) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.rows.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let selection = flags.rows.selection(flags.limit);
    let group_by = flags.group_by.as_deref();
    let hits = rows::search(at, &flags.query, &flags.within, group_by, &selection);
    let hits = names::needing(remote, &flags.rows.collection, hits).await?;
    if remote.json {
        return Ok(serde_json::to_string_pretty(&hits)? + "\n");
    }
    let scored = hits.iter().map(|it| (Some(it.distance), it.entity.clone()));
    let table = flags.rows.table(&Vec::from_iter(scored));
    let Some(width) = wrapped::terminal_width().filter(|it| !wrapped::fits(&table, *it)) else {
        return Ok(table);
    };
    Ok(wrapped::paragraphs(&hits, width, |name, value| {
        flags
            .rows
            .cut(name, running_text(value), PARAGRAPH_CHARS_MAX)
    }))
}

/// Runs `holdfast query`. Returns its output.
pub async fn query(remote: &RemoteFlags, flags: &QueryFlags) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.rows.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let selection = flags.rows.selection(flags.limit);
    let collection = &flags.rows.collection;
    if flags.count {
        let count = names::needing(remote, collection, rows::count(at, &selection)).await?;
        return Ok(format!("{count}\n"));
    }
    let (rows, total) = names::needing(remote, collection, rows::query(at, &selection)).await?;
    let more = match rows.len() as u64 {
        shown if shown < total => format!(
            "These are the first {shown} of {total} rows. Raise --limit, or use holdfast export.\n"
        ),
        _ => String::new(),
    };
    if remote.json {
        drop(std::io::stderr().write_all(more.as_bytes()));
        return Ok(format!("{:#}\n", json!(rows)));
    }
    Ok(flags
        .rows
        .table(&Vec::from_iter(rows.into_iter().map(|it| (None, it))))
        + &more)
}

/// Runs `holdfast namespaces`. Returns its output.
pub async fn namespaces(remote: &RemoteFlags, flags: &NamespacesFlags) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let prefix = flags.prefix.as_deref().unwrap_or_default();
    let listing = holdfast_client::namespaces::list(at, prefix);
    let names = names::needing(remote, &flags.collection, listing).await?;
    if remote.json {
        return Ok(serde_json::to_string_pretty(&names)? + "\n");
    }
    Ok(names.into_iter().map(|name| name + "\n").collect())
}

/// Runs `holdfast delete`. Returns its output.
pub async fn delete(remote: &RemoteFlags, flags: &DeleteFlags) -> anyhow::Result<String> {
    let DeleteFlags {
        collection,
        namespace,
        filter,
        confirm,
    } = flags;
    let (server, name) = connect(remote, collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let selection = Selection::of(namespace.clone(), filter.clone());
    let count = names::needing(remote, collection, rows::count(at, &selection)).await?;
    let effect = format!("This deletes {} of {collection}.", counted(count, "row"));
    if !confirm.allows_this(remote.json, &effect)? {
        return Ok(String::new());
    }
    let delete = request!(DeleteRequest, at,
        base: Some(MsgBase {
            properties: [(DELETE_IDS.to_owned(), "true".to_owned())].into(),
            ..MsgBase::default()
        }),
        expr: filter.clone(),
        namespace: namespace.clone(),
        consistency_level: ConsistencyLevel::Strong.into(),
    );
    let done = server.call(delete).await?;
    let deleted = done.delete_cnt.unsigned_abs();
    let status = done.status.unwrap_or_default();
    let ids = status.extra_info.get(DELETE_IDS).filter(|_| deleted > 0);
    let undo = ids.map(|ids| {
        undo_command(
            remote,
            collection,
            namespace.as_deref(),
            ("--undo-delete", ids),
        )
    });
    let rows = counted(deleted, "row");
    let text = match &undo {
        Some(undo) => format!("Deleted {rows}. {}", undo_advice(undo)),
        None if deleted == 0 => "No rows match.\n".to_owned(),
        // A server of release 0.6.0 or earlier does not name the delete.
        None => format!(
            "Deleted {rows}. `{}` shows the command that undoes it.\n",
            remote
                .commands()
                .line(format!("history {}", operand(collection)))
        ),
    };
    let json = json!({ "deleted": deleted, "undo": undo });
    Ok(Answer { json, text }.shown(remote.json))
}

/// The command that brings back the rows of some deletes or updates, except those that were written since.
pub(crate) fn undo_command(
    remote: &RemoteFlags,
    collection: &str,
    namespace: Option<&str>,
    (flag, ids): (&str, &str),
) -> String {
    let mut words = vec!["restore rows".to_owned(), operand(collection)];
    words.extend(namespace.map(|it| option("--namespace", it)));
    words.push(option(flag, ids));
    remote.commands().line(words.join(" "))
}

/// Runs `holdfast drop`. Returns its output.
pub async fn drop_collection(remote: &RemoteFlags, flags: &DropFlags) -> anyhow::Result<String> {
    let collection = &flags.collection;
    let (server, name) = connect(remote, collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    // The drop itself would also succeed for a mistyped name.
    let describe = server.call(request!(DescribeCollectionRequest, at));
    let described = names::needing(remote, collection, describe).await?;
    if let Some(namespace) = &flags.namespace {
        return drop_namespace(remote, flags, at, namespace).await;
    }
    // The server would refuse both drops, which a dry run must show.
    ensure!(
        !described.aliases.iter().any(|alias| alias == name),
        "{collection} is an alias of {}: name the collection, or drop the alias with `{}`",
        described.collection_name,
        remote
            .commands()
            .line(format!("aliases drop {}", operand(collection)))
    );
    ensure!(
        described.aliases.is_empty(),
        "{collection} still has aliases, which `holdfast aliases drop ALIAS` removes: {}",
        described.aliases.join(", ")
    );
    let effect = match described.schema {
        Some(schema) if schema.enable_namespace => {
            format!("This drops {collection} with all its namespaces.")
        }
        _ => format!("This drops {collection} with all its rows."),
    };
    if !flags.confirm.allows_this(remote.json, &effect)? {
        return Ok(String::new());
    }
    server.call(request!(DropCollectionRequest, at)).await?;
    let undo = remote
        .commands()
        .line(format!("restore dropped {}", operand(collection)));
    let text = format!("Dropped {collection}. {}", undo_advice(&undo));
    let json = json!({ "dropped": collection, "undo": undo });
    Ok(Answer { json, text }.shown(remote.json))
}

async fn drop_namespace(
    remote: &RemoteFlags,
    flags: &DropFlags,
    at: Collection<'_>,
    namespace: &str,
) -> anyhow::Result<String> {
    let collection = &flags.collection;
    let all = Selection::of(Some(namespace.to_owned()), String::new());
    let count = rows::count(at, &all).await?;
    ensure!(
        count > 0,
        "{collection} has no namespace {namespace:?}: `{}` lists those that it has",
        remote
            .commands()
            .line(format!("namespaces {}", operand(collection)))
    );
    let what = format!(
        "the namespace {namespace:?} of {collection} with {}",
        counted(count, "row")
    );
    if !flags
        .confirm
        .allows_this(remote.json, &format!("This drops {what}."))?
    {
        return Ok(String::new());
    }
    let before = rows::moment_now(at, &all).await?;
    let drop = request!(DropNamespaceRequest, at, namespace_name: namespace.to_owned());
    at.server.call(drop).await?;
    let period = async {
        let before = rows::before_last_write(at, &all, before).await?;
        anyhow::Ok(DeleteId {
            first: Timestamp(before.0 + 1),
            last: rows::moment_now(at, &all).await?,
            is_large: None,
            is_update: false,
        })
    };
    let id = period.await;
    let id = id.context("the namespace is dropped, but the moment for an undo is unknown")?;
    let undo = undo_command(
        remote,
        collection,
        Some(namespace),
        ("--undo-delete", &id.to_string()),
    );
    let text = format!("Dropped {what}. {}", undo_advice(&undo));
    let json =
        json!({ "dropped": collection, "namespace": namespace, "rows": count, "undo": undo });
    Ok(Answer { json, text }.shown(remote.json))
}

pub(crate) fn undo_advice(command: &str) -> String {
    format!("Within the recovery window, this undoes it: {command}\n")
}
