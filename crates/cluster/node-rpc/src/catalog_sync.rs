//! Keeps the catalogs of two nodes in sync when one calls the other: whoever learns about a
//! collection from a call finds it in its own catalog.
//!
//! Reads and writes of rows wait only for changes of their own collection. If etcd fails when some
//! processes have seen a change and others have not, all other collections are served as before.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_meta::Catalog;
use holdfast_types::{Code, CollectionId, Failure};
use tokio::time::timeout;

/// Maximum time that a call waits for the catalog. Normally the catalog is a few milliseconds
/// behind. If it takes longer, it has lost its connection to etcd.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Waits for this process's catalog to reach a peer's revision, unless the catalog is known to be
/// stuck.
pub(crate) struct CatalogSync {
    pub(crate) catalog: Arc<Catalog>,
    /// A revision that did not arrive in time. Calls stop waiting for the catalog until it reaches
    /// this revision.
    given_up: AtomicU64,
}

impl CatalogSync {
    pub(crate) fn new(catalog: Arc<Catalog>) -> Self {
        Self {
            catalog,
            given_up: AtomicU64::new(0),
        }
    }

    #[cfg(test)]
    pub(crate) fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the catalog revision that the peer must reach: that of the last change to the
    /// collection `only`, or of the last change of any kind if `only` is `None`.
    pub(crate) fn revision(&self, only: Option<CollectionId>) -> u64 {
        match only {
            Some(collection) => self.catalog.last_change_revision_of(collection),
            None => self.catalog.last_change_revision(),
        }
    }

    /// Waits until the catalog contains all changes up to this revision, which must come from
    /// [`Self::revision`] of some process.
    ///
    /// # Errors
    /// `Unavailable` if that takes longer than [`WAIT_MAX`]. Otherwise the error with which the
    /// catalog stopped following its store.
    pub(crate) async fn wait_for(&self, revision: u64) -> Result<(), Failure> {
        // Do not wait for later revisions either: without etcd, none of them will arrive.
        let moves = self.catalog.snapshot().revision() >= self.given_up.load(Ordering::Relaxed);
        let wait = if moves { WAIT_MAX } else { Duration::ZERO };
        let Ok(reached) = timeout(wait, self.catalog.wait_for_revision(revision)).await else {
            self.given_up.fetch_max(revision, Ordering::Relaxed);
            let own = self.catalog.snapshot().revision();
            return Err(Failure::new(
                Code::Unavailable,
                format!(
                    "the catalog is at revision {own} and does not reach {revision}; check whether this node can reach the metadata store"
                ),
            ));
        };
        reached
    }
}
