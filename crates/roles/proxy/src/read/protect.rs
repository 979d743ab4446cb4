//! Protects the timestamps at which iterators read, so that merges keep the rows of that time.

use std::{collections::HashMap, time::Duration};

use holdfast_meta::protection_timestamp;
use holdfast_types::{CollectionId, Timestamp};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::Proxy;

/// A timestamp in use is protected again after this time. The coordinator assumes that this takes
/// up to a minute.
const RENEWAL: Duration = Duration::from_secs(30);
/// How long a read waits for the protection. Without it, its rows are safe for
/// `coordinator.dead_rows_retention`, and a later page that would miss some is refused.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The timestamps that this process protected recently, and when it did.
#[derive(Debug, Default)]
pub(crate) struct ProtectedTimestamps(Mutex<HashMap<(CollectionId, Timestamp), Duration>>);

impl ProtectedTimestamps {
    /// Whether this timestamp should be protected again. If so, the caller must do it.
    fn is_due(&self, collection: CollectionId, protected: Timestamp, now: Duration) -> bool {
        let mut recent = self.0.lock();
        let is_recent = |at: &Duration| now.saturating_sub(*at) < RENEWAL;
        if recent.get(&(collection, protected)).is_some_and(is_recent) {
            return false;
        }
        recent.retain(|_, at| is_recent(at));
        recent.insert((collection, protected), now);
        true
    }
}

/// Protects the rows that a collection had at `ts` from merges for a while, for further reads at
/// `ts`.
pub(crate) async fn protect(proxy: &Proxy, collection: CollectionId, ts: Timestamp) {
    let now = proxy.clock.monotonic();
    if !proxy
        .protected
        .is_due(collection, protection_timestamp(ts), now)
    {
        return;
    }
    let protection = proxy.catalog.protect(collection, ts, proxy.clock.unix_ms());
    let why = match timeout(WAIT_MAX, protection).await {
        Ok(Ok(())) => return,
        Ok(Err(failure)) => failure.message,
        Err(_) => format!("the metadata store did not answer within {WAIT_MAX:?}"),
    };
    tracing::info!(%collection, %ts, why, "the rows that an iterator reads are not protected from merges; a later page may be refused");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_protected_again_after_a_while() {
        let protected = ProtectedTimestamps::default();
        let a = CollectionId(1);
        let b = CollectionId(2);
        let due = |collection, ts, seconds| {
            protected.is_due(collection, Timestamp(ts), Duration::from_secs(seconds))
        };
        assert!(due(a, 5, 0));
        assert!(!due(a, 5, 29));
        assert!(due(a, 6, 29) && due(b, 5, 29));
        assert!(due(a, 5, 30));
        assert!(!due(a, 6, 58));
        assert!(due(a, 6, 90));
        assert_eq!(
            protected.0.lock().len(),
            1,
            "timestamps that are no longer used are forgotten"
        );
    }
}
