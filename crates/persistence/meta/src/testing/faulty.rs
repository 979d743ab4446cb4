//! A metadata store that fails on demand. It wraps another one.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use futures::{StreamExt, stream};
use tokio::sync::watch;

use crate::{
    MemoryStore, MetaError, MetaStore, Range, Txn, TxnOutcome, Versioned, WatchStream, keys,
};

/// A call of a metadata store.
#[derive(Clone, Copy, Debug)]
pub enum MetaCall<'c> {
    /// Reads this key.
    Get(&'c str),
    /// Lists the keys with this prefix.
    Range(&'c str),
    /// Runs this transaction.
    Txn(&'c Txn),
    /// Opens a watch.
    Watch,
}

/// How a call fails.
#[derive(Clone, Copy, Debug)]
pub enum MetaFault {
    /// The servers are gone.
    Unreachable,
    /// The servers are gone, and the call takes this long to fail.
    UnreachableAfter(Duration),
    /// The process has died before it sent the call.
    Closed,
    /// The call has no effect, but its caller can't know that.
    RequestLost,
    /// The call has its effect, but its caller can't know that.
    AnswerLost,
    /// The call runs at once, and its answer takes this long.
    AnswerLate(Duration),
    /// The changes that a watch asks for were discarded.
    Compacted,
    /// Like `Compacted`, but reported when the watch is polled.
    CompactedWhenPolled,
}

impl MetaFault {
    /// The error of the call. For a late answer, that of a caller who gives up.
    #[must_use]
    pub fn error(self) -> MetaError {
        let what = "the store of the test".to_owned();
        let problem = "it is gone".to_owned();
        match self {
            Self::Unreachable | Self::UnreachableAfter(_) => {
                MetaError::Unreachable { what, problem }
            }
            Self::Closed => MetaError::Closed("the process died".to_owned()),
            Self::RequestLost | Self::AnswerLost | Self::AnswerLate(_) => {
                MetaError::OutcomeUnknown { what, problem }
            }
            Self::Compacted | Self::CompactedWhenPolled => MetaError::Compacted {
                after: 0,
                oldest: 9,
            },
        }
    }
}

type Rule = Box<dyn FnMut(MetaCall<'_>) -> Option<MetaFault> + Send>;

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    failures: usize,
    committed: Vec<Txn>,
}

/// A metadata store that fails as it is told to, and remembers its transactions.
pub struct FaultyMetaStore {
    inner: Arc<dyn MetaStore>,
    state: Mutex<State>,
    delivers: watch::Sender<bool>,
}

/// Wraps an empty in-memory store.
impl Default for FaultyMetaStore {
    fn default() -> Self {
        Self {
            inner: Arc::new(MemoryStore::new()),
            state: Mutex::default(),
            delivers: watch::Sender::new(true),
        }
    }
}

impl FaultyMetaStore {
    /// A store that works like `inner` until a fault is set.
    #[must_use]
    pub fn new(inner: Arc<dyn MetaStore>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            ..Self::default()
        })
    }

    /// Lets `rule` choose the fault of each call. Like the other methods that set faults, it
    /// replaces earlier ones.
    pub fn fail(&self, rule: impl FnMut(MetaCall<'_>) -> Option<MetaFault> + Send + 'static) {
        self.state().rule = Some(Box::new(rule));
    }

    /// Fails the next calls of some kind, in order.
    pub fn fail_next(&self, is_meant: fn(MetaCall<'_>) -> bool, faults: impl Into<Vec<MetaFault>>) {
        let mut faults = faults.into().into_iter();
        self.fail(move |call| is_meant(call).then(|| faults.next())?);
    }

    /// Refuses all changes, or accepts them again.
    pub fn set_unavailable(&self, is_unavailable: bool) {
        self.fail(move |call| {
            (is_unavailable && matches!(call, MetaCall::Txn(_))).then_some(MetaFault::Unreachable)
        });
    }

    /// Loses the answers to the next `count` manifest commits, and to the read that checks each
    /// one's outcome.
    pub fn lose_commits(&self, mut count: u32) {
        // The task that has committed. Others read the pointer too.
        let mut in_doubt = None;
        self.fail(move |call| {
            let task = tokio::task::try_id();
            let is_manifest = |key: &str| key.starts_with(keys::MANIFESTS);
            match call {
                MetaCall::Txn(txn)
                    if count > 0 && txn.puts.iter().any(|(key, _)| is_manifest(key)) =>
                {
                    count -= 1;
                    in_doubt = Some(task);
                }
                MetaCall::Get(key) if in_doubt == Some(task) && is_manifest(key) => in_doubt = None,
                _ => return None,
            }
            Some(MetaFault::AnswerLost)
        });
    }

    /// Returns a switch. While it is `false`, watches hold their changes back.
    #[must_use]
    pub fn watch_gate(&self) -> watch::Sender<bool> {
        self.delivers.clone()
    }

    /// How many calls have met a fault.
    #[must_use]
    pub fn failures(&self) -> usize {
        self.state().failures
    }

    /// The transactions that took effect, in order.
    #[must_use]
    pub fn committed(&self) -> Vec<Txn> {
        self.state().committed.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fault_of(&self, call: MetaCall<'_>) -> Option<MetaFault> {
        let mut state = self.state();
        let fault = state.rule.as_mut()?(call)?;
        state.failures += 1;
        Some(fault)
    }
}

async fn run<T>(
    fault: Option<MetaFault>,
    call: impl Future<Output = Result<T, MetaError>>,
) -> Result<T, MetaError> {
    let Some(fault) = fault else {
        return call.await;
    };
    match fault {
        MetaFault::AnswerLost => drop(call.await?),
        MetaFault::AnswerLate(time) => {
            let answer = call.await;
            tokio::time::sleep(time).await;
            return answer;
        }
        MetaFault::UnreachableAfter(time) => tokio::time::sleep(time).await,
        _ => {}
    }
    Err(fault.error())
}

#[async_trait]
impl MetaStore for FaultyMetaStore {
    async fn get(&self, key: &str) -> Result<Option<Versioned>, MetaError> {
        run(self.fault_of(MetaCall::Get(key)), self.inner.get(key)).await
    }

    async fn range(&self, prefix: &str) -> Result<Range, MetaError> {
        run(
            self.fault_of(MetaCall::Range(prefix)),
            self.inner.range(prefix),
        )
        .await
    }

    async fn txn(&self, txn: Txn) -> Result<TxnOutcome, MetaError> {
        run(self.fault_of(MetaCall::Txn(&txn)), async {
            let outcome = self.inner.txn(txn.clone()).await?;
            if outcome != TxnOutcome::Failed {
                self.state().committed.push(txn);
            }
            Ok(outcome)
        })
        .await
    }

    async fn watch(&self, prefix: &str, after: u64) -> Result<WatchStream, MetaError> {
        let fault = self.fault_of(MetaCall::Watch);
        if let Some(late @ MetaFault::CompactedWhenPolled) = fault {
            return Ok(stream::iter([Err(late.error())]).boxed());
        }
        let changes = run(fault, self.inner.watch(prefix, after)).await?;
        let delivers = self.delivers.subscribe();
        let gated = changes.then(move |change| {
            let mut delivers = delivers.clone();
            async move {
                drop(delivers.wait_for(|delivers| *delivers).await);
                change
            }
        });
        Ok(gated.boxed())
    }
}
