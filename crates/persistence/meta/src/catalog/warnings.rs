//! Warns the proxies of a cluster that a collection is about to lose a name.
//!
//! A proxy that hears of a move during a write can't tell which began first, unless it has asked the
//! store in time. A warning says when asking is worth its cost. No answer is wrong without one.

use std::{collections::BTreeMap, time::Duration};

use futures::StreamExt;
use holdfast_types::CollectionId;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{Catalog, follow::RETRY_PAUSE};
use crate::{MetaError, Txn, envelope, keys::MOVING};

/// Time for proxies to hear a warning, and to ask the store for the writes that are running.
const LEAD: Duration = Duration::from_millis(200);
/// How long a warning holds. The move may have to wait for the bucket, and for other changes.
const HOLDS_FOR: Duration = Duration::from_secs(5);
/// How long a move waits for its warning to be stored.
const STORE_WAIT: Duration = Duration::from_secs(1);

/// When the last warning about each collection was heard.
pub(super) type Warnings = watch::Sender<BTreeMap<CollectionId, Instant>>;

impl Catalog {
    /// Makes this catalog send and hear warnings, as each one of a cluster must. Never returns.
    pub async fn follow_warnings(&self) {
        let warnings = self.warnings.get_or_init(|| Warnings::new(BTreeMap::new()));
        loop {
            if let Err(error) = self.hear_warnings(warnings).await {
                tracing::debug!(%error, "warnings of moving names can't be followed; it is tried again");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Warns that a name or alias will leave its collection, if it has one, and gives proxies time.
    pub async fn warn_of_move(&self, database: &str, name: &str) {
        let id = self.snapshot().resolve(database, name).map(|meta| meta.id);
        let (Ok(id), Some(_)) = (id, self.warnings.get()) else {
            return;
        };
        let txn = Txn::new().put(MOVING, envelope::seal(MOVING, &id.0.to_le_bytes()));
        // The move itself reports a store that fails.
        if matches!(timeout(STORE_WAIT, self.store.txn(txn)).await, Ok(Ok(_))) {
            sleep(LEAD).await;
        }
    }

    /// Whether a warning about this collection holds.
    #[must_use]
    pub fn has_warning(&self, id: CollectionId) -> bool {
        let heard = self
            .warnings
            .get()
            .and_then(|it| it.borrow().get(&id).copied());
        heard.is_some_and(|at| at.elapsed() < HOLDS_FOR)
    }

    /// Waits until [`Self::has_warning`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_warning(&self, id: CollectionId) {
        let Some(mut heard) = self.warnings.get().map(Warnings::subscribe) else {
            return std::future::pending().await;
        };
        while !self.has_warning(id) && heard.changed().await.is_ok() {}
    }

    async fn hear_warnings(&self, warnings: &Warnings) -> Result<(), MetaError> {
        let since = self.store.range(MOVING).await?.revision;
        let mut changes = self.store.watch(MOVING, since).await?;
        while let Some(changed) = changes.next().await {
            for value in changed?.events.into_iter().filter_map(|event| event.value) {
                let payload = envelope::open(MOVING, &value)?;
                let bytes = payload[..].try_into();
                let bytes = bytes.map_err(|_| MetaError::damaged(MOVING, "not an id"))?;
                warnings.send_modify(|heard| {
                    heard.retain(|_, at| at.elapsed() < HOLDS_FOR);
                    heard.insert(CollectionId(i64::from_le_bytes(bytes)), Instant::now());
                });
            }
        }
        Ok(())
    }
}
