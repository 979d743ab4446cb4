//! Bulk imports: which files go into which collection, and how far that is.
//!
//! A proxy notes what a client asks for. The process with the active coordinator carries it out, and
//! saves how far it is. Each change compares, so of two processes that believe to be that one, only one
//! goes on.

use futures::{StreamExt, stream::BoxStream};
use holdfast_types::{Code, CollectionId, Failure};

use super::Catalog;
use crate::{Changes, Expect, Txn, TxnOutcome, Versioned, codec, keys};

/// A bulk import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Import {
    /// The number by which clients know it.
    pub id: i64,
    /// The database, as the client named it.
    pub database: String,
    /// The collection, as the client named it.
    pub collection_name: String,
    /// The partition, as the client named it; empty for the default one.
    pub partition: String,
    /// The collection.
    pub collection: CollectionId,
    /// The files, in the order in which their rows are stored.
    pub files: Vec<ImportFile>,
    /// What is being done.
    pub state: ImportState,
    /// How much of the work is done.
    pub percent: u32,
    /// How many rows are stored, counted through all files.
    pub rows: u64,
    /// The generated primary keys, if the server generates them: the first of each block of
    /// [`KEY_BLOCK_ROWS`] rows, whose keys are consecutive.
    pub keys: Vec<i64>,
    /// When it was asked for, in milliseconds since 1970.
    pub created_ms: u64,
    /// When it ended.
    pub ended_ms: Option<u64>,
    /// When it fails if it has not ended.
    pub deadline_ms: Option<u64>,
    /// What separates the values of text files.
    pub separator: u8,
    /// The text that stands for null in CSV files. Empty for an empty value.
    pub null_key: String,
    /// How many processes have carried it out since it last got on. One that is stopped in order
    /// doesn't count.
    pub starts: u32,
}

/// Number of rows that have consecutive generated keys.
pub const KEY_BLOCK_ROWS: u64 = 1 << 24;

/// A file of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportFile {
    /// The name that the client gave.
    pub name: String,
    /// Differs after a change of the file. Empty until the file was checked.
    pub version: String,
    /// Its size.
    pub bytes: u64,
    /// Its rows. 0 until it was checked. Of the files that each have a column of the same rows, the
    /// first counts them.
    pub rows: u64,
    /// Whether rows bring their primary keys although the server generates them.
    pub has_keys: bool,
}

/// What is being done for an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportState {
    /// Nothing yet.
    Pending,
    /// All files are read once, so that a wrong row is found before any is stored.
    Checking,
    /// The rows are stored.
    Writing,
    /// All rows are stored.
    Completed,
    /// It has ended, for this reason.
    Failed(String),
}

impl Import {
    /// Whether nothing more will be done.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, ImportState::Completed | ImportState::Failed(_))
    }

    /// The rows of all files that were checked.
    #[must_use]
    pub fn rows_total(&self) -> u64 {
        self.files.iter().map(|file| file.rows).sum()
    }
}

/// An import, and the version of it that the next change compares with.
#[derive(Clone, Debug)]
pub struct StoredImport {
    /// The import.
    pub import: Import,
    stored: Versioned,
}

impl Catalog {
    /// Stores a new import.
    ///
    /// # Errors
    /// `InvalidArgument` if it is too large; any error of the store.
    pub async fn add_import(&self, import: &Import) -> Result<(), Failure> {
        let key = keys::import(import.id);
        let value = codec::encode(&key, import)?;
        let txn = Txn::new().expect(&key, Expect::Absent).put(&key, value);
        match self.store.txn(txn).await? {
            TxnOutcome::Done { .. } => Ok(()),
            TxnOutcome::Failed => Err(Failure::internal(format!(
                "an import {} exists already",
                import.id
            ))),
        }
    }

    /// The import of this number.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn import(&self, id: i64) -> Result<Option<StoredImport>, Failure> {
        let found = self.read(&keys::import(id)).await?;
        Ok(found.map(|(import, stored)| StoredImport { import, stored }))
    }

    /// All imports, the earliest first, and the revision at which they were read. One that can't be
    /// understood is left out, so that the others go on.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn imports(&self) -> Result<(Vec<StoredImport>, u64), Failure> {
        let found = self.store.range(keys::IMPORTS).await?;
        let imports = found.items.into_iter().filter_map(|stored| {
            match codec::decode(&stored.key, &stored.value) {
                Ok(import) => Some(StoredImport { import, stored }),
                Err(error) => {
                    tracing::warn!(key = stored.key, %error, "an import can't be read, and is left out");
                    None
                }
            }
        });
        Ok((imports.collect(), found.revision))
    }

    /// The numbers of the imports that change after this revision.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn import_changes(
        &self,
        revision: u64,
    ) -> Result<BoxStream<'static, Result<Vec<i64>, Failure>>, Failure> {
        let changes = self.store.watch(keys::IMPORTS, revision).await?;
        let ids = changes.map(|changes| -> Result<Vec<i64>, Failure> {
            let Changes { events, .. } = changes?;
            let ids = events
                .iter()
                .filter_map(|event| keys::import_id(&event.key));
            Ok(ids.collect())
        });
        Ok(ids.boxed())
    }

    /// Saves a change of an import.
    ///
    /// # Errors
    /// `Conflict` if somebody else has changed it; any error of the store. Then read it again, since
    /// it may have been saved.
    pub async fn save_import(&self, changed: &mut StoredImport) -> Result<(), Failure> {
        let key = changed.stored.key.clone();
        let value = codec::encode(&key, &changed.import)?;
        let txn = Txn::new()
            .expect_unchanged(&key, Some(&changed.stored))
            .put(&key, value.clone());
        match self.store.txn(txn).await? {
            TxnOutcome::Done { revision } => {
                changed.stored = Versioned {
                    key,
                    value,
                    mod_revision: revision,
                };
                Ok(())
            }
            TxnOutcome::Failed => Err(Failure::new(
                Code::Conflict,
                format!(
                    "import {}: another process carries it out",
                    changed.import.id
                ),
            )),
        }
    }

    /// Removes an import from the list.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn forget_import(&self, import: &StoredImport) -> Result<(), Failure> {
        let txn = Txn::new()
            .expect_unchanged(&import.stored.key, Some(&import.stored))
            .delete(&import.stored.key);
        match self.store.txn(txn).await? {
            TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_types::Timestamp;

    use super::*;
    use crate::{MemoryStore, MetaStore};

    fn import(id: i64) -> Import {
        Import {
            id,
            database: "default".to_owned(),
            collection_name: "books".to_owned(),
            partition: String::new(),
            collection: CollectionId(7),
            files: vec![ImportFile {
                name: "a.json".to_owned(),
                version: "3".to_owned(),
                bytes: 10,
                rows: 4,
                has_keys: true,
            }],
            state: ImportState::Failed("it rains".to_owned()),
            percent: 30,
            rows: 2,
            keys: vec![1_000],
            created_ms: 5,
            ended_ms: Some(6),
            deadline_ms: None,
            separator: b',',
            null_key: String::new(),
            starts: 2,
        }
    }

    #[test]
    fn only_an_import_with_a_null_key_needs_a_newer_reader() {
        for (null_key, version) in [("", 1), ("NULL", 3)] {
            let import = Import {
                null_key: null_key.to_owned(),
                ..import(9)
            };
            let value = codec::encode("k", &import).unwrap();
            assert_eq!(value[0], version);
            assert_eq!(codec::decode::<Import>("k", &value).unwrap(), import);
        }
    }

    #[tokio::test]
    async fn of_two_processes_only_one_goes_on() {
        let store = Arc::new(MemoryStore::new());
        let catalog = Catalog::open(store, Timestamp(1)).await.unwrap();
        catalog.add_import(&import(9)).await.unwrap();
        let (listed, revision) = catalog.imports().await.unwrap();
        assert_eq!(listed.len(), 1);
        assert_eq!(listed[0].import, import(9));
        let mut changes = catalog.import_changes(revision).await.unwrap();
        let (mut one, mut other) = (listed[0].clone(), listed[0].clone());
        for rows in [3, 4] {
            one.import.rows = rows;
            catalog.save_import(&mut one).await.unwrap();
            assert_eq!(changes.next().await, Some(Ok(vec![9])));
        }
        let refused = catalog.save_import(&mut other).await.unwrap_err();
        assert_eq!(refused.code, Code::Conflict);
        let found = catalog.import(9).await.unwrap().unwrap();
        assert_eq!(found.import.rows, 4);
        catalog.forget_import(&other).await.unwrap();
        assert!(catalog.import(9).await.unwrap().is_some(), "it has changed");
        catalog.forget_import(&found).await.unwrap();
        assert!(catalog.import(9).await.unwrap().is_none());
    }

    #[tokio::test]
    async fn an_import_that_cannot_be_read_does_not_hide_the_others() {
        let store = Arc::new(MemoryStore::new());
        let catalog = Catalog::open(Arc::clone(&store) as _, Timestamp(1))
            .await
            .unwrap();
        let damaged = Txn::new().put(keys::import(3), "damaged".into());
        let stored = store.txn(damaged).await.unwrap();
        assert!(matches!(stored, TxnOutcome::Done { .. }));
        catalog.add_import(&import(9)).await.unwrap();
        let (listed, _) = catalog.imports().await.unwrap();
        let numbers: Vec<i64> = listed.iter().map(|found| found.import.id).collect();
        assert_eq!(numbers, [9]);
        let failure = catalog.import(3).await.unwrap_err();
        assert!(failure.message.contains(&keys::import(3)), "{failure}");
    }
}
