//! The connection to one member, which a background task makes, and how long its answers may take.
//!
//! At most one attempt to connect runs at a time, and a pause that grows follows each failed one. Callers
//! only wait for it, so one that gives up does not end it. A member that is merely slow keeps its
//! connection, and gets more time. Its silence may also mean that the connection is dead, so a new one
//! is made meanwhile, and replaces it.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use etcd_client::Client;
use holdfast_runtime::Backoff;
use tokio::{
    sync::Notify,
    task::AbortHandle,
    time::{Instant, sleep_until},
};
use tonic::transport::Endpoint;

use crate::{connector::Connector, fault::Fault, probe::Probe};

/// The time limits of a slow member are at most this many times those of the settings.
pub(crate) const SLACK_MAX: u32 = 4;
/// A time limit shrinks again only while it is this many times what the member takes.
const MARGIN: u32 = 3;
/// The pauses between attempts to connect.
const PAUSES: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// A checked connection to a member.
pub(crate) struct Connection {
    pub(crate) client: Arc<Client>,
    /// The probe, while the connection has watches.
    probe: Mutex<Weak<Probe>>,
}

impl Connection {
    /// The probe that all watches of this connection share.
    pub(crate) fn probe(&self, start: impl FnOnce() -> Probe) -> Arc<Probe> {
        let mut slot = self.probe.lock().unwrap_or_else(PoisonError::into_inner);
        let running = slot.upgrade().filter(|probe| !probe.has_failed());
        let probe = running.unwrap_or_else(|| Arc::new(start()));
        *slot = Arc::downgrade(&probe);
        probe
    }
}

/// The way to one member.
pub(crate) struct Link(Arc<Shared>);

/// The part of a [`Link`] that its task uses too.
struct Shared {
    connector: Arc<Connector>,
    endpoint: Endpoint,
    state: Mutex<State>,
    /// Notified when an attempt ends, or is abandoned.
    changed: Notify,
}

struct State {
    connection: Option<Arc<Connection>>,
    attempt: Option<AbortHandle>,
    /// Counts the attempts that have ended or were abandoned.
    attempts: u64,
    /// Why the last attempt failed, if it did.
    failure: Option<Fault>,
    /// The earliest start of the next attempt.
    not_before: Instant,
    /// The number of attempts since the member last answered a request.
    retries: u32,
    /// The factor on the time limits of the settings.
    slack: u32,
}

impl State {
    fn abandon_attempt(&mut self) {
        if let Some(attempt) = self.attempt.take() {
            attempt.abort();
            self.attempts += 1;
            self.failure = None;
        }
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.0.state().abandon_attempt();
    }
}

impl Link {
    pub(crate) fn new(connector: Arc<Connector>, endpoint: Endpoint) -> Self {
        Self(Arc::new(Shared {
            connector,
            endpoint,
            state: Mutex::new(State {
                connection: None,
                attempt: None,
                attempts: 0,
                failure: None,
                not_before: Instant::now(),
                retries: 0,
                slack: 1,
            }),
            changed: Notify::new(),
        }))
    }

    /// The connection, or the outcome of the next attempt to make one. Cancel safe.
    pub(crate) async fn connection(&self) -> Result<Arc<Connection>, Fault> {
        let before = self.0.state().attempts;
        loop {
            let changed = self.0.changed.notified();
            {
                let mut state = self.0.state();
                match (&state.connection, &state.failure) {
                    (Some(connection), _) => return Ok(Arc::clone(connection)),
                    // During a pause, callers are better off with the next member.
                    (None, Some(fault))
                        if state.attempts > before || Instant::now() < state.not_before =>
                    {
                        return Err(fault.clone());
                    }
                    (None, _) => self.start_attempt(&mut state),
                }
            }
            changed.await;
        }
    }

    /// The factor by which this member's time limits exceed those of the settings.
    pub(crate) fn slack(&self) -> u32 {
        self.0.state().slack
    }

    /// Records that the member has answered a request after this time.
    pub(crate) fn note_answer(&self, took: Duration) {
        let mut state = self.0.state();
        state.retries = 0;
        let smaller = state.slack.div_ceil(2);
        if MARGIN * took < self.0.connector.options.read_timeout * smaller {
            state.slack = smaller;
        }
    }

    /// Records that a request on a connection has failed. `slack` is the one that the request had.
    pub(crate) fn note_failure(&self, connection: &Arc<Connection>, slack: u32, fault: &Fault) {
        let mut state = self.0.state();
        let is_current = (state.connection.as_ref()).is_some_and(|it| Arc::ptr_eq(it, connection));
        let is_silent = matches!(fault, Fault::Silent(_));
        if is_silent {
            state.slack = state.slack.max(2 * slack).min(SLACK_MAX);
        }
        if is_current && is_silent {
            self.start_attempt(&mut state);
        } else if is_current {
            state.connection = None;
        }
    }

    /// Drops the connection, and one that is being made, so that the next one is checked from now on.
    pub(crate) fn disconnect(&self) {
        let mut state = self.0.state();
        state.connection = None;
        state.abandon_attempt();
        self.0.changed.notify_waiters();
    }

    fn start_attempt(&self, state: &mut State) {
        if state.attempt.is_none() {
            let patience = self.0.connector.options.connect_timeout * state.slack;
            let attempt = Arc::clone(&self.0).attempt(state.attempts, state.not_before, patience);
            state.attempt = Some(tokio::spawn(Box::pin(attempt)).abort_handle());
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn attempt(self: Arc<Self>, number: u64, not_before: Instant, patience: Duration) {
        if Instant::now() < not_before {
            sleep_until(not_before).await;
        }
        let outcome = self.connector.connect(&self.endpoint, patience).await;
        let mut state = self.state();
        if state.attempts != number {
            return;
        }
        state.attempt = None;
        state.attempts += 1;
        state.not_before = Instant::now() + PAUSES.pause_after(state.retries);
        state.retries = state.retries.saturating_add(1);
        state.failure = outcome.as_ref().err().cloned();
        match outcome {
            Ok(client) => {
                state.connection = Some(Arc::new(Connection {
                    client: Arc::new(client),
                    probe: Mutex::default(),
                }));
            }
            Err(Fault::Silent(_)) => state.slack = (2 * state.slack).min(SLACK_MAX),
            // The address now leads to no server, or to one that must not be used.
            Err(_) => state.connection = None,
        }
        self.changed.notify_waiters();
    }
}
