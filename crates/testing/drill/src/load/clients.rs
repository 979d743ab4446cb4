//! The clients: writers, readers, and tasks that create collections and flush them.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use holdfast_types::Pk;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::{
    task::JoinSet,
    time::{Instant, Interval, MissedTickBehavior, interval, sleep},
};

use super::{
    Definition, GIVEN, LoadProfile, MADE, READ_MAX, RETRY,
    recorder::{Flush, Recorder, key_by_serial},
};
use crate::{
    client::{Client, CollectionSpec, KeySource, among},
    history::{History, ReadResult, Row, WriteOutcome},
    public_api::PublicApi,
};

/// With this many rows, a writer changes and deletes more often than it inserts.
const KEPT: usize = 40;

/// Starts all clients. They end when the recorder is told to stop.
pub(super) fn start(
    recorder: &Arc<Recorder>,
    api: &PublicApi,
    profile: &LoadProfile,
    seed: u64,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let mut rng = StdRng::seed_from_u64(seed);
    for home in 0..api.proxies() {
        let client = |patience| Client::new(api.clone(), home, patience);
        for shard in 0..profile.shards {
            let writer = Writer {
                recorder: Arc::clone(recorder),
                client: client(profile.write_timeout),
                rng: StdRng::from_rng(&mut rng),
                shard,
                shards: profile.shards,
                next_key: home as i64,
                step: api.proxies() as i64,
                rows: Vec::new(),
            };
            tasks.spawn(writer.run(profile.write_every));
        }
        let maker = AutoIdWriter {
            recorder: Arc::clone(recorder),
            client: client(profile.write_timeout),
            rng: StdRng::from_rng(&mut rng),
            rows: Vec::new(),
        };
        tasks.spawn(maker.run(profile.write_every));
        for _ in 0..2 {
            let reader = Reader {
                recorder: Arc::clone(recorder),
                client: client(READ_MAX),
                rng: StdRng::from_rng(&mut rng),
            };
            tasks.spawn(reader.run(profile.read_every));
        }
    }
    let client = Client::new(api.clone(), 1, READ_MAX);
    tasks.spawn(define(
        Arc::clone(recorder),
        client.clone(),
        profile.define_every,
    ));
    if let Some(every) = profile.flush_every {
        tasks.spawn(flush(Arc::clone(recorder), client, every));
    }
    tasks
}

/// Timer of one client. After a pause it does not catch up. It ends with the load.
struct Pacer {
    recorder: Arc<Recorder>,
    ticks: Interval,
}

impl Pacer {
    fn new(recorder: &Arc<Recorder>, every: Duration) -> Self {
        let mut ticks = interval(every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            recorder: Arc::clone(recorder),
            ticks,
        }
    }

    /// Waits for the next turn. Returns `false` when the load ends.
    async fn next(&mut self) -> bool {
        self.ticks.tick().await;
        !self.recorder.is_stopping()
    }
}

/// Inserts, upserts and deletes rows of one shard, with keys that it chooses.
struct Writer {
    recorder: Arc<Recorder>,
    client: Client,
    rng: StdRng,
    shard: u32,
    shards: u32,
    /// The next candidate for a new key. Candidates are `step` apart, and those in other shards are
    /// skipped.
    next_key: i64,
    step: i64,
    /// Keys that have a row.
    rows: Vec<i64>,
}

impl Writer {
    async fn run(mut self, every: Duration) {
        let mut ticks = Pacer::new(&self.recorder, every);
        while ticks.next().await {
            self.write().await;
        }
    }

    fn new_key(&mut self) -> i64 {
        loop {
            let key = self.next_key;
            self.next_key += self.step;
            if Pk::Int(key).stable_hash() % u64::from(self.shards) == u64::from(self.shard) {
                return key;
            }
        }
    }

    /// Takes random keys out of [`Self::rows`]. They return once the outcome of their change is
    /// known.
    fn take(&mut self, most: usize) -> Vec<i64> {
        let count = self.rng.random_range(1..=most).min(self.rows.len());
        let taken = (0..count).map(|_| {
            let at = self.rng.random_range(0..self.rows.len());
            self.rows.swap_remove(at)
        });
        taken.collect()
    }

    async fn write(&mut self) {
        let dice = self.rng.random_range(0..100);
        let grown = self.rows.len() >= KEPT;
        if self.rows.len() < 3 || dice < if grown { 30 } else { 60 } {
            let count = self.rng.random_range(1..=3);
            let keys = (0..count).map(|_| self.new_key()).collect();
            self.put("insert", keys).await;
        } else if dice < 70 {
            let keys = self.take(3);
            self.put("upsert", keys).await;
        } else {
            let keys = self.take(3);
            let changes = keys.iter().map(|key| (*key, None)).collect();
            let place = (&self.recorder.given, Some(self.shard));
            let ask = self.client.delete(GIVEN, &keys);
            let (outcome, _) = self.recorder.write(place, changes, "delete", ask).await;
            if outcome == WriteOutcome::Rejected {
                self.rows.extend(keys);
            }
        }
    }

    async fn put(&mut self, what: &str, keys: Vec<i64>) {
        let rows = keys.iter().map(|key| Row {
            key: *key,
            serial: self.recorder.serial(),
        });
        let rows: Vec<Row> = rows.collect();
        let changes = rows.iter().map(|row| (row.key, Some(row.serial))).collect();
        let place = (&self.recorder.given, Some(self.shard));
        let replaces = what == "upsert";
        let ask = async {
            if replaces {
                self.client.upsert(GIVEN, &rows).await
            } else {
                self.client
                    .insert(GIVEN, KeySource::Client, &rows)
                    .await
                    .map(drop)
            }
        };
        let (outcome, _) = self.recorder.write(place, changes, what, ask).await;
        if outcome == WriteOutcome::Acked || outcome == WriteOutcome::Rejected && replaces {
            self.rows.extend(keys);
        }
    }
}

/// Inserts rows without keys, and deletes them by the keys that the server generated.
struct AutoIdWriter {
    recorder: Arc<Recorder>,
    client: Client,
    rng: StdRng,
    /// Rows with generated keys.
    rows: Vec<Row>,
}

impl AutoIdWriter {
    async fn run(mut self, every: Duration) {
        let mut ticks = Pacer::new(&self.recorder, every);
        while ticks.next().await {
            self.write().await;
        }
    }

    async fn write(&mut self) {
        let place = (&self.recorder.made, None);
        if self.rows.len() >= KEPT && self.rng.random_bool(0.5) {
            let at = self.rng.random_range(0..self.rows.len());
            let row = self.rows.swap_remove(at);
            let keys = [row.key];
            let ask = self.client.delete(MADE, &keys);
            let changes = vec![(row.serial, None)];
            let (outcome, _) = self
                .recorder
                .write(place, changes, "delete made", ask)
                .await;
            if outcome == WriteOutcome::Rejected {
                self.rows.push(row);
            }
            return;
        }
        // One row per request: rows with generated keys may be in several shards, and writes to
        // several shards are not atomic.
        let serial = self.recorder.serial();
        let rows = [Row { key: 0, serial }];
        let ask = self.client.insert(MADE, KeySource::Server, &rows);
        let changes = vec![(serial, Some(serial))];
        let (_, keys) = self
            .recorder
            .write(place, changes, "insert made", ask)
            .await;
        let keys = keys.into_iter().flatten();
        self.rows.extend(keys.map(|key| Row { key, serial }));
    }
}

/// Reads rows in different ways.
struct Reader {
    recorder: Arc<Recorder>,
    client: Client,
    rng: StdRng,
}

impl Reader {
    async fn run(mut self, every: Duration) {
        let mut ticks = Pacer::new(&self.recorder, every);
        while ticks.next().await {
            self.read().await;
        }
    }

    async fn read(&mut self) {
        let made = self.rng.random_bool(0.3);
        let recorder = Arc::clone(&self.recorder);
        let (name, field, history) = if made {
            (MADE, "serial", &recorder.made)
        } else {
            (GIVEN, "id", &recorder.given)
        };
        let keys = self.sample(history);
        let filter = among(field, &keys);
        let dice = self.rng.random_range(0..100);
        let near = self
            .rng
            .random_range(0..=self.recorder.serials.load(Ordering::Relaxed));
        let read = history.lock().read_began();
        let mut result = None;
        for attempt in 0..2 {
            let found = match dice {
                0..40 => self
                    .client
                    .query(name, &filter)
                    .await
                    .map(|rows| ReadResult::ForKeys {
                        keys: keys.clone(),
                        rows: key_by_serial(name, rows),
                    }),
                40..60 => {
                    let found = self.client.search(name, near, &filter, 2 * keys.len());
                    found.await.map(|rows| ReadResult::ForKeys {
                        keys: keys.clone(),
                        rows: key_by_serial(name, rows),
                    })
                }
                60..90 => {
                    let found = self.client.search(name, near, "", 10).await;
                    found.map(|rows| ReadResult::Some(key_by_serial(name, rows)))
                }
                _ => self.client.count(name).await.map(ReadResult::Count),
            };
            match found {
                Ok(found) => {
                    result = Some(found);
                    break;
                }
                Err(failed) => {
                    let what = ["read", "read again"][attempt];
                    self.recorder.note_error(what, &failed);
                    sleep(RETRY).await;
                }
            }
        }
        history.lock().read_ended(read, result);
    }

    /// Selects some keys, mostly new ones, because those are most likely to be missing.
    fn sample(&mut self, history: &Mutex<History>) -> Vec<i64> {
        let history = history.lock();
        let all = history.keys();
        let new = &all[all.len().saturating_sub(100)..];
        let mut keys: Vec<i64> = new.sample(&mut self.rng, 4).copied().collect();
        keys.extend(all.sample(&mut self.rng, 2));
        keys.sort_unstable();
        keys.dedup();
        if keys.is_empty() {
            // A filter needs at least one value.
            keys.push(0);
        }
        keys
    }
}

/// Creates and drops collections.
async fn define(recorder: Arc<Recorder>, mut client: Client, every: Duration) {
    let mut ticks = Pacer::new(&recorder, every);
    let mut number = 0;
    while ticks.next().await {
        number += 1;
        let name = format!("defined_{number}");
        let began = Instant::now();
        let created = client.create(&name, CollectionSpec::default()).await;
        if let Err(failed) = &created {
            recorder.note_error("define", failed);
        }
        let definition = Definition {
            began,
            ended: Instant::now(),
            done: created.is_ok(),
        };
        recorder.definitions.lock().push(definition);
        // It is fine if the collection was not created, or the outcome is unknown.
        drop(client.drop_collection(&name).await);
    }
}

/// Flushes the collections in turn.
async fn flush(recorder: Arc<Recorder>, mut client: Client, every: Duration) {
    let mut ticks = Pacer::new(&recorder, every);
    let mut names = [GIVEN, MADE].into_iter().cycle();
    while ticks.next().await {
        let name = names.next().expect("a cycle never ends");
        let began = Instant::now();
        match client.flush(name).await {
            Ok(()) => recorder.flushes.lock().push(Flush {
                name,
                began,
                ended: Instant::now(),
            }),
            Err(failed) => recorder.note_error("flush", &failed),
        }
    }
}
