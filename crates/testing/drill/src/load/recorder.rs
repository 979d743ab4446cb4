//! Records requests and answers of a load, and what they show.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::{GIVEN, Load, MADE};
use crate::{
    client::ClientError,
    client_stats::ClientStats,
    history::{Change, History, Row, WriteOutcome},
};

/// Maximum number of different errors that are kept.
const ERRORS_MAX: usize = 60;

/// The creation of a collection, which is dropped again: its times and its result.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// When the creation started.
    pub began: Instant,
    /// When the creation ended.
    pub ended: Instant,
    /// Whether the creation succeeded.
    pub done: bool,
}

/// A flush that succeeded.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flush {
    pub(super) name: &'static str,
    pub(super) began: Instant,
    pub(super) ended: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Recorder {
    pub(super) given: Mutex<History>,
    pub(super) made: Mutex<History>,
    pub(super) definitions: Mutex<Vec<Definition>>,
    pub(super) flushes: Mutex<Vec<Flush>>,
    /// For each shard, the latest start time of any acknowledged write.
    accepted: Mutex<BTreeMap<u32, Instant>>,
    pub(super) serials: AtomicI64,
    pub(super) stopping: AtomicBool,
    errors: Mutex<BTreeMap<String, u64>>,
}

impl Recorder {
    pub(super) fn serial(&self) -> i64 {
        self.serials.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    pub(super) fn note_error(&self, what: &str, failed: &ClientError) {
        let text = format!("{what}: {failed}");
        tracing::debug!(text, "trouble");
        let mut errors = self.errors.lock();
        if errors.len() < ERRORS_MAX || errors.contains_key(&text) {
            *errors.entry(text).or_default() += 1;
        }
    }

    /// Sends a write and records its start and end.
    pub(super) async fn write<T>(
        &self,
        (history, shard): (&Mutex<History>, Option<u32>),
        changes: Vec<Change>,
        what: &str,
        ask: impl Future<Output = Result<T, ClientError>>,
    ) -> (WriteOutcome, Option<T>) {
        let began = Instant::now();
        let write = history.lock().write_began(shard, changes);
        let (outcome, answer) = match ask.await {
            Ok(answer) => (WriteOutcome::Acked, Some(answer)),
            Err(failed) => {
                self.note_error(what, &failed);
                let unknown = matches!(failed, ClientError::Unknown(_));
                (
                    if unknown {
                        WriteOutcome::Unknown
                    } else {
                        WriteOutcome::Rejected
                    },
                    None,
                )
            }
        };
        history.lock().write_ended(write, outcome);
        if let (WriteOutcome::Acked, Some(shard)) = (outcome, shard) {
            let mut accepted = self.accepted.lock();
            let latest = accepted.entry(shard).or_insert(began);
            *latest = began.max(*latest);
        }
        (outcome, answer)
    }
}

impl Load {
    /// Whether every shard has acknowledged a write that started after `moment`.
    #[must_use]
    pub fn accepted_since(&self, moment: Instant) -> bool {
        let accepted = self.recorder.accepted.lock();
        accepted.len() == self.profile.shards as usize && accepted.values().all(|at| *at > moment)
    }

    /// What clients noticed between two moments.
    #[must_use]
    pub fn noticed(&self, from: Instant, until: Instant) -> ClientStats {
        let of =
            |history: &Mutex<History>| ClientStats::between(history.lock().events(), from, until);
        of(&self.recorder.given).and(of(&self.recorder.made))
    }

    /// Time from `moment` until a collection was created: the first success whose time, as selected
    /// by `by`, is not before `moment`.
    #[must_use]
    pub fn defined_after(
        &self,
        moment: Instant,
        by: fn(&Definition) -> Instant,
    ) -> Option<Duration> {
        let definitions = self.recorder.definitions.lock();
        let mut later = definitions.iter().filter(|d| by(d) >= moment && d.done);
        later.next().map(|d| d.ended - moment)
    }

    /// Errors that clients received, and how often.
    #[must_use]
    pub fn errors(&self) -> BTreeMap<String, u64> {
        self.recorder.errors.lock().clone()
    }

    /// Writes all requests and answers to files in this directory, one per line, with the seconds
    /// since the first one.
    ///
    /// # Errors
    /// The disk fails.
    pub fn write_down(&self, dir: &Path) -> std::io::Result<()> {
        for (name, history) in [(GIVEN, &self.recorder.given), (MADE, &self.recorder.made)] {
            let mut file = BufWriter::new(File::create(dir.join(format!("{name}.history")))?);
            let history = history.lock();
            let first = history.events().first().map(|(at, _)| *at);
            for (at, event) in history.events() {
                let since = first.map_or(0.0, |first| (*at - first).as_secs_f64());
                writeln!(file, "{since:.6} {event:?}")?;
            }
            file.flush()?;
        }
        Ok(())
    }
}

/// Replaces keys that the server generated with serial numbers, which identify those rows.
pub(super) fn key_by_serial(collection: &str, mut rows: Vec<Row>) -> Vec<Row> {
    if collection == MADE {
        rows.iter_mut().for_each(|row| row.key = row.serial);
    }
    rows
}
