//! The keys of a backup, and copies of segments under another key.

use std::collections::BTreeSet;

use holdfast_crypto::{DataKey, Keys};
use holdfast_meta::{
    Catalog,
    keyring::{Keyring, name_here, set_root_keys},
};
use holdfast_storage::{Manifest, ObjectInfo, SegmentEntry, Store, Uncommitted, paths::ObjectName};
use holdfast_types::{Code, Coded, Failure, ShardId};

use crate::{BackedUpCollection, Backup, Location, Progress};

/// Copies segments under another key. Rows and indexes are not rebuilt.
pub struct Reencryption<'r> {
    /// The store that gets the copies.
    pub store: &'r Store,
    /// The backup location to read the files from. `None` reads them from `store`.
    pub from: Option<&'r Location>,
    /// The new key.
    pub key: &'r DataKey,
    /// Counts the objects, and limits the speed.
    pub progress: &'r Progress,
    /// Deletes the copies unless they are committed.
    pub attempt: &'r Uncommitted,
}

impl Reencryption<'_> {
    /// Re-encrypts all objects of `segment`, which must already have its new id, and updates the
    /// entry to name the copies.
    ///
    /// # Errors
    /// `Locked`; `Corrupt` if a file is damaged; or a store is unreachable or full.
    pub async fn copy(&self, shard: ShardId, segment: &mut SegmentEntry) -> Result<(), Failure> {
        let bounds = self.store.bounds(segment).await?.into_owned();
        let mut lost = Vec::new();
        for (object, path) in segment.copy_names(shard) {
            let source = self
                .from
                .map(|location| (location, location.path_of(object)));
            let from = source.as_ref().map(|(location, path)| location.place(path));
            // The coordinator builds a missing index again. Damage in a backup must be reported.
            let is_dispensable = from.is_none() && matches!(path.name(), ObjectName::Index { .. });
            match Box::pin(
                self.store
                    .reencrypt(object, from, path, self.key, self.progress),
            )
            .await
            {
                Err(error) if is_dispensable && error.code() == Code::Corrupt => {
                    lost.push(object.path.clone());
                }
                copied => {
                    *object = copied?;
                    self.attempt.add(object);
                }
            }
            self.progress.done(0);
        }
        segment
            .indexes
            .retain(|index| !lost.contains(&index.object.path));
        segment.bounds = self.store.stored_bounds(&segment.files, bounds).await?;
        Ok(())
    }
}

impl Location {
    /// Checks that this process can decrypt a collection of a backup. Damaged manifests are left to
    /// its restore.
    ///
    /// # Errors
    /// `Locked`.
    pub async fn check_keys(
        &self,
        backup: &Backup,
        collection: &BackedUpCollection,
        keys: &Keys,
    ) -> Result<(), Failure> {
        if backup.keyrings.is_empty() {
            return Ok(());
        }
        let manifests = Vec::from_iter(self.manifests(collection).await.into_iter().flatten());
        backup.unwrap_keys(&manifests, keys).await
    }
}

impl Backup {
    /// The keyrings, as they were wrapped when the backup was made.
    ///
    /// # Errors
    /// `Corrupt` if a keyring is damaged.
    pub fn decoded_keyrings(&self) -> Result<Vec<Keyring>, Failure> {
        let damaged = |problem| {
            Failure::new(
                Code::Corrupt,
                format!("a keyring of backup {} is damaged: {problem}", self.name),
            )
        };
        self.keyrings
            .iter()
            .map(|wrapped| Keyring::from_bytes(&wrapped.0).map_err(damaged))
            .collect()
    }

    /// Checks that a new server with the root keys of this process could open the backup, and give
    /// its databases new keyrings. The data keys that this process has already don't count. Call
    /// [`Self::rename_root_keys`] first, as a restore does.
    ///
    /// # Errors
    /// `Locked` if a root key is gone; `Unavailable` if a key service does not answer.
    pub async fn check_root_keys(&self, catalog: &Catalog) -> Result<(), Failure> {
        for keyring in self.decoded_keyrings()? {
            let database = self
                .database(keyring.database)
                .map_or("(dropped)", |it| &it.name);
            catalog.try_unwrap(&keyring).await.map_err(|failure| {
                failure.within(format_args!(
                    "on a new server, database {database} of this backup is locked"
                ))
            })?;
        }
        for database in &self.databases {
            let wrapped = catalog.try_wrap(&database.name, &database.properties).await;
            wrapped.map_err(|failure| failure.within("on a new server"))?;
        }
        Ok(())
    }

    /// Makes the properties of the databases name their root keys as this process does, so that a
    /// restored database gets no other key of the same name. One that has no root key left then gets
    /// the default ones, if there are any.
    ///
    /// # Errors
    /// `Corrupt` if a keyring is damaged.
    pub async fn rename_root_keys(&mut self, catalog: &Catalog) -> Result<(), Failure> {
        if self.keyrings.is_empty() {
            return Ok(());
        }
        let key_files = catalog.key_files().await;
        for keyring in self.decoded_keyrings()? {
            let mut names = Vec::new();
            for root_key in catalog.root_keys_of(&keyring).await {
                let name = name_here(&root_key, &key_files).filter(|it| !names.contains(it));
                names.extend(name);
            }
            if names.is_empty() {
                names = catalog.default_root_keys();
            }
            let mut databases = self.databases.iter_mut();
            let database = databases.find(|it| it.id == keyring.database && it.is_encrypted());
            if let Some(database) = database.filter(|_| !names.is_empty()) {
                set_root_keys(&mut database.properties, &names);
            }
        }
        Ok(())
    }

    /// Gets the keys of the objects that these manifests name.
    pub(crate) async fn unwrap_keys(
        &self,
        manifests: &[Option<Manifest>],
        keys: &Keys,
    ) -> Result<(), Failure> {
        for keyring in &self.keyrings {
            keys.add_wrapped(keyring)?;
        }
        let objects = manifests.iter().flatten().flat_map(Manifest::objects);
        let needed: BTreeSet<_> = objects.filter_map(ObjectInfo::key).collect();
        for id in needed {
            keys.key(id).await?;
        }
        Ok(())
    }
}
