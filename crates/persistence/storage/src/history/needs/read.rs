//! Reads the bases and manifests from which [`Needs`] are made.

use std::collections::BTreeSet;

use futures::StreamExt;
use holdfast_types::{Code, Coded, Timestamp};

use super::{FirstBases, Needs};
use crate::{
    StorageError,
    history::{Base, Entry, History, Kind, Listing},
    manifests::LoadError,
};

impl History {
    /// Finds what the bases in `listing` need from `firsts` on. Also returns the errors of damaged
    /// bases and manifests, which no restore can use, and which therefore keep no files. A base
    /// with an intact copy does not count as damaged.
    ///
    /// # Errors
    /// A store is unreachable. Then it is unknown what is needed, and nothing may be deleted.
    pub async fn needs(
        &self,
        listing: &Listing,
        firsts: FirstBases,
    ) -> Result<(Needs, Vec<LoadError>), LoadError> {
        let mut needs = Needs::new(firsts);
        let mut damage = Vec::new();
        let bases: BTreeSet<Entry> = listing.bases().collect();
        for entry in bases.into_iter().rev() {
            if let Some(base) = readable(self.base_or_copy(entry).await, &mut damage)? {
                self.read_into(&mut needs, entry, &base, &mut damage)
                    .await?;
            }
        }
        Ok((needs, damage))
    }

    /// Finds what a restart needs, given the results of [`Self::present_base`].
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn present_needs(&self, present: &[Base]) -> Result<Needs, LoadError> {
        let entry = Entry {
            ts: Timestamp::MAX,
            kind: Kind::Base(None),
        };
        let mut needs = Needs::new(FirstBases::of_all(entry.ts));
        for base in present {
            self.read_into(&mut needs, entry, base, &mut Vec::new())
                .await?;
        }
        Ok(needs)
    }

    async fn read_into(
        &self,
        needs: &mut Needs,
        entry: Entry,
        base: &Base,
        damage: &mut Vec<LoadError>,
    ) -> Result<(), LoadError> {
        let mut reads = self.manifests.read_each(needs.add_base(entry, base));
        while let Some((_, object, read)) = reads.next().await {
            if let Some(manifest) = readable(read, damage)? {
                needs.add_manifest(&object.path, &manifest);
            }
        }
        Ok(())
    }
}

/// Maps the error for a missing or damaged object to `None`.
fn readable<T>(
    read: Result<T, LoadError>,
    damage: &mut Vec<LoadError>,
) -> Result<Option<T>, LoadError> {
    match read {
        // The object was deleted while the window was shorter, or has not arrived yet.
        Err(LoadError::Storage(StorageError::NotFound { .. })) => Ok(None),
        Err(error) if error.code() == Code::Corrupt => {
            damage.push(error);
            Ok(None)
        }
        read => read.map(Some),
    }
}
