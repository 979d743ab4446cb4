//! `holdfast search`, `query`, `namespaces` and `drop`.

use std::io::Write;

use clap::Args;
use holdfast_admin::{
    rows::{self, Row, Selection},
    text::Table,
};
use holdfast_client::server::{Collection, Server};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_types::shell::operand;
use serde_json::{Value, json};

use crate::cli::{RemoteFlags, split_collection};

/// Longer values are cut in a table, unless --fields names them.
const CELL_CHARS_MAX: usize = 120;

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

#[derive(Debug, Args)]
pub(crate) struct SearchFlags {
    #[command(flatten)]
    rows: RowFlags,
    /// A text, or a vector such as '[0.1, 0.2]'.
    query: String,
    /// Search only this field. Without this, a text is searched by keywords and by meaning, as far as
    /// the collection has both.
    #[arg(long = "in", value_name = "FIELD")]
    within: Vec<String>,
    /// Maximum number of hits.
    #[arg(long, default_value_t = 10)]
    limit: u64,
}

#[derive(Debug, Args)]
pub(crate) struct QueryFlags {
    #[command(flatten)]
    rows: RowFlags,
    /// Maximum number of rows. `holdfast export` writes all.
    #[arg(long, default_value_t = 100)]
    limit: u64,
    /// Print only the number of rows that match.
    #[arg(long, conflicts_with_all = ["limit", "fields"])]
    count: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NamespacesFlags {
    /// The collection. COLLECTION@TIME reads its past.
    #[arg(value_name = "[DATABASE.]COLLECTION")]
    collection: String,
    /// Only the names that begin with this.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
}

/// Connects to the database of a collection. Also returns the collection's name there.
async fn connect<'c>(
    remote: &RemoteFlags,
    collection: &'c str,
) -> anyhow::Result<(Server, &'c str)> {
    // Split off `@TIME` first, because a time may contain a dot too.
    let (database, _) = split_collection(collection.split('@').next().unwrap_or_default());
    let name = &collection[database.map_or(0, |it| it.len() + 1)..];
    let server = Server::connect(&remote.login.at(&remote.server)).await?;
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
                let text = match row.get(*name).unwrap_or(&Value::Null) {
                    Value::String(text) => text.clone(),
                    other => other.to_string(),
                };
                match text.char_indices().nth(CELL_CHARS_MAX) {
                    Some((end, _)) if !self.fields.iter().any(|it| it == name) => {
                        format!("{}…", &text[..end])
                    }
                    _ => text,
                }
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
}

pub(crate) async fn search(remote: &RemoteFlags, flags: &SearchFlags) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.rows.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let selection = flags.rows.selection(flags.limit);
    let hits = Box::pin(rows::search(at, &flags.query, &flags.within, &selection)).await?;
    if remote.json {
        return Ok(serde_json::to_string_pretty(&hits)? + "\n");
    }
    let scored = hits.into_iter().map(|it| (Some(it.distance), it.entity));
    Ok(flags.rows.table(&Vec::from_iter(scored)))
}

pub(crate) async fn query(remote: &RemoteFlags, flags: &QueryFlags) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.rows.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let selection = flags.rows.selection(flags.limit);
    if flags.count {
        return Ok(format!("{}\n", rows::count(at, &selection).await?));
    }
    let (rows, total) = Box::pin(rows::query(at, &selection)).await?;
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

pub(crate) async fn namespaces(
    remote: &RemoteFlags,
    flags: &NamespacesFlags,
) -> anyhow::Result<String> {
    let (server, name) = connect(remote, &flags.collection).await?;
    let at = Collection {
        server: &server,
        name,
    };
    let prefix = flags.prefix.as_deref().unwrap_or_default();
    let names = holdfast_client::namespaces::list(at, prefix).await?;
    if remote.json {
        return Ok(serde_json::to_string_pretty(&names)? + "\n");
    }
    Ok(names.into_iter().map(|name| name + "\n").collect())
}

pub(crate) async fn drop_collection(
    remote: &RemoteFlags,
    collection: &str,
) -> anyhow::Result<String> {
    let (database, name) = split_collection(collection);
    let server = Server::connect(&remote.login.at(&remote.server))
        .await?
        .in_database(database.unwrap_or(DEFAULT_DATABASE));
    rows::drop_collection(Collection {
        server: &server,
        name,
    })
    .await?;
    Ok(if remote.json {
        format!("{:#}\n", json!({ "dropped": collection }))
    } else {
        format!(
            "Dropped {collection}. Within the recovery window, this brings it back: holdfast restore dropped {}\n",
            operand(collection)
        )
    })
}
