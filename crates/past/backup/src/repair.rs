//! Repairs a store's objects from backups, and lists the files that backups in the server's own
//! store need.

use holdfast_storage::{Manifest, ObjectInfo, Store, transfer::Throttle};
use holdfast_types::Failure;

use crate::{BackedUpCollection, Location};

impl Location {
    /// Whether this is the server's own store, whose backups have no copies.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.kept_in.is_some()
    }

    /// Replaces a damaged object in `store` with the backup object that has the same hash.
    ///
    /// # Errors
    /// `Corrupt` if the location has no intact copy; or a store fails. Nothing was replaced then.
    pub async fn repair(
        &self,
        store: &Store,
        object: &ObjectInfo,
        throttle: &dyn Throttle,
    ) -> Result<(), Failure> {
        let path = self.path_of(object);
        Ok(store.copy_from(self.place(&path), object, throttle).await?)
    }

    /// The files of a collection of a backup.
    ///
    /// # Errors
    /// `Corrupt` if a manifest is missing or damaged; or the location is unreachable.
    pub async fn files(&self, collection: &BackedUpCollection) -> Result<Vec<ObjectInfo>, Failure> {
        let mut files = Vec::new();
        for manifest in self.manifests(collection).await {
            files.extend(manifest?.iter().flat_map(Manifest::objects).cloned());
        }
        Ok(files)
    }
}
