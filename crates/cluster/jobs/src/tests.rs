//! The runner, with an executor that does what each test says.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_meta::{Catalog, Compaction, Job, JobState, MemoryStore, Work};
use holdfast_proto::backup::BackupJob;
use holdfast_runtime::{Clock, ManualClock, Shutdown};
use holdfast_types::{Code, CollectionId, Failure, Timestamp};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::JoinHandle};

use crate::{Claim, Executor};

/// A test executor. Each job waits for a permit, and then fails with the next scripted failure, if
/// any.
struct Scripted {
    permits: Semaphore,
    /// A lock that each job must acquire before it does its work.
    lock: tokio::sync::Mutex<()>,
    failures: Mutex<Vec<Code>>,
    begun: Mutex<Vec<i64>>,
    given_up: Mutex<Vec<i64>>,
}

#[async_trait]
impl Executor for Scripted {
    fn executes(&self, _: &Work) -> bool {
        true
    }

    async fn execute(&self, claim: &Claim) -> Result<Option<BackupJob>, Failure> {
        let work = |job: Job| async move {
            self.begun.lock().push(job.id);
            drop(claim.lock(&self.lock).await);
            self.permits.acquire().await.unwrap().forget();
            let failure = self.failures.lock().pop();
            match failure {
                Some(Code::Internal) => panic!("a defect"),
                Some(code) => Err(Failure::new(code, "it rains")),
                None => claim.add_to_checkpoint(&[job.attempt.into()]).await,
            }
        };
        claim.retry(work).await.map(|()| None)
    }

    async fn give_up(&self, job: &Job, failure: &Failure) -> String {
        self.given_up.lock().push(job.id);
        failure.message.clone()
    }
}

struct World {
    catalog: Arc<Catalog>,
    clock: ManualClock,
}

/// A process that runs jobs.
struct Process {
    executor: Arc<Scripted>,
    shutdown: Shutdown,
    task: JoinHandle<()>,
}

impl World {
    async fn with_jobs(count: i64) -> Self {
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1));
        let catalog = catalog.await.unwrap();
        let clock = ManualClock::new(1 << 40);
        for id in 1..=count {
            let work = Work::Compaction(Compaction {
                database: format!("tenant{id}"),
                collection_name: "books".to_owned(),
                collection: CollectionId(7),
                is_forced: true,
            });
            catalog
                .add_job(&Job::new(id, work, clock.unix_ms()))
                .await
                .unwrap();
        }
        Self { catalog, clock }
    }

    async fn start(&self) -> Process {
        let executor = Arc::new(Scripted {
            permits: Semaphore::new(0),
            lock: tokio::sync::Mutex::default(),
            failures: Mutex::default(),
            begun: Mutex::default(),
            given_up: Mutex::default(),
        });
        let catalog = Arc::clone(&self.catalog);
        let clock = Arc::new(self.clock.clone());
        let executors = vec![Arc::clone(&executor) as _];
        let shutdown = Shutdown::new();
        let stop = shutdown.clone();
        let task = tokio::spawn(async move { crate::run(catalog, clock, executors, &stop).await });
        settle().await;
        Process {
            executor,
            shutdown,
            task,
        }
    }

    async fn job(&self, id: i64) -> Job {
        self.catalog.job(id).await.unwrap().unwrap()
    }

    async fn states(&self) -> Vec<&'static str> {
        let jobs = self.catalog.jobs().await.unwrap();
        jobs.iter().map(Job::state_name).collect()
    }
}

impl Process {
    async fn allow(&self, jobs: usize) {
        self.executor.permits.add_permits(jobs);
        settle().await;
    }

    async fn crash(self) {
        self.task.abort();
        settle().await;
    }

    async fn stop(self) {
        self.shutdown.trigger();
        self.task.await.unwrap();
    }
}

/// Time is paused, so this returns once no task can do anything more within ten minutes.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(600)).await;
}

#[tokio::test(start_paused = true)]
async fn four_jobs_of_a_kind_run_and_any_job_can_be_cancelled() {
    let world = World::with_jobs(6).await;
    let process = world.start().await;
    assert_eq!(world.states().await[3..], ["running", "pending", "pending"]);
    for id in [6, 1] {
        world
            .catalog
            .cancel_job(&world.job(id).await)
            .await
            .unwrap();
        settle().await;
    }
    assert_eq!(*process.executor.given_up.lock(), [6, 1]);
    process.allow(4).await;
    world.catalog.cancel_job(&world.job(2).await).await.unwrap();
    let done = "completed";
    let cancelled = "cancelled";
    assert_eq!(
        world.states().await,
        [cancelled, done, done, done, done, cancelled]
    );
    assert_eq!(*process.executor.begun.lock(), [1, 2, 3, 4, 5]);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_waits_for_a_lock_holds_no_slot() {
    let world = World::with_jobs(10).await;
    let process = world.start().await;
    let held = process.executor.lock.lock().await;
    process.allow(1).await;
    assert_eq!(process.executor.begun.lock().len(), 10);
    drop(held);
    process.allow(9).await;
    assert_eq!(world.states().await, ["completed"; 10]);
}

#[tokio::test(start_paused = true)]
async fn a_job_fails_after_three_crashes_and_takes_no_other_with_it() {
    let world = World::with_jobs(2).await;
    for _ in 0..5 {
        world.start().await.stop().await;
    }
    for begun in [&[1, 2][..], &[1, 2], &[1]] {
        let process = world.start().await;
        assert_eq!(*process.executor.begun.lock(), begun);
        process.crash().await;
    }
    world.start().await.allow(1).await;
    assert_eq!(world.states().await, ["failed", "completed"]);
    let state = world.job(1).await.state;
    assert!(matches!(state, JobState::Failed { reason, .. } if reason.contains("ended 3 times")));
}

#[tokio::test(start_paused = true)]
async fn a_process_that_has_lost_a_job_neither_ends_it_nor_cleans_up() {
    let world = World::with_jobs(1).await;
    let old = world.start().await;
    let new = world.start().await;
    old.executor.failures.lock().push(Code::InvalidArgument);
    new.allow(1).await;
    old.allow(1).await;
    let job = world.job(1).await;
    assert_eq!((job.state, job.checkpoint), (JobState::Completed, vec![2]));
    assert!(old.executor.given_up.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_transient_failures_are_retried_and_not_for_ever() {
    for (failures, tries, state) in [
        (vec![Code::Unavailable; 20], 21, "completed"),
        (vec![Code::Unavailable; 21], 21, "failed"),
        (vec![Code::Corrupt], 1, "failed"),
        (vec![Code::Internal], 1, "failed"),
    ] {
        let world = World::with_jobs(1).await;
        let process = world.start().await;
        *process.executor.failures.lock() = failures;
        process.allow(100).await;
        assert_eq!(world.states().await, [state]);
        assert_eq!(process.executor.begun.lock().len(), tries);
    }
}

#[tokio::test(start_paused = true)]
async fn only_jobs_that_ended_a_day_ago_are_forgotten() {
    let world = World::with_jobs(2).await;
    world.start().await.allow(1).await;
    for (hours, states) in [(23, &["completed", "running"][..]), (2, &["running"])] {
        world.clock.advance(Duration::from_secs(hours * 3_600));
        settle().await;
        assert_eq!(world.states().await, states);
    }
}
