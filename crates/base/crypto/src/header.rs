//! The header of every ciphertext: the id of its key, and a salt.

use ring::digest::{SHA256, digest};

use crate::{Damaged, KeyId, KeyringId, key::fill_random};

/// Size of a header.
pub const HEADER_BYTES: usize = 64;
const MAGIC: &[u8; 8] = b"HFCRYPT1";
const CHECKSUM_AT: usize = 60;

/// The beginning of a ciphertext. It is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Header {
    /// The key that decrypts what follows.
    pub key: KeyId,
    pub(crate) salt: [u8; 32],
}

impl Header {
    pub(crate) fn random(key: KeyId) -> Self {
        let mut salt = [0; 32];
        fill_random(&mut salt);
        Self { key, salt }
    }

    /// Parses the header at the start of `bytes`.
    ///
    /// # Errors
    /// Fails if the header is missing, truncated or damaged.
    pub fn parse(bytes: &[u8]) -> Result<Self, Damaged> {
        let fields = || {
            let (keyring, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
            let (version, rest) = rest.split_first_chunk()?;
            let key = KeyId {
                keyring: KeyringId(*keyring),
                version: u32::from_le_bytes(*version),
            };
            let salt = *rest.first_chunk()?;
            Some(Self { key, salt })
        };
        let checked = fields().filter(|header| bytes.starts_with(&header.to_bytes()));
        checked.ok_or(Damaged::Header)
    }

    /// The header as it is stored.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..8].copy_from_slice(MAGIC);
        bytes[8..24].copy_from_slice(&self.key.keyring.0);
        bytes[24..28].copy_from_slice(&self.key.version.to_le_bytes());
        bytes[28..CHECKSUM_AT].copy_from_slice(&self.salt);
        // Without a checksum, a damaged key id would look like a key that is not available.
        let checksum = digest(&SHA256, &bytes[..CHECKSUM_AT]);
        bytes[CHECKSUM_AT..].copy_from_slice(&checksum.as_ref()[..4]);
        bytes
    }
}
