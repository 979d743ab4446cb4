//! A collection whose definition and rows must be unchanged after a recovery.

use std::time::Duration;

use anyhow::ensure;

use crate::{
    client::{Client, ClientError, CollectionSpec},
    history::Row,
    load::retry,
    markers::FIRST_KEY,
    testbed::Testbed,
};

/// Name of the collection.
pub(super) const NAME: &str = "books";
/// The collection's alias.
pub(super) const ALIAS: &str = "novels";
/// A collection that was dropped, and must not come back.
const DROPPED: &str = "dropped";
/// Number of rows of each insert.
pub(super) const PAGE: i64 = 1_000;
/// Timeout for an answer.
pub(super) const ANSWER_MAX: Duration = Duration::from_secs(30);

/// What is known of the collection.
pub(super) struct Books {
    client: Client,
    id: i64,
    pub(super) rows: Vec<Row>,
}

impl Books {
    /// As [`Self::create_unflushed`], and flushes the rows.
    pub(super) async fn create(testbed: &Testbed) -> anyhow::Result<Self> {
        let mut books = Self::create_unflushed(testbed).await?;
        books.flush().await?;
        Ok(books)
    }

    /// Creates the collection with one page of rows, its alias, and a collection that it drops again.
    pub(super) async fn create_unflushed(testbed: &Testbed) -> anyhow::Result<Self> {
        let mut client = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
        // All of these calls can be repeated when their outcome is unknown.
        retry(&mut client, async |client| {
            client.create(DROPPED, CollectionSpec::default()).await?;
            client.create(NAME, CollectionSpec::default()).await
        })
        .await?;
        retry(&mut client, async |client| {
            client.create_alias(NAME, ALIAS).await
        })
        .await?;
        retry(&mut client, async |client| {
            client.drop_collection(DROPPED).await
        })
        .await?;
        let id = client.id(NAME).await?;
        let rows = Vec::new();
        let mut books = Self { client, id, rows };
        books.insert(PAGE).await?;
        Ok(books)
    }

    /// Writes more rows.
    pub(super) async fn insert(&mut self, count: i64) -> anyhow::Result<()> {
        let first = self.rows.len() as i64;
        let row = |serial| Row {
            key: FIRST_KEY + serial,
            serial,
        };
        let rows: Vec<Row> = (first..first + count).map(row).collect();
        for page in rows.chunks(PAGE as usize) {
            retry(&mut self.client, async |client| {
                client.upsert(NAME, page).await
            })
            .await?;
        }
        self.rows.extend(rows);
        Ok(())
    }

    /// Replaces the serial numbers of the first rows, and deletes the last ones.
    pub(super) async fn change(&mut self, count: usize) -> anyhow::Result<()> {
        for row in &mut self.rows[..count] {
            row.serial += 1_000_000;
        }
        self.client.upsert(NAME, &self.rows[..count]).await?;
        let deleted = self.rows.split_off(self.rows.len() - count);
        let keys: Vec<i64> = deleted.iter().map(|row| row.key).collect();
        Ok(self.client.delete(NAME, &keys).await?)
    }

    pub(super) async fn flush(&mut self) -> anyhow::Result<()> {
        retry(&mut self.client, async |client| client.flush(NAME).await).await
    }

    /// Sends all later requests through `client`, which belongs to another server.
    pub(super) fn move_to(&mut self, client: Client) {
        self.client = client;
    }

    /// Fails unless the collection, its alias and exactly these rows are there, and the dropped
    /// collection is not.
    pub(super) async fn check(&mut self, rows: &[Row]) -> anyhow::Result<()> {
        let read = retry(&mut self.client, async |client| {
            client.query(ALIAS, "id >= 0").await
        });
        let mut found = read.await?;
        found.sort_unstable();
        let differs = found.iter().zip(rows).find(|(found, row)| found != row);
        ensure!(
            found == rows,
            "{NAME} has {} rows instead of {}; the first difference is {differs:?}",
            found.len(),
            rows.len()
        );
        let dropped = retry(&mut self.client, async |client| {
            match client.id(DROPPED).await {
                Err(refused @ ClientError::Refused(_)) => Err(refused),
                answer => Ok(answer),
            }
        });
        let dropped = dropped.await?;
        ensure!(dropped.is_err(), "{DROPPED} was dropped, and is there");
        Ok(())
    }

    /// As [`Self::check`], and the collection has its old id.
    pub(super) async fn check_same(&mut self) -> anyhow::Result<()> {
        let rows = self.rows.clone();
        self.check(&rows).await?;
        let id = self.client.id(NAME).await?;
        ensure!(id == self.id, "{NAME} had the id {}, and has {id}", self.id);
        Ok(())
    }

    /// Drops the collection, so that the drill can be repeated.
    pub(super) async fn remove(mut self) -> anyhow::Result<()> {
        retry(&mut self.client, async |client| {
            client.drop_alias(ALIAS).await
        })
        .await?;
        retry(&mut self.client, async |client| {
            client.drop_collection(NAME).await
        })
        .await
    }
}
