//! The handle through which the roles of a process get keys.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use holdfast_types::{CollectionId, DatabaseId, Failure};
use tokio::sync::watch;

use crate::{DataKey, Header, KeyId, KeyringId, Locked};

/// The database or collection whose keyring is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    /// A database. Also used for a collection that is not yet, or no longer, in the catalog.
    Database(DatabaseId),
    /// The database of a collection in the catalog.
    Collection(CollectionId),
}

impl From<DatabaseId> for Owner {
    fn from(id: DatabaseId) -> Self {
        Self::Database(id)
    }
}

impl From<CollectionId> for Owner {
    fn from(id: CollectionId) -> Self {
        Self::Collection(id)
    }
}

/// A keyring as the catalog and backups store it. Useless without one of its root keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrappedKeyring(pub Vec<u8>);

/// Where keys come from. [`Keys`] documents the methods.
#[async_trait]
pub trait KeySource: Send + Sync {
    /// See [`Keys::write_key_id`].
    ///
    /// # Errors
    /// See [`Keys::write_key_id`].
    fn write_key_id(&self, owner: Owner) -> Result<Option<KeyId>, Failure>;

    /// See [`Keys::cached_key`].
    fn cached_key(&self, id: KeyId) -> Option<DataKey>;

    /// See [`Keys::key`].
    async fn key(&self, id: KeyId) -> Result<DataKey, Locked>;

    /// See [`Keys::check`].
    ///
    /// # Errors
    /// See [`Keys::check`].
    fn check(&self, owner: Owner) -> Result<(), Locked>;

    /// See [`Keys::wrapped`].
    fn wrapped(&self, id: KeyringId) -> Option<WrappedKeyring>;

    /// See [`Keys::add_wrapped`].
    ///
    /// # Errors
    /// See [`Keys::add_wrapped`].
    fn add_wrapped(&self, keyring: &WrappedKeyring) -> Result<KeyringId, Failure>;
}

/// The keys of one process. Clones share their state. Until a source is attached, every database is
/// unencrypted and every decryption fails with `Locked`.
#[derive(Clone, Default)]
pub struct Keys(Arc<Shared>);

#[derive(Default)]
struct Shared {
    source: OnceLock<Arc<dyn KeySource>>,
    locked: watch::Sender<BTreeSet<KeyringId>>,
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}

impl Keys {
    /// Attaches the key source that `make` returns. `make` receives the sender behind
    /// [`Self::locked`].
    ///
    /// # Panics
    /// If there is a source already.
    pub fn attach<S: KeySource + 'static>(
        &self,
        make: impl FnOnce(watch::Sender<BTreeSet<KeyringId>>) -> Arc<S>,
    ) -> Arc<S> {
        let source = make(self.0.locked.clone());
        let attached = self.0.source.set(Arc::clone(&source) as _);
        assert!(attached.is_ok(), "keys have one source");
        source
    }

    /// Returns the id of the key for new rows according to this process's catalog, or `None` for an
    /// unencrypted database. Also works while the database is locked.
    ///
    /// # Errors
    /// `CollectionNotFound` if the server has keyrings and the collection is
    /// unknown, since it may be encrypted. `Locked` if the keyring is missing.
    pub fn write_key_id(&self, owner: impl Into<Owner>) -> Result<Option<KeyId>, Failure> {
        let source = self.0.source.get();
        source.map_or(Ok(None), |source| source.write_key_id(owner.into()))
    }

    /// Returns the key that encrypts new rows, as chosen by [`Self::write_key_id`].
    ///
    /// # Errors
    /// The errors of [`Self::write_key_id`], and `Locked` if the key is not available.
    pub async fn write_key(&self, owner: impl Into<Owner>) -> Result<Option<DataKey>, Failure> {
        match self.write_key_id(owner)? {
            Some(id) => Ok(Some(self.key(id).await?)),
            None => Ok(None),
        }
    }

    /// The key, if it is in memory. `None` does not mean that it is locked: ask [`Self::key`].
    #[must_use]
    pub fn cached_key(&self, id: KeyId) -> Option<DataKey> {
        self.0.source.get()?.cached_key(id)
    }

    /// Returns the key with this id. Only the first use of a keyring waits for the catalog and the
    /// key service. A keyring that is known to be locked fails at once. Cancel safe.
    ///
    /// # Errors
    /// The key is not available. [`Self::locked`] changes when it is worth asking again.
    pub async fn key(&self, id: KeyId) -> Result<DataKey, Locked> {
        let source = self.0.source.get().ok_or_else(|| no_source(&id))?;
        match source.cached_key(id) {
            Some(key) => Ok(key),
            None => source.key(id).await,
        }
    }

    /// Decrypts a message of [`DataKey::encrypt`] with the key that it names.
    ///
    /// # Errors
    /// `Locked` if the key is not available, `Corrupt` if the message is damaged.
    pub async fn decrypt(&self, associated: &[u8], message: &[u8]) -> Result<Vec<u8>, Failure> {
        let key = self.key(Header::parse(message)?.key).await?;
        Ok(key.decrypt(associated, message)?)
    }

    /// Refuses a database that is known to be locked. Cheap enough for every call.
    ///
    /// # Errors
    /// Fails if the owner's database is locked.
    pub fn check(&self, owner: impl Into<Owner>) -> Result<(), Locked> {
        let source = self.0.source.get();
        source.map_or(Ok(()), |source| source.check(owner.into()))
    }

    /// Watches the set of locked keyrings. The receiver is also notified when new keys arrive.
    #[must_use]
    pub fn locked(&self) -> watch::Receiver<BTreeSet<KeyringId>> {
        self.0.locked.subscribe()
    }

    /// Returns a keyring in the form that a backup stores, even if it is locked or its database was
    /// dropped.
    #[must_use]
    pub fn wrapped(&self, id: KeyringId) -> Option<WrappedKeyring> {
        self.0.source.get()?.wrapped(id)
    }

    /// Adds a backup's keyring to this process only, so that it can decrypt the backup's data.
    ///
    /// # Errors
    /// `Corrupt` if the bytes are not a keyring; `Locked` if no key source is attached.
    pub fn add_wrapped(&self, keyring: &WrappedKeyring) -> Result<KeyringId, Failure> {
        let source = self.0.source.get();
        let source = source.ok_or_else(|| no_source(&"the keyring of a backup"))?;
        source.add_wrapped(keyring)
    }
}

fn no_source(what: &dyn fmt::Display) -> Locked {
    Locked(format!("{what} is needed, and this process has no keys"))
}
