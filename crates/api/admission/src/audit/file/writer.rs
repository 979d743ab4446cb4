//! The thread that writes the lines.

use std::{
    fs::{File, OpenOptions, TryLockError},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use holdfast_types::Timestamp;
use serde_json::json;

use super::{Options, Shared, rotation::rotate};

/// Maximum time until a line is on disk.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// Time between attempts to write to a file after a failure.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Approximate maximum that is written at once, in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// Owns the file.
pub(super) struct Writer {
    options: Options,
    shared: Arc<Shared>,
    file: File,
    /// Length of the complete lines in the file.
    length: u64,
    synced: Instant,
    is_synced: bool,
    /// Whether the last attempt failed, so that a failure is logged once.
    is_failing: bool,
}

impl Writer {
    pub(super) fn open(options: &Options, shared: Arc<Shared>) -> io::Result<Self> {
        let file = open(options)?;
        Ok(Self {
            options: options.clone(),
            shared,
            length: file.metadata()?.len(),
            file,
            synced: Instant::now(),
            is_synced: true,
            is_failing: false,
        })
    }

    /// Writes lines until the log is closed and nothing is left.
    pub(super) fn run(mut self, lines: &Receiver<String>) {
        loop {
            let patience = if self.is_closing() {
                Duration::ZERO
            } else {
                SYNC_INTERVAL
            };
            match lines.recv_timeout(patience) {
                Ok(first) => {
                    let mut batch = self.lost_lines();
                    batch += &first;
                    while batch.len() < BATCH_BYTES
                        && let Ok(line) = lines.try_recv()
                    {
                        batch += &line;
                    }
                    self.write_with_retries(&batch);
                }
                Err(RecvTimeoutError::Timeout) if !self.is_closing() => {}
                Err(_) => break,
            }
            if self.synced.elapsed() >= SYNC_INTERVAL {
                self.sync();
            }
        }
        self.sync();
    }

    fn is_closing(&self) -> bool {
        self.shared.is_closing.load(Ordering::Acquire)
    }

    /// Returns an audit line that reports how many lines were lost, if any were.
    fn lost_lines(&self) -> String {
        let lost = self.shared.lost.swap(0, Ordering::Relaxed);
        if lost == 0 {
            return String::new();
        }
        tracing::error!(
            lost,
            "the audit log lacks lines: its file could not be written in time"
        );
        let time = Timestamp::from_unix_ms(self.shared.clock.unix_ms()).to_utc();
        format!(
            "{}\n",
            json!({ "time": time, "class": "audit", "lost": lost })
        )
    }

    /// Retries until the lines are written, or the process stops.
    fn write_with_retries(&mut self, lines: &str) {
        while let Err(error) = self.write(lines) {
            if !self.is_failing {
                let file = self.options.file.display();
                tracing::error!(%file, %error, "the audit log can't be written: its lines wait in memory");
            }
            self.is_failing = true;
            if self.is_closing() {
                tracing::error!(
                    bytes = lines.len(),
                    "the last lines of the audit log are lost"
                );
                return;
            }
            std::thread::park_timeout(RETRY_INTERVAL);
        }
        if self.is_failing {
            tracing::info!("the audit log is written again");
        }
        self.is_failing = false;
    }

    /// Writes all the lines or none.
    fn write(&mut self, lines: &str) -> io::Result<()> {
        if self.length > 0 && self.length + lines.len() as u64 > self.options.file_bytes_max {
            self.file.sync_data()?;
            rotate(&self.options.file, self.options.files_max)?;
            self.file = open(&self.options)?;
            self.length = 0;
        }
        if let Err(error) = self.file.write_all(lines.as_bytes()) {
            // Half a line would make the next one unreadable.
            self.file.set_len(self.length)?;
            return Err(error);
        }
        self.length += lines.len() as u64;
        self.is_synced = lines.is_empty() && self.is_synced;
        Ok(())
    }

    fn sync(&mut self) {
        if !self.is_synced
            && let Err(error) = self.file.sync_data()
        {
            tracing::error!(%error, "the last lines of the audit log may not survive a power failure");
        }
        self.synced = Instant::now();
        self.is_synced = true;
    }
}

/// Opens the file for appending. Only its owner and group may read it, and only one process may
/// write it, because several would rotate it at the same time.
fn open(options: &Options) -> io::Result<File> {
    let mut how = OpenOptions::new();
    how.append(true).create(true).mode(0o640);
    let file = how.open(&options.file)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another process writes to it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
