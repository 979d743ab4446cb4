//! The wrapped keys of an encrypted database, and the properties that ask for them.
//!
//! **Invariant:** no keyring and no data key is ever deleted, because history, salvages and backups
//! may need it long after its database is gone.

use async_trait::async_trait;
use bytes::Bytes;
use holdfast_crypto::{KeyId, KeyringId, Locked};
use holdfast_types::{DatabaseId, Failure};

use crate::{DatabaseMeta, MetaError, codec, keys, property::is_on};

/// Property of a database: whether its rows are encrypted.
pub const CIPHER_ENABLED: &str = "cipher.enabled";
/// Property of a database: its root keys, separated by commas.
pub const CIPHER_KEY: &str = "cipher.key";
/// All root keys of a keyring may have to be tried before a revocation is noticed.
const ROOT_KEYS_MAX: usize = 4;

/// The data keys of a database, encrypted with the keyring's own key, which root keys wrap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Keyring {
    /// Never changes.
    pub id: KeyringId,
    /// The database that it was made for.
    pub database: DatabaseId,
    /// Any one of them is enough to unwrap it.
    pub wrappings: Vec<Wrapping>,
    /// From the oldest to the newest.
    pub keys: Vec<WrappedDataKey>,
    /// The version that encrypts new rows. `None` while encryption is being turned on.
    pub current: Option<u32>,
}

/// The key of a keyring, as one root key has encrypted it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wrapping {
    /// `provider/name`.
    pub root_key: String,
    /// What the provider has returned.
    pub ciphertext: Bytes,
}

/// A data key, encrypted with the key of its keyring.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrappedDataKey {
    /// See [`KeyId::version`].
    pub version: u32,
    /// An encrypted message.
    pub ciphertext: Bytes,
    /// When it was made, in Unix milliseconds.
    pub created_ms: u64,
}

impl Keyring {
    /// The key that encrypts new rows.
    #[must_use]
    pub fn write_key(&self) -> Option<KeyId> {
        let keyring = self.id;
        self.current.map(|version| KeyId { keyring, version })
    }

    /// The position of a key in [`Self::keys`], if it is one of them.
    #[must_use]
    pub fn position(&self, key: KeyId) -> Option<usize> {
        let position = self.keys.iter().position(|it| it.version == key.version);
        position.filter(|_| key.keyring == self.id)
    }

    /// The names of its root keys.
    #[must_use]
    pub fn root_keys(&self) -> Vec<String> {
        self.wrappings
            .iter()
            .map(|it| it.root_key.clone())
            .collect()
    }

    pub(crate) fn with_newest_key_current(mut self) -> Self {
        self.current = self.keys.last().map(|key| key.version);
        self
    }
}

/// What the last attempt of a process to unwrap a keyring has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyringHealth {
    /// Whether the process lacks its keys.
    pub is_locked: bool,
    /// Why the attempt failed. During an outage, that does not lock the keyring at once.
    pub problem: Option<String>,
}

/// Does for a catalog what needs root keys. It stores nothing, and leaves [`Keyring::current`] alone.
#[async_trait]
pub trait KeyManager: Send + Sync {
    /// The root keys of a new database that names none. Empty if such a database is plain.
    fn default_root_keys(&self) -> Vec<String>;

    /// A keyring with one data key. Every root key has wrapped it, and unwrapped it again.
    async fn create(&self, database: DatabaseId, root_keys: &[String]) -> Result<Keyring, Failure>;

    /// The same data keys under these root keys.
    async fn rewrap(&self, keyring: &Keyring, root_keys: &[String]) -> Result<Keyring, Failure>;

    /// The keyring with one more data key.
    async fn add_key(&self, keyring: &Keyring) -> Result<Keyring, Failure>;

    /// Waits only if this process has not tried the keyring yet.
    async fn health(&self, keyring: &Keyring) -> KeyringHealth;

    /// Asks the root keys to unwrap exactly this value of a keyring, whatever keys the process has.
    async fn try_unwrap(&self, keyring: &Keyring) -> Result<(), Failure>;

    /// Refuses a database that is known to be locked.
    ///
    /// # Errors
    /// It is locked.
    fn check_unlocked(&self, database: DatabaseId) -> Result<(), Locked>;
}

/// Whether a property is about encryption.
#[must_use]
pub fn is_cipher_property(key: &str) -> bool {
    key == CIPHER_ENABLED || key == CIPHER_KEY
}

/// Parses a value of [`CIPHER_KEY`].
///
/// # Errors
/// `InvalidArgument`. The message does not repeat the value, which may be a key given by mistake.
pub fn parse_root_keys(list: &str) -> Result<Vec<String>, Failure> {
    let mut names: Vec<String> = Vec::new();
    for name in list.split(',').map(str::trim) {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:/".contains(c);
        let is_valid = name.len() <= 512 && name.contains('/') && name.chars().all(is_allowed);
        if !is_valid || names.len() == ROOT_KEYS_MAX || names.iter().any(|it| it == name) {
            return Err(Failure::invalid(format!(
                "expected 1 to {ROOT_KEYS_MAX} different root keys, separated by commas, such as file/shop, vault/shop or aws-kms/alias/shop"
            )));
        }
        names.push(name.to_owned());
    }
    Ok(names)
}

/// What the properties of a database say about encryption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cipher<'p> {
    pub(crate) is_enabled: Option<bool>,
    pub(crate) root_keys: Option<&'p str>,
}

impl<'p> Cipher<'p> {
    pub(crate) fn of(properties: &'p [(String, String)]) -> Self {
        let get = |key| properties.iter().find(|it| it.0 == key).map(|it| &*it.1);
        // Release 0.3.0 stored `false` for any property that it did not support.
        let is_list = |it: &&str| !it.is_empty() && !it.eq_ignore_ascii_case("false");
        let root_keys = get(CIPHER_KEY).filter(is_list);
        Self {
            is_enabled: get(CIPHER_ENABLED).map(is_on).or(root_keys.map(|_| true)),
            root_keys,
        }
    }
}

/// Makes the properties say that these root keys encrypt the database.
pub(crate) fn set_root_keys(properties: &mut Vec<(String, String)>, root_keys: &[String]) {
    properties.retain(|(key, _)| !is_cipher_property(key));
    properties.push((CIPHER_ENABLED.to_owned(), "true".to_owned()));
    properties.push((CIPHER_KEY.to_owned(), root_keys.join(",")));
}

impl DatabaseMeta {
    /// Whether its properties say that it is encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        Cipher::of(&self.properties).is_enabled == Some(true)
    }
}

/// What a standby site must store when it replaces `ours` by its primary's value. A former primary
/// may have data keys that never reached its successor, and its salvage needs them.
///
/// # Errors
/// [`MetaError::Damaged`].
pub fn keep_diverged(
    key: &str,
    ours: Option<&Bytes>,
    theirs: Option<&Bytes>,
) -> Result<Option<(String, Bytes)>, MetaError> {
    if !key.starts_with(keys::KEYRINGS) {
        return Ok(None);
    }
    let decode = |value: Option<&Bytes>| value.map(|it| codec::decode(key, it)).transpose();
    let theirs: Option<Keyring> = decode(theirs)?;
    let Some(ours) = decode(ours)? else {
        return Ok(None);
    };
    let mut ids = ours.keys.iter().map(|it| KeyId {
        keyring: ours.id,
        version: it.version,
    });
    let Some(lost) = ids.rfind(|id| theirs.as_ref().is_none_or(|it| it.position(*id).is_none()))
    else {
        return Ok(None);
    };
    let key = format!(
        "{}{}/{}",
        keys::DIVERGED_KEYRINGS,
        lost.keyring,
        lost.version
    );
    let value = codec::encode(&key, &ours)?;
    Ok(Some((key, value)))
}
