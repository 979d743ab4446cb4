//! Undoes a wrong delete and a drop from the recovery window, without a backup and without a flush.

use anyhow::Context;
use tokio::time::Instant;

use super::{
    Testbed,
    books::{ALIAS, ANSWER_MAX, Books, NAME, PAGE},
};
use crate::client::Client;

/// Number of rows of the collection.
const ROWS: i64 = 10 * PAGE;

/// Deletes half of the rows, finds that in the history, and restores the moment before.
pub(super) async fn wrong_delete(testbed: &mut Testbed) -> anyhow::Result<()> {
    let (books, mut client) = written(testbed).await?;
    let half = &books.rows[..books.rows.len() / 2];
    let keys: Vec<i64> = half.iter().map(|row| row.key).collect();
    testbed.during(client.delete(NAME, &keys)).await??;
    let operator = testbed.cluster.operator()?;
    let began = Instant::now();
    let report = testbed.during(operator.ask(&["history", NAME])).await??;
    testbed.measure_time("history_ms", began.elapsed());
    let what = format!("{} keys deleted", keys.len());
    let mut events = report["history"]["events"].as_array().into_iter().flatten();
    let event = events.find(|event| event["what"].as_str().is_some_and(|w| w.starts_with(&what)));
    let at = event.and_then(|event| event["restore_at"].as_str());
    let at = at.with_context(|| format!("the history lacks the delete: {report}"))?;
    restore(testbed, books, &["restore", "collection", NAME, "--at", at]).await
}

/// Drops the collection, and restores it.
pub(super) async fn drop_by_mistake(testbed: &mut Testbed) -> anyhow::Result<()> {
    let (books, mut client) = written(testbed).await?;
    testbed.during(client.drop_alias(ALIAS)).await??;
    testbed.during(client.drop_collection(NAME)).await??;
    restore(testbed, books, &["restore", "dropped", NAME]).await
}

async fn written(testbed: &mut Testbed) -> anyhow::Result<(Books, Client)> {
    let mut books = Books::create_unflushed(testbed).await?;
    testbed.during(books.insert(ROWS - PAGE)).await??;
    let client = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
    Ok((books, client))
}

/// Runs the command, after which all rows must be there.
async fn restore(testbed: &mut Testbed, mut books: Books, words: &[&str]) -> anyhow::Result<()> {
    let operator = testbed.cluster.operator()?;
    let mut client = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
    let rows = books.rows.clone();
    let began = Instant::now();
    testbed.during(operator.ask(words)).await??;
    testbed.measure_time("restore_ms", began.elapsed());
    // A collection has no aliases when it is dropped.
    testbed.during(client.create_alias(NAME, ALIAS)).await??;
    if let Err(error) = testbed.during(books.check(&rows)).await? {
        let text = format!("after `holdfast {}`: {error:#}", words.join(" "));
        testbed.fault_failures.push(text);
    }
    testbed.mark_repaired();
    testbed.during(books.remove()).await?
}
