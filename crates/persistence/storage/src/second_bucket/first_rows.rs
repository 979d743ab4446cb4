//! Copies the bases of the collections that a standby site has received as restores or branches.

use std::sync::Arc;

use holdfast_meta::keys;
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use super::{Session, files::Files};
use crate::history::{Entry, History, Kind};

impl Session<'_> {
    /// Copies each awaited base whose files have reached the first store. Fails if one is left.
    pub(super) async fn copy_first_rows(&self, files: &mut Files) -> Result<(), Failure> {
        let awaited = self.state.lock().await.awaited.clone();
        if awaited.is_empty() {
            return Ok(());
        }
        let (listing, mut outcome) = (self.history.list().await?, Ok(()));
        for (id, ts) in awaited {
            let entry = Entry {
                ts,
                kind: Kind::Base(Some(id)),
            };
            let is_needed = listing.oldest_base().is_some_and(|oldest| oldest.ts < ts)
                && !listing.bases_of(id, ts).contains(&entry);
            if is_needed && let Err(failure) = self.settle_base(id, entry, files).await {
                outcome = Err(failure);
                continue;
            }
            self.state.lock().await.awaited.remove(&id);
        }
        files.prove_drops(self).await?;
        outcome
    }

    /// Copies a base. If a purge or a trim has taken its files, the collection's past begins later.
    async fn settle_base(
        &self,
        id: CollectionId,
        entry: Entry,
        files: &mut Files,
    ) -> Result<(), Failure> {
        let failure = match self.copy_base(id, entry, files).await {
            Err(failure) if failure.code == Code::Corrupt => failure,
            copied => return copied,
        };
        let first = History::new(Arc::clone(&self.parts.manifests));
        let listing = first.list().await?;
        let is_trimmed = listing.oldest_base().is_none_or(|it| it.ts > entry.ts);
        if !is_trimmed && listing.purged(id) <= entry.ts {
            return Err(failure);
        }
        let until = self.later_beginning(id).await?;
        let until = until.filter(|ts| *ts > entry.ts).ok_or(failure)?;
        self.history.write_purge(until, id).await?;
        // The inventory still expects the base.
        if !is_trimmed {
            let stored = first.read(entry).await?;
            self.history.write(entry, &stored).await?;
        }
        Ok(())
    }

    /// From when on a collection needs no base of its own. A base of all collections may lack its shards,
    /// because the site was behind.
    async fn later_beginning(&self, id: CollectionId) -> Result<Option<Timestamp>, Failure> {
        let is_dropped = !self.is_defined(id).await?;
        let listing = self.history.list().await?;
        let (mut beginning, mut most) = (is_dropped.then_some(listing.newest()), 0);
        for entry in Vec::from_iter(listing.bases()) {
            if entry.kind == Kind::Base(None) {
                let base = self.history.base(entry).await?;
                let count = base
                    .manifests()
                    .keys()
                    .filter(|it| it.collection == id)
                    .count();
                if count > most {
                    (beginning, most) = (Some(entry.ts), count);
                }
            }
        }
        Ok(beginning)
    }

    /// Whether the second bucket has the definition of a collection. Fails if that is still to come.
    async fn is_defined(&self, id: CollectionId) -> Result<bool, Failure> {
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
