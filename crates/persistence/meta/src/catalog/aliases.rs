//! DDL of aliases. An alias is a key among the names of its database, and an entry in its
//! collection. One transaction changes both, so names are unique, and a drop of the collection sees
//! its aliases.

use holdfast_types::{Code, CollectionId, Failure};

use super::{
    ATTEMPTS_MAX, Catalog, alias_name_conflict, alias_not_found, changed_too_often,
    collection_name_not_found, put,
    renaming::{Move, noting_move},
    size::check_growth,
};
use crate::{
    CollectionMeta, DatabaseMeta, NameOf, Txn, Versioned, check_name, codec::NameEntry, keys,
};

impl Catalog {
    /// Creates an alias of a collection. It is not an error if the collection has that alias
    /// already.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`; `AliasNameConflict` when a collection has that
    /// name; `AliasExists` when it belongs to another collection; `InvalidArgument` for a bad name;
    /// any error of the store.
    pub async fn create_alias(
        &self,
        database: &str,
        alias: &str,
        collection: &str,
    ) -> Result<(), Failure> {
        check_name(NameOf::Alias, alias)?;
        let _ddl = self.lock_names().await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let (target, name) = self.alias_target(&db, collection).await?;
            let Some((meta, version)) = self.read_collection(target).await? else {
                continue;
            };
            match self.read_name(&db, alias).await? {
                Some((entry, _)) if !entry.is_alias => {
                    return Err(alias_name_conflict(database, alias));
                }
                Some((entry, _)) if entry.collection == target => return Ok(()),
                Some((entry, _)) => {
                    let Some((other, _)) = self.read_collection(entry.collection).await? else {
                        continue;
                    };
                    return Err(Failure::new(
                        Code::AliasExists,
                        format!(
                            "{alias} is alias to another collection: {}: alias already exist[database={database}][alias={alias}]",
                            other.name
                        ),
                    ));
                }
                None => {}
            }
            let key = keys::name(db.id, alias);
            let meta = with_alias(&meta, alias)?;
            let txn = Txn::new()
                .expect_unchanged(&key, None)
                .expect_unchanged(&name.key, Some(&name))
                .expect_unchanged(&version.key, Some(&version));
            let txn = put(txn, &key, &alias_of(target))?;
            if self.commit_names(put(txn, &version.key, &meta)?).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("alias {alias}")))
    }

    /// Moves an alias to another collection.
    ///
    /// # Errors
    /// `DatabaseNotFound`, `CollectionNotFound`, `AliasNotFound`; `AliasNameConflict` when it is
    /// the name of a collection; any error of the store.
    pub async fn alter_alias(
        &self,
        database: &str,
        alias: &str,
        collection: &str,
    ) -> Result<(), Failure> {
        self.alter_alias_if(database, alias, collection, |_| Ok(()))
            .await
    }

    /// Like [`Self::alter_alias`], if `check` accepts the collection.
    ///
    /// # Errors
    /// The errors of [`Self::alter_alias`] and of `check`.
    pub async fn alter_alias_if(
        &self,
        database: &str,
        alias: &str,
        collection: &str,
        check: impl Fn(CollectionId) -> Result<(), Failure> + Send + Sync,
    ) -> Result<(), Failure> {
        check_name(NameOf::Alias, alias)?;
        let _ddl = self.lock_names().await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let (target, name) = self.alias_target(&db, collection).await?;
            check(target)?;
            let (entry, alias_version) = match self.read_name(&db, alias).await? {
                None => return Err(alias_not_found(database, alias)),
                Some((entry, _)) if !entry.is_alias => {
                    return Err(alias_name_conflict(database, alias));
                }
                Some((entry, _)) if entry.collection == target => return Ok(()),
                Some(found) => found,
            };
            let (Some(from), Some(to)) = (
                self.read_collection(entry.collection).await?,
                self.read_collection(target).await?,
            ) else {
                continue;
            };
            let mut without = from.0.clone();
            without.aliases.retain(|a| a != alias);
            let change = Move {
                to: with_alias(&to.0, alias)?,
                from: Some(without),
                before: vec![from, to],
                with: Txn::new()
                    .expect_unchanged(&alias_version.key, Some(&alias_version))
                    .expect_unchanged(&name.key, Some(&name)),
            };
            if self.move_names(&db, change).await?.is_some() {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("alias {alias}")))
    }

    /// Drops an alias. A missing one is not an error.
    ///
    /// # Errors
    /// `DatabaseNotFound`; `AliasNotFound` when it is the name of a collection; any error of the
    /// store.
    pub async fn drop_alias(&self, database: &str, alias: &str) -> Result<(), Failure> {
        let _ddl = self.lock_names().await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let Some((entry, alias_version)) = self.read_name(&db, alias).await? else {
                return Ok(());
            };
            if !entry.is_alias {
                return Err(alias_not_found(database, alias));
            }
            let Some((mut meta, version)) = self.read_collection(entry.collection).await? else {
                continue;
            };
            meta.aliases.retain(|a| a != alias);
            let txn = Txn::new()
                .expect_unchanged(&alias_version.key, Some(&alias_version))
                .expect_unchanged(&version.key, Some(&version))
                .delete(&alias_version.key);
            if self
                .commit_names(put(noting_move(txn), &version.key, &meta)?)
                .await?
            {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("alias {alias}")))
    }

    /// Drops all aliases of a collection, if it exists.
    ///
    /// # Errors
    /// `DatabaseNotFound`; any error of the store.
    pub async fn drop_aliases(&self, database: &str, id: CollectionId) -> Result<(), Failure> {
        let _ddl = self.lock_names().await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let found = self.read_collection(id).await?;
            let has_some =
                |meta: &CollectionMeta| meta.database == db.id && !meta.aliases.is_empty();
            let Some(found) = found.filter(|(meta, _)| has_some(meta)) else {
                return Ok(());
            };
            let change = Move {
                to: CollectionMeta {
                    aliases: Vec::new(),
                    ..found.0.clone()
                },
                from: None,
                before: vec![found],
                with: Txn::new(),
            };
            if self.move_names(&db, change).await?.is_some() {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("collection {id}")))
    }

    /// The collection that gets an alias. It must be given by its own name: there are no aliases of
    /// aliases.
    async fn alias_target(
        &self,
        database: &DatabaseMeta,
        collection: &str,
    ) -> Result<(CollectionId, Versioned), Failure> {
        match self.read_name(database, collection).await? {
            Some((entry, version)) if !entry.is_alias => Ok((entry.collection, version)),
            Some(_) | None => Err(collection_name_not_found(&database.name, collection)),
        }
    }

    /// The collection of this id in any state, and the version to compare with when it is changed.
    pub(super) async fn read_collection(
        &self,
        id: CollectionId,
    ) -> Result<Option<(CollectionMeta, Versioned)>, Failure> {
        Ok(self.read(&keys::collection(id)).await?)
    }
}

fn with_alias(old: &CollectionMeta, alias: &str) -> Result<CollectionMeta, Failure> {
    let mut meta = old.clone();
    meta.aliases.push(alias.to_owned());
    meta.aliases.sort();
    check_growth(Some(old), &meta)?;
    Ok(meta)
}

fn alias_of(collection: CollectionId) -> NameEntry {
    NameEntry {
        collection,
        is_alias: true,
    }
}
