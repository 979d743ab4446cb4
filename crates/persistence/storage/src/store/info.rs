//! What a manifest records about an object.

use std::fmt;

use holdfast_crypto::{Header, KeyId};

use crate::{ObjectPath, StorageError};

/// The BLAKE3 hash of an object's bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

impl Digest {
    /// The hash of these bytes.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(*blake3::hash(bytes).as_bytes())
    }

    /// Parses a hash from its canonical hexadecimal text.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let hash = Self(*blake3::Hash::from_hex(text).ok()?.as_bytes());
        // Only one spelling is valid.
        (hash.to_string() == text).then_some(hash)
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|b| write!(f, "{b:02x}"))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An object that was written: its name, and what its bytes must be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The object's name.
    pub path: ObjectPath,
    /// The object's size in bytes.
    pub size: u64,
    /// The hash of the object's stored bytes.
    pub blake3: Digest,
    /// The encryption header, if the object is encrypted. Size and hash are then those of the
    /// ciphertext.
    pub encryption: Option<Box<Header>>,
}

impl ObjectInfo {
    /// The id of the key that the object is encrypted with, if any.
    #[must_use]
    pub fn key(&self) -> Option<KeyId> {
        self.encryption.as_ref().map(|header| header.key)
    }

    /// The object's size after decryption.
    #[must_use]
    pub fn plain_size(&self) -> u64 {
        match self.encryption {
            Some(_) => holdfast_crypto::plain_size(self.size).unwrap_or(0),
            None => self.size,
        }
    }

    /// Checks that mapped bytes are those that were written. Another object's file in its place
    /// would pass every check of its own format. Call it after the format was checked, because that
    /// check can tell where the damage is. Hashes all bytes at about 1.4 GB per second, so never
    /// call it on an async thread.
    ///
    /// # Errors
    /// [`StorageError::Damaged`].
    pub fn check(&self, bytes: &[u8]) -> Result<(), StorageError> {
        if self.encryption.is_some() && bytes.len() as u64 == self.plain_size() {
            // Decryption has already authenticated the bytes.
            return Ok(());
        }
        check_hash(self, Digest::of(bytes))
    }
}

pub(crate) fn check_size(info: &ObjectInfo, found: u64) -> Result<(), StorageError> {
    if found == info.size {
        return Ok(());
    }
    let problem = format!("it has {found} bytes, not {}", info.size);
    Err(StorageError::damaged(&info.path, problem))
}

pub(super) fn check_hash(info: &ObjectInfo, found: Digest) -> Result<(), StorageError> {
    if found == info.blake3 {
        return Ok(());
    }
    let problem = format!("its BLAKE3 is {found}, not {}", info.blake3);
    Err(StorageError::damaged(&info.path, problem))
}
