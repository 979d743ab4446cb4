//! `holdfast collections`, `databases` and `aliases`.

mod description;

use clap::Subcommand;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_client::{
    Client,
    server::{Collection, Server, request},
};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::{
    admin::{RowCountRequest, method},
    milvus::{common::LoadState, milvus as api},
};
use serde_json::{Value, json};

use crate::{
    answer::Answer,
    confirm::ConfirmFlags,
    connection::{RemoteFlags, split_collection},
    names, rows,
};

/// Number of collections that a listing asks about at the same time.
const CALLS_MAX: usize = 8;

/// The subcommands of `holdfast collections`.
#[derive(Debug, Subcommand)]
pub enum CollectionsCommand {
    /// List the collections with their rows. This is the default.
    #[command(alias = "ls")]
    List {
        /// Only those of this database.
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
    },
    /// Show the fields, functions, indexes and properties of a collection.
    #[command(alias = "show")]
    Describe {
        /// The collection, or an alias.
        #[arg(value_name = "[DATABASE.]COLLECTION")]
        collection: String,
    },
}

/// The subcommands of `holdfast databases`.
#[derive(Debug, Subcommand)]
pub enum DatabasesCommand {
    /// List the databases. This is the default.
    #[command(alias = "ls")]
    List,
    /// Create a database.
    Create {
        /// The name of the new database.
        database: String,
    },
    /// Drop a database that has no collections.
    #[command(alias = "delete")]
    Drop {
        /// The name of the database.
        database: String,
        /// Whether to ask first.
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// The subcommands of `holdfast aliases`.
#[derive(Debug, Subcommand)]
pub enum AliasesCommand {
    /// List the aliases with their collections. This is the default.
    #[command(alias = "ls")]
    List,
    /// Give a collection a further name.
    Create {
        /// The new name, in the database of the collection.
        #[arg(value_name = "[DATABASE.]ALIAS")]
        alias: String,
        /// The collection.
        #[arg(value_name = "[DATABASE.]COLLECTION")]
        collection: String,
    },
    /// Drop an alias. Its collection stays.
    #[command(alias = "delete")]
    Drop {
        /// The alias.
        #[arg(value_name = "[DATABASE.]ALIAS")]
        alias: String,
        /// Whether to ask first.
        #[command(flatten)]
        confirm: ConfirmFlags,
    },
}

/// Runs `holdfast collections`. Returns its output.
pub async fn collections(
    remote: &RemoteFlags,
    command: Option<CollectionsCommand>,
) -> anyhow::Result<String> {
    match command.unwrap_or(CollectionsCommand::List { database: None }) {
        CollectionsCommand::List { database } => list_collections(remote, database).await,
        CollectionsCommand::Describe { collection } => {
            let describe = async {
                let (server, name) = rows::connect(remote, &collection).await?;
                description::describe(Collection {
                    server: &server,
                    name,
                })
                .await
            };
            Ok(names::needing(remote, &collection, describe)
                .await?
                .shown(remote.json))
        }
    }
}

async fn list_collections(
    remote: &RemoteFlags,
    database: Option<String>,
) -> anyhow::Result<String> {
    let client = remote.connect().await?;
    let server = Server::try_login(client.clone()).await?;
    let databases = match database {
        Some(database) => vec![database],
        None => names::databases(&server).await?,
    };
    let mut rows = Vec::new();
    for database in databases {
        let server = &server.in_database(&database);
        let names = names::collections(server).await?;
        let summaries =
            stream::iter(&names).map(|name| summary(&client, Collection { server, name }));
        rows.extend(
            summaries
                .buffered(CALLS_MAX)
                .try_collect::<Vec<_>>()
                .await?,
        );
    }
    let has_estimates = rows.iter().any(|it| it["is_estimate"] == true);
    let import = remote.commands().line("import FILE");
    let none = &format!("no collections: `{import}` creates one");
    let mut answer = Answer::listing(rows, &["database", "name", "rows", "state"], none);
    if has_estimates {
        answer.text += "The rows of collections that are not loaded may include deleted ones.\n";
    }
    Ok(answer.shown(remote.json))
}

/// A line of the listing. It lacks what the user's privileges do not show.
async fn summary(client: &Client, at: Collection<'_>) -> anyhow::Result<Value> {
    let count = RowCountRequest {
        database: at.server.database.clone(),
        collection: at.name.to_owned(),
        partition: None,
    };
    let count = client
        .try_call(method::CLUSTER_GET_ROW_COUNT, count)
        .await
        .ok();
    let load = at.server.ask(request!(GetLoadStateRequest, at)).await?.ok();
    let state = load.map(|it| match it.state() {
        LoadState::Loaded => "loaded",
        LoadState::Loading => "loading",
        LoadState::NotLoad => "released",
        LoadState::NotExist => "dropped",
    });
    Ok(json!({
        "database": at.server.database, "name": at.name, "state": state,
        "rows": count.map(|it| it.rows), "is_estimate": count.map(|it| it.is_estimate),
    }))
}

/// Runs `holdfast databases`. Returns its output.
pub async fn databases(
    remote: &RemoteFlags,
    command: Option<DatabasesCommand>,
) -> anyhow::Result<String> {
    let server = remote.connect_to_milvus_api().await?;
    let answer = match command.unwrap_or(DatabasesCommand::List) {
        DatabasesCommand::List => {
            let mut rows = Vec::new();
            for name in names::databases(&server).await? {
                let collections = names::collections(&server.in_database(&name)).await?;
                rows.push(json!({ "name": name, "collections": collections.len() }));
            }
            Answer::listing(rows, &["name", "collections"], "no databases")
        }
        DatabasesCommand::Create { database } => {
            let create = api::CreateDatabaseRequest {
                db_name: database.clone(),
                ..Default::default()
            };
            server.call(create).await?;
            Answer::done("created", "database", &database)
        }
        DatabasesCommand::Drop { database, confirm } => {
            let left = names::collections(&server.in_database(&database)).await?;
            if let Some(first) = left.first() {
                anyhow::bail!(
                    "database {database} still has collections, such as {first}: drop them first"
                );
            }
            if !confirm.allows_this(remote.json, &format!("This drops the database {database}."))? {
                return Ok(String::new());
            }
            let drop = api::DropDatabaseRequest {
                db_name: database.clone(),
                ..Default::default()
            };
            server.call(drop).await?;
            Answer::done("dropped", "database", &database)
        }
    };
    Ok(answer.shown(remote.json))
}

/// Runs `holdfast aliases`. Returns its output.
pub async fn aliases(
    remote: &RemoteFlags,
    command: Option<AliasesCommand>,
) -> anyhow::Result<String> {
    let server = remote.connect_to_milvus_api().await?;
    let answer = match command.unwrap_or(AliasesCommand::List) {
        AliasesCommand::List => {
            let mut rows = Vec::new();
            for database in names::databases(&server).await? {
                let server = server.in_database(&database);
                for alias in alias_names(&server).await? {
                    let collection = collection_of(&server, &alias).await?;
                    rows.push(
                        json!({ "database": database, "alias": alias, "collection": collection }),
                    );
                }
            }
            Answer::listing(rows, &["database", "alias", "collection"], "no aliases")
        }
        AliasesCommand::Create { alias, collection } => {
            let (database, name) = split_collection(&collection);
            let database = database.unwrap_or(DEFAULT_DATABASE);
            let (named_database, new_name) = split_collection(&alias);
            anyhow::ensure!(
                named_database.is_none_or(|it| it == database),
                "an alias is in the database of its collection, and {name} is in {database}: name the same database for both"
            );
            let server = &server.in_database(database);
            let at = Collection { server, name };
            let create = server.call(request!(CreateAliasRequest, at, alias: new_name.to_owned()));
            names::needing(remote, &collection, create).await?;
            Answer::done("created", "alias", &alias)
        }
        AliasesCommand::Drop { alias, confirm } => {
            let (database, name) = split_collection(&alias);
            let server = server.in_database(database.unwrap_or(DEFAULT_DATABASE));
            // The server would also succeed for a mistyped name.
            names::require("alias", name, &alias_names(&server).await?, "aliases")?;
            let effect = async {
                let collection = collection_of(&server, name).await?;
                Ok(format!(
                    "This drops the alias {alias}. The collection {collection} stays."
                ))
            };
            if !confirm.allows(remote.json, effect).await? {
                return Ok(String::new());
            }
            let drop = api::DropAliasRequest {
                db_name: server.database.clone(),
                alias: name.to_owned(),
                ..Default::default()
            };
            server.call(drop).await?;
            Answer::done("dropped", "alias", &alias)
        }
    };
    Ok(answer.shown(remote.json))
}

async fn alias_names(server: &Server) -> anyhow::Result<Vec<String>> {
    let all = Collection { server, name: "" };
    let mut names = server
        .call(request!(ListAliasesRequest, all))
        .await?
        .aliases;
    names.sort_unstable();
    Ok(names)
}

async fn collection_of(server: &Server, alias: &str) -> anyhow::Result<String> {
    let describe = api::DescribeAliasRequest {
        db_name: server.database.clone(),
        alias: alias.to_owned(),
        ..Default::default()
    };
    Ok(server.call(describe).await?.collection)
}
