//! Data that only speeds up reads. It is built once reads have spent about as long without it as its
//! build takes, so rows that are seldom read never pay for it.

use std::sync::{
    OnceLock,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use holdfast_index::{Cancel, SpareMemory, SparePriority};
use parking_lot::Mutex;

/// A value that is not built yet, or the value with its reservation in the memory budget.
#[derive(Debug)]
pub(crate) struct BuiltOnUse<T> {
    /// The work that reads have done without the value since the last attempt to build it.
    spent: AtomicUsize,
    /// Held by the read that builds the value. Other reads do not wait for it.
    building: Mutex<()>,
    /// Holds `None` if the value can never be built.
    built: OnceLock<Option<(T, SpareMemory)>>,
}

impl<T> Default for BuiltOnUse<T> {
    fn default() -> Self {
        Self {
            spent: AtomicUsize::new(0),
            building: Mutex::default(),
            built: OnceLock::new(),
        }
    }
}

impl<T> BuiltOnUse<T> {
    pub(crate) fn get(&self) -> Option<&T> {
        self.built.get()?.as_ref().map(|(value, _)| value)
    }

    /// Counts work that the value would have saved.
    pub(crate) fn record_work(&self, work: usize) {
        if self.built.get().is_none() {
            self.spent.fetch_add(work, Relaxed);
        }
    }

    /// Whether the recorded work has reached the cost of a build.
    pub(crate) fn is_due(&self, build_cost: usize) -> bool {
        self.built.get().is_none() && self.spent.load(Relaxed) >= build_cost
    }

    /// Builds a value of `bytes` bytes, unless another read is doing so or there is no spare memory.
    /// If `build` returns `None` although the read is not cancelled, it is never tried again.
    pub(crate) fn build(&self, bytes: usize, cancel: &Cancel, build: impl FnOnce() -> Option<T>) {
        let building = self.building.try_lock();
        if building.is_none() || self.built.get().is_some() {
            return;
        }
        self.spent.store(0, Relaxed);
        let Some(memory) = cancel.reserve_spare(bytes, SparePriority::Low) else {
            return;
        };
        let value = build();
        if value.is_some() || !cancel.is_cancelled() {
            self.built.get_or_init(|| value.map(|it| (it, memory)));
        }
    }
}
