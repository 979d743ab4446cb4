//! Lists the files that may have rows of one collection.

use std::collections::HashSet;

use holdfast_types::{CollectionId, FileRole};

use crate::{ObjectPath, StorageError, Store, paths::ObjectName};

impl Store {
    /// The segment files, indexes and delete logs that are named after a collection, whether a
    /// manifest names them or not. Deletes files are left out, because they hold no values.
    ///
    /// # Errors
    /// The store is unreachable.
    pub async fn row_files(
        &self,
        collection: CollectionId,
    ) -> Result<HashSet<ObjectPath>, StorageError> {
        let mut files = HashSet::new();
        for folder in ["data", "idx", "del"] {
            for (name, _) in self.list_sizes(&format!("{folder}/{collection}")).await? {
                files.extend(ObjectPath::parse(&name).ok());
            }
        }
        files.retain(|path: &ObjectPath| {
            !matches!(
                path.name(),
                ObjectName::Ancestor { .. }
                    | ObjectName::SegmentFile {
                        role: FileRole::Deletes,
                        ..
                    }
            )
        });
        Ok(files)
    }
}
