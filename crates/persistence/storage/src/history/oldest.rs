//! A second copy of the oldest base. No earlier base can replace the oldest, and no other store has
//! it.
//!
//! **Invariant:** a copy is deleted before its base and the changes after it. So a copy without its base
//! shows a loss.
//!
//! Until a lost or damaged base is repaired, its copy decides what must not be deleted.

use std::collections::BTreeSet;

use bytes::Bytes;
use holdfast_types::{Code, Coded};

use super::{Base, Entry, FOLDER, History, Listing, decode};
use crate::manifests::LoadError;

/// A copy has the name of its base, in this folder.
const COPIES: &str = "copies";

impl History {
    /// Writes a copy of the oldest base, unless an intact one exists. A failure is only logged,
    /// because no reader needs the copy.
    pub async fn copy_oldest_base(&self) {
        if let Err(error) = self.try_copy().await {
            tracing::info!(%error, "the oldest base of the history has no copy yet; it is tried again");
        }
    }

    async fn try_copy(&self) -> Result<(), LoadError> {
        match self.list().await?.oldest_base() {
            Some(oldest) => {
                let (base, copy) = self.names_of(oldest).await?;
                if self.intact(&copy).await?.is_none() {
                    self.duplicate(&base, &copy).await?;
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Returns the first base that is missing although its copy exists.
    ///
    /// # Errors
    /// A store is unreachable.
    pub async fn missing_base(&self) -> Result<Option<Entry>, LoadError> {
        let store = self.manifests.store();
        let timeline = self.timeline().await?;
        for copy in store.list_named(COPIES).await? {
            let base = base_of(&copy);
            if let Some((_, entry)) = Entry::parse(base).filter(|(of, _)| *of == timeline.number)
                && !store.has_named(base).await?
                && store.has_named(&copy).await?
            {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    /// Restores a base from its copy. Returns `false` if there is no intact copy.
    ///
    /// # Errors
    /// A store is unreachable or full.
    pub async fn restore_base(&self, entry: Entry) -> Result<bool, LoadError> {
        let (base, copy) = self.names_of(entry).await?;
        self.duplicate(&copy, &base).await
    }

    /// Lists the history as it will be once a lost base is restored from its copy.
    pub(super) async fn list_with_copies(&self) -> Result<Listing, LoadError> {
        let store = self.manifests.store();
        // List the copies last: if a base was pruned, its copy is gone by then.
        let mut names = store.list_named(FOLDER).await?;
        for copy in store.list_named(COPIES).await? {
            let base = base_of(&copy).to_owned();
            if !names.contains(&base) && self.intact(&copy).await?.is_some() {
                names.push(base);
            }
        }
        Ok(Listing::new(self.timeline().await?.number, names))
    }

    /// Reads a base, or its copy if the base is missing or damaged. Without an intact copy, returns
    /// the error of the base.
    pub(super) async fn base_or_copy(&self, entry: Entry) -> Result<Base, LoadError> {
        let damage = match self.base(entry).await {
            Err(error) if error.code() == Code::Corrupt => error,
            read => return read,
        };
        let (_, copy) = self.names_of(entry).await?;
        match self.read_named(&copy).await {
            Err(error) if error.code() == Code::Corrupt => Err(damage),
            keys => Base::from_keys(keys?),
        }
    }

    pub(super) async fn delete_copies_except(&self, base: Option<Entry>) -> Result<(), LoadError> {
        let mut kept = BTreeSet::new();
        if let Some(base) = base {
            kept.insert(self.names_of(base).await?.1);
        }
        Ok(self
            .manifests
            .store()
            .delete_folder_except(COPIES, &kept)
            .await?)
    }

    /// Copies the object `from` to `to` if it is intact, and returns whether it was.
    async fn duplicate(&self, from: &str, to: &str) -> Result<bool, LoadError> {
        let store = self.manifests.store();
        let Some(bytes) = self.intact(from).await? else {
            return Ok(false);
        };
        store.put_named(to, bytes).await?;
        // The history may have been pruned meanwhile.
        if !store.has_named(from).await? {
            store.delete_named(to).await?;
        }
        Ok(true)
    }

    async fn intact(&self, name: &str) -> Result<Option<Bytes>, LoadError> {
        let timeline = self.timeline().await?;
        match self.manifests.store().get_named(name).await {
            Err(error) if error.code() == Code::Corrupt => Ok(None),
            read => Ok(Some(read?).filter(|bytes| decode(timeline, bytes).is_ok())),
        }
    }

    /// The name of a base, and that of its copy.
    async fn names_of(&self, entry: Entry) -> Result<(String, String), LoadError> {
        let base = entry.name(self.timeline().await?.number);
        let copy = format!("{COPIES}/{base}");
        Ok((base, copy))
    }
}

/// Returns the name of a base, given the name of its copy.
fn base_of(copy: &str) -> &str {
    copy.split_once('/').unwrap_or_default().1
}
