//! Connects to one address in the background, so that a slow link is connected in the end.
//!
//! A caller waits only briefly, because it may have another node to ask. If its attempt ended with it, a
//! handshake that takes longer would never finish, and each call would begin another one.

use std::{
    collections::VecDeque,
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use tokio::{
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::{Connection, Connector};

/// How long a caller waits for a connection, and the first time limit of an attempt.
const WAIT: Duration = Duration::from_secs(1);
/// The time limit of an attempt grows to at most this many times [`WAIT`]. With a longer one, the
/// kernel's growing pauses between packets would delay the connection to a machine that has come back.
const SLACK_MAX: u32 = 4;
/// A connection that no caller has taken within this time is not used, because the peer may be gone.
const UNUSED_MAX: Duration = Duration::from_secs(3);

/// Opens connections to one address. An attempt outlives its caller, and the next caller continues it.
/// So there are never more attempts than concurrent callers.
#[derive(Debug)]
pub struct Dialer {
    target: Arc<Target>,
    /// The attempts whose callers have given up, oldest first.
    abandoned: Mutex<VecDeque<Attempt>>,
}

/// The part of a [`Dialer`] that its attempts use too.
#[derive(Debug)]
struct Target {
    connector: Connector,
    address: Arc<str>,
    /// The factor by which the time limit of an attempt exceeds [`WAIT`].
    slack: AtomicU32,
}

/// A task that returns the outcome of connecting, and when it had that.
type Attempt = JoinHandle<(io::Result<Connection>, Instant)>;

/// An attempt that goes back to its dialer if the caller stops waiting.
struct Awaited<'d> {
    dialer: &'d Dialer,
    attempt: Option<Attempt>,
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        self.dialer.abandoned().extend(self.attempt.take());
    }
}

impl Dialer {
    /// Creates the dialer for `host:port`. It does not connect yet.
    #[must_use]
    pub fn new(connector: Connector, address: Arc<str>) -> Self {
        let target = Target {
            connector,
            address,
            slack: AtomicU32::new(1),
        };
        Self {
            target: Arc::new(target),
            abandoned: Mutex::default(),
        }
    }

    /// Returns a new connection. Cancel safe.
    ///
    /// # Errors
    /// The connection is refused, the peer's certificate is not accepted, or a second has passed.
    pub async fn connect(&self) -> io::Result<Connection> {
        let connected = timeout(WAIT, self.next_outcome()).await;
        connected.unwrap_or_else(|_| Err(too_slow(WAIT)))
    }

    async fn next_outcome(&self) -> io::Result<Connection> {
        let called_at = Instant::now();
        loop {
            let earlier = self.abandoned().pop_front();
            let mut awaited = Awaited {
                dialer: self,
                attempt: None,
            };
            let attempt = earlier.unwrap_or_else(|| tokio::spawn(Arc::clone(&self.target).dial()));
            let ended = awaited.attempt.insert(attempt).await;
            awaited.attempt = None;
            match ended.map_err(io::Error::other)? {
                (Ok(connection), at) if at + UNUSED_MAX >= called_at => return Ok(connection),
                (Err(error), at) if at >= called_at => return Err(error),
                // An earlier outcome says nothing about the peer as it is now.
                _ => {}
            }
        }
    }

    fn abandoned(&self) -> MutexGuard<'_, VecDeque<Attempt>> {
        self.abandoned
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Target {
    /// Makes one attempt, and adjusts the time limit of the next.
    async fn dial(self: Arc<Self>) -> (io::Result<Connection>, Instant) {
        let slack = self.slack.load(Ordering::Relaxed);
        let began = Instant::now();
        let outcome = timeout(WAIT * slack, self.connector.connect(&self.address)).await;
        if outcome.is_err() {
            self.slack
                .store((2 * slack).min(SLACK_MAX), Ordering::Relaxed);
        } else if began.elapsed() < WAIT / 2 {
            self.slack.store(1, Ordering::Relaxed);
        }
        let outcome = outcome.unwrap_or_else(|_| Err(too_slow(WAIT * slack)));
        (outcome, Instant::now())
    }
}

fn too_slow(limit: Duration) -> io::Error {
    let problem = format!("no connection within {limit:?}");
    io::Error::new(io::ErrorKind::TimedOut, problem)
}
