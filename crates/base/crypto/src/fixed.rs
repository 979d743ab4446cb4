//! A source of keys for tests: one keyring in memory, which encrypts every database.

use std::{collections::BTreeSet, sync::Arc};

use async_trait::async_trait;
use holdfast_types::{Code, Failure};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{DataKey, KeyId, KeySource, KeyringId, Keys, Locked, Owner, SecretKey, WrappedKeyring};

const KEYRING: KeyringId = KeyringId([7; 16]);

/// One keyring with the same, publicly known keys in every instance.
pub struct FixedKeys {
    current: Mutex<u32>,
    locked: watch::Sender<BTreeSet<KeyringId>>,
}

impl FixedKeys {
    /// Creates the keyring and attaches it to `keys` as their source.
    pub fn attach(keys: &Keys) -> Arc<Self> {
        let current = Mutex::new(1);
        keys.attach(|locked| Arc::new(Self { current, locked }))
    }

    /// The key of this version.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn data_key(version: u32) -> DataKey {
        let secret = SecretKey::from_bytes(&version.to_le_bytes().repeat(8));
        let id = KeyId {
            keyring: KEYRING,
            version,
        };
        DataKey::new(id, secret.expect("32 bytes"))
    }

    /// Encrypts new rows with the next version.
    pub fn rotate(&self) {
        *self.current.lock() += 1;
    }

    /// Locks or unlocks the keyring.
    pub fn set_locked(&self, is_locked: bool) {
        let locked = is_locked.then_some(KEYRING);
        self.locked.send_replace(locked.into_iter().collect());
    }
}

#[async_trait]
impl KeySource for FixedKeys {
    fn write_key_id(&self, _: Owner) -> Result<Option<KeyId>, Failure> {
        Ok(Some(Self::data_key(*self.current.lock()).id()))
    }

    fn cached_key(&self, id: KeyId) -> Option<DataKey> {
        let is_there = id.keyring == KEYRING && self.locked.borrow().is_empty();
        is_there.then(|| Self::data_key(id.version))
    }

    async fn key(&self, id: KeyId) -> Result<DataKey, Locked> {
        let key = self.cached_key(id);
        key.ok_or_else(|| Locked(format!("{id} is locked")))
    }

    fn check(&self, _: Owner) -> Result<(), Locked> {
        if self.locked.borrow().is_empty() {
            Ok(())
        } else {
            Err(Locked("the database is locked".to_owned()))
        }
    }

    fn wrapped(&self, id: KeyringId) -> Option<WrappedKeyring> {
        (id == KEYRING).then(|| WrappedKeyring(id.0.to_vec()))
    }

    fn add_wrapped(&self, keyring: &WrappedKeyring) -> Result<KeyringId, Failure> {
        let known = (keyring.0 == KEYRING.0).then_some(KEYRING);
        known.ok_or_else(|| Failure::new(Code::Corrupt, "not the keyring of the tests"))
    }
}
