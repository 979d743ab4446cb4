//! DDL of aliases. An alias is a key among the names of its database, and an entry in its
//! collection. One transaction changes both, so names are unique, and a drop of the collection sees
//! its aliases.

use holdfast_types::{Code, CollectionId, Failure};

use super::{
    ATTEMPTS_MAX, Catalog, alias_name_conflict, alias_not_found, changed_too_often,
    collection_name_not_found, put,
};
use crate::{
    CollectionMeta, DatabaseMeta, NameOf, Txn, Versioned, check_name, codec::NameEntry, keys,
};

impl Catalog {
    /// Creates an alias of a collection. It is no error if the collection has that alias already.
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
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let (target, name) = self.alias_target(&db, collection).await?;
            let Some((mut meta, version)) = self.read_collection(target).await? else {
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
            add_alias(&mut meta, alias);
            let txn = Txn::new()
                .expect_unchanged(&key, None)
                .expect_unchanged(&name.key, Some(&name))
                .expect_unchanged(&version.key, Some(&version));
            let txn = put(txn, &key, &alias_of(target))?;
            if self.commit(put(txn, &version.key, &meta)?).await? {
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
        check_name(NameOf::Alias, alias)?;
        let _ddl = self.take_turn(&self.ddl).await?;
        for _ in 0..ATTEMPTS_MAX {
            let (db, _) = self.read_database(database).await?;
            let (target, name) = self.alias_target(&db, collection).await?;
            let (entry, alias_version) = match self.read_name(&db, alias).await? {
                None => return Err(alias_not_found(database, alias)),
                Some((entry, _)) if !entry.is_alias => {
                    return Err(alias_name_conflict(database, alias));
                }
                Some((entry, _)) if entry.collection == target => return Ok(()),
                Some(found) => found,
            };
            let (Some((mut from, from_version)), Some((mut to, to_version))) = (
                self.read_collection(entry.collection).await?,
                self.read_collection(target).await?,
            ) else {
                continue;
            };
            from.aliases.retain(|a| a != alias);
            add_alias(&mut to, alias);
            let key = keys::name(db.id, alias);
            let txn = Txn::new()
                .expect_unchanged(&key, Some(&alias_version))
                .expect_unchanged(&name.key, Some(&name))
                .expect_unchanged(&from_version.key, Some(&from_version))
                .expect_unchanged(&to_version.key, Some(&to_version));
            let txn = put(txn, &key, &alias_of(target))?;
            let txn = put(txn, &from_version.key, &from)?;
            if self.commit(put(txn, &to_version.key, &to)?).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("alias {alias}")))
    }

    /// Drops an alias. A missing one is no error.
    ///
    /// # Errors
    /// `DatabaseNotFound`; `AliasNotFound` when it is the name of a collection; any error of the
    /// store.
    pub async fn drop_alias(&self, database: &str, alias: &str) -> Result<(), Failure> {
        let _ddl = self.take_turn(&self.ddl).await?;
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
            if self.commit(put(txn, &version.key, &meta)?).await? {
                return Ok(());
            }
        }
        Err(changed_too_often(&format!("alias {alias}")))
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

fn add_alias(meta: &mut CollectionMeta, alias: &str) {
    meta.aliases.push(alias.to_owned());
    meta.aliases.sort();
}

fn alias_of(collection: CollectionId) -> NameEntry {
    NameEntry {
        collection,
        is_alias: true,
    }
}
