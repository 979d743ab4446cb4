//! Ciphertexts that are read as a whole: a header, the encrypted bytes, and one tag.

use ring::aead::{Aad, NONCE_LEN, Nonce};

use crate::{Damaged, DataKey, HEADER_BYTES, Header, TAG_BYTES};

const PURPOSE: &[u8] = b"holdfast message";

/// Each message has its own derived key, so all messages can use the same nonce.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

impl DataKey {
    /// Encrypts a message with a new salt. `associated` is authenticated, but not stored.
    #[must_use]
    pub fn encrypt(&self, associated: &[u8], plain: &[u8]) -> Vec<u8> {
        let mut message = Vec::with_capacity(HEADER_BYTES + plain.len() + TAG_BYTES);
        self.append_encrypted(associated, &mut message, |out| out.extend_from_slice(plain));
        message
    }

    /// Like [`Self::encrypt`], for the bytes that `append` adds to `out`. They are encrypted in place.
    ///
    /// # Panics
    /// If `append` adds 64 GiB or more.
    pub fn append_encrypted(
        &self,
        associated: &[u8],
        out: &mut Vec<u8>,
        append: impl FnOnce(&mut Vec<u8>),
    ) {
        let header = Header::random(self.id());
        out.extend_from_slice(&header.to_bytes());
        let start = out.len();
        append(out);
        let key = self.derive(&header, PURPOSE);
        let tag = key.seal_in_place_separate_tag(nonce(), Aad::from(associated), &mut out[start..]);
        out.extend_from_slice(tag.expect("a message is below 64 GiB").as_ref());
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
