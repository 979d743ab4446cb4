//! Hosts that take logs over, append, read and trim, as a stream-node does.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_log_store::{LogStore, LogStoreError};
use holdfast_quorum_wal::{Components, Options, QuorumWal, Registry};
use holdfast_types::{ChannelId, Epoch, Lsn};
use holdfast_wal::{AppendError, Wal, WalError, WalWriter};
use holdfast_wal_protocol::{Entry, messages::ProcessId};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::timeout};

use crate::{
    checker::{Checker, Uploaded},
    meta::SimMetaStore,
    net::SimConnect,
    node::CLUSTER,
};

/// The logs of a run.
pub(crate) const LOGS: [ChannelId; 2] = [ChannelId(0), ChannelId(1)];
/// Maximum records per log that are in flight.
const WINDOW_RECORDS: usize = 64;
/// Maximum strong reads per log that are in flight.
const STRONG_READS_MAX: usize = 4;
/// Maximum time to wait for anything before it is retried.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// One run of a process, from its start to its crash.
#[derive(Clone)]
pub(crate) struct Life {
    pub(crate) owner: ProcessId,
    pub(crate) meta: SimMetaStore,
    pub(crate) objects: LogStore,
    pub(crate) checker: Checker,
    pub(crate) seed: u64,
    /// Probability per second that a log is taken over without a reason.
    pub(crate) needless_take_over: f64,
    pub(crate) zones: usize,
}

/// One log as one process sees it.
struct Log {
    log: ChannelId,
    wal: Arc<QuorumWal>,
    registry: Registry,
    life: Life,
    rng: StdRng,
}

impl Life {
    async fn wal(&self) -> (Arc<QuorumWal>, Registry) {
        let store = self.meta.of_host(&self.owner.node, self.seed);
        loop {
            let components = Components {
                meta: Arc::clone(&store),
                connect: Arc::new(SimConnect),
                cluster: CLUSTER,
                owner: self.owner.clone(),
                objects: Some(self.objects.clone()),
            };
            match QuorumWal::open(options(self.zones), components).await {
                Ok(wal) => return (Arc::new(wal), Registry::new(store)),
                Err(error) => {
                    let node = &self.owner.node;
                    self.checker
                        .note(format_args!("{node} cannot start: {error}"));
                    tokio::time::sleep(WAIT_MAX / 10).await;
                }
            }
        }
    }

    fn log(&self, log: ChannelId, (wal, registry): &(Arc<QuorumWal>, Registry)) -> Log {
        Log {
            log,
            wal: Arc::clone(wal),
            registry: registry.clone(),
            life: self.clone(),
            rng: StdRng::seed_from_u64(self.seed ^ u64::from(log.0) << 32),
        }
    }

    /// A process that writes every log that seems to have no writer.
    pub(crate) async fn write(self) -> turmoil::Result {
        let wal = self.wal().await;
        let mut tasks = JoinSet::new();
        for log in LOGS {
            tasks.spawn(self.log(log, &wal).write());
        }
        while let Some(ended) = tasks.join_next().await {
            ended?;
        }
        Ok(())
    }

    /// A process that reads every log repeatedly, and trims what it has read.
    pub(crate) async fn read(self) -> turmoil::Result {
        let wal = self.wal().await;
        let mut tasks = JoinSet::new();
        for log in LOGS {
            tasks.spawn(self.log(log, &wal).read());
            tasks.spawn(self.clone().check_uploads(log));
        }
        while let Some(ended) = tasks.join_next().await {
            ended?;
        }
        Ok(())
    }

    /// Reads each uploaded log segment once.
    async fn check_uploads(self, log: ChannelId) {
        loop {
            tokio::time::sleep(WAIT_MAX / 50).await;
            let Some(upload) = self.checker.unseen_upload(log) else {
                continue;
            };
            match self.read_upload(log, &upload).await {
                Ok(entries) => self.checker.uploaded(log, &upload, &entries),
                // Object storage may be available again later.
                Err(LogStoreError::Unavailable { .. }) => {}
                Err(error) => self.checker.not_uploaded(log, &upload, &error.to_string()),
            }
        }
    }

    async fn read_upload(
        &self,
        log: ChannelId,
        upload: &Uploaded,
    ) -> Result<Vec<Entry>, LogStoreError> {
        let mut stored = self.objects.open_segment(log, &upload.manifest).await?;
        let mut entries = Vec::new();
        let mut next = upload.first;
        loop {
            let read = stored.read(next).await?;
            let Some(last) = read.last() else {
                return Ok(entries);
            };
            next = last.lsn.next();
            entries.extend(read);
        }
    }
}

fn options(zones: usize) -> Options {
    Options {
        window_bytes: 32 << 10,
        window_records: WINDOW_RECORDS,
        batch_bytes: 4 << 10,
        segment_bytes: 1 << 16,
        segment_age: Duration::from_secs(4),
        resend_after: Duration::from_millis(200),
        lag_bytes_max: 64 << 10,
        stall_timeout: Duration::from_millis(700),
        full_after: Duration::from_millis(1_000),
        replace_after: Duration::from_secs(2),
        poll_interval: Duration::from_millis(20),
        zones,
        ..Options::default()
    }
}

impl Log {
    async fn write(mut self) {
        let mut highest = Epoch(0);
        let mut failures = 0;
        loop {
            self.wait_without_writer(failures).await;
            failures += 1;
            let head = match self.registry.view(self.log).await {
                Ok(view) => view.head.map_or(Epoch(0), |head| head.epoch),
                Err(error) => {
                    let log = self.log;
                    let node = &self.life.owner.node;
                    self.life
                        .checker
                        .note(format_args!("{node} cannot look at log {log}: {error}"));
                    continue;
                }
            };
            highest = Epoch(highest.max(head).0 + 1);
            let patience = Duration::from_millis(self.rng.random_range(3_000..20_000));
            let opening = self.wal.open_writer(self.log, highest);
            match timeout(patience, opening).await {
                Ok(Ok((writer, last))) => {
                    failures = 0;
                    self.life.checker.opened(self.log, highest, last);
                    self.append_to(writer.into(), highest).await;
                }
                Ok(Err(WalError::Fenced { newer })) => highest = highest.max(newer),
                Ok(Err(WalError::Broken { problem })) => {
                    self.life.checker.violated(3, self.log, problem);
                }
                Ok(Err(error)) => {
                    let log = self.log;
                    let node = &self.life.owner.node;
                    self.life
                        .checker
                        .note(format_args!("{node} cannot open log {log}: {error}"));
                }
                // The process gives up, as it would when told to.
                Err(_) => {}
            }
        }
    }

    /// Returns when the log seems to have no writer, or sometimes without a reason.
    async fn wait_without_writer(&mut self, failures: u32) {
        // Wait longer after each failure, so that a take-over is not always overtaken by another
        // one.
        let patience =
            Duration::from_millis(self.rng.random_range(500..3_000)) * 2_u32.pow(failures.min(3));
        let look = Duration::from_millis(50);
        loop {
            tokio::time::sleep(look).await;
            if self.life.checker.silence(self.log) > patience {
                return;
            }
            let needless_take_over = self.life.needless_take_over * look.as_secs_f64();
            if !self.life.checker.faults_are_over() && self.rng.random_bool(needless_take_over) {
                return;
            }
        }
    }

    /// Appends until the log is taken over, or until nothing is acknowledged any more.
    async fn append_to(&mut self, writer: Arc<dyn WalWriter>, epoch: Epoch) {
        let mut outcomes: JoinSet<bool> = JoinSet::new();
        let mut strong_reads = JoinSet::new();
        // Rounds without appends.
        let mut idle = 0;
        let give_up = Duration::from_millis(self.rng.random_range(4_000..12_000));
        loop {
            if timeout(give_up, writer.ready()).await.is_err() {
                return;
            }
            idle = match idle {
                0 if !self.life.checker.faults_are_over() && self.rng.random_bool(0.03) => {
                    self.rng.random_range(10..60)
                }
                rounds => u32::saturating_sub(rounds, 1),
            };
            let burst = match self.rng.random_bool(0.1) {
                _ if idle > 0 => 0,
                true => self.rng.random_range(2..20),
                false => 1,
            };
            for _ in 0..burst {
                self.append(&*writer, epoch, &mut outcomes);
            }
            if strong_reads.len() < STRONG_READS_MAX && self.rng.random_bool(0.3) {
                strong_reads.spawn(self.confirm(Arc::clone(&writer), epoch));
            }
            while strong_reads.try_join_next().is_some() {}
            let undecided = outcomes.len();
            // A refused append has its outcome at once, but its task still has to report it.
            self.life
                .checker
                .undecided(self.log, undecided, WINDOW_RECORDS + 20);
            let most = if self.life.checker.faults_are_over() {
                400
            } else {
                60
            };
            let pause = Duration::from_millis(self.rng.random_range(1..most));
            tokio::time::sleep(pause).await;
            while let Some(decided) = outcomes.try_join_next() {
                if decided.unwrap_or(true) {
                    // It does not matter whether pending appends are waited for: their outcomes are
                    // checked in either case.
                    self.drain(outcomes).await;
                    return;
                }
            }
            let gives_up = !self.life.checker.faults_are_over() && self.rng.random_bool(0.002);
            if gives_up || self.life.checker.silence(self.log) > give_up {
                self.drain(outcomes).await;
                return;
            }
        }
    }

    /// A strong read. A writer that confirms it must not have been replaced before the read began.
    fn confirm(
        &self,
        writer: Arc<dyn WalWriter>,
        epoch: Epoch,
    ) -> impl Future<Output = ()> + use<> {
        let checker = self.life.checker.clone();
        let log = self.log;
        async move {
            let newest = checker.writer(log);
            if writer.confirm().await.is_ok() {
                checker.confirmed(log, epoch, newest);
            }
        }
    }

    async fn drain(&self, mut outcomes: JoinSet<bool>) {
        let all = async { while outcomes.join_next().await.is_some() {} };
        let _waited = timeout(WAIT_MAX, all).await;
    }

    fn append(&mut self, writer: &dyn WalWriter, epoch: Epoch, outcomes: &mut JoinSet<bool>) {
        let serial = self.life.checker.next_serial();
        let mut payload = serial.to_le_bytes().to_vec();
        payload.resize(8 + self.rng.random_range(0..2_000), self.log.0 as u8);
        let (_, done) = writer.append(Bytes::from(payload));
        let checker = self.life.checker.clone();
        let owner = self.life.owner.clone();
        let log = self.log;
        outcomes.spawn(async move {
            let outcome = done.await;
            checker.decided(log, (epoch, &owner), serial, &outcome);
            matches!(
                outcome,
                Err(AppendError::Fenced { .. } | AppendError::Unknown(_) | AppendError::Closed)
            )
        });
    }

    async fn read(mut self) {
        loop {
            let pause = Duration::from_millis(self.rng.random_range(10..500));
            tokio::time::sleep(pause).await;
            // A reader may go away at any moment.
            let lasts = if self.life.checker.faults_are_over() {
                WAIT_MAX * 4
            } else {
                Duration::from_millis(self.rng.random_range(200..4_000))
            };
            let _ended = timeout(lasts, self.read_some()).await;
        }
    }

    async fn read_some(&mut self) {
        let goal = self.life.checker.acknowledged(self.log);
        let faults_are_over = self.life.checker.faults_are_over();
        let mut from = Lsn(1);
        if !faults_are_over && self.rng.random_bool(0.5) {
            from = Lsn(self.rng.random_range(1..goal.0.max(1) + 1));
        }
        let mut tail = loop {
            match self.wal.tail(self.log, from).await {
                Ok(tail) => break tail,
                Err(WalError::Trimmed { first }) if first > from => {
                    self.life.checker.skipped(self.log, first);
                    from = first;
                }
                Err(error) => return self.note(&error),
            }
        };
        let mut next = from;
        while let Some(given) = tail.next().await {
            match given {
                Ok(entry) => {
                    self.life.checker.delivered(self.log, next, &entry);
                    next = entry.lsn.next();
                    if faults_are_over && entry.lsn >= goal {
                        return self.life.checker.read_through(self.log, entry.lsn);
                    }
                    if !faults_are_over && self.rng.random_bool(0.002) {
                        self.trim(Lsn(entry.lsn.0.saturating_sub(20))).await;
                    }
                }
                Err(WalError::Broken { problem }) => {
                    return self.life.checker.violated(3, self.log, problem);
                }
                Err(error) => return self.note(&error),
            }
        }
    }

    async fn trim(&self, upto: Lsn) {
        self.life.checker.released(self.log, upto);
        if let Err(error) = self.wal.trim(self.log, upto).await {
            self.note(&error);
        }
    }

    fn note(&self, error: &WalError) {
        let log = self.log;
        let node = &self.life.owner.node;
        self.life
            .checker
            .note(format_args!("{node} reads log {log}: {error}"));
    }
}
