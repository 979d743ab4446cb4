//! Hidden branches: collections without a name, which only answer reads of the past.
//!
//! One is made like a restored collection, and dropped in the same two phases as any other.

use holdfast_types::{CollectionId, Failure};

use super::{ATTEMPTS_MAX, Catalog, changed_too_often, put};
use crate::{CollectionMeta, CollectionState, Txn, keys};

impl Catalog {
    /// Ends the restore of a hidden branch: from here on nodes serve it.
    ///
    /// # Errors
    /// `Conflict` when the restore was abandoned; any error of the store.
    ///
    /// # Panics
    /// If the collection is not hidden.
    pub async fn publish_hidden(&self, meta: &CollectionMeta) -> Result<(), Failure> {
        assert!(meta.moment.is_some(), "collection {} needs a name", meta.id);
        let note = keys::restoring(meta.id);
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            let noted = self.read_restore_note(&note).await?;
            let txn = Txn::new().expect_unchanged(&note, Some(&noted));
            let txn = put(txn.delete(&note), &keys::collection(meta.id), meta)?;
            if self.commit(txn).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("collection {}", meta.id)))
    }

    /// [`Self::begin_drop_collection`] for a hidden branch. Does nothing to any other collection.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn begin_drop_hidden(&self, id: CollectionId) -> Result<(), Failure> {
        let key = keys::collection(id);
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            let found = self.read::<CollectionMeta>(&key).await?;
            let Some((mut meta, version)) = found.filter(|(meta, _)| meta.moment.is_some()) else {
                return Ok(());
            };
            meta.state = CollectionState::Dropping;
            meta.load = None;
            let txn = Txn::new().expect_unchanged(&key, Some(&version));
            if self.commit(put(txn, &key, &meta)?).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("collection {id}")))
    }
}
