//! Texts in stored metadata that may quote rows, such as a filter or the reason why an import failed.

use std::fmt::Write;

use holdfast_types::Failure;

use crate::{Damaged, Keys, Owner};

/// Marks an encrypted text; the ciphertext follows in hexadecimal. No filter can begin with this
/// prefix.
const PREFIX: &str = "encrypted:";

impl Keys {
    /// Encrypts a text for storage. Returns it unchanged if the database is not encrypted.
    ///
    /// # Errors
    /// As [`Self::write_key`].
    pub async fn encrypt_text(
        &self,
        owner: impl Into<Owner>,
        text: &str,
    ) -> Result<String, Failure> {
        let Some(key) = self.write_key(owner).await? else {
            return Ok(text.to_owned());
        };
        let mut stored = PREFIX.to_owned();
        for byte in key.encrypt(PREFIX.as_bytes(), text.as_bytes()) {
            write!(stored, "{byte:02x}").unwrap_or_default();
        }
        Ok(stored)
    }

    /// Reverses [`Self::encrypt_text`].
    ///
    /// # Errors
    /// `Locked` if the key is not available, `Corrupt` if the ciphertext is damaged.
    pub async fn decrypt_text(&self, stored: &str) -> Result<String, Failure> {
        let Some(hex) = stored.strip_prefix(PREFIX) else {
            return Ok(stored.to_owned());
        };
        let byte = |at: usize| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let message: Option<Vec<u8>> = (0..hex.len()).step_by(2).map(byte).collect();
        let plain = self
            .decrypt(PREFIX.as_bytes(), &message.ok_or(Damaged::Size)?)
            .await?;
        Ok(String::from_utf8_lossy(&plain).into_owned())
    }

    /// Decrypts `text` in place for display. On failure, replaces it with the reason.
    pub async fn reveal(&self, text: &mut String) {
        let plain = self.decrypt_text(text).await;
        *text = plain.unwrap_or_else(|failure| format!("(encrypted; {})", failure.message));
    }
}
