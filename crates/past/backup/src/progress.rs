//! Progress tracking and speed limits of backup and restore tasks.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use futures::{FutureExt, future::BoxFuture};
use holdfast_storage::transfer::Throttle;
use holdfast_types::backup::BackupProgress;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The progress of a task. Shared by reference between the parts of the task and its observers.
#[derive(Debug)]
pub struct Progress {
    started: Instant,
    phase: Mutex<&'static str>,
    objects: AtomicU64,
    objects_done: AtomicU64,
    bytes: AtomicU64,
    bytes_done: AtomicU64,
    bytes_copied: AtomicU64,
    /// The objects and bytes that are shown until more are expected.
    announced: Mutex<(u64, u64)>,
    bytes_per_second: Mutex<Option<u64>>,
    /// When the next part may be read, if the speed is limited.
    next: Mutex<Instant>,
}

impl Progress {
    /// Starts tracking a task that begins now. `bytes_per_second` limits its speed.
    #[must_use]
    pub fn new(bytes_per_second: Option<u64>) -> Self {
        let started = Instant::now();
        Self {
            started,
            phase: Mutex::new("waiting"),
            objects: AtomicU64::new(0),
            objects_done: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            bytes_done: AtomicU64::new(0),
            bytes_copied: AtomicU64::new(0),
            announced: Mutex::default(),
            bytes_per_second: Mutex::new(bytes_per_second),
            next: Mutex::new(started),
        }
    }

    /// Changes the task's speed limit. `None` removes the limit.
    pub fn set_limit(&self, bytes_per_second: Option<u64>) {
        *self.bytes_per_second.lock() = bytes_per_second;
    }

    /// Sets the task's current phase, which is shown to users.
    pub fn enter(&self, phase: &'static str) {
        *self.phase.lock() = phase;
    }

    /// Forgets the work that was expected, before the task is planned again.
    pub fn start_over(&self, phase: &'static str) {
        self.enter(phase);
        *self.announced.lock() = (0, 0);
        for count in [
            &self.objects,
            &self.objects_done,
            &self.bytes,
            &self.bytes_done,
        ] {
            count.store(0, Relaxed);
        }
    }

    /// Adds work: this many objects and bytes.
    pub fn expect(&self, objects: u64, bytes: u64) {
        self.objects.fetch_add(objects, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Shows work at once that later calls of [`Self::expect`] will add step by step. Without this,
    /// the task would seem almost done at the end of each step.
    pub(crate) fn announce(&self, objects: u64, bytes: u64) {
        *self.announced.lock() = (
            self.objects.load(Relaxed).saturating_add(objects),
            self.bytes.load(Relaxed).saturating_add(bytes),
        );
    }

    /// Counts an object as done. Its bytes are counted while they are read; `skipped` are those that
    /// need not be read.
    pub fn done(&self, skipped: u64) {
        self.objects_done.fetch_add(1, Relaxed);
        self.bytes_done.fetch_add(skipped, Relaxed);
    }

    /// Returns a snapshot of the task's progress.
    #[must_use]
    pub fn now(&self) -> BackupProgress {
        let (announced_objects, announced_bytes) = *self.announced.lock();
        BackupProgress {
            phase: (*self.phase.lock()).to_owned(),
            objects: self.objects.load(Relaxed).max(announced_objects),
            objects_done: self.objects_done.load(Relaxed),
            bytes: self.bytes.load(Relaxed).max(announced_bytes),
            bytes_done: self.bytes_done.load(Relaxed),
            bytes_copied: self.bytes_copied.load(Relaxed),
            elapsed: self.started.elapsed(),
        }
    }

    /// Reserves the time that this many bytes take at the allowed speed, and returns when it begins.
    fn reserve(&self, bytes: u64) -> Option<Instant> {
        let rate = (*self.bytes_per_second.lock())?;
        let mut next = self.next.lock();
        let begins = (*next).max(Instant::now());
        *next = begins + Duration::from_secs_f64(bytes as f64 / rate as f64);
        Some(begins)
    }
}

impl Throttle for Progress {
    fn acquire(&self, bytes: u64) -> BoxFuture<'_, ()> {
        async move {
            if let Some(begins) = self.reserve(bytes) {
                tokio::time::sleep_until(begins).await;
            }
            self.bytes_done.fetch_add(bytes, Relaxed);
            self.bytes_copied.fetch_add(bytes, Relaxed);
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_speed_is_limited_for_all_copies_together() {
        let progress = Progress::new(Some(100));
        let parts = (0..10).map(|_| progress.acquire(50));
        join_all(parts).await;
        // The last part begins after nine others.
        assert_eq!(progress.now().elapsed, Duration::from_millis(4_500));
        assert_eq!(progress.now().bytes_copied, 500);
        let unlimited = Progress::new(None);
        join_all((0..10).map(|_| unlimited.acquire(1 << 40))).await;
        assert_eq!(unlimited.now().elapsed, Duration::ZERO);
    }
}
