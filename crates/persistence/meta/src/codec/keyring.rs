//! Keyrings.

use holdfast_crypto::{Fingerprint, KeyringId};
use holdfast_proto::persisted::catalog as pb;
use holdfast_types::DatabaseId;
use prost::Message;

use super::{InvalidField, Stored, from_bytes, positive};
use crate::keyring::{Keyring, WrappedDataKey, Wrapping, parse_root_keys};

impl Keyring {
    /// The keyring as a backup stores it.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_wire().encode_to_vec()
    }

    /// Decodes the result of [`Self::to_bytes`].
    ///
    /// # Errors
    /// The path of the field that can't be understood, and why.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, String> {
        from_bytes(bytes)
    }
}

impl Stored for Keyring {
    type Wire = pb::Keyring;

    fn to_wire(&self) -> pb::Keyring {
        let Self {
            id,
            database,
            wrappings,
            keys,
            current,
        } = self.clone();
        let wrapping = |it: Wrapping| pb::KeyWrapping {
            root_key: it.root_key,
            ciphertext: it.ciphertext,
            fingerprint: it.fingerprint.map(|it| it.0),
        };
        let key = |it: WrappedDataKey| pb::WrappedDataKey {
            version: it.version,
            ciphertext: it.ciphertext,
            created_ms: it.created_ms,
        };
        pb::Keyring {
            id: id.0.to_vec().into(),
            database: database.0,
            wrappings: wrappings.into_iter().map(wrapping).collect(),
            keys: keys.into_iter().map(key).collect(),
            current: current.unwrap_or(0),
        }
    }

    fn from_wire(wire: pb::Keyring) -> Result<Self, InvalidField> {
        let pb::Keyring {
            id,
            database,
            wrappings,
            keys,
            current,
        } = wire;
        if keys.is_empty() || keys.iter().any(|key| key.version == 0) {
            return Err(InvalidField::new(
                "keys",
                "there is none, or one has no version",
            ));
        }
        if current != 0 && keys.iter().all(|key| key.version != current) {
            return Err(InvalidField::new("current", "no key has this version"));
        }
        let wrapping = |it: pb::KeyWrapping| Wrapping {
            root_key: it.root_key,
            ciphertext: it.ciphertext,
            fingerprint: it.fingerprint.map(Fingerprint),
        };
        let key = |it: pb::WrappedDataKey| WrappedDataKey {
            version: it.version,
            ciphertext: it.ciphertext,
            created_ms: it.created_ms,
        };
        let id = id[..].try_into().map(KeyringId);
        let keyring = Self {
            id: id.map_err(|_| InvalidField::new("id", "it does not have 16 bytes"))?,
            database: DatabaseId(positive("database", database)?),
            wrappings: wrappings.into_iter().map(wrapping).collect(),
            keys: keys.into_iter().map(key).collect(),
            current: (current != 0).then_some(current),
        };
        let names = parse_root_keys(&keyring.root_keys().join(","));
        names.map_err(|failure| InvalidField::new("wrappings", failure.message))?;
        Ok(keyring)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{codec, keyring::keep_diverged, keys};

    const GOLDEN: &[u8] = b"\x0a\x100123456789abcdef\x10\x07\x1a\x0b\x0a\x06file/a\x12\x01w\x22\x07\x08\x01\x12\x01k\x18\x09\x28\x01";
    const WITH_FINGERPRINT: &[u8] = b"\x0a\x100123456789abcdef\x10\x07\x1a\x14\x0a\x06file/a\x12\x01w\x19\x02\x01\0\0\0\0\0\0\x22\x07\x08\x01\x12\x01k\x18\x09\x28\x01";

    #[test]
    fn the_bytes_never_change() {
        let mut keyring = Keyring {
            id: KeyringId(*b"0123456789abcdef"),
            database: DatabaseId(7),
            wrappings: vec![Wrapping {
                root_key: "file/a".to_owned(),
                ciphertext: "w".into(),
                fingerprint: None,
            }],
            keys: vec![WrappedDataKey {
                version: 1,
                ciphertext: "k".into(),
                created_ms: 9,
            }],
            current: Some(1),
        };
        assert_eq!(keyring.to_bytes(), GOLDEN);
        assert_eq!(Keyring::from_bytes(GOLDEN).as_ref(), Ok(&keyring));
        keyring.wrappings[0].fingerprint = Some(Fingerprint(0x0102));
        assert_eq!(keyring.to_bytes(), WITH_FINGERPRINT);
        assert_eq!(Keyring::from_bytes(WITH_FINGERPRINT), Ok(keyring));
    }

    #[test]
    fn a_standby_keeps_the_keys_that_its_primary_lacks() {
        let old = Keyring::from_bytes(GOLDEN).unwrap();
        let mut rotated = old.clone();
        rotated.keys.push(WrappedDataKey {
            version: 77,
            ..old.keys[0].clone()
        });
        let key = keys::keyring(old.database);
        let kept = |ours: &Keyring, theirs: Option<&Keyring>| {
            let encode = |it: &Keyring| codec::encode(&key, it).unwrap();
            let kept = keep_diverged(&key, Some(&encode(ours)), theirs.map(encode).as_ref());
            let (key, value) = kept.unwrap()?;
            Some(codec::decode::<Keyring>(&key, &value).unwrap())
        };
        assert_eq!(kept(&old, Some(&rotated)), None);
        assert_eq!(kept(&rotated, Some(&old)), Some(rotated));
        assert_eq!(kept(&old, None), Some(old));
    }
}
