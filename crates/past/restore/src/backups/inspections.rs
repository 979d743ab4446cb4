//! When the plan of a copy is made again for the verdict, so that its requests stay cheap.
//!
//! The requests of each inspection are counted, and priced as on S3. The more an inspection has cost,
//! the longer its result counts. Inspections on demand come out of an allowance.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::BoxFuture;
use holdfast_backup::RecoveryPlan;
use holdfast_meta::BackupRecord;
use holdfast_storage::metered::{Meter, Requests};
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::inspect::PlannedBackup;

/// The prices of one request, in dollars.
const LIST_PRICE: f64 = 0.005 / 1_000.0;
const READ_PRICE: f64 = 0.0004 / 1_000.0;
const MONTH: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// The dollars a month that the inspections of one copy may cost. Regular ones take half of it.
const MONTHLY_COST_MAX: f64 = 0.70;
/// The dollars that inspections on demand may spend in advance.
const ADVANCE_MAX: f64 = 0.20;
/// The result for an intact copy counts for at least this long.
const INTACT_FOR_MIN: Duration = Duration::from_secs(15 * 60);
/// The result for a copy with a problem counts for as long as that has lasted, and at least this long.
const FLAWED_FOR_MIN: Duration = Duration::from_secs(10);
/// How long a caller waits for an inspection. It goes on afterwards, for the next caller.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// An inspection that takes longer than this is given up.
const RUN_MAX: Duration = Duration::from_secs(10 * 60);

/// The last inspections of all copies.
#[derive(Default)]
pub(crate) struct Inspections {
    locations: Mutex<BTreeMap<String, Arc<Paced<Vec<PlannedBackup>>>>>,
    pub(crate) second_bucket: Arc<Paced<RecoveryPlan>>,
    /// The inspections of the second bucket while its copier has a problem.
    pub(crate) stalled_second_bucket: Arc<Paced<StalledPlan>>,
}

impl Inspections {
    /// The inspections of a backup location.
    pub(crate) fn of_location(&self, location: &str) -> Arc<Paced<Vec<PlannedBackup>>> {
        let mut locations = self.locations.lock();
        Arc::clone(locations.entry(location.to_owned()).or_default())
    }

    /// Has all backups inspected again.
    pub(crate) fn forget_backups(&self) {
        for paced in self.locations.lock().values() {
            paced.forget();
        }
    }
}

/// What an inspection finds.
pub(crate) trait Finding: Clone + Send + Sync + 'static {
    /// Whether nothing is wrong with the copy.
    fn is_intact(&self) -> bool;
}

impl Finding for RecoveryPlan {
    fn is_intact(&self) -> bool {
        self.is_complete()
    }
}

/// The plan of a copy that does not get all changes. It is made again as often as that of a flawed one.
#[derive(Clone)]
pub(crate) struct StalledPlan(pub(crate) RecoveryPlan);

impl Finding for StalledPlan {
    fn is_intact(&self) -> bool {
        false
    }
}

/// The result of an inspection.
#[derive(Clone)]
pub(crate) struct Inspected<T> {
    pub(crate) found: Result<T, Failure>,
    pub(crate) began: Instant,
    took: Duration,
    counts_for: Duration,
    /// The backups that it was about.
    subject: Vec<BackupRecord>,
}

/// The inspections of one copy.
pub(crate) struct Paced<T> {
    /// Held while an inspection runs.
    turn: Arc<tokio::sync::Mutex<()>>,
    state: Mutex<State<T>>,
}

struct State<T> {
    last: Option<Inspected<T>>,
    flawed_since: Option<Instant>,
    /// When the monthly allowance will have paid for the inspections so far.
    paid_at: Instant,
    /// Inspections that began before this don't count.
    forgotten_at: Instant,
}

impl<T> Default for Paced<T> {
    fn default() -> Self {
        Self {
            turn: Arc::default(),
            state: Mutex::new(State {
                last: None,
                flawed_since: None,
                paid_at: Instant::now(),
                forgotten_at: Instant::now(),
            }),
        }
    }
}

impl<T: Finding> Paced<T> {
    /// Returns the last result if it still counts, and runs `inspect` otherwise. `None` if that takes
    /// too long. `inspect` must send its requests through the meter.
    pub(crate) async fn get(
        self: &Arc<Self>,
        subject: Vec<BackupRecord>,
        is_fresh: bool,
        inspect: impl FnOnce(Meter) -> BoxFuture<'static, Result<T, Failure>> + Send,
    ) -> Option<Inspected<T>> {
        let waiting = async {
            let turn = Arc::clone(&self.turn).lock_owned().await;
            if let Some(last) = self.still_counting(&subject, is_fresh) {
                return Some(last);
            }
            let meter = Meter::default();
            let inspection = inspect(meter.clone());
            let paced = Arc::clone(self);
            let subject = subject.clone();
            let running = tokio::spawn(async move {
                let _turn = turn;
                let began = Instant::now();
                let found = timeout(RUN_MAX, inspection).await;
                let found = found.unwrap_or_else(|_| Err(too_slow()));
                paced.note(found, subject, began, meter.requests())
            });
            running.await.ok()
        };
        let answer = timeout(WAIT_MAX, waiting).await;
        // A copy that always takes long has not stopped answering.
        answer.unwrap_or_else(|_| {
            let last = self.state.lock().last.clone();
            last.filter(|it| it.subject == subject && it.took > WAIT_MAX / 2)
        })
    }

    /// Has the copy inspected again, whatever that costs.
    pub(crate) fn forget(&self) {
        let mut state = self.state.lock();
        state.last = None;
        state.flawed_since = None;
        state.forgotten_at = Instant::now();
    }

    fn still_counting(&self, subject: &[BackupRecord], is_fresh: bool) -> Option<Inspected<T>> {
        let state = self.state.lock();
        let last = state.last.as_ref().filter(|it| it.subject == subject)?;
        let is_wanted = is_fresh || last.began.elapsed() >= last.counts_for;
        let is_affordable = state.paid_at <= Instant::now() + time_to_pay(ADVANCE_MAX);
        (!is_wanted || !is_affordable).then(|| last.clone())
    }

    fn note(
        &self,
        found: Result<T, Failure>,
        subject: Vec<BackupRecord>,
        began: Instant,
        requests: Requests,
    ) -> Inspected<T> {
        let mut state = self.state.lock();
        let cost = time_to_pay(price(requests));
        state.paid_at = state.paid_at.max(began) + cost;
        let mut counts_for = INTACT_FOR_MIN.max(2 * cost);
        if found.as_ref().is_ok_and(T::is_intact) {
            state.flawed_since = None;
        } else {
            let lasted = state.flawed_since.get_or_insert(began).elapsed();
            counts_for = lasted.clamp(FLAWED_FOR_MIN, counts_for);
        }
        let inspected = Inspected {
            found,
            began,
            took: began.elapsed(),
            counts_for,
            subject,
        };
        state.last = (began >= state.forgotten_at).then(|| inspected.clone());
        inspected
    }
}

/// The failure of an inspection that has not ended in time.
pub(crate) fn too_slow() -> Failure {
    Failure::new(Code::Unavailable, "its location does not answer in time")
}

fn price(Requests { lists, reads }: Requests) -> f64 {
    lists as f64 * LIST_PRICE + reads as f64 * READ_PRICE
}

/// The time in which the monthly allowance adds up to this many dollars.
fn time_to_pay(dollars: f64) -> Duration {
    MONTH.mul_f64(dollars / MONTHLY_COST_MAX)
}
