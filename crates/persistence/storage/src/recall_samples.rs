//! The samples of live recall that release 0.7.0 stores. Nothing reads them, and no copy of a store has them.

use std::collections::BTreeSet;

use crate::{StorageError, Store};

/// The folder of the samples in a store.
pub(crate) const FOLDER: &str = "recall";

impl Store {
    /// Deletes all samples. Proxies of release 0.7.0 may write more until they are upgraded.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn delete_recall_samples(&self) -> Result<(), StorageError> {
        self.delete_folder_except(FOLDER, &BTreeSet::new()).await
    }
}
