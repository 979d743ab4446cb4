//! Makes and opens keyrings.
//!
//! Root keys wrap the keyring's own key, which encrypts the data keys. So a data key can be added
//! while a recovery key is offline.

use std::collections::BTreeMap;

use futures::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use holdfast_crypto::{DataKey, KeyId, KeyringId, SecretKey};
use holdfast_meta::keyring::{Keyring, WrappedDataKey, Wrapping};
use zeroize::Zeroizing;

use crate::root_keys::{RootKeyError, RootKeys};

const ASSOCIATED: &[u8] = b"data key";

/// A keyring whose keys are decrypted.
#[derive(Clone, Debug)]
pub(crate) struct Unwrapped {
    /// The name of the root key that unwrapped the keyring.
    pub(crate) root_key: String,
    pub(crate) own_key: SecretKey,
    pub(crate) data_keys: BTreeMap<u32, SecretKey>,
}

impl Unwrapped {
    /// Decrypts a keyring's data keys. Returns `None` if `own_key` is not the key of this keyring.
    pub(crate) fn new(keyring: &Keyring, root_key: &str, own_key: SecretKey) -> Option<Self> {
        let data_keys = keyring.keys.iter().map(|key| {
            let with = for_version(keyring.id, key.version, &own_key);
            Some((
                key.version,
                decrypt_key(&with, ASSOCIATED, &key.ciphertext)?,
            ))
        });
        Some(Self {
            root_key: root_key.to_owned(),
            data_keys: data_keys.collect::<Option<_>>()?,
            own_key,
        })
    }
}

fn for_version(keyring: KeyringId, version: u32, own_key: &SecretKey) -> DataKey {
    DataKey::new(KeyId { keyring, version }, own_key.clone())
}

pub(crate) fn decrypt_key(with: &DataKey, associated: &[u8], message: &[u8]) -> Option<SecretKey> {
    SecretKey::from_bytes(&Zeroizing::new(with.decrypt(associated, message).ok()?))
}

/// Appends a data key.
pub(crate) fn push_key(
    keyring: &mut Keyring,
    own_key: &SecretKey,
    version: u32,
    key: &SecretKey,
    created_ms: u64,
) {
    let ciphertext = for_version(keyring.id, version, own_key).encrypt(ASSOCIATED, key.expose());
    keyring.keys.push(WrappedDataKey {
        version,
        ciphertext: ciphertext.into(),
        created_ms,
    });
}

impl RootKeys {
    /// A new key for a keyring, and its wrappings.
    pub(crate) async fn new_own_key(
        &self,
        id: KeyringId,
        root_keys: &[String],
    ) -> Result<(SecretKey, Vec<Wrapping>), RootKeyError> {
        let key = SecretKey::random();
        let requests = Vec::from_iter(root_keys.iter().map(|name| self.wrap(name, id, &key)));
        let wrappings = try_join_all(requests).await?;
        Ok((key, wrappings))
    }

    /// Unwraps a keyring with the root key that `worked` before, or else with any other.
    ///
    /// If all fail, the error of `worked` decides between denial and outage. A key service in
    /// another region that is never reachable must not hide a revocation, and an offline key must
    /// not turn an outage into a revocation.
    pub(crate) async fn open(
        &self,
        keyring: &Keyring,
        worked: Option<&str>,
    ) -> Result<Unwrapped, RootKeyError> {
        let wrappings = keyring.wrappings.iter();
        let (first, others): (Vec<_>, Vec<_>) =
            wrappings.partition(|it| Some(&*it.root_key) == worked);
        let deciding = if first.is_empty() { others.len() } else { 1 };
        let mut errors = Vec::new();
        for round in [first, others] {
            let mut attempts = FuturesUnordered::new();
            for wrapping in round {
                attempts.push(self.open_with(keyring, wrapping));
            }
            while let Some(attempt) = attempts.next().await {
                match attempt {
                    Ok(unwrapped) => return Ok(unwrapped),
                    Err(error) => errors.push(error),
                }
            }
        }
        let mut problems = Vec::from_iter(errors.iter().map(ToString::to_string));
        problems.sort();
        if errors[..deciding]
            .iter()
            .any(|it| matches!(it, RootKeyError::Outage(_)))
        {
            Err(RootKeyError::Outage(problems.join("; ")))
        } else {
            Err(RootKeyError::Denied(problems.join("; ")))
        }
    }

    async fn open_with(
        &self,
        keyring: &Keyring,
        wrapping: &Wrapping,
    ) -> Result<Unwrapped, RootKeyError> {
        let own_key = self.unwrap(keyring.id, wrapping).await?;
        let name = &wrapping.root_key;
        Unwrapped::new(keyring, name, own_key).ok_or_else(|| {
            RootKeyError::Denied(format!("root key {name}: it has wrapped another keyring"))
        })
    }
}
