//! A client that writes many bytes at a steady rate, until the cluster is lost.

use std::time::Duration;

use tokio::{
    task::JoinHandle,
    time::{Instant, interval},
};

use super::books::ANSWER_MAX;
use crate::{
    client::{Client, CollectionSpec, KeySource},
    load::retry,
    testbed::Testbed,
};

const NAME: &str = "ballast";
const DIM: usize = 128;
/// Rows of one insert. With [`EVERY`], their vectors are 5.1 MB/s.
const ROWS: usize = 500;
const EVERY: Duration = Duration::from_millis(50);

/// The running client. Its collection has one shard, so one channel takes the whole load.
pub(super) struct Ballast {
    client: Client,
    writing: JoinHandle<Written>,
}

/// When the client began, when each insert was acknowledged, and when one failed.
struct Written {
    began: Instant,
    acknowledged: Vec<Instant>,
    failed: Instant,
}

impl Ballast {
    /// Creates the collection, and starts writing.
    pub(super) async fn start(testbed: &Testbed) -> anyhow::Result<Self> {
        let mut client = Client::new(testbed.cluster.public_api()?, 0, ANSWER_MAX);
        let spec = CollectionSpec {
            keys: KeySource::Server,
            dim: DIM,
            ..CollectionSpec::default()
        };
        retry(&mut client, async |client| client.create(NAME, spec).await).await?;
        let writing = tokio::spawn(write(client.clone()));
        Ok(Self { client, writing })
    }

    /// Whether an insert has failed.
    pub(super) fn has_stopped(&self) -> bool {
        self.writing.is_finished()
    }

    /// Counts the rows that came back, and drops the collection. Returns how long before the loss
    /// the first missing insert was acknowledged.
    pub(super) async fn finish(mut self, testbed: &mut Testbed) -> anyhow::Result<Duration> {
        let Written {
            began,
            acknowledged,
            failed,
        } = self.writing.await?;
        let bytes = acknowledged.len() * ROWS * DIM * size_of::<f32>();
        let rate = bytes as f64 / 1e6 / (failed - began).as_secs_f64();
        testbed.measure("megabytes_per_second", (rate * 10.0).round() / 10.0);
        let client = &mut self.client;
        let rows = retry(client, async |client| client.count(NAME).await).await?;
        retry(client, async |client| client.drop_collection(NAME).await).await?;
        let missing = acknowledged.get(usize::try_from(rows)? / ROWS);
        Ok(missing.map_or(Duration::ZERO, |since| failed - *since))
    }
}

async fn write(mut client: Client) -> Written {
    let began = Instant::now();
    let mut ticks = interval(EVERY);
    let mut acknowledged = Vec::new();
    loop {
        ticks.tick().await;
        if client.insert_any(NAME, ROWS, DIM).await.is_err() {
            return Written {
                began,
                acknowledged,
                failed: Instant::now(),
            };
        }
        acknowledged.push(Instant::now());
    }
}
