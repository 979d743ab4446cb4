//! The load on a log: writers that append at a steady rate and take the log over, and readers that
//! follow it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use holdfast_quorum_wal::QuorumWal;
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal::{AppendError, Wal, WalError, WalWriter};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    sync::{Notify, Semaphore},
    time::{Instant, sleep},
};

use super::history::{AppendOutcome, History};

/// Maximum number of concurrent appends of a writer.
const IN_FLIGHT: usize = 64;
/// Smallest and largest record, in bytes.
const SIZES: (f64, f64) = (256.0, 65_536.0);
/// Time before a reader, or a writer that was refused, retries.
const AGAIN: Duration = Duration::from_millis(100);
/// Maximum number of different errors that are kept.
const ERRORS_MAX: usize = 200;

/// When appends were acknowledged.
#[derive(Debug)]
struct AckTimes {
    last: Instant,
    longest: Duration,
    /// The latest start time of any acknowledged append.
    began: Option<Instant>,
}

/// One log under load.
#[derive(Debug)]
pub struct Log {
    /// The log's channel.
    pub channel: ChannelId,
    /// What was appended and read.
    pub history: Mutex<History>,
    ack_times: Mutex<AckTimes>,
    epochs: AtomicU64,
    /// Number of writers that have the log open or are opening it.
    active_writers: AtomicUsize,
    /// Index of the writer that opened the log last.
    current_writer: AtomicUsize,
    /// Tells a writer to open the log.
    open_orders: [Notify; 2],
    /// Tells the writers to drop the log.
    abandon: Notify,
    stopping: AtomicBool,
    /// The last position that each reader has read.
    read: [AtomicU64; 2],
    /// Errors of opening and reading, except when another writer was faster.
    errors: Mutex<Vec<String>>,
    /// How often the log was opened.
    pub opens: AtomicU64,
}

impl Log {
    /// A log that has not been written yet.
    #[must_use]
    pub fn new(channel: ChannelId) -> Self {
        Self {
            channel,
            history: Mutex::new(History::new(channel)),
            ack_times: Mutex::new(AckTimes {
                last: Instant::now(),
                longest: Duration::ZERO,
                began: None,
            }),
            epochs: AtomicU64::new(0),
            active_writers: AtomicUsize::new(0),
            current_writer: AtomicUsize::new(0),
            open_orders: Default::default(),
            abandon: Notify::new(),
            stopping: AtomicBool::new(false),
            read: Default::default(),
            errors: Mutex::default(),
            opens: AtomicU64::new(0),
        }
    }

    /// Returns the next epoch. Each one is returned once.
    pub fn next_epoch(&self) -> Epoch {
        Epoch(self.epochs.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Tells one of the two writers to open the log.
    pub fn tell_to_open(&self, writer: usize) {
        self.open_orders[writer].notify_one();
    }

    /// Tells the writer that does not have the log to take it over while the other one still
    /// appends.
    pub fn take_over(&self) {
        self.tell_to_open(1 - self.current_writer.load(Ordering::Relaxed));
    }

    /// Tells the current writer to drop everything.
    pub fn abandon(&self) {
        self.abandon.notify_waiters();
    }

    /// Stops all appends.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.abandon.notify_waiters();
        self.open_orders.iter().for_each(Notify::notify_one);
    }

    /// Restarts the measurement of [`Self::longest_gap`].
    pub fn reset_gap(&self) {
        let mut ack_times = self.ack_times.lock();
        ack_times.longest = Duration::ZERO;
        ack_times.last = Instant::now();
    }

    /// The longest time without an acknowledgement since the last reset.
    #[must_use]
    pub fn longest_gap(&self) -> Duration {
        let ack_times = self.ack_times.lock();
        ack_times.longest.max(ack_times.last.elapsed())
    }

    /// Whether an append that started after `moment` was acknowledged.
    #[must_use]
    pub fn accepts_since(&self, moment: Instant) -> bool {
        self.ack_times
            .lock()
            .began
            .is_some_and(|began| began > moment)
    }

    /// The position up to which all readers have read.
    #[must_use]
    pub fn read_by_all(&self) -> Lsn {
        let least = self.read.iter().map(|at| at.load(Ordering::Relaxed)).min();
        Lsn(least.unwrap_or(0))
    }

    /// Unexpected errors.
    #[must_use]
    pub fn errors(&self) -> Vec<String> {
        self.errors.lock().clone()
    }

    fn note_error(&self, what: &str, error: &WalError) {
        let text = format!("log {}: {what}: {error}", self.channel);
        tracing::debug!(text, "trouble");
        let mut errors = self.errors.lock();
        if errors.len() < ERRORS_MAX && !errors.contains(&text) {
            errors.push(text);
        }
    }

    /// Starts an append. The future resolves to `false` if the writer can't be used any more.
    pub fn append(
        self: &Arc<Self>,
        writer: &dyn WalWriter,
        epoch: Epoch,
        bytes: usize,
    ) -> impl Future<Output = bool> + Send + use<> {
        let (serial, payload) = self.history.lock().begin(epoch, bytes);
        let began = Instant::now();
        let (lsn, done) = writer.append(payload);
        let log = Arc::clone(self);
        async move { log.decided(serial, lsn, began, &done.await) }
    }

    fn decided(
        &self,
        serial: u64,
        lsn: Lsn,
        began: Instant,
        result: &Result<Lsn, AppendError>,
    ) -> bool {
        let (outcome, goes_on) = match result {
            Ok(at) => (AppendOutcome::Acked(*at), true),
            Err(AppendError::Unknown(_)) => (AppendOutcome::Unknown, false),
            Err(AppendError::Busy { .. } | AppendError::Full(_)) => (AppendOutcome::Rejected, true),
            Err(_) => (AppendOutcome::Rejected, false),
        };
        if let AppendOutcome::Acked(_) = outcome {
            let mut ack_times = self.ack_times.lock();
            ack_times.longest = ack_times.longest.max(ack_times.last.elapsed());
            ack_times.last = Instant::now();
            ack_times.began = ack_times.began.max(Some(began));
        }
        self.history.lock().decide(serial, lsn, outcome);
        goes_on
    }
}

/// Runs one of the two writers of a log: it takes the log over when told to, and appends until the
/// other one does.
pub async fn write(log: Arc<Log>, which: usize, wal: Arc<QuorumWal>, every: Duration, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    loop {
        log.open_orders[which].notified().await;
        if log.stopping.load(Ordering::Relaxed) {
            return;
        }
        log.active_writers.fetch_add(1, Ordering::Relaxed);
        let epoch = log.next_epoch();
        match wal.open_writer(log.channel, epoch).await {
            Ok((writer, last)) => {
                log.opens.fetch_add(1, Ordering::Relaxed);
                log.current_writer.store(which, Ordering::Relaxed);
                log.history.lock().opened(epoch, last);
                append_on(&log, &*writer, epoch, every, &mut rng).await;
            }
            Err(WalError::Fenced { .. }) => {}
            Err(error) => log.note_error("opening", &error),
        }
        // There must always be a writer.
        if log.active_writers.fetch_sub(1, Ordering::Relaxed) == 1 {
            sleep(AGAIN).await;
            log.tell_to_open(which);
        }
    }
}

/// Appends at the given mean rate until the writer can't be used any more or is told to stop.
async fn append_on(
    log: &Arc<Log>,
    writer: &dyn WalWriter,
    epoch: Epoch,
    every: Duration,
    rng: &mut StdRng,
) {
    let over = Arc::new(Notify::new());
    let room = Arc::new(Semaphore::new(IN_FLIGHT));
    let appending = async {
        while !log.stopping.load(Ordering::Relaxed) {
            // Random arrivals: sometimes many at once, sometimes none for a while.
            sleep(every.mul_f64(-rng.random_range(1e-6..1.0_f64).ln())).await;
            let Ok(permit) = Arc::clone(&room).acquire_owned().await else {
                return;
            };
            writer.ready().await;
            let bytes = SIZES.0 * (SIZES.1 / SIZES.0).powf(rng.random());
            let done = log.append(writer, epoch, bytes as usize);
            let over = Arc::clone(&over);
            drop(tokio::spawn(async move {
                if !done.await {
                    over.notify_one();
                }
                drop(permit);
            }));
        }
    };
    tokio::select! {
        () = over.notified() => {}
        () = log.abandon.notified() => {}
        () = appending => {}
    }
}

/// Follows a log from its beginning, forever and through all errors.
pub async fn follow(log: Arc<Log>, which: usize, name: &'static str, wal: Arc<QuorumWal>) {
    let mut next = Lsn(1);
    loop {
        match wal.tail(log.channel, next).await {
            Ok(mut tail) => {
                while let Some(entry) = tail.next().await {
                    match entry {
                        Ok(entry) => {
                            next = log.history.lock().delivered(name, next, &entry);
                            log.read[which].store(next.0 - 1, Ordering::Relaxed);
                        }
                        Err(error) => {
                            log.note_error(name, &error);
                            break;
                        }
                    }
                }
            }
            Err(error) => log.note_error(name, &error),
        }
        sleep(AGAIN).await;
    }
}
