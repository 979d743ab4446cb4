//! Completes the history that this site wrote as a standby, so that it can be restored from.
//!
//! A standby site is behind its primary. So a base that it writes may be later than a restore, and
//! still lack the manifests of the restored collection. A replay from it would find no rows.

use std::collections::BTreeSet;

use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_storage::{
    history::{Base, Entry, Kind, Listing, Subject},
    manifests::LoadError,
};
use holdfast_types::{Code, Coded, CollectionId, Failure, ShardId, Timestamp};

use super::Window;

impl Window {
    /// Completes the bases, and returns since when the history has every change that other sites have made.
    pub(super) async fn complete_followed(
        &self,
        snapshot: &CatalogSnapshot,
    ) -> Result<Timestamp, LoadError> {
        let history = &self.history;
        let Some(topology) = snapshot.topology() else {
            return Ok(Timestamp::ZERO);
        };
        let now = Timestamp::from_unix_ms(self.clock.unix_ms()).max(snapshot.last_change().next());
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
        let completed = &mut *self.completed.lock().await;
        let listing = self.history.list().await?;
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

    /// Gives the restored collection `id` its own base beside each later base that lacks it.
    /// Returns whether no future base can lack it.
    async fn complete_bases(
        &self,
        snapshot: &CatalogSnapshot,
        listing: &Listing,
        id: CollectionId,
        first: Entry,
    ) -> Result<bool, LoadError> {
        let history = &self.history;
        let last = listing
            .changes(Subject::Collection(id), Timestamp::ZERO)
            .last();
        let dropped = last.filter(|_| snapshot.collection(id).is_none());
        let mut later = listing.bases_of(id, dropped.unwrap_or(Timestamp::MAX));
        // Of two bases with the same timestamp, the collection's own comes first.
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
        // A damaged base is looked at again, because it may be repaired.
        let mut is_intact = true;
        for entry in later.into_iter().rev() {
            let Some(base) = if_intact(history.base(entry).await)? else {
                is_intact = false;
                continue;
            };
            match base.completed(id, &earlier)? {
                Some(own) => history.write_base(entry.ts, Some(id), &own).await?,
                None => return Ok(is_intact),
            }
        }
        Ok(false)
    }

    /// Refuses a base that could not be completed, because the first base of a restored collection is
    /// damaged or has never arrived.
    pub(super) async fn check_first_rows(
        &self,
        listing: &Listing,
        meta: &CollectionMeta,
        entry: Entry,
        base: &Base,
    ) -> Result<(), Failure> {
        let mut absent: Vec<ShardId> = meta.shard_ids().collect();
        absent.retain(|shard| !base.manifests().contains_key(shard));
        let may_have_followed = self.catalog.snapshot().topology().is_some();
        if absent.is_empty() || !meta.is_restored() || !may_have_followed {
            return Ok(());
        }
        let mut bases = listing.bases_of(meta.id, Timestamp::MAX);
        bases.reverse();
        let (earlier, later) = bases.split_at(bases.partition_point(|it| it.ts <= entry.ts));
        if self.began_with_rows(meta, absent, later).await? {
            let problem = format!(
                "its base of {} lacks the rows that it began with: choose a later time, or restore a backup",
                entry.ts.to_utc()
            );
            return Err(Failure::new(Code::SnapshotTooOld, problem));
        }
        // If those rows were removed before the next base, only the first one tells of them.
        let own = Kind::Base(Some(meta.id));
        let purged = listing.purged(meta.id);
        let first = earlier.iter().find(|it| it.kind == own && it.ts >= purged);
        if let Some(first) = first {
            self.history.base(*first).await?;
        }
        Ok(())
    }

    /// Whether the next manifest of one of these shards, in the `later` bases or at present, has rows
    /// that are older than their collection. No log has those.
    async fn began_with_rows(
        &self,
        meta: &CollectionMeta,
        mut shards: Vec<ShardId>,
        later: &[Entry],
    ) -> Result<bool, LoadError> {
        let history = &self.history;
        for place in 0..=later.len() {
            let read = match later.get(place) {
                Some(entry) => history.base(*entry).await,
                None => history.present_base(Some(meta.id)).await,
            };
            let base = if_intact(read)?.unwrap_or_default();
            for shard in std::mem::take(&mut shards) {
                let manifest = match base.manifests().get(&shard) {
                    Some(object) => if_intact(history.manifest(object).await)?,
                    None => None,
                };
                match manifest {
                    Some(it) if it.segments.iter().any(|s| s.min_ts < meta.created) => {
                        return Ok(true);
                    }
                    Some(_) => {}
                    None => shards.push(shard),
                }
            }
            if shards.is_empty() {
                break;
            }
        }
        Ok(false)
    }
}

/// Maps the error for a missing or damaged object to `None`.
fn if_intact<T>(read: Result<T, LoadError>) -> Result<Option<T>, LoadError> {
    match read {
        Err(error) if error.code() == Code::Corrupt => Ok(None),
        read => read.map(Some),
    }
}
