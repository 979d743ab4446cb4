//! How far each of the second bucket's tasks is behind, and why.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use holdfast_meta::MetaStore;
use holdfast_proto::persisted::mirror::Label;
use holdfast_types::{ChannelId, Failure, Lsn};
use metrics::{counter, gauge};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

use super::{claim, label, lineage};
use crate::Store;

/// Time between two updates of the metrics.
const PUBLISH_EVERY: Duration = Duration::from_secs(1);

/// A part of the work on the second bucket whose lag and problems are tracked separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Opening the bucket. Until that is done, anything may be missing.
    Opening,
    Definitions,
    Records(ChannelId),
    /// Closing a gap: records that the bucket will never get, and that manifests must replace.
    Gap(ChannelId),
    /// Copying collections whose rows the bucket has neither as files nor as records.
    Collections,
    /// Copying files whose rows the bucket already has as records.
    Files,
    /// Copying the local embedding models.
    Models,
    /// Deleting old objects. A failure here does not mean that data is missing.
    Garbage,
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opening => f.write_str("it can't be used"),
            Self::Definitions => f.write_str("schemas can't be copied"),
            Self::Records(id) => write!(f, "records of channel {id} can't be copied"),
            Self::Gap(id) => write!(f, "the archive of channel {id} has a gap there"),
            Self::Collections => f.write_str("collections have not arrived yet"),
            Self::Files => f.write_str("files can't be copied"),
            Self::Models => f.write_str("local models can't be copied"),
            Self::Garbage => f.write_str("old objects can't be deleted"),
        }
    }
}

#[derive(Debug, Default)]
struct Backlog {
    since: Option<Instant>,
    /// Whether the oldest work was found when the bucket was opened. It may then be much older than
    /// `since`, as after a restart.
    is_inherited: bool,
    problem: Option<String>,
}

/// How far a second bucket is behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The age of the oldest acknowledged change that a bootstrap from the second bucket would
    /// miss.
    pub lag: Duration,
    /// Whether the bucket may be further behind than `lag`, because it is not open, or still lacks
    /// something that it lacked when it was opened.
    pub is_lag_unknown: bool,
    /// How long flushed files have been waiting to be copied. Their rows are in the second bucket's
    /// archive.
    pub files_lag: Duration,
    /// What fails or is missing, in a sentence each.
    pub problems: Vec<String>,
}

/// Shows how far a second bucket is behind while this process writes to it. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    location: Arc<str>,
    tasks: Arc<Mutex<Option<BTreeMap<Task, Backlog>>>>,
    claimed: Arc<Mutex<Option<Claimed>>>,
    loss: Arc<Notify>,
    copied: Arc<Mutex<BTreeMap<ChannelId, Lsn>>>,
    /// The label that the bucket had when it was last compared or labelled.
    label: Arc<Mutex<Option<Label>>>,
    /// When the label's own object was last written.
    label_written: Arc<Mutex<Option<Instant>>>,
    volatile_place: Arc<Mutex<Option<&'static str>>>,
}

/// A second bucket, and the cluster that has claimed it.
type Claimed = (Arc<Store>, String);

impl Progress {
    /// The progress of the second bucket at a location.
    #[must_use]
    pub fn new(location: &str) -> Self {
        Self {
            location: location.into(),
            ..Self::default()
        }
    }

    /// The second bucket's configured location.
    #[must_use]
    pub fn location(&self) -> &str {
        &self.location
    }

    /// The present status; `None` unless this process writes to a second bucket.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let mut status = Status::default();
        for (task, backlog) in self.tasks.lock().as_ref()? {
            let waited = backlog.since.map_or(Duration::ZERO, |at| at.elapsed());
            if *task != Task::Files {
                status.lag = status.lag.max(waited);
                status.is_lag_unknown |= *task == Task::Opening || backlog.is_inherited;
            }
            // The task that copies files learns of a flush from the one that copies definitions, so
            // files also wait while that one is behind.
            if matches!(task, Task::Files | Task::Definitions) {
                status.files_lag = status.files_lag.max(waited);
            }
            let problem = backlog.problem.iter();
            status
                .problems
                .extend(problem.map(|problem| format!("{task}: {problem}")));
        }
        Some(status)
    }

    /// The second bucket, if this process has claimed it and it still belongs to this cluster.
    ///
    /// # Errors
    /// The bucket is unreachable, or belongs to another cluster.
    pub async fn store(&self) -> Result<Option<Arc<Store>>, Failure> {
        let Some((store, cluster)) = self.claimed.lock().clone() else {
            return Ok(None);
        };
        if !claim::is_ours(&store, &cluster).await? {
            return Ok(None);
        }
        claim::check_owner(&store, &cluster).await?;
        Ok(Some(store))
    }

    /// Whether the second bucket is known to hold this server's history, and nothing later.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.tasks
            .lock()
            .as_ref()
            .is_some_and(|tasks| !tasks.contains_key(&Task::Opening))
    }

    /// The last record of each channel that was put into the second bucket.
    #[must_use]
    pub fn copied(&self) -> BTreeMap<ChannelId, Lsn> {
        self.copied.lock().clone()
    }

    pub(super) fn set_copied(&self, channel: ChannelId, last: Lsn) {
        self.copied.lock().insert(channel, last);
    }

    /// Whether `second` still has the label with which the copier left it, or a later one of this
    /// server. If not, another server has written to it, or another volume has taken its place.
    ///
    /// # Errors
    /// The bucket or the metadata store is unreachable.
    pub async fn has_own_label(
        &self,
        second: &Store,
        meta: &dyn MetaStore,
    ) -> Result<bool, Failure> {
        // A label reaches these three places in the opposite order.
        let left = self.label();
        let found = label::read(second).await?;
        let known = lineage::read(meta).await?;
        Ok(found.is_some_and(|it| lineage::continues(&known, left, it)))
    }

    pub(super) fn label(&self) -> Option<Label> {
        *self.label.lock()
    }

    pub(super) fn set_label(&self, label: Option<Label>) {
        *self.label.lock() = label;
    }

    pub(super) fn label_written(&self) -> Option<Instant> {
        *self.label_written.lock()
    }

    pub(super) fn set_label_written(&self, at: Instant) {
        *self.label_written.lock() = Some(at);
    }

    /// Whether the second bucket had this server's label when it was last compared or labelled, and
    /// has not been refused since. That also holds if it can't be written, and so is not open.
    #[must_use]
    pub fn was_own(&self) -> bool {
        self.label().is_some() && self.claimed.lock().is_some()
    }

    /// Where the second bucket is, if its files vanish with a container or at a restart.
    #[must_use]
    pub fn volatile_place(&self) -> Option<&'static str> {
        *self.volatile_place.lock()
    }

    pub(super) fn set_volatile_place(&self, place: Option<&'static str>) {
        *self.volatile_place.lock() = place;
    }

    /// Reports that the second bucket is not as the copier left it. The copier then compares it with
    /// the server again, and refuses it or copies what is missing.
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

    /// Keeps the scrub away from a bucket that is refused.
    pub(super) fn forget_claim(&self) {
        *self.claimed.lock() = None;
    }

    /// Keeps the metrics up to date. [`Self::status`] returns a status until this future is
    /// dropped.
    pub(super) async fn publish(&self) -> ! {
        struct Active<'p>(&'p Progress);
        impl Drop for Active<'_> {
            fn drop(&mut self) {
                *self.0.tasks.lock() = None;
                self.0.set_gauges();
            }
        }
        *self.tasks.lock() = Some(BTreeMap::new());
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

    /// Marks a task as behind from now on, unless it is behind already.
    pub(super) fn behind(&self, task: Task) {
        self.update(task, |backlog| {
            backlog.since.get_or_insert_with(Instant::now);
        });
    }

    /// Sets since when a task's oldest work has been waiting. `None` means that it has no work.
    pub(super) fn waiting(&self, task: Task, since: Option<Instant>) {
        self.update(task, |backlog| {
            backlog.is_inherited &= backlog.since == since;
            backlog.since = since;
        });
    }

    /// Marks a task as behind, and records what it is waiting for.
    pub(super) fn lacks(&self, task: Task, what: String) {
        self.behind(task);
        self.update(task, |backlog| backlog.problem = Some(what));
    }

    /// Records a task's failure, and logs it if it is the first of a series.
    pub(super) fn failed(&self, task: Task, failure: &Failure) {
        counter!("holdfast_second_bucket_failures_total").increment(1);
        self.update(task, |backlog| {
            if backlog.problem.replace(failure.message.clone()).is_none() {
                tracing::warn!(error = %failure, "second bucket: {task}; it is tried again");
            }
        });
    }

    /// Clears a task's problem after a success, but keeps its lag.
    pub(super) fn works(&self, task: Task) {
        self.update(task, |backlog| backlog.problem = None);
    }

    /// Marks a task as caught up.
    pub(super) fn done(&self, task: Task) {
        self.update(task, |backlog| *backlog = Backlog::default());
    }

    /// Records that the bucket is open. The tasks that copy records inherit the lag of the opening
    /// until they have measured their own.
    pub(super) fn opened(&self) {
        if let Some(tasks) = self.tasks.lock().as_mut() {
            let since = tasks
                .remove(&Task::Opening)
                .and_then(|backlog| backlog.since);
            for (task, backlog) in tasks {
                if let Task::Records(_) = task {
                    backlog.since = backlog.since.into_iter().chain(since).min();
                }
                backlog.is_inherited = backlog.since.is_some();
            }
        }
        tracing::info!("the second bucket follows this server");
    }

    /// Returns since when a task has been behind.
    pub(super) fn since(&self, task: Task) -> Option<Instant> {
        self.tasks.lock().as_ref()?.get(&task)?.since
    }

    fn update(&self, task: Task, change: impl FnOnce(&mut Backlog)) {
        if let Some(tasks) = self.tasks.lock().as_mut() {
            change(tasks.entry(task).or_default());
        }
    }
}

/// Counts a period that can't be restored from the second bucket.
pub(super) fn count_gap() {
    counter!("holdfast_second_bucket_gaps_total").increment(1);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn files_wait_for_definitions_but_not_for_records() {
        let second = Duration::from_secs(1);
        // The task that is behind, the lag, and the lag of the files.
        for (task, lag, files_lag) in [
            (Task::Files, Duration::ZERO, second),
            (Task::Definitions, second, second),
            (Task::Records(ChannelId(0)), second, Duration::ZERO),
        ] {
            let progress = Progress::default();
            *progress.tasks.lock() = Some(BTreeMap::new());
            progress.behind(task);
            tokio::time::advance(second).await;
            let status = progress.status().unwrap();
            assert_eq!((status.lag, status.files_lag), (lag, files_lag), "{task:?}");
        }
    }
}
