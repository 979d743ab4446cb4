//! Random histories with backups and restores, against an exact model. A coordinator runs
//! alongside, and merges segments whenever it wants.

#![expect(clippy::unwrap_used, reason = "tests")]

mod branches;

use std::{collections::BTreeMap, sync::Arc};

use holdfast_backup::testing::Folders;
use holdfast_coordinator::CoordinatorService;
use holdfast_meta::{DEFAULT_DATABASE, JobState, NewCollection, Work};
use holdfast_node_api::{Coordinator, StreamNode, coordinator::CollectionName};
use holdfast_runtime::{Clock, Shutdown, SystemClock};
use holdfast_testkit::{Change, Model, Rig, Settings, until};
use holdfast_types::{
    CollectionId, Epoch, Timestamp,
    backup::{
        BackupJobRequest, BackupName, BackupOutcome, BackupReport, BackupScope, BackupTask,
        NewBackup, Restore,
    },
};
use holdfast_worker::WorkerService;
use proptest::{
    collection::vec,
    prelude::*,
    sample::Index,
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};

#[derive(Clone, Debug)]
enum Op {
    Put(Vec<i64>),
    Delete(Vec<i64>),
    Truncate,
    Flush,
    Compact,
    BuildIndexes,
    Crash,
    /// Backs up while these keys are written and deleted, to the server's own store or a folder.
    Backup {
        keys: Vec<i64>,
        own: bool,
    },
    /// Verifies by a test restore.
    Prove(Index),
    /// Restores under another name, compares, and drops the copy.
    RestoreCopy(Index),
    RestoreInPlace(Index),
    Undo,
    DeleteBackup(Index),
}

fn op() -> impl Strategy<Value = Op> {
    let keys = || vec(0..24_i64, 1..8);
    prop_oneof![
        8 => keys().prop_map(Op::Put),
        4 => keys().prop_map(Op::Delete),
        1 => Just(Op::Truncate),
        4 => Just(Op::Flush),
        1 => Just(Op::Compact),
        1 => Just(Op::BuildIndexes),
        1 => Just(Op::Crash),
        5 => (keys(), any::<bool>()).prop_map(|(keys, own)| Op::Backup { keys, own }),
        1 => any::<Index>().prop_map(Op::Prove),
        3 => any::<Index>().prop_map(Op::RestoreCopy),
        3 => any::<Index>().prop_map(Op::RestoreInPlace),
        2 => Just(Op::Undo),
        1 => any::<Index>().prop_map(Op::DeleteBackup),
    ]
}

type Rows = BTreeMap<i64, i64>;

struct World {
    rig: Rig,
    coordinator: Option<(Arc<CoordinatorService>, Shutdown)>,
    place: tempfile::TempDir,
    model: Model,
    /// The backups, with the rows that they must have.
    backups: Vec<(BackupName, Rows)>,
    /// The collections that an undo brings back, each with its model, the newest last.
    previous: Vec<(CollectionId, Model)>,
    number: i64,
}

impl World {
    async fn new(settings: Settings) -> Self {
        let mut world = Self {
            rig: Rig::new(settings).await,
            coordinator: None,
            place: tempfile::tempdir().unwrap(),
            model: Model::default(),
            backups: Vec::new(),
            previous: Vec::new(),
            number: 0,
        };
        world.start_coordinator().await;
        world
    }

    async fn start_coordinator(&mut self) {
        let nodes = &*self.rig;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock::new());
        let components = holdfast_worker::Components {
            catalog: Arc::clone(&nodes.catalog),
            store: Arc::clone(nodes.manifests.store()),
            manifests: Arc::clone(&nodes.manifests),
            clock: Arc::clone(&clock),
            pool: Arc::clone(&nodes.pool),
            budget: Arc::clone(&nodes.budget),
            epoch: Epoch(u64::MAX),
        };
        let worker = WorkerService::new(holdfast_worker::Options::default(), components);
        let components = holdfast_coordinator::Components {
            wal: Arc::clone(&nodes.wal) as _,
            catalog: Arc::clone(&nodes.catalog),
            manifests: Arc::clone(&nodes.manifests),
            store: Arc::clone(nodes.manifests.store()),
            streams: Arc::clone(&nodes.streams) as _,
            queries: Arc::clone(&nodes.queries) as _,
            worker: Arc::new(worker),
            clock,
            budget: Arc::clone(&nodes.budget),
            graph_builder: Default::default(),
            workers: Arc::new(|| 1),
            channels: holdfast_meta::Channels::fixed(1),
            locations: Arc::new(Folders),
            access: holdfast_access::Access::open(Arc::clone(&nodes.meta) as _)
                .await
                .unwrap(),
            release: "test".to_owned(),
            recovery: holdfast_coordinator::RecoveryOptions {
                window: std::time::Duration::ZERO,
                ..Default::default()
            },
        };
        let options = holdfast_coordinator::Options::default();
        let opened = CoordinatorService::open(options, components).await;
        let coordinator = opened.unwrap();
        let shutdown = Shutdown::new();
        drop(shutdown.spawn(Arc::clone(&coordinator).run(shutdown.clone())));
        self.coordinator = Some((coordinator, shutdown));
    }

    async fn stop_coordinator(&mut self) {
        let (_, shutdown) = self.coordinator.take().unwrap();
        shutdown.trigger();
        assert!(shutdown.drained(std::time::Duration::from_secs(20)).await);
    }

    fn coordinator(&self) -> &CoordinatorService {
        &self.coordinator.as_ref().unwrap().0
    }

    /// Runs a backup task to its end, and returns its report.
    async fn run(&self, task: BackupTask) -> BackupReport {
        let coordinator = self.coordinator();
        let id = coordinator.start_backup_task(task).await.unwrap().id;
        let mut outcome = None;
        until("the task ends", async || {
            let request = BackupJobRequest { id, cancel: false };
            outcome = coordinator.backup_job_state(request).await.unwrap().outcome;
            outcome.is_some()
        })
        .await;
        match outcome.unwrap() {
            BackupOutcome::Done(report) => report,
            BackupOutcome::Failed { code, message } => panic!("{code}: {message}"),
        }
    }

    /// Makes a new coordinator repeat the last task, as if the previous coordinator had crashed
    /// just before it saved the outcome. Returns the reports of both runs.
    async fn repeat_last_task(&mut self) -> [BackupReport; 2] {
        self.stop_coordinator().await;
        let catalog = Arc::clone(&self.rig.catalog);
        let job = catalog.jobs().await.unwrap().pop().unwrap();
        let first = catalog.backup_job(&job).await.unwrap().unwrap();
        let unsaved = catalog.update_job(&job, |job| {
            (job.state, job.ended_ms) = (JobState::Running, None);
        });
        assert!(matches!(
            unsaved.await.unwrap().unwrap().work,
            Work::Backup(..)
        ));
        self.start_coordinator().await;
        let mut second = None;
        until("the task ends again", async || {
            let job = catalog.job(job.id).await.unwrap().unwrap();
            second = catalog.backup_job(&job).await.unwrap().unwrap().outcome;
            second.is_some()
        })
        .await;
        [first.outcome, second].map(|outcome| match outcome.unwrap() {
            BackupOutcome::Done(report) => report,
            BackupOutcome::Failed { message, .. } => panic!("{message}"),
        })
    }

    /// A name in the server's own store, or in a folder.
    fn named(&self, name: String, own: bool) -> BackupName {
        let folder = self.place.path().to_str().unwrap();
        BackupName {
            location: if own { "" } else { folder }.to_owned(),
            name,
        }
    }

    async fn put(&mut self, keys: &[i64]) {
        let partitions = self.rig.settings.partitions;
        self.number += 1;
        let rows: Vec<(i64, i64)> = keys.iter().map(|key| (*key, self.number)).collect();
        let ts = self.rig.put(&rows, partitions, true).await.unwrap();
        self.model.add(ts, Change::Put(rows));
    }

    async fn delete(&mut self, keys: &[i64]) {
        let ts = self.rig.delete(keys).await.unwrap();
        self.model.add(ts, Change::Delete(keys.to_vec()));
    }

    /// Creates a backup while rows are written. The backup must have the rows that existed at its
    /// timestamp.
    async fn back_up(&mut self, keys: &[i64], own: bool) {
        self.number += 1;
        let name = self.named(format!("b{}", self.number), own);
        let task = BackupTask::Create(NewBackup {
            backup: name.clone(),
            scopes: Vec::new(),
            with_users: true,
            is_full: false,
            bytes_per_second: None,
        });
        let coordinator = Arc::clone(&self.coordinator.as_ref().unwrap().0);
        let id = coordinator.start_backup_task(task).await.unwrap().id;
        for key in keys {
            self.put(&[*key, key + 1]).await;
            self.delete(&[key + 2]).await;
        }
        let mut ts = None;
        until("the backup is made", async || {
            let request = BackupJobRequest { id, cancel: false };
            match coordinator.backup_job_state(request).await.unwrap().outcome {
                Some(BackupOutcome::Done(report)) => ts = Some(report.backups[0].ts),
                Some(BackupOutcome::Failed { message, .. }) => panic!("{message}"),
                None => {}
            }
            ts.is_some()
        })
        .await;
        let rows = self.model.at(ts.unwrap());
        self.backups.push((name, rows));
    }

    /// Restores the collection as `name`, and returns its id.
    async fn restore(&self, backup: &BackupName, name: &str) -> CollectionId {
        let report = self
            .run(BackupTask::Restore(Restore {
                drops_ttl: false,
                backup: backup.clone(),
                scope: Some(BackupScope::Collection {
                    database: DEFAULT_DATABASE.to_owned(),
                    collection: "things".to_owned(),
                }),
                to_database: None,
                to_collection: Some(name.to_owned()),
                with_users: false,
                bytes_per_second: None,
            }))
            .await;
        assert_eq!(report.restored.len(), 1, "{report:?}");
        assert_eq!(report.notes, [""; 0]);
        self.id_of(name)
    }

    fn id_of(&self, name: &str) -> CollectionId {
        let snapshot = self.rig.catalog.snapshot();
        snapshot.resolve(DEFAULT_DATABASE, name).unwrap().id
    }

    async fn apply(&mut self, op: &Op) {
        match op {
            Op::Put(keys) => self.put(keys).await,
            Op::Delete(keys) => self.delete(keys).await,
            Op::Truncate => {
                let ts = self.rig.fleet.truncate(self.rig.collection.into()).await;
                self.model.add(ts.unwrap(), Change::Truncate);
            }
            Op::Flush => self.rig.flush().await.unwrap(),
            Op::Compact => self.rig.compact(Timestamp::ZERO).await.unwrap(),
            Op::BuildIndexes => self.rig.build_indexes().await.unwrap(),
            Op::Crash => {
                self.stop_coordinator().await;
                self.rig.crash().await;
                self.start_coordinator().await;
            }
            Op::Backup { keys, own } => self.back_up(keys, *own).await,
            Op::Prove(which) => {
                let Some((backup, _)) = self.chosen(which) else {
                    return;
                };
                let report = self.run(BackupTask::VerifyByRestore(backup)).await;
                assert_eq!(report.damage, [""; 0]);
            }
            Op::RestoreCopy(which) => {
                let Some((backup, rows)) = self.chosen(which) else {
                    return;
                };
                let before = self.rig.collection;
                let copy = self.restore(&backup, "copy").await;
                self.rig.switch_to(copy);
                assert_eq!(self.rig.strong().await.1, rows, "copy of {backup:?}");
                self.rig.switch_to(before);
                let name = CollectionName {
                    database: DEFAULT_DATABASE.to_owned(),
                    collection: "copy".to_owned(),
                };
                self.coordinator().drop_collection(&name).await.unwrap();
            }
            Op::RestoreInPlace(which) => {
                let Some((backup, rows)) = self.chosen(which) else {
                    return;
                };
                let restored = self.restore(&backup, "things").await;
                let mut model = Model::default();
                model.add(Timestamp(1), Change::Put(rows.into_iter().collect()));
                let before = std::mem::replace(&mut self.model, model);
                self.previous.push((self.rig.collection, before));
                self.rig.switch_to(restored);
            }
            Op::Undo => {
                let Some((previous, model)) = self.previous.pop() else {
                    return;
                };
                let undo = BackupTask::Undo {
                    database: DEFAULT_DATABASE.to_owned(),
                    collection: "things".to_owned(),
                };
                self.run(undo).await;
                assert_eq!(self.id_of("things"), previous);
                self.rig.switch_to(previous);
                self.model = model;
            }
            Op::DeleteBackup(which) => {
                let Some((backup, _)) = self.chosen(which) else {
                    return;
                };
                self.run(BackupTask::Delete(backup.clone())).await;
                self.backups.retain(|(name, _)| *name != backup);
            }
        }
    }

    fn chosen(&self, which: &Index) -> Option<(BackupName, Rows)> {
        (!self.backups.is_empty()).then(|| which.get(&self.backups).clone())
    }
}

async fn run(settings: Settings, ops: &[Op]) {
    let mut world = World::new(settings).await;
    for (number, op) in (1..).zip(ops) {
        world.apply(op).await;
        let (ts, rows) = world.rig.strong().await;
        assert_eq!(rows, world.model.at(ts), "step {number} {op:?}, at {ts}");
    }
    for (backup, _) in world.backups.clone() {
        let report = world.run(BackupTask::Verify(backup)).await;
        assert_eq!(report.damage, [""; 0]);
    }
    world.stop_coordinator().await;
    world.rig.stop().await;
}

fn histories(seed: u8, settings: &Settings) {
    let config = Config {
        cases: 12,
        failure_persistence: None,
        max_shrink_iters: 60,
        ..Config::default()
    };
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let result = runner.run(&vec(op(), 1..30), |ops| {
        runtime.block_on(run(settings.clone(), &ops));
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
}

#[test]
fn random_histories_with_backups_are_exact() {
    histories(5, &Settings::default());
}

#[test]
fn random_histories_with_backups_of_shards_and_partitions_are_exact() {
    histories(
        6,
        &Settings {
            shards: 2,
            partitions: 2,
            text_keys: true,
            ..Settings::default()
        },
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_whose_outcome_was_not_saved_takes_effect_once() {
    let mut world = World::new(Settings::default()).await;
    world.put(&[1, 2]).await;
    for own in [true, false] {
        world.back_up(&[], own).await;
        let [first, second] = world.repeat_last_task().await;
        assert_eq!(first.backups, second.backups);
    }
    let backup = world.backups[1].0.clone();
    let mut restored = Vec::new();
    for _ in 0..2 {
        let id = world.restore(&backup, "things").await;
        let [first, second] = world.repeat_last_task().await;
        assert_eq!(
            (first.restored, world.id_of("things")),
            (second.restored, id)
        );
        restored.push(id);
    }
    let undo = BackupTask::Undo {
        database: DEFAULT_DATABASE.to_owned(),
        collection: "things".to_owned(),
    };
    world.run(undo).await;
    let [first, second] = world.repeat_last_task().await;
    assert_eq!(first.restored, second.restored);
    assert_eq!(world.id_of("things"), restored[0]);
    world.run(BackupTask::Delete(backup)).await;
    world.repeat_last_task().await;
    world.stop_coordinator().await;
    world.rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_interrupted_trial_has_left_is_dropped_by_the_next_coordinator() {
    let mut world = World::new(Settings::default()).await;
    world.stop_coordinator().await;
    let catalog = Arc::clone(&world.rig.catalog);
    let mark = ("holdfast.trial_restore".to_owned(), "true".to_owned());
    let databases = [
        ("holdfast_trial_restore", vec![mark]),
        ("holdfast_trial_restores", Vec::new()),
    ];
    for (name, properties) in databases {
        let made = catalog
            .create_database(name, properties, Timestamp(9))
            .await;
        made.unwrap();
        let snapshot = catalog.snapshot();
        let things = snapshot.resolve(DEFAULT_DATABASE, "things").unwrap();
        let new = NewCollection {
            name: "trial_1".to_owned(),
            schema: Arc::clone(&things.schema),
            shards: things.shards.clone(),
            consistency: 0,
            properties: BTreeMap::new(),
            num_partitions: 0,
            partitions: vec!["_default".to_owned()],
        };
        let made = catalog.create_collection(name, &new, Timestamp(10)).await;
        made.unwrap();
    }
    world.start_coordinator().await;
    until("the trial is dropped", async || {
        let found = catalog.snapshot();
        found.database("holdfast_trial_restore").is_err()
    })
    .await;
    let others = catalog.snapshot();
    assert_eq!(
        others
            .collections_of("holdfast_trial_restores")
            .unwrap()
            .len(),
        1
    );
    world.stop_coordinator().await;
    world.rig.stop().await;
}
