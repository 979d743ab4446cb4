//! One budget for all memory that grows with data, so that a full node slows writers down instead
//! of being killed.
//!
//! ```text
//!  0 %                                                      75 %  85 %   100 %
//!  | growing, at most 60 | incoming, at most 25 | sealed | wal | build | query |
//! ```
//! Some kinds have an upper limit, so that none of them crowds out the others. Some have a reserved
//! part that no other kind can use, so that reads and the work that frees memory continue when
//! writes have used up theirs. Beyond the reserved parts, all kinds share what is free.
//!
//! Memory is reserved before it is allocated ([`MemoryBudget::reserve`]). Some memory is needed
//! even if the budget is used up: for acknowledged rows that are replayed, for deletes that are
//! applied, and for a flush, which frees memory. It is charged instead ([`MemoryBudget::charge`]).
//! A charge may exceed the total; reservations then wait until enough is released. Memory that nobody
//! needs can be lent until somebody does ([`MemoryBudget::lend`]).

mod loans;
mod working;

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use holdfast_types::{Code, Coded};
use metrics::{Gauge, counter, gauge};
use tokio::sync::Notify;

pub use self::{loans::Loan, working::WorkingMemory};

/// What memory is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemoryKind {
    /// Rows and deletes that are not flushed yet, and flushed ones that linger.
    Growing,
    /// Write requests, from their first byte to the response.
    Incoming,
    /// What served segments keep in addition to their mapped files: which rows are deleted, and
    /// since when.
    Sealed,
    /// The log: its queue, its newest records, and when each key was last written.
    Wal,
    /// Index builds, merges, and the files that a flush writes.
    Build,
    /// Reads and all other requests, from their first byte to the last byte of the response.
    Query,
}

/// The part of the budget that a kind may use, in percent of the total.
struct Share {
    /// The most that the kind may use.
    max: u64,
    /// Reserved: no other kind can use it.
    reserved: u64,
}

impl MemoryKind {
    /// Every kind.
    pub const ALL: [Self; 6] = [
        Self::Growing,
        Self::Incoming,
        Self::Sealed,
        Self::Wal,
        Self::Build,
        Self::Query,
    ];

    fn share(self) -> Share {
        let (max, reserved) = match self {
            Self::Growing => (60, 0),
            Self::Incoming => (25, 0),
            Self::Sealed | Self::Wal => (100, 0),
            Self::Build => (100, 10),
            Self::Query => (100, 15),
        };
        Share { max, reserved }
    }

    fn index(self) -> usize {
        self as usize
    }

    /// The kind's name, as in the label of the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Growing => "growing",
            Self::Incoming => "incoming",
            Self::Sealed => "sealed",
            Self::Wal => "wal",
            Self::Build => "build",
            Self::Query => "query",
        }
    }
}

/// A reservation does not fit into the budget now. It never will if `bytes` exceeds `limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "memory budget is used up: {} needs {bytes} more bytes, but uses {used} and can have {available} at the moment, {limit} at most", kind.name()
)]
pub struct OverBudget {
    /// The kind that needs memory.
    pub kind: MemoryKind,
    /// How many more bytes were requested.
    pub bytes: u64,
    /// What the kind uses already.
    pub used: u64,
    /// What the kind could use in total, given what the others use.
    pub available: u64,
    /// What the kind could use if the others used nothing.
    pub limit: u64,
}

impl Coded for OverBudget {
    fn code(&self) -> Code {
        Code::QuotaExceeded
    }
}

type Used = [u64; MemoryKind::ALL.len()];

/// The budget of one process.
#[derive(Debug)]
pub struct MemoryBudget {
    total: u64,
    used: Mutex<Used>,
    holders: working::Holders,
    loans: loans::Loans,
    released: Notify,
    /// By kind. Cached, because finding a metric by its name costs more than a reservation.
    gauges: [Gauge; MemoryKind::ALL.len()],
}

impl MemoryBudget {
    /// A budget of `total` bytes.
    #[must_use]
    pub fn new(total: u64) -> Arc<Self> {
        gauge!("holdfast_runtime_memory_budget_bytes").set(total as f64);
        let gauges = MemoryKind::ALL
            .map(|kind| gauge!("holdfast_runtime_memory_bytes", "kind" => kind.name()));
        for kind in MemoryKind::ALL {
            gauges[kind.index()].set(0.0);
            count_refusals(kind, 0);
        }
        Arc::new(Self {
            total,
            used: Mutex::default(),
            holders: working::Holders::default(),
            loans: loans::Loans::new(),
            released: Notify::new(),
            gauges,
        })
    }

    /// Reserves `bytes` without waiting.
    ///
    /// # Errors
    /// [`OverBudget`] if the bytes do not fit.
    pub fn try_reserve(
        self: &Arc<Self>,
        kind: MemoryKind,
        bytes: u64,
    ) -> Result<Reservation, OverBudget> {
        let taken = self.take(kind, bytes);
        taken.inspect_err(|_| count_refusals(kind, 1))
    }

    /// Reserves memory for between one and `count` items of at most `bytes` each. Takes at most
    /// half of the free memory, to leave some for others. Returns the number of items.
    ///
    /// # Errors
    /// [`OverBudget`] if not even one fits.
    pub fn try_reserve_items(
        self: &Arc<Self>,
        kind: MemoryKind,
        count: u64,
        bytes: u64,
    ) -> Result<(u64, Reservation), OverBudget> {
        loop {
            let free = self.available(kind).saturating_sub(self.used(kind));
            let fitting = count.min(free / 2 / bytes.max(1)).max(1);
            match self.take(kind, fitting.saturating_mul(bytes)) {
                Ok(reservation) => return Ok((fitting, reservation)),
                Err(over) if fitting == 1 => {
                    count_refusals(kind, 1);
                    return Err(over);
                }
                // Another reservation came in between.
                Err(_) => {}
            }
        }
    }

    /// Reserves `bytes`. Waits at most `deadline` for other memory to be released. Waiters are not
    /// served in order: a small reservation may overtake a large one.
    ///
    /// # Errors
    /// [`OverBudget`], at once if the bytes can never fit, otherwise after the deadline.
    ///
    /// # Cancel safety
    /// Cancel safe: nothing is reserved until it returns.
    pub async fn reserve(
        self: &Arc<Self>,
        kind: MemoryKind,
        bytes: u64,
        deadline: Duration,
    ) -> Result<Reservation, OverBudget> {
        let give_up = tokio::time::sleep(deadline);
        tokio::pin!(give_up);
        loop {
            // Subscribe before checking, or a release in between would be missed.
            let released = self.released.notified();
            tokio::pin!(released);
            released.as_mut().enable();
            let over = match self.take(kind, bytes) {
                Ok(reservation) => return Ok(reservation),
                Err(over) => over,
            };
            if bytes <= over.limit {
                tokio::select! {
                    biased;
                    () = &mut released => continue,
                    () = &mut give_up => {}
                }
            }
            count_refusals(kind, 1);
            return Err(over);
        }
    }

    /// Counts `bytes` that are in use whether they fit or not.
    pub fn charge(self: &Arc<Self>, kind: MemoryKind, bytes: u64) -> Reservation {
        let mut reservation = Reservation {
            budget: Arc::clone(self),
            kind,
            bytes: 0,
        };
        reservation.resize(bytes);
        reservation
    }

    /// Bytes that this kind uses.
    #[must_use]
    pub fn used(&self, kind: MemoryKind) -> u64 {
        self.lock()[kind.index()]
    }

    /// Bytes that all kinds use.
    #[must_use]
    pub fn used_total(&self) -> u64 {
        self.lock().iter().sum()
    }

    /// The whole budget in bytes.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Upper limit of this kind, when the others use nothing.
    #[must_use]
    pub fn limit(&self, kind: MemoryKind) -> u64 {
        self.available_beside(kind, &Used::default())
    }

    /// Upper limit of this kind at the moment, given what the others use. Includes what it uses
    /// itself.
    #[must_use]
    pub fn available(&self, kind: MemoryKind) -> u64 {
        self.available_beside(kind, &self.lock())
    }

    fn available_beside(&self, kind: MemoryKind, used: &Used) -> u64 {
        let others: u64 = MemoryKind::ALL
            .into_iter()
            .filter(|other| *other != kind)
            .map(|other| used[other.index()].max(self.percent(other.share().reserved)))
            .fold(0, u64::saturating_add);
        let Share { max, reserved } = kind.share();
        (self.total.saturating_sub(others))
            .max(self.percent(reserved))
            .min(self.percent(max))
    }

    /// Returns `percent` percent of the total. Divides first, so that a budget of `u64::MAX` does
    /// not overflow, and handles the remainder separately, so that a small budget is not rounded
    /// down to zero.
    fn percent(&self, percent: u64) -> u64 {
        self.total / 100 * percent + self.total % 100 * percent / 100
    }

    fn take(self: &Arc<Self>, kind: MemoryKind, bytes: u64) -> Result<Reservation, OverBudget> {
        let mut used = self.lock();
        let own = used[kind.index()];
        let available = self.available_beside(kind, &used);
        if own.checked_add(bytes).is_none_or(|sum| sum > available) {
            return Err(OverBudget {
                kind,
                bytes,
                used: own,
                available,
                limit: self.limit(kind),
            });
        }
        used[kind.index()] = own + bytes;
        self.publish(kind, own + bytes);
        drop(used);
        self.recall_loans();
        Ok(Reservation {
            budget: Arc::clone(self),
            kind,
            bytes,
        })
    }

    fn add(&self, kind: MemoryKind, bytes: u64) {
        let mut used = self.lock();
        used[kind.index()] += bytes;
        self.publish(kind, used[kind.index()]);
        drop(used);
        self.recall_loans();
    }

    fn release(&self, kind: MemoryKind, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let mut used = self.lock();
        used[kind.index()] -= bytes;
        self.publish(kind, used[kind.index()]);
        drop(used);
        self.released.notify_waiters();
    }

    fn publish(&self, kind: MemoryKind, bytes: u64) {
        self.gauges[kind.index()].set(bytes as f64);
    }

    fn lock(&self) -> MutexGuard<'_, Used> {
        // The array is written in one step, so a panic elsewhere cannot leave it half changed.
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Counts refused reservations, including those that waited first.
fn count_refusals(kind: MemoryKind, times: u64) {
    counter!("holdfast_runtime_memory_refusals_total", "kind" => kind.name()).increment(times);
}

/// Reserved bytes. Dropping it releases them.
#[derive(Debug)]
#[must_use = "dropping a reservation releases its bytes"]
pub struct Reservation {
    budget: Arc<MemoryBudget>,
    kind: MemoryKind,
    bytes: u64,
}

impl Reservation {
    /// How many bytes are reserved.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets the reservation to the `bytes` that are really in use, even if that exceeds the budget.
    pub fn resize(&mut self, bytes: u64) {
        match bytes.checked_sub(self.bytes) {
            Some(more) => self.budget.add(self.kind, more),
            None => self.budget.release(self.kind, self.bytes - bytes),
        }
        self.bytes = bytes;
    }

    /// Adds another reservation of the same kind and budget to this one.
    ///
    /// # Panics
    /// If the kind or the budget differs.
    pub fn merge(&mut self, mut other: Self) {
        assert!(
            Arc::ptr_eq(&self.budget, &other.budget) && self.kind == other.kind,
            "only reservations of one kind and budget can be merged"
        );
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Splits up to `bytes` off into a separate reservation.
    pub fn split(&mut self, bytes: u64) -> Self {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        Self {
            budget: Arc::clone(&self.budget),
            kind: self.kind,
            bytes,
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.release(self.kind, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_memory_stops_at_its_share() {
        let budget = MemoryBudget::new(1_000);
        let growing = budget.try_reserve(MemoryKind::Growing, 600).unwrap();
        let over = budget.try_reserve(MemoryKind::Growing, 1).unwrap_err();
        assert_eq!((over.used, over.available, over.limit), (600, 600, 600));
        let query = budget.try_reserve(MemoryKind::Query, 300).unwrap();
        assert!(
            budget.try_reserve(MemoryKind::Query, 1).is_err(),
            "100 are reserved for builds"
        );
        let build = budget.try_reserve(MemoryKind::Build, 100).unwrap();
        drop((growing, query, build));
        assert_eq!(budget.used_total(), 0);
    }

    #[test]
    fn memory_reserved_for_reads_and_builds_is_free_when_all_else_is_full() {
        let budget = MemoryBudget::new(1_000);
        let _growing = budget.try_reserve(MemoryKind::Growing, 600).unwrap();
        let _sealed = budget.charge(MemoryKind::Sealed, 900);
        assert!(budget.used_total() > budget.total());
        for kind in [MemoryKind::Incoming, MemoryKind::Wal, MemoryKind::Growing] {
            assert!(budget.try_reserve(kind, 1).is_err(), "{}", kind.name());
        }
        for (kind, reserved) in [(MemoryKind::Query, 150), (MemoryKind::Build, 100)] {
            let held = budget.try_reserve(kind, reserved).unwrap();
            assert!(budget.try_reserve(kind, 1).is_err(), "{}", kind.name());
            drop(held);
        }
    }

    #[test]
    fn items_are_reserved_as_far_as_half_of_the_free_memory_goes() {
        let budget = MemoryBudget::new(1_000);
        let reserve = |count| budget.try_reserve_items(MemoryKind::Query, count, 100);
        let (count, few) = reserve(2).unwrap();
        assert_eq!((count, few.bytes()), (2, 200));
        let (count, _half) = reserve(50).unwrap();
        assert_eq!(count, 3, "700 were free");
        let (count, _one) = reserve(50).unwrap();
        assert_eq!(count, 2);
        let _rest = reserve(50).unwrap();
        let _last = reserve(50).unwrap();
        assert_eq!(reserve(50).unwrap_err().bytes, 100);
    }

    #[test]
    fn limits_and_reserved_parts_fit_into_every_total() {
        for total in [0, 1, 99, 100, 1_001, u64::MAX] {
            let budget = MemoryBudget::new(total);
            let reserved: u64 = [MemoryKind::Build, MemoryKind::Query]
                .map(|kind| budget.percent(kind.share().reserved))
                .iter()
                .sum();
            assert!(
                budget.limit(MemoryKind::Growing) <= total - reserved,
                "{total}"
            );
            assert!(budget.limit(MemoryKind::Query) <= total, "{total}");
        }
    }

    #[test]
    fn a_reservation_is_resized_split_and_merged_without_losing_bytes() {
        let budget = MemoryBudget::new(100);
        let mut r = budget.try_reserve(MemoryKind::Sealed, 10).unwrap();
        r.resize(30);
        r.resize(25);
        let part = r.split(15);
        assert_eq!((r.bytes(), part.bytes()), (10, 15));
        assert_eq!(budget.used(MemoryKind::Sealed), 25);
        r.merge(part);
        r.resize(0);
        assert_eq!(budget.used(MemoryKind::Sealed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_ends_when_memory_is_released() {
        let budget = MemoryBudget::new(100);
        let held = budget.try_reserve(MemoryKind::Wal, 70).unwrap();
        let waiter = tokio::spawn({
            let budget = Arc::clone(&budget);
            async move {
                budget
                    .reserve(MemoryKind::Wal, 50, Duration::from_secs(60))
                    .await
                    .map(|r| r.bytes())
            }
        });
        tokio::task::yield_now().await;
        drop(held);
        assert_eq!(waiter.await.unwrap(), Ok(50));
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_ends_at_the_deadline_and_hopeless_requests_do_not_wait() {
        let budget = MemoryBudget::new(100);
        let _held = budget.try_reserve(MemoryKind::Wal, 70).unwrap();
        let start = tokio::time::Instant::now();
        let hopeless = budget
            .reserve(MemoryKind::Wal, 101, Duration::from_secs(60))
            .await;
        assert!(hopeless.is_err());
        assert_eq!(start.elapsed(), Duration::ZERO);
        let late = budget
            .reserve(MemoryKind::Wal, 50, Duration::from_secs(60))
            .await;
        assert!(late.is_err());
        assert_eq!(start.elapsed().as_secs(), 60);
    }
}
