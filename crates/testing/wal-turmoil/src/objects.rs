//! The object storage that all hosts share. It is slow, sometimes unavailable, and sometimes loses
//! the answer to a request that it executed.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_log_store::{LogStore, Options};
use holdfast_storage::testing::{Call, Fault, FaultyStore, Rule};
use object_store::memory::InMemory;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::{clock::now, node::CLUSTER};

/// Maximum duration of a call.
const DELAY_MAX_MS: u64 = 30;

/// The object storage. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SimObjectStore(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    inner: Arc<InMemory>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    rng: StdRng,
    /// Probability that a call fails, before or after it took effect.
    lost: f64,
    unavailable_until: Duration,
}

impl SimObjectStore {
    pub(crate) fn new(seed: u64, lost: f64) -> Self {
        Self(Arc::new(Shared {
            inner: Arc::default(),
            state: Mutex::new(State {
                rng: StdRng::seed_from_u64(seed),
                lost,
                unavailable_until: Duration::ZERO,
            }),
        }))
    }

    /// The storage as the product code sees it.
    pub(crate) fn of_logs(&self) -> LogStore {
        let options = Options {
            object_bytes: 24 << 10,
            block_bytes: 8 << 10,
            call_timeout: Duration::from_secs(1),
            ..Options::default()
        };
        let store = FaultyStore::new(Arc::clone(&self.0.inner) as _);
        store.set_rule(Arc::new(self.clone()));
        LogStore::new(store, CLUSTER, options)
    }

    pub(crate) fn unavailable_until(&self, until: Duration) {
        self.0.state.lock().unavailable_until = until;
    }

    /// Ends all faults.
    pub(crate) fn end_faults(&self) {
        let state = &mut *self.0.state.lock();
        state.lost = 0.0;
        state.unavailable_until = Duration::ZERO;
    }
}

#[async_trait]
impl Rule for SimObjectStore {
    async fn fault_of(&self, call: Call) -> Option<Fault> {
        if !matches!(call, Call::Put | Call::Get) {
            return None;
        }
        let (delay, loses_requests, loses_answers) = {
            let State {
                rng,
                lost,
                unavailable_until,
            } = &mut *self.0.state.lock();
            let delay = Duration::from_millis(rng.random_range(1..DELAY_MAX_MS));
            let unavailable = now() < *unavailable_until;
            let failed = rng.random_bool(*lost);
            let heard = rng.random_bool(0.5);
            (delay, unavailable || failed && !heard, failed)
        };
        tokio::time::sleep(delay).await;
        if loses_requests {
            Some(Fault::Unavailable)
        } else {
            loses_answers.then_some(Fault::AnswerLost)
        }
    }
}
