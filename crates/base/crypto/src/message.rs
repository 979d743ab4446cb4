//! Ciphertexts that are read as a whole: a header, the encrypted bytes, and one tag.

use ring::aead::{Aad, NONCE_LEN, Nonce};

use crate::{Damaged, DataKey, HEADER_BYTES, Header, TAG_BYTES};

const PURPOSE: &[u8] = b"holdfast message";

/// Each message has a key of its own, so one nonce serves all.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl DataKey {
    /// Encrypts a message with a new salt. `associated` is authenticated, but not stored.
    #[must_use]
    pub fn encrypt(&self, associated: &[u8], plain: &[u8]) -> Vec<u8> {
        self.encrypt_parts(associated, &[plain])
    }

    /// Like [`Self::encrypt`], for the concatenation of `parts`.
    ///
    /// # Panics
    /// If they have 64 GiB or more.
    #[must_use]
    pub fn encrypt_parts(&self, associated: &[u8], parts: &[&[u8]]) -> Vec<u8> {
        let header = Header::random(self.id());
        let size: usize = parts.iter().map(|part| part.len()).sum();
        let mut message = Vec::with_capacity(HEADER_BYTES + size + TAG_BYTES);
        message.extend_from_slice(&header.to_bytes());
        for part in parts {
            message.extend_from_slice(part);
        }
        let key = self.derive(&header, PURPOSE);
        let body = &mut message[HEADER_BYTES..];
        let tag = key.seal_in_place_separate_tag(nonce(), Aad::from(associated), body);
        message.extend_from_slice(tag.expect("a message is below 64 GiB").as_ref());
        message
    }

    /// Decrypts a message whose [`Header`] names this key.
    ///
    /// # Errors
    /// The message or `associated` are not what was encrypted.
    pub fn decrypt(&self, associated: &[u8], message: &[u8]) -> Result<Vec<u8>, Damaged> {
        let header = Header::parse(message)?;
        if header.key != self.id() {
            return Err(Damaged::Header);
        }
        let mut body = message[HEADER_BYTES..].to_vec();
        let key = self.derive(&header, PURPOSE);
        let plain = key.open_in_place(nonce(), Aad::from(associated), &mut body);
        let size = plain.map_err(|_| Damaged::Tag(HEADER_BYTES as u64))?.len();
        body.truncate(size);
        Ok(body)
    }
}
