//! Tracks which coordinator is active. The other coordinators wait to take over.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, Range};
use holdfast_runtime::Shutdown;
use tokio::sync::watch;

use crate::follow::{changed, follow};

/// Metadata key of the coordinator election. It exists as long as the active coordinator holds it.
pub const COORDINATOR: &str = "coordinator/active";

/// The coordinator that won the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveCoordinator {
    /// The coordinator's member name.
    pub node: Arc<str>,
    /// Distinguishes one start of the coordinator's process from the next.
    pub incarnation: u64,
}

impl ActiveCoordinator {
    /// Encodes this coordinator as the value of the election key.
    #[must_use]
    pub fn value(&self) -> Bytes {
        format!("{}/{:016x}", self.node, self.incarnation).into()
    }

    fn read(value: &Bytes) -> Option<Self> {
        let (node, incarnation) = std::str::from_utf8(value).ok()?.rsplit_once('/')?;
        Some(Self {
            node: node.into(),
            incarnation: u64::from_str_radix(incarnation, 16).ok()?,
        })
    }
}

/// The result of the election, as of some revision of the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoordinatorElection {
    /// The winner; `None` while the key is absent.
    pub elected: Option<ActiveCoordinator>,
    /// The revision at which the winner was elected. Without a winner, the revision at which the
    /// election key was read.
    pub revision: u64,
}

impl CoordinatorElection {
    fn of(range: &Range) -> Self {
        let found = range.items.iter().find(|item| item.key == COORDINATOR);
        Self {
            elected: found.and_then(|item| ActiveCoordinator::read(&item.value)),
            revision: found.map_or(range.revision, |item| item.mod_revision),
        }
    }
}

/// Watches which coordinator is active. The result is only a hint: that process may have failed
/// since.
#[derive(Clone, Debug)]
pub struct CoordinatorWatch(watch::Receiver<Arc<CoordinatorElection>>);

impl CoordinatorWatch {
    /// Follows the election of the coordinator until shutdown.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn follow(store: Arc<dyn MetaStore>, shutdown: &Shutdown) -> Result<Self, MetaError> {
        let read = |range: &Range| Arc::new(CoordinatorElection::of(range));
        Ok(Self(follow(store, COORDINATOR, read, shutdown).await?))
    }

    /// Reads once which coordinator is active.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn read(store: &dyn MetaStore) -> Result<Option<ActiveCoordinator>, MetaError> {
        Ok(CoordinatorElection::of(&store.range(COORDINATOR).await?).elected)
    }

    /// Creates a watch that gets election results from a channel instead of the metadata store.
    #[must_use]
    pub fn from_watch(active: watch::Receiver<Arc<CoordinatorElection>>) -> Self {
        Self(active)
    }

    /// The active coordinator, if there is one.
    #[must_use]
    pub fn now(&self) -> Option<ActiveCoordinator> {
        self.0.borrow().elected.clone()
    }

    /// Returns the active coordinator, if it is known to have been elected after `revision`.
    #[must_use]
    pub fn after(&self, revision: u64) -> Option<ActiveCoordinator> {
        let seated = self.0.borrow();
        let newer = seated.revision > revision;
        seated.elected.clone().filter(|_| newer)
    }

    /// Marks the current value as seen, so that [`Self::changed`] waits for the next one.
    pub fn mark_seen(&mut self) {
        self.0.mark_unchanged();
    }

    /// Waits for the next change since the last call, or since [`Self::mark_seen`]. Never returns once no
    /// more changes can come.
    pub async fn changed(&mut self) {
        changed(&mut self.0).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_winner_is_read_back() {
        let elected = ActiveCoordinator {
            node: "a/b".into(),
            incarnation: u64::MAX - 1,
        };
        assert_eq!(ActiveCoordinator::read(&elected.value()), Some(elected));
        for invalid in ["", "a", "a/", "a/x", "/"] {
            assert_eq!(
                ActiveCoordinator::read(&Bytes::from_static(invalid.as_bytes())),
                None
            );
        }
    }
}
