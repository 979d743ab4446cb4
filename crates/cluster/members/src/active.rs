//! Which coordinator is active. The others wait to take over from it.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_meta::{MetaError, MetaStore, Range};
use holdfast_runtime::Shutdown;
use tokio::sync::watch;

use crate::follow::{changed, follow};

/// Key of the active coordinator. It exists as long as that process holds it.
pub const COORDINATOR: &str = "coordinator/active";

/// The coordinator that won the election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveCoordinator {
    /// Its name as a member.
    pub node: Arc<str>,
    /// Its incarnation as a member: distinguishes one start of the process from the next.
    pub incarnation: u64,
}

impl ActiveCoordinator {
    /// The value that it writes under the key of the election.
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
    /// The revision at which it won. Without a winner, the revision at which the key was read.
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

/// Follows which coordinator is active. A hint: the process may have failed since.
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

    /// Takes the values from a channel instead of the store.
    #[must_use]
    pub fn from_watch(active: watch::Receiver<Arc<CoordinatorElection>>) -> Self {
        Self(active)
    }

    /// The active coordinator, if there is one.
    #[must_use]
    pub fn now(&self) -> Option<ActiveCoordinator> {
        self.0.borrow().elected.clone()
    }

    /// The active coordinator if it was elected after this revision, as far as that is known.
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
