//! Copies the bases of the collections that a standby site has received as restores or branches.

use std::sync::Arc;

use holdfast_meta::keys;
use holdfast_types::{Code, CollectionId, Failure};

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
            if is_needed && let Err(failure) = self.copy_base(id, entry, files).await {
                outcome = Err(failure);
                continue;
            }
            self.state.lock().await.awaited.remove(&id);
        }
        files.prove_drops(self).await?;
        outcome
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
        let is_known = self.state.lock().await.knows(id);
        for key in [keys::restoring(id), keys::collection(id)] {
            if !is_known && self.parts.meta.get(&key).await?.is_some() {
                return Err(Failure::new(
                    Code::Unavailable,
                    "its definition is not copied yet",
                ));
            }
        }
        for manifest in base.manifests().values() {
            self.copy_manifest(manifest, None).await?;
            files.note(&manifest.path);
        }
        let stored = first.read(entry).await?;
        Ok(self.history.write(entry, &stored).await?)
    }
}
