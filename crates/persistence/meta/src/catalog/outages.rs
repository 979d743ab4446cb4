//! Locks that are held during requests to the store.
//!
//! A store that is down takes seconds to fail a request. If each waiting call then tried on its
//! own, the last of many would wait for minutes, and its client would never learn why. So the
//! failure of one call is also the answer of all that wait behind it.

use holdfast_types::{Code, Failure};
use tokio::sync::{Mutex, MutexGuard, watch};

/// The last failure that found the store unavailable.
#[derive(Default)]
pub(super) struct Outages(watch::Sender<Option<Failure>>);

impl Outages {
    /// Passes a failure on to the waiters, if it says that the store is unavailable.
    pub(super) fn note(&self, failure: &Failure) {
        if failure.code == Code::Unavailable {
            self.0.send_replace(Some(failure.clone()));
        }
    }

    /// Takes the lock, unless the store is found unavailable first.
    pub(super) async fn lock<'l, T>(
        &self,
        lock: &'l Mutex<T>,
    ) -> Result<MutexGuard<'l, T>, Failure> {
        let mut failures = self.0.subscribe();
        let failed = async {
            failures.changed().await.ok()?;
            failures.borrow().clone()
        };
        tokio::select! {
            // A call records its failure before it releases the lock.
            biased;
            Some(failure) = failed => Err(failure),
            guard = lock.lock() => Ok(guard),
        }
    }
}
