//! Schedules jobs, and purges the records of old finished jobs.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use futures::StreamExt;
use holdfast_meta::{Catalog, Job, Work};
use holdfast_proto::backup::BackupJob;
use holdfast_runtime::{Clock, Shutdown};
use holdfast_types::{Code, Failure};
use tokio::{sync::Notify, task::JoinSet};

use crate::{
    claim::{Claim, PAUSE_MIN},
    slot::{Slot, SlotState},
    stranded::homes,
};

/// Maximum number of jobs of one kind that hold a slot. Also the maximum number of started jobs of
/// one kind per database. Further jobs wait.
const RUNNING_MAX: usize = 4;
/// Maximum finished jobs of one kind that are listed.
const ENDED_MAX: usize = 1_000;
/// How often to look for jobs that can be purged, and for missing ones.
const LOOK_PERIOD: Duration = Duration::from_secs(60);

/// Does the work of some kinds of job.
#[async_trait]
pub trait Executor: Send + Sync {
    /// Whether this executor handles `work`.
    fn executes(&self, work: &Work) -> bool;

    /// Whether the work needs a model server. Such jobs never get all slots, so other jobs of the
    /// same kind continue while that server is down.
    fn needs_model(&self, _: &Work) -> bool {
        false
    }

    /// How long a finished job stays listed.
    fn keep(&self) -> Duration {
        Duration::from_secs(24 * 3_600)
    }

    /// Adds the jobs that the catalog asks for and that have no record, as after a failover or a restore.
    /// It is called periodically, and whenever the primary site changes.
    async fn add_missing_jobs(&self) {}

    /// Does the job's work, or what remains after earlier attempts. Returns the job's report, if
    /// any.
    ///
    /// # Errors
    /// Any error fails the job.
    ///
    /// # Cancel safety
    /// The future is dropped when the job is cancelled or the process exits.
    async fn execute(&self, claim: &Claim) -> Result<Option<BackupJob>, Failure>;

    /// Cleans up after a failed or cancelled job. Returns the reason to store in the job's record.
    async fn give_up(&self, job: &Job, failure: &Failure) -> String;
}

/// Runs jobs until `shutdown`. Unfinished jobs resume in the next process that calls this function.
pub async fn run(
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    executors: Vec<Arc<dyn Executor>>,
    shutdown: &Shutdown,
) {
    let mut runner = Runner {
        catalog,
        clock,
        executors,
        shutdown: shutdown.clone(),
        tasks: JoinSet::new(),
        running: HashMap::new(),
        slots_changed: Arc::default(),
        counts: HashMap::new(),
    };
    while !shutdown.is_triggered() {
        tokio::select! {
            () = shutdown.triggered() => {}
            followed = runner.follow() => if let Err(error) = followed {
                tracing::warn!(%error, "the list of jobs can't be read; trying again");
                shutdown.triggered_within(PAUSE_MIN).await;
            }
        }
    }
    while runner.tasks.join_next().await.is_some() {}
    runner.count(&BTreeMap::new());
}

/// A concurrency limit: its name, and the maximum number of jobs.
type Limit = (&'static str, usize);

/// A job that has started.
struct Running {
    cancel: Shutdown,
    kind: &'static str,
    database: Option<String>,
    /// The concurrency limits that the job counts against while it holds its slot.
    limits: Vec<Limit>,
    slot: Slot,
}

struct Runner {
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    executors: Vec<Arc<dyn Executor>>,
    shutdown: Shutdown,
    /// One task per running job. Each task returns its job's id.
    tasks: JoinSet<i64>,
    running: HashMap<i64, Running>,
    slots_changed: Arc<Notify>,
    /// Unfinished jobs by kind and state. Entries stay, so that their gauges return to 0.
    counts: HashMap<(&'static str, &'static str), u32>,
}

impl Runner {
    /// Purges old jobs, and then starts and cancels jobs for a [`LOOK_PERIOD`].
    async fn follow(&mut self) -> Result<(), Failure> {
        let (all, mut saved) = self.catalog.follow_jobs().await?;
        let (ended, unfinished): (Vec<_>, Vec<_>) = all.into_iter().partition(Job::has_ended);
        self.forget_old(&ended).await?;
        let mut jobs: BTreeMap<_, _> = unfinished.into_iter().map(|job| (job.id, job)).collect();
        let mut look_again = std::pin::pin!(self.look_for_missing_jobs());
        loop {
            jobs.retain(|_, job| !job.has_ended());
            // A free slot goes to the oldest job of the database that holds the fewest slots.
            let mut in_turn: Vec<&Job> = jobs.values().collect();
            in_turn.sort_by_cached_key(|job| {
                self.beside(job)
                    .filter(|it| it.slot.state() == SlotState::Held)
                    .count()
            });
            in_turn.into_iter().for_each(|job| self.schedule(job));
            self.count(&jobs);
            tokio::select! {
                () = &mut look_again => return Ok(()),
                () = self.slots_changed.notified() => {}
                Some(done) = self.tasks.join_next() => {
                    let id = done.map_err(|e| Failure::internal(format!("a job stopped: {e}")))?;
                    self.running.remove(&id);
                    jobs.remove(&id);
                }
                changed = saved.next() => {
                    let ended = || Err(Failure::new(Code::Unavailable, "the watch has ended"));
                    jobs.extend(changed.unwrap_or_else(ended)?.into_iter().map(|job| (job.id, job)));
                }
            }
        }
    }

    /// Has the executors add their missing jobs, and ends when it is time to do that again.
    fn look_for_missing_jobs(&self) -> impl Future<Output = ()> + use<> {
        let catalog = Arc::clone(&self.catalog);
        let executors = self.executors.clone();
        let looking = async move {
            let seen = homes(catalog.snapshot().topology().map(Arc::as_ref));
            for executor in &executors {
                executor.add_missing_jobs().await;
            }
            let changed = catalog.wait_for_topology(|now| homes(now) != seen).await;
            if changed.is_err() {
                std::future::pending::<()>().await;
            }
        };
        async { drop(tokio::time::timeout(LOOK_PERIOD, looking).await) }
    }

    /// Returns the executor for a job. `None` if there is none, or if another site is the primary
    /// of the job's collection.
    fn executor(&self, job: &Job) -> Option<Arc<dyn Executor>> {
        let collection = match &job.work {
            Work::Import(import) => Some(import.collection),
            Work::Compaction(compaction) => Some(compaction.collection),
            Work::Embedding(embedding) => Some(embedding.collection),
            Work::Backup(..) | Work::Transition(_) | Work::Encryption(_) => None,
        };
        if collection.is_some_and(|id| !self.catalog.snapshot().maintains_id(id)) {
            return None;
        }
        let mut all = self.executors.iter();
        all.find(|executor| executor.executes(&job.work)).cloned()
    }

    /// Returns the started jobs that have the same kind and database as `job`.
    fn beside<'a>(&'a self, job: &'a Job) -> impl Iterator<Item = &'a Running> {
        let kind = job.work.kind();
        let database = job.work.database();
        let running = self.running.values();
        running.filter(move |it| it.kind == kind && it.database.as_deref() == database)
    }

    fn has_room(&self, limits: &[Limit]) -> bool {
        limits.iter().all(|limit| {
            let counts =
                |it: &&Running| it.slot.state() == SlotState::Held && it.limits.contains(limit);
            self.running.values().filter(counts).count() < limit.1
        })
    }

    /// Starts or continues a job if the limits allow it, or passes its cancellation on.
    fn schedule(&mut self, job: &Job) {
        if let Some(running) = self.running.get(&job.id) {
            if job.is_cancelled {
                running.cancel.trigger();
            } else if running.slot.state() == SlotState::Wanted && self.has_room(&running.limits) {
                running.slot.set(SlotState::Held);
            }
            return;
        }
        let Some(executor) = self.executor(job) else {
            return;
        };
        let mut limits = vec![(job.work.kind(), RUNNING_MAX)];
        limits.extend(
            executor
                .needs_model(&job.work)
                .then_some(("model", RUNNING_MAX - 1)),
        );
        // Jobs whose processes died repeatedly run one at a time, which isolates the culprit.
        limits.extend((job.starts > 1).then_some(("suspect", 1)));
        if job.is_cancelled || self.has_room(&limits) && self.beside(job).count() < RUNNING_MAX {
            let mut claim = Claim::new(Arc::clone(&self.catalog), Arc::clone(&self.clock), job);
            let cancel = Shutdown::new();
            claim.slot = Slot::new(Arc::clone(&self.slots_changed));
            let running = Running {
                cancel: cancel.clone(),
                kind: job.work.kind(),
                database: job.work.database().map(str::to_owned),
                limits,
                slot: claim.slot.clone(),
            };
            self.running.insert(job.id, running);
            self.tasks
                .spawn(claim.run(executor, cancel, self.shutdown.clone()));
        }
    }

    async fn forget_old(&self, ended: &[Job]) -> Result<(), Failure> {
        let mut kept: HashMap<&str, usize> = HashMap::new();
        for job in ended.iter().rev() {
            let is_old = self.executor(job).is_some_and(|executor| {
                let keep = executor.keep();
                job.ended_ms < Some(self.clock.unix_ms_ago(keep)) && self.clock.is_proven(keep)
            });
            let kept = kept.entry(job.work.kind()).or_default();
            if is_old || *kept == ENDED_MAX {
                self.catalog.forget_job(job).await?;
            } else {
                *kept += 1;
            }
        }
        Ok(())
    }

    fn count(&mut self, unfinished: &BTreeMap<i64, Job>) {
        self.counts.values_mut().for_each(|count| *count = 0);
        for job in unfinished.values() {
            let labels = (job.work.kind(), job.state_name());
            *self.counts.entry(labels).or_default() += 1;
        }
        for (&(kind, state), &count) in &self.counts {
            metrics::gauge!("holdfast_jobs_unfinished", "kind" => kind, "state" => state)
                .set(count);
        }
    }
}
