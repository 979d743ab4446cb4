//! How far each lane is behind, and why.

use std::{collections::BTreeMap, convert::Infallible, fmt, sync::Arc, time::Duration};

use holdfast_types::{ChannelId, Failure};
use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::claim;
use crate::Store;

/// Time between two updates of the metrics.
const PUBLISH_EVERY: Duration = Duration::from_secs(1);

/// Something that the second bucket may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Everything, while it is unknown what it has.
    Opening,
    Definitions,
    Records(ChannelId),
    /// Records that it will never get, until manifests replace them.
    Gap(ChannelId),
    /// Collections whose rows it has neither as files nor as records.
    Collections,
    /// Files, whose rows it also has as records.
    Files,
    /// Nothing is lacking, but deleting may fail.
    Garbage,
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opening => f.write_str("it can't be used"),
            Self::Definitions => f.write_str("schemas can't be copied"),
            Self::Records(id) => write!(f, "records of channel {id} can't be copied"),
            Self::Gap(id) => write!(f, "the archive of channel {id} has a gap there"),
            Self::Collections => f.write_str("collections have not arrived yet"),
            Self::Files => f.write_str("files can't be copied"),
            Self::Garbage => f.write_str("old objects can't be deleted"),
        }
    }
}

#[derive(Debug, Default)]
struct Backlog {
    since: Option<Instant>,
    problem: Option<String>,
}

/// How far a second bucket is behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// For how long a bootstrap from it would have missed something that was acknowledged.
    pub lag: Duration,
    /// For how long flushed files have been waiting. It has their rows in its archive.
    pub files_lag: Duration,
    /// What fails or is missing, in a sentence each.
    pub problems: Vec<String>,
}

/// Shows how far a second bucket is behind while this process writes to it. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    lanes: Arc<Mutex<Option<BTreeMap<Lane, Backlog>>>>,
    claimed: Arc<Mutex<Option<Claimed>>>,
    loss: Arc<Notify>,
}

/// A second bucket, and the cluster that has claimed it.
type Claimed = (Arc<Store>, String);

impl Progress {
    /// The present status; `None` unless this process writes to a second bucket.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let mut status = Status::default();
        for (lane, backlog) in self.lanes.lock().as_ref()? {
            let lag = match lane {
                Lane::Files => &mut status.files_lag,
                _ => &mut status.lag,
            };
            *lag = (*lag).max(backlog.since.map_or(Duration::ZERO, |at| at.elapsed()));
            let problem = backlog.problem.iter();
            status
                .problems
                .extend(problem.map(|problem| format!("{lane}: {problem}")));
        }
        Some(status)
    }

    /// The second bucket, if this process has claimed it and it still belongs to this cluster.
    ///
    /// # Errors
    /// It is unreachable, or belongs to another cluster.
    pub async fn store(&self) -> Result<Option<Arc<Store>>, Failure> {
        let Some((store, cluster)) = self.claimed.lock().clone() else {
            return Ok(None);
        };
        Ok(claim::is_ours(&store, &cluster).await?.then_some(store))
    }

    /// Whether it is known to hold this server's history, and no later one.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.lanes
            .lock()
            .as_ref()
            .is_some_and(|lanes| !lanes.contains_key(&Lane::Opening))
    }

    /// Reports that the second bucket has lost objects. The copier then lists it again, and copies what is missing.
    pub fn report_loss(&self) {
        self.loss.notify_waiters();
    }

    /// Waits for the next call of [`Self::report_loss`].
    pub(super) async fn loss(&self) {
        self.loss.notified().await;
    }

    pub(super) fn note_claim(&self, store: &Arc<Store>, cluster: &str) {
        *self.claimed.lock() = Some((Arc::clone(store), cluster.to_owned()));
    }

    /// Keeps the metrics up to date. There is a status until this is dropped.
    pub(super) async fn publish(&self) -> Infallible {
        struct Active<'p>(&'p Progress);
        impl Drop for Active<'_> {
            fn drop(&mut self) {
                *self.0.lanes.lock() = None;
                self.0.set_gauges();
            }
        }
        *self.lanes.lock() = Some(BTreeMap::new());
        let _active = Active(self);
        counter!("holdfast_second_bucket_gaps_total").increment(0);
        loop {
            self.set_gauges();
            sleep(PUBLISH_EVERY).await;
        }
    }

    fn set_gauges(&self) {
        let status = self.status().unwrap_or_default();
        gauge!("holdfast_second_bucket_lag_seconds").set(status.lag);
        gauge!("holdfast_second_bucket_files_lag_seconds").set(status.files_lag);
    }

    /// Notes that a lane has work, unless it is behind already.
    pub(super) fn behind(&self, lane: Lane) {
        self.update(lane, |backlog| {
            backlog.since.get_or_insert_with(Instant::now);
        });
    }

    /// Notes since when the oldest work of a lane has been waiting, if it has any.
    pub(super) fn waiting(&self, lane: Lane, since: Option<Instant>) {
        self.update(lane, |backlog| backlog.since = since);
    }

    /// Notes what a lane is waiting for.
    pub(super) fn lacks(&self, lane: Lane, what: String) {
        self.behind(lane);
        self.update(lane, |backlog| backlog.problem = Some(what));
    }

    /// Notes a failure, and logs the first of a series.
    pub(super) fn failed(&self, lane: Lane, failure: &Failure) {
        counter!("holdfast_second_bucket_failures_total").increment(1);
        self.update(lane, |backlog| {
            if backlog.problem.replace(failure.message.clone()).is_none() {
                tracing::warn!(error = %failure, "second bucket: {lane}; it is tried again");
            }
        });
    }

    /// Notes that a lane has had success.
    pub(super) fn works(&self, lane: Lane) {
        self.update(lane, |backlog| backlog.problem = None);
    }

    /// Notes that a lane lacks nothing.
    pub(super) fn done(&self, lane: Lane) {
        self.update(lane, |backlog| *backlog = Backlog::default());
    }

    /// Notes that the lanes take over. Each inherits the lag until it has found its own.
    pub(super) fn opened(&self) {
        if let Some(lanes) = self.lanes.lock().as_mut() {
            let since = lanes.remove(&Lane::Opening).and_then(|lane| lane.since);
            for (lane, backlog) in lanes {
                if let Lane::Records(_) = lane {
                    backlog.since = backlog.since.into_iter().chain(since).min();
                }
            }
        }
        tracing::info!("the second bucket follows this server");
    }

    /// Since when a lane has been behind.
    pub(super) fn since(&self, lane: Lane) -> Option<Instant> {
        self.lanes.lock().as_ref()?.get(&lane)?.since
    }

    fn update(&self, lane: Lane, change: impl FnOnce(&mut Backlog)) {
        if let Some(lanes) = self.lanes.lock().as_mut() {
            change(lanes.entry(lane).or_default());
        }
    }
}

/// Counts a time whose moments can't be restored from the second bucket.
pub(super) fn count_gap() {
    counter!("holdfast_second_bucket_gaps_total").increment(1);
}
