//! The metadata store, with the faults of the seed: slow, unavailable, or with answers that are
//! lost. A transaction may still take effect after its sender has given up or died.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::{FutureExt, StreamExt, stream};
use holdfast_meta::{
    MemoryStore, MetaError, MetaStore, Range, Txn, TxnOutcome, Versioned, WatchStream,
};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::meta::{LogView, NodeRegistration, log_prefix, node_key};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{checker::Checker, clock::now};

/// How long a client of the store waits for an answer.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum delay after which an abandoned transaction takes effect.
const LATE_MAX: Duration = Duration::from_secs(3);

/// The connection between one host and the store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Link {
    /// Requests are lost.
    pub(crate) loses_requests: bool,
    /// Answers are lost.
    pub(crate) loses_answers: bool,
}

/// The store and the connections to it. Clones share them.
#[derive(Clone)]
pub(crate) struct SimMetaStore(Arc<Mutex<MetaState>>);

struct MetaState {
    store: Arc<MemoryStore>,
    links: BTreeMap<Arc<str>, Link>,
    unavailable_until: Duration,
    delay_max: Duration,
    /// Probability that a transaction is lost, or its answer is, or it takes effect late.
    lost: f64,
    /// Probability that a watch breaks when it delivers a change.
    watch_lost: f64,
    late: Vec<(Duration, Txn)>,
    checker: Checker,
}

impl SimMetaStore {
    pub(crate) fn new(checker: Checker, (delay_max, lost): (Duration, f64)) -> Self {
        Self(Arc::new(Mutex::new(MetaState {
            store: Arc::new(MemoryStore::new()),
            links: BTreeMap::new(),
            unavailable_until: Duration::ZERO,
            delay_max,
            lost,
            watch_lost: lost / 4.0,
            late: Vec::new(),
            checker,
        })))
    }

    /// The store as one host sees it.
    pub(crate) fn of_host(&self, host: &Arc<str>, seed: u64) -> Arc<dyn MetaStore> {
        Arc::new(HostMeta {
            meta: self.clone(),
            host: Arc::clone(host),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        })
    }

    pub(crate) fn set_link(&self, host: &Arc<str>, link: Link) {
        self.0.lock().links.insert(Arc::clone(host), link);
    }

    pub(crate) fn unavailable_until(&self, until: Duration) {
        self.0.lock().unavailable_until = until;
    }

    /// The generation that the store has recorded for a node's disk.
    pub(crate) fn generation(&self, node: &str) -> u64 {
        let store = Arc::clone(&self.0.lock().store);
        let key = node_key(node);
        let read = immediate(store.get(&key)).ok().flatten();
        let read = read.and_then(|read| NodeRegistration::decode(&key, &read.value).ok());
        read.map_or(0, |registered| registered.generation)
    }

    /// Ends all faults.
    pub(crate) fn end_faults(&self) {
        let state = &mut *self.0.lock();
        state.links.clear();
        state.unavailable_until = Duration::ZERO;
        state.lost = 0.0;
        state.watch_lost = 0.0;
    }

    /// Executes abandoned transactions whose time has come.
    pub(crate) fn run_late(&self, now: Duration) {
        let due: Vec<Txn> = {
            let state = &mut *self.0.lock();
            let late = std::mem::take(&mut state.late);
            let (due, rest) = late.into_iter().partition(|(at, _)| *at <= now);
            state.late = rest;
            Vec::from_iter(due)
                .into_iter()
                .map(|(_, txn)| txn)
                .collect()
        };
        for txn in due {
            let state = &mut *self.0.lock();
            state
                .checker
                .note(format_args!("a late transaction arrives"));
            // No client gets the outcome.
            drop(state.apply(txn));
        }
    }
}

/// Runs a call to the store in memory, which never waits.
fn immediate<T>(work: impl Future<Output = T>) -> T {
    work.now_or_never()
        .expect("a store in memory waits for nothing")
}

impl MetaState {
    fn apply(&mut self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        let logs: Vec<ChannelId> = txn
            .puts
            .iter()
            .map(|(key, _)| key)
            .chain(&txn.deletes)
            .filter_map(|key| key.strip_prefix("wal/")?.split('/').next()?.parse().ok())
            .map(ChannelId)
            .collect();
        let outcome = immediate(self.store.txn(txn));
        if let (Ok(TxnOutcome::Done { .. }), Some(log)) = (&outcome, logs.first()) {
            let range = immediate(self.store.range(&log_prefix(*log)))?;
            let records = range.items.iter().map(|item| (&*item.key, &item.value));
            match LogView::read(*log, records) {
                Ok(view) => self.checker.metadata(*log, view),
                Err(bad) => self.checker.violated(3, *log, bad.to_string()),
            }
        }
        outcome
    }
}

/// The store as one host sees it.
struct HostMeta {
    meta: SimMetaStore,
    host: Arc<str>,
    rng: Mutex<StdRng>,
}

/// What happens to a transaction.
enum Fate {
    Answered,
    Lost,
    AnswerLost,
    Late,
}

impl HostMeta {
    fn link(&self) -> Link {
        let state = self.meta.0.lock();
        let unavailable = now() < state.unavailable_until;
        let link = state.links.get(&self.host).copied().unwrap_or_default();
        Link {
            loses_requests: link.loses_requests || unavailable,
            loses_answers: link.loses_answers || unavailable,
        }
    }

    async fn delay(&self) {
        let most = self.meta.0.lock().delay_max.as_micros();
        let most = u64::try_from(most).unwrap_or(u64::MAX).max(2);
        let delay = self.rng.lock().random_range(1..most);
        tokio::time::sleep(Duration::from_micros(delay)).await;
    }

    fn out_of_reach(&self) -> MetaError {
        MetaError::Unreachable {
            what: "the metadata store".to_owned(),
            problem: format!("no answer to {}", self.host),
        }
    }

    async fn read<T>(
        &self,
        read: impl FnOnce(&MemoryStore) -> Result<T, MetaError>,
    ) -> Result<T, MetaError> {
        self.delay().await;
        let store = Arc::clone(&self.meta.0.lock().store);
        if !self.link().loses_requests {
            let result = read(&store);
            self.delay().await;
            if !self.link().loses_answers {
                return result;
            }
        }
        tokio::time::sleep(ANSWER_WAIT_MAX).await;
        Err(self.out_of_reach())
    }

    fn fate(&self) -> Fate {
        let lost = self.meta.0.lock().lost;
        let rng = &mut *self.rng.lock();
        match self.link() {
            Link {
                loses_requests: true,
                ..
            } if rng.random_bool(0.8) => Fate::Lost,
            Link {
                loses_requests: true,
                ..
            } => Fate::Late,
            _ if rng.random_bool(lost) => match rng.random_range(0..3) {
                0 => Fate::Lost,
                1 => Fate::AnswerLost,
                _ => Fate::Late,
            },
            _ => Fate::Answered,
        }
    }
}

#[async_trait]
impl MetaStore for HostMeta {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetaError> {
        self.read(|store| immediate(store.get(key))).await
    }

    async fn range(&self, prefix: &str) -> Result<Range, MetaError> {
        self.read(|store| immediate(store.range(prefix))).await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        self.delay().await;
        let fate = self.fate();
        match fate {
            Fate::Answered | Fate::AnswerLost => {
                let result = self.meta.0.lock().apply(txn);
                self.delay().await;
                if matches!(fate, Fate::Answered) && !self.link().loses_answers {
                    return result;
                }
            }
            Fate::Late => {
                let most = u64::try_from(LATE_MAX.as_millis()).unwrap_or(u64::MAX);
                let after = Duration::from_millis(self.rng.lock().random_range(0..most));
                self.meta.0.lock().late.push((now() + after, txn));
            }
            Fate::Lost => {}
        }
        tokio::time::sleep(ANSWER_WAIT_MAX).await;
        Err(MetaError::OutcomeUnknown {
            what: "the metadata store".to_owned(),
            problem: format!("no answer to {}", self.host),
        })
    }

    async fn watch(&self, prefix: &str, after_revision: u64) -> Result<WatchStream, MetaError> {
        let changes = self
            .read(|store| immediate(store.watch(prefix, after_revision)))
            .await?;
        let seed = self.rng.lock().random();
        let own = Arc::new(Self {
            meta: self.meta.clone(),
            host: Arc::clone(&self.host),
            rng: Mutex::new(StdRng::seed_from_u64(seed)),
        });
        Ok(stream::unfold(Some((changes, own)), |state| async move {
            let (mut changes, own) = state?;
            let change = changes.next().await?;
            own.delay().await;
            while own.link().loses_answers {
                tokio::time::sleep(ANSWER_WAIT_MAX / 10).await;
            }
            let lost = own.meta.0.lock().watch_lost;
            if own.rng.lock().random_bool(lost) {
                let forgotten = MetaError::Compacted {
                    after: 0,
                    oldest: 1,
                };
                return Some((Err(forgotten), None));
            }
            Some((change, Some((changes, own))))
        })
        .boxed())
    }
}
