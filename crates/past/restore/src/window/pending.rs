//! The changes of definitions that have a timestamp, but are not in the catalog yet. A moment after
//! such a change can be read only once its outcome is known.

use std::collections::BTreeSet;

use holdfast_types::{CollectionId, Failure, Timestamp};
use parking_lot::MutexGuard;

use super::Window;

impl Window {
    /// Returns the definition changes that have a timestamp but are not in the catalog snapshot.
    /// They are under way, have failed, or were committed although their calls failed.
    pub(super) fn pending_changes(&self) -> MutexGuard<'_, Vec<(CollectionId, Timestamp)>> {
        let mut changing = self.changing.lock();
        let snapshot = self.catalog.snapshot();
        changing.retain(|(id, ts)| {
            let meta = snapshot.collection(*id);
            *ts > snapshot.last_change()
                && meta.is_some_and(|meta| *ts > meta.redefined.max(meta.updated))
        });
        changing
    }

    /// Waits until the snapshot has the changes of one collection, or of all, that are dated up to `at`.
    pub(crate) async fn wait_for_changes_until(
        &self,
        only: Option<CollectionId>,
        at: Timestamp,
    ) -> Result<(), Failure> {
        let ids: BTreeSet<CollectionId> = self
            .pending_changes()
            .iter()
            .filter(|(id, ts)| *ts <= at && only.is_none_or(|only| only == *id))
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.catalog.at_rest(|| ()).await;
            let latest = self.catalog.latest(id).await;
            latest
                .map_err(|f| f.within("the outcome of a change before this moment is unknown"))?;
        }
        Ok(())
    }
}
