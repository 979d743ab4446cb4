//! Makes the history usable that this site wrote while it followed another.
//!
//! A standby site is behind its primary. So a base that it writes may be later than a restore, and
//! still lack the manifests of the restored collection. A replay from it would find no rows.

use std::collections::BTreeSet;

use holdfast_meta::CatalogSnapshot;
use holdfast_storage::{
    history::{Entry, Kind, Listing, Subject},
    manifests::LoadError,
};
use holdfast_types::{Code, Coded, CollectionId, Timestamp};

use crate::RestoreService;

impl RestoreService {
    /// Completes the bases, and returns since when the history has every change that other sites have made.
    pub(super) async fn complete_followed(
        &self,
        snapshot: &CatalogSnapshot,
    ) -> Result<Timestamp, LoadError> {
        let (history, Some(topology)) = (&self.window.history, snapshot.topology()) else {
            return Ok(Timestamp::ZERO);
        };
        let now = self.wall_clock().max(snapshot.last_change().next());
        let since = history.complete_since(topology, now).await?;
        self.complete_restored(snapshot).await?;
        Ok(since)
    }

    /// Gives restored collections a base of their own beside each base that lacks them.
    pub(super) async fn complete_restored(
        &self,
        snapshot: &CatalogSnapshot,
    ) -> Result<(), LoadError> {
        // Even a primary in its first term may have been bootstrapped from a standby site.
        if snapshot.topology().is_none() {
            return Ok(());
        }
        let completed = &mut *self.window.completed.lock().await;
        let listing = self.window.history.list().await?;
        let mut firsts: Vec<Entry> = listing.bases().collect();
        firsts.dedup_by_key(|base| base.kind);
        let firsts: BTreeSet<Entry> = firsts.into_iter().collect();
        completed.retain(|first| firsts.contains(first));
        for first in firsts {
            if let Kind::Base(Some(id)) = first.kind
                && !completed.contains(&first)
            {
                match self.complete_bases(snapshot, &listing, id, first).await {
                    // The moments that need that base are refused.
                    Err(error) if error.code() == Code::Corrupt => {}
                    is_done => completed.extend(is_done?.then_some(first)),
                }
            }
        }
        Ok(())
    }

    /// Returns whether no later base can lack the collection.
    async fn complete_bases(
        &self,
        snapshot: &CatalogSnapshot,
        listing: &Listing,
        id: CollectionId,
        first: Entry,
    ) -> Result<bool, LoadError> {
        let history = &self.window.history;
        let last = listing
            .changes(Subject::Collection(id), Timestamp::ZERO)
            .last();
        let dropped = last.filter(|_| snapshot.collection(id).is_none());
        let mut later = listing.bases_of(id, dropped.unwrap_or(Timestamp::MAX));
        // Of two with the same timestamp, that of the collection comes first.
        later.dedup_by_key(|base| base.ts);
        later.retain(|base| base.ts > first.ts && base.kind == Kind::Base(None));
        // A collection that was opened after a failover has no more manifests to wait for.
        if let Some(opened) = snapshot.topology().and_then(|it| it.lost.get(&id)) {
            later.retain(|base| base.ts < *opened);
        }
        if later.is_empty() {
            return Ok(false);
        }
        let earlier = history.base(first).await?;
        for entry in later.into_iter().rev() {
            match history.base(entry).await?.completed(id, &earlier)? {
                Some(own) => history.write_base(entry.ts, Some(id), &own).await?,
                None => return Ok(true),
            }
        }
        Ok(false)
    }
}
