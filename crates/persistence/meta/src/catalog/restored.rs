//! Collections whose data comes from a backup: how they enter the catalog, and how a collection
//! that one of them has replaced comes back.
//!
//! While its data is being copied, such a collection has an id and a note, and clients do not see
//! it. One transaction publishes it and removes the note. Whoever finds a note of a process that is
//! gone removes the data. If the name was taken, the same transaction gives the previous collection
//! another name, and remembers the two as a pair, so that they can be exchanged again.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use super::{
    ATTEMPTS_MAX, Catalog, changed_too_often, collection_name_not_found, collections::raised, put,
};
use crate::{
    CollectionMeta, CollectionState, DatabaseMeta, NameOf, Txn, TxnOutcome, check_name,
    codec::{NameEntry, Replaced},
    envelope, keys,
};

/// The payload of the note about a restore that will not be published. It is empty otherwise.
const STOPPED: &[u8] = b"stopped";

/// A collection whose data is complete, and which clients do not see yet.
#[derive(Clone, Debug)]
pub struct RestoredCollection {
    /// Name of the database that gets it.
    pub database: String,
    /// The collection. Its database is filled in.
    pub meta: CollectionMeta,
    /// The name that a collection gets which has its name now. If absent, the name must be free.
    pub previous_name: Option<String>,
}

/// The outcome of publishing a collection.
#[derive(Clone, Debug)]
pub struct PublishedCollection {
    /// The collection as clients see it.
    pub meta: Arc<CollectionMeta>,
    /// The collection that had its name, under its new name.
    pub previous: Option<Arc<CollectionMeta>>,
    /// Aliases that it did not get, because they belong to other collections.
    pub taken: Vec<String>,
}

/// The outcome of undoing a restore.
#[derive(Clone, Debug)]
pub struct UndoneRestore {
    /// The previous collection, which has its name again.
    pub meta: Arc<CollectionMeta>,
    /// The restored collection, under its new name.
    pub restored: Arc<CollectionMeta>,
    /// Aliases that the previous collection did not get back.
    pub taken: Vec<String>,
}

impl Catalog {
    /// Allocates the id of a collection that will be restored, and notes that.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn begin_restore(&self) -> Result<CollectionId, Failure> {
        let id = CollectionId(self.allocate_ids(1).await?);
        let key = keys::restoring(id);
        let note = Txn::new().put(&key, envelope::seal(&key, &[]));
        match self.store.txn(note).await? {
            // `Failed` can't happen: the transaction has no compares.
            TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(id),
        }
    }

    /// The collections whose restore has begun and neither ended nor been given up.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn unfinished_restores(&self) -> Result<Vec<CollectionId>, Failure> {
        let notes = self.store.range(keys::RESTORING).await?.items;
        let ids = notes
            .iter()
            .filter_map(|note| keys::restoring_id(&note.key));
        Ok(ids.collect())
    }

    /// Makes sure that a restore is never published, neither by a coordinator that does not know yet
    /// that it was replaced, nor by a transaction that is under way. Call this before removing its
    /// data. Returns `false` if it has ended already: then it may be published, and keeps its data.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn stop_restore(&self, id: CollectionId) -> Result<bool, Failure> {
        let key = keys::restoring(id);
        for _ in 0..ATTEMPTS_MAX {
            let Some(noted) = self.store.get(&key).await? else {
                return Ok(false);
            };
            let txn = Txn::new()
                .expect_unchanged(&key, Some(&noted))
                .put(&key, envelope::seal(&key, STOPPED));
            if let TxnOutcome::Done { .. } = self.store.txn(txn).await? {
                return Ok(true);
            }
        }
        Err(changed_too_often("an unfinished restore"))
    }

    /// Forgets a restore that was stopped, once its data is removed.
    ///
    /// # Errors
    /// Any error of the store.
    pub async fn forget_restore(&self, id: CollectionId) -> Result<(), Failure> {
        match self
            .store
            .txn(Txn::new().delete(keys::restoring(id)))
            .await?
        {
            TxnOutcome::Done { .. } | TxnOutcome::Failed => Ok(()),
        }
    }

    /// Shows a restored collection to clients.
    ///
    /// # Errors
    /// `DatabaseNotFound`; `InvalidArgument` for a bad or taken name; `QuotaExceeded` when the
    /// database has its maximum number of collections; `Conflict` when the restore was given up;
    /// any error of the store.
    pub async fn publish_restored(
        &self,
        restored: &RestoredCollection,
        now: Timestamp,
    ) -> Result<PublishedCollection, Failure> {
        check_name(NameOf::Collection, &restored.meta.name)?;
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            if let Some(published) = self.try_publish(restored, now).await? {
                return Ok(published);
            }
        }
        Err(changed_too_often(&format!(
            "collection {}",
            restored.meta.name
        )))
    }

    async fn try_publish(
        &self,
        restored: &RestoredCollection,
        now: Timestamp,
    ) -> Result<Option<PublishedCollection>, Failure> {
        let (database, database_version) = self.read_database(&restored.database).await?;
        self.check_limit(&database)?;
        let note = keys::restoring(restored.meta.id);
        let given_up = || {
            let gone = "the restore was given up, because another coordinator has taken over";
            Failure::new(Code::Conflict, gone)
        };
        let noted = self.store.get(&note).await?.ok_or_else(given_up)?;
        if !envelope::open(&note, &noted.value)?.is_empty() {
            return Err(given_up());
        }
        let mut meta = restored.meta.clone();
        meta.database = database.id;
        // It may get a name that was one of its aliases.
        meta.aliases.retain(|alias| *alias != meta.name);
        let mut txn = Txn::new()
            .expect_unchanged(keys::database(&database.name), Some(&database_version))
            .expect_unchanged(&note, Some(&noted))
            .delete(&note);
        let mut before = Vec::new();
        let mut after = vec![meta];
        if let Some((entry, _)) = self.read_name(&database, &restored.meta.name).await?
            && !entry.is_alias
            && let Some(name) = &restored.previous_name
        {
            let Some((old, version)) = self.read_collection(entry.collection).await? else {
                return Ok(None);
            };
            let record = Replaced {
                collection: old.id,
                aliases: old.aliases.clone(),
            };
            txn = put(txn, &keys::replaced(restored.meta.id), &record)?;
            txn = txn.expect_unchanged(&version.key, Some(&version));
            after.push(CollectionMeta {
                name: name.clone(),
                aliases: Vec::new(),
                updated: raised(old.updated, Some(now)),
                ..old.clone()
            });
            before.push(old);
        }
        let (txn, taken) = self.move_names(&database, &before, &mut after, txn).await?;
        if !self.commit(txn).await? {
            return Ok(None);
        }
        let mut after = after.into_iter().map(Arc::new);
        Ok(after.next().map(|meta| PublishedCollection {
            meta,
            previous: after.next(),
            taken,
        }))
    }

    /// Exchanges a collection that was restored in place with its previous state, which gets its
    /// name and aliases back. The restored one is kept as `restored_name`.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`; `InvalidArgument` when nothing was restored in its
    /// place, or the previous state was dropped; any error of the store.
    pub async fn undo_restore(
        &self,
        database: &str,
        name: &str,
        restored_name: &str,
        now: Timestamp,
    ) -> Result<UndoneRestore, Failure> {
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            let (database, _) = self.read_database(database).await?;
            let entry = self.read_name(&database, name).await?;
            let Some((entry, _)) = entry.filter(|(entry, _)| !entry.is_alias) else {
                return Err(collection_name_not_found(&database.name, name));
            };
            let (record, recorded) = self
                .read::<Replaced>(&keys::replaced(entry.collection))
                .await?
                .ok_or_else(|| {
                    Failure::invalid(format!("collection {name} was not restored in place"))
                })?;
            let previous = self.read_collection(record.collection).await?;
            let previous = previous.filter(|(old, _)| old.state == CollectionState::Active);
            let (old, old_version) = previous.ok_or_else(|| {
                Failure::invalid(format!(
                    "the previous state of collection {name} was dropped"
                ))
            })?;
            if old.database != database.id {
                return Err(Failure::invalid(format!(
                    "the previous state of collection {name} is collection {} of another database: rename it back to {} first",
                    old.name, database.name
                )));
            }
            let restored = self.read_collection(entry.collection).await?;
            let Some((restored, version)) = restored else {
                continue;
            };
            let mut aliases: BTreeSet<String> = old.aliases.iter().cloned().collect();
            aliases.extend(record.aliases);
            let mut after = vec![
                CollectionMeta {
                    name: name.to_owned(),
                    aliases: aliases.into_iter().collect(),
                    updated: raised(old.updated.max(restored.updated), Some(now)),
                    ..old.clone()
                },
                CollectionMeta {
                    name: restored_name.to_owned(),
                    aliases: Vec::new(),
                    updated: raised(restored.updated, Some(now)),
                    ..restored.clone()
                },
            ];
            let txn = Txn::new()
                .expect_unchanged(&recorded.key, Some(&recorded))
                .expect_unchanged(&old_version.key, Some(&old_version))
                .expect_unchanged(&version.key, Some(&version))
                .delete(&recorded.key);
            let before = [old, restored];
            let (txn, taken) = self.move_names(&database, &before, &mut after, txn).await?;
            if self.commit(txn).await? {
                let mut after = after.into_iter().map(Arc::new);
                if let (Some(meta), Some(restored)) = (after.next(), after.next()) {
                    return Ok(UndoneRestore {
                        meta,
                        restored,
                        taken,
                    });
                }
            }
        }
        Err(changed_too_often(&format!("collection {name}")))
    }

    /// Adds to a transaction what gives the collections `after` their names and aliases, and takes
    /// from them those that they had `before`. Aliases of other collections are left out of `after`
    /// and returned.
    async fn move_names(
        &self,
        database: &DatabaseMeta,
        before: &[CollectionMeta],
        after: &mut [CollectionMeta],
        mut txn: Txn,
    ) -> Result<(Txn, Vec<String>), Failure> {
        let own: Vec<CollectionId> = after.iter().map(|meta| meta.id).collect();
        let mut given: BTreeSet<String> = BTreeSet::new();
        let mut taken = Vec::new();
        for meta in after {
            let mut aliases = Vec::new();
            let names = std::iter::once((meta.name.clone(), false));
            let names = names.chain(meta.aliases.drain(..).map(|alias| (alias, true)));
            for (name, is_alias) in names {
                let found = self.read_name(database, &name).await?;
                if let Some((entry, _)) = &found
                    && !own.contains(&entry.collection)
                {
                    if !is_alias {
                        return Err(name_is_taken(&database.name, &name));
                    }
                    taken.push(name);
                    continue;
                }
                let key = keys::name(database.id, &name);
                txn = txn.expect_unchanged(&key, found.as_ref().map(|(_, version)| version));
                let entry = NameEntry {
                    collection: meta.id,
                    is_alias,
                };
                txn = put(txn, &key, &entry)?;
                if is_alias {
                    aliases.push(name.clone());
                }
                if !given.insert(name.clone()) {
                    return Err(name_is_taken(&database.name, &name));
                }
            }
            aliases.sort();
            meta.aliases = aliases;
            txn = put(txn, &keys::collection(meta.id), meta)?;
        }
        let had = before
            .iter()
            .flat_map(|meta| meta.aliases.iter().chain([&meta.name]));
        for name in had.filter(|name| !given.contains(*name)) {
            txn = txn.delete(keys::name(database.id, name));
        }
        Ok((txn, taken))
    }
}

fn name_is_taken(database: &str, name: &str) -> Failure {
    Failure::invalid(format!(
        "the name {name} is taken in database {database}: choose another one"
    ))
}
