//! Copies the bases of the collections that a standby site has received as restores or branches.
//!
//! Their files may never arrive: the primary may have deleted them, or be lost. From here that
//! looks like a delay, so while the files are missing, a purge entry makes the collection's history
//! begin later.

use std::sync::Arc;

use holdfast_meta::keys;
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use super::{Session, files::Files};
use crate::history::{Entry, History, Kind, Listing};

impl Session<'_> {
    /// Copies each awaited base whose files have reached the first store. Fails if any base is
    /// still awaited.
    pub(super) async fn copy_first_rows(&self, files: &mut Files) -> Result<(), Failure> {
        let awaited = self.state.lock().await.awaited.clone();
        if awaited.is_empty() {
            return Ok(());
        }
        let listing = self.history.list().await?;
        let mut outcome = Ok(());
        for (id, ts) in awaited {
            let entry = Entry {
                ts,
                kind: Kind::Base(Some(id)),
            };
            let is_needed = listing.oldest_base().is_some_and(|oldest| oldest.ts < ts)
                && (!listing.bases_of(id, ts).contains(&entry) || listing.purged(id) > ts);
            if is_needed && let Err(failure) = self.settle_base(id, entry, &listing, files).await {
                outcome = Err(failure);
                continue;
            }
            self.state.lock().await.awaited.remove(&id);
        }
        files.prove_drops(self).await?;
        outcome
    }

    /// Copies a base, or makes the collection's history begin later if the base's files are
    /// missing. Fails while the files may still arrive.
    async fn settle_base(
        &self,
        id: CollectionId,
        entry: Entry,
        listing: &Listing,
        files: &mut Files,
    ) -> Result<(), Failure> {
        let failure = match self.copy_base(id, entry, files).await {
            Ok(()) => return self.delete_purges(id, listing, files).await,
            Err(failure) if failure.code == Code::Corrupt => failure,
            Err(failure) => return Err(failure),
        };
        let first = History::new(Arc::clone(&self.parts.manifests));
        let kept = first.list().await?;
        let is_trimmed = kept.oldest_base().is_none_or(|it| it.ts > entry.ts);
        let base = if is_trimmed {
            None
        } else {
            Some(first.base(entry).await?)
        };
        if listing.purged(id) <= entry.ts {
            let shards = base.as_ref().map_or(1, |it| it.manifests().len());
            let until = self.later_beginning(id, entry.ts, shards, files).await?;
            let until = until.ok_or_else(|| failure.clone())?;
            self.history.write_purge(until, id).await?;
        }
        // The inventory still expects the base.
        if let Some(base) = base
            && !listing.bases_of(id, entry.ts).contains(&entry)
        {
            self.history.write_base(entry.ts, Some(id), &base).await?;
        }
        if is_trimmed || kept.purged(id) > entry.ts {
            Ok(())
        } else {
            Err(failure)
        }
    }

    async fn delete_purges(
        &self,
        id: CollectionId,
        listing: &Listing,
        files: &mut Files,
    ) -> Result<(), Failure> {
        for entry in Vec::from_iter(listing.entries()) {
            if entry.kind == Kind::Purge(id) {
                // The purge may also cover missing files of a later base.
                files.copied_bases.clear();
                files.are_bases_copied = false;
                self.second
                    .delete_named(&entry.name(self.timeline.number))
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the timestamp from which a collection, created at `created` with rows in `shards`
    /// shards, can be restored without its own base. Bases of all collections may lack those
    /// shards, because the site was behind. If there is no such timestamp yet, returns `None`, and
    /// requests a new base if that would have the shards.
    async fn later_beginning(
        &self,
        id: CollectionId,
        created: Timestamp,
        shards: usize,
        files: &mut Files,
    ) -> Result<Option<Timestamp>, Failure> {
        let is_dropped = !self.is_defined(id).await?;
        let arrival = self.state.lock().await.arrival(id);
        // A collection that was opened after a failover has no more manifests to wait for.
        let (after, mut needed) = if arrival.lost_until > created {
            (arrival.lost_until, 0)
        } else {
            (created, shards)
        };
        let listing = self.history.list().await?;
        let mut beginning = (is_dropped && listing.newest() > created).then_some(listing.newest());
        for entry in Vec::from_iter(listing.bases()) {
            if entry.kind == Kind::Base(None) && entry.ts > after {
                let base = self.history.base(entry).await?;
                let count = base
                    .manifests()
                    .keys()
                    .filter(|it| it.collection == id)
                    .count();
                if count >= needed {
                    beginning = Some(entry.ts);
                    needed = count + 1;
                }
            }
        }
        if beginning.is_none() && arrival.pointers >= needed && after < self.parts.now() {
            files.request_base();
        }
        Ok(beginning)
    }

    /// Whether the second bucket has a collection's definition. Fails if the definition exists but
    /// has not been copied yet.
    pub(super) async fn is_defined(&self, id: CollectionId) -> Result<bool, Failure> {
        let is_known = self.state.lock().await.knows(id);
        for key in [keys::restoring(id), keys::collection(id)] {
            if !is_known && self.parts.meta.get(&key).await?.is_some() {
                return Err(Failure::new(
                    Code::Unavailable,
                    "its definition is not copied yet",
                ));
            }
        }
        Ok(is_known)
    }

    async fn copy_base(
        &self,
        id: CollectionId,
        entry: Entry,
        files: &mut Files,
    ) -> Result<(), Failure> {
        let first = History::new(Arc::clone(&self.parts.manifests));
        let base = first.base(entry).await?;
        for manifest in base.manifests().values() {
            first.manifest(manifest).await?;
        }
        // A collection with files but without a definition here counts as dropped.
        self.is_defined(id).await?;
        for manifest in base.manifests().values() {
            self.copy_manifest(manifest, None).await?;
            files.note(&manifest.path);
        }
        let stored = first.read(entry).await?;
        Ok(self.history.write(entry, &stored).await?)
    }
}
