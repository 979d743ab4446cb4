//! Clients that write and read at a steady rate, and record all requests and answers.
//!
//! There are two collections: in one the clients choose the keys, in the other the server generates
//! them. Each writer uses only one shard and its own keys, and has one request at a time. After a
//! write of unknown outcome, its keys are not used again.

mod clients;
mod copies;
mod recorder;

use std::{sync::Arc, time::Duration};

use anyhow::Context;
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    checker::{Anomaly, check},
    client::{Client, ClientError, CollectionSpec, KeySource},
    history::{History, ReadResult, Row},
    public_api::PublicApi,
    violations::Violations,
};
use recorder::{Recorder, key_by_serial};

pub(crate) use copies::CopyOf;
pub use recorder::Definition;

/// The collection whose keys the clients choose.
const GIVEN: &str = "given";
/// The collection whose keys the server generates. Its rows are identified by their serial numbers.
const MADE: &str = "made";
/// Timeout for a read.
const READ_MAX: Duration = Duration::from_secs(10);
/// Time before a failed read is retried.
const RETRY: Duration = Duration::from_millis(50);
/// Number of rows per read in the final check.
const PAGE: usize = 1_000;
/// Maximum time until each read of the final check succeeds.
const LAST_LOOK_MAX: Duration = Duration::from_secs(60);

/// Options of the load.
#[derive(Clone, Debug)]
pub struct LoadProfile {
    /// Number of shards of each collection.
    pub shards: u32,
    /// Number of replicas of each collection.
    pub replicas: u8,
    /// Time between writes of one writer. There is one writer for each shard and proxy.
    pub write_every: Duration,
    /// How long a writer waits for an answer.
    pub write_timeout: Duration,
    /// Time between reads of one reader. There are two readers for each proxy.
    pub read_every: Duration,
    /// Time between creations of a collection that is dropped again.
    pub define_every: Duration,
    /// Time between flushes, so that there are always flushed and unflushed rows. `None`: no client
    /// flushes.
    pub flush_every: Option<Duration>,
}

impl Default for LoadProfile {
    fn default() -> Self {
        Self {
            shards: 4,
            replicas: 1,
            write_every: Duration::from_millis(50),
            write_timeout: Duration::from_secs(2),
            read_every: Duration::from_millis(50),
            define_every: Duration::from_secs(1),
            flush_every: Some(Duration::from_secs(2)),
        }
    }
}

impl LoadProfile {
    /// A few requests per second, and small enough for processes that all start at the same time.
    #[must_use]
    pub fn gentle() -> Self {
        Self {
            shards: 2,
            write_every: Duration::from_secs(1),
            read_every: Duration::from_secs(1),
            define_every: Duration::from_secs(10),
            flush_every: Some(Duration::from_secs(3)),
            ..Self::default()
        }
    }
}

/// Running clients.
pub struct Load {
    recorder: Arc<Recorder>,
    api: PublicApi,
    profile: LoadProfile,
    tasks: JoinSet<()>,
}

impl Load {
    /// Creates the collections and starts the clients.
    ///
    /// # Errors
    /// The collections cannot be created.
    pub async fn start(api: PublicApi, profile: LoadProfile, seed: u64) -> anyhow::Result<Self> {
        let mut client = Client::new(api.clone(), 0, READ_MAX);
        let shape = |keys| CollectionSpec {
            keys,
            shards: profile.shards,
            replicas: profile.replicas,
            ..CollectionSpec::default()
        };
        client.create(GIVEN, shape(KeySource::Client)).await?;
        client.create(MADE, shape(KeySource::Server)).await?;
        let recorder = Arc::new(Recorder::default());
        let tasks = clients::start(&recorder, &api, &profile, seed);
        Ok(Self {
            recorder,
            api,
            profile,
            tasks,
        })
    }

    /// Stops the clients, reads everything, and compares it with the history.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub async fn finish(&mut self) -> anyhow::Result<Violations<Anomaly>> {
        self.stop().await?;
        let mut violations = Violations::default();
        for (name, history) in [(GIVEN, &self.recorder.given), (MADE, &self.recorder.made)] {
            self.last_look(name, history).await.context(name)?;
            let history = history.lock();
            violations.extend(check(history.events().iter().map(|(_, event)| event)));
        }
        Ok(violations)
    }

    /// Reads everything by query and by search, and counts it.
    async fn last_look(&self, name: &str, history: &Mutex<History>) -> anyhow::Result<()> {
        let mut client = Client::new(self.api.clone(), 0, READ_MAX);
        for search in [false, true] {
            let read = history.lock().read_began();
            let keys = history.lock().keys().to_vec();
            let rows = read_all(&mut client, name, keys, search).await?;
            let mut history = history.lock();
            history.read_ended(read, Some(ReadResult::All(rows)));
            history.settled();
        }
        let read = history.lock().read_began();
        let count = retry(&mut client, async |client| client.count(name).await).await?;
        history
            .lock()
            .read_ended(read, Some(ReadResult::Count(count)));
        Ok(())
    }
}

/// Reads all rows of a collection by query or by search, in pages that follow from known keys.
async fn read_all(
    client: &mut Client,
    name: &str,
    mut keys: Vec<i64>,
    search: bool,
) -> anyhow::Result<Vec<Row>> {
    let field = if name == GIVEN { "id" } else { "serial" };
    keys.sort_unstable();
    keys.dedup();
    // These ranges cover every possible key.
    let mut bounds: Vec<i64> = keys.chunks(PAGE).skip(1).map(|page| page[0]).collect();
    bounds.insert(0, i64::MIN + 1);
    let mut rows = Vec::new();
    for (at, start) in bounds.iter().enumerate() {
        let page = match bounds.get(at + 1) {
            Some(end) => format!("{field} >= {start} && {field} < {end}"),
            None => format!("{field} >= {start}"),
        };
        let found = retry(client, async |client| {
            if search {
                client.search(name, 0, &page, 2 * PAGE).await
            } else {
                client.query(name, &page).await
            }
        });
        rows.extend(found.await?);
    }
    Ok(key_by_serial(name, rows))
}

/// Retries a read until it succeeds, for a limited time.
pub(crate) async fn retry<T>(
    client: &mut Client,
    mut ask: impl AsyncFnMut(&mut Client) -> Result<T, ClientError>,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match ask(client).await {
            Ok(answer) => return Ok(answer),
            Err(failed) if began.elapsed() > LAST_LOOK_MAX => return Err(failed.into()),
            Err(_) => sleep(RETRY).await,
        }
    }
}
