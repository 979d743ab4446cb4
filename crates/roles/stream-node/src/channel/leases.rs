//! Read leases: promises to acknowledge no write to a collection for a moment, so that a proxy's reads
//! need not ask the owner meanwhile (docs/internals/reads-on-replicas.md).
//!
//! A lease is granted before its point is taken, and a write looks for leases after it is applied. So a
//! point either has the write, or the write waits for its lease.

use std::{collections::HashMap, time::Duration};

use holdfast_node_api::read::READ_LEASE;
use holdfast_types::CollectionId;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A collection gets leases once it has had no write for this long. So only the first write of a series
/// waits for one.
const QUIET_MIN: Duration = Duration::from_millis(200);
/// A collection for which no lease was requested for this long may be forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// The read leases of one channel.
#[derive(Default)]
pub(crate) struct Leases(Mutex<HashMap<CollectionId, Leased>>);

/// A collection for which leases are requested.
struct Leased {
    requested: Instant,
    /// The collection has had no write since then.
    quiet_since: Instant,
    /// The end of the last lease.
    until: Instant,
}

impl Leases {
    /// Grants a lease, unless the collection was written to recently. Returns whether it has.
    pub(crate) fn grant(&self, collection: CollectionId) -> bool {
        let mut all = self.0.lock();
        let now = Instant::now();
        if all.len() == all.capacity() && !all.contains_key(&collection) {
            all.retain(|_, it| now - it.requested < FORGOTTEN_AFTER);
        }
        let leased = all.entry(collection).or_insert(Leased {
            requested: now,
            quiet_since: now,
            until: now,
        });
        leased.requested = now;
        let is_quiet = now - leased.quiet_since >= QUIET_MIN;
        if is_quiet {
            leased.until = now + READ_LEASE;
        }
        is_quiet
    }

    /// Stops granting leases for a collection that is written to. Returns when the last one ends, unless
    /// it has.
    pub(super) fn note_write(&self, collection: CollectionId) -> Option<Instant> {
        let mut all = self.0.lock();
        let leased = all.get_mut(&collection)?;
        leased.quiet_since = Instant::now();
        (leased.until > leased.quiet_since).then_some(leased.until)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_write_after_a_quiet_time_waits() {
        let leases = Leases::default();
        let (read, other) = (CollectionId(1), CollectionId(2));
        assert!(!leases.grant(read));
        assert_eq!(leases.note_write(read), None);
        advance(QUIET_MIN).await;
        assert!(leases.grant(read));
        assert_eq!(leases.note_write(other), None);
        assert_eq!(leases.note_write(read), Some(Instant::now() + READ_LEASE));
        advance(READ_LEASE).await;
        assert!(!leases.grant(read));
        assert_eq!(leases.note_write(read), None);
    }
}
