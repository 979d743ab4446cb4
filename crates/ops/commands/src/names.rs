//! Errors for names that a server does not know, with the nearest one that it does.

use std::time::Duration;

use anyhow::anyhow;
use holdfast_client::server::{Collection, Refused, Server, request};
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_proto::milvus::milvus::{ListDatabasesRequest, ShowCollectionsRequest};

use crate::connection::{RemoteFlags, split_collection};

/// The least Jaro similarity of a name that is suggested. clap uses the same for commands and flags.
const SIMILARITY_MIN: f64 = 0.7;
/// A failed command does not wait longer than this for a better message.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails unless `name` is among the `known` names of this `kind`. `listing` is the command that shows them.
pub(crate) fn require(
    kind: &str,
    name: &str,
    known: &[String],
    listing: &str,
) -> anyhow::Result<()> {
    if known.iter().any(|it| it == name) {
        return Ok(());
    }
    Err(unknown(kind, name, known, listing))
}

fn unknown(kind: &str, name: &str, known: &[String], listing: &str) -> anyhow::Error {
    let wanted = name.to_lowercase();
    let rated = known
        .iter()
        .map(|it| (strsim::jaro(&wanted, &it.to_lowercase()), it));
    let nearest = rated
        .filter(|it| it.0 >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0));
    match nearest {
        Some((_, nearest)) => anyhow!("there is no {kind} {name:?}: did you mean {nearest:?}?"),
        None => anyhow!("there is no {kind} {name:?}: `holdfast {listing}` lists those that exist"),
    }
}

/// The sorted names of the databases.
pub(crate) async fn databases(server: &Server) -> anyhow::Result<Vec<String>> {
    let mut names = server.call(ListDatabasesRequest::default()).await?.db_names;
    names.sort_unstable();
    Ok(names)
}

/// The sorted names of the collections in the server's database.
pub(crate) async fn collections(server: &Server) -> anyhow::Result<Vec<String>> {
    let show = ShowCollectionsRequest {
        db_name: server.database.clone(),
        ..ShowCollectionsRequest::default()
    };
    match server.call(show).await {
        Ok(shown) => {
            let mut names = shown.collection_names;
            names.sort_unstable();
            Ok(names)
        }
        Err(error) if error.is::<Refused>() => {
            require(
                "database",
                &server.database,
                &databases(server).await?,
                "databases",
            )?;
            Err(error)
        }
        Err(error) => Err(error),
    }
}

/// Runs a command that needs the collection `[DATABASE.]NAME`. If it fails, and there is no such collection or database,
/// the error says that.
pub async fn needing<T>(
    remote: &RemoteFlags,
    collection: &str,
    command: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    match Box::pin(command).await {
        // A collection that is read at a moment need not exist now.
        Err(error) if !collection.contains('@') => {
            let missing =
                tokio::time::timeout(LOOKUP_TIMEOUT, Box::pin(missing(remote, collection)));
            Err(missing.await.ok().flatten().unwrap_or(error))
        }
        done => done,
    }
}

/// The error for a collection that does not exist. `None` if it does, or if the server does not tell.
async fn missing(remote: &RemoteFlags, collection: &str) -> Option<anyhow::Error> {
    let (database, name) = split_collection(collection);
    let server = &Server::from(remote.connect().await.ok()?)
        .in_database(database.unwrap_or(DEFAULT_DATABASE));
    let at = Collection { server, name };
    let Ok(has) = server.call(request!(HasCollectionRequest, at)).await else {
        let known = databases(server).await.ok()?;
        return require("database", database?, &known, "databases").err();
    };
    if has.value {
        return None;
    }
    match collections(server).await {
        Ok(known) => Some(unknown("collection", name, &known, "collections")),
        Err(error) => (!error.is::<Refused>()).then_some(error),
    }
}
