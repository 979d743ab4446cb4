//! The two reasons why a ciphertext can't be read.

use holdfast_types::{Code, Coded};

/// A key is not available. The encrypted data is intact, and the key may become available again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Locked(pub String);

impl Coded for Locked {
    fn code(&self) -> Code {
        Code::Locked
    }
}

/// The key is correct, but the ciphertext was changed or truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damaged {
    /// The header is cut off, or was changed.
    #[error("the encryption header is not valid")]
    Header,
    /// No ciphertext has this size.
    #[error("the encrypted bytes have the wrong size")]
    Size,
    /// The ciphertext or its associated data were changed.
    #[error("the encrypted bytes at offset {0} fail authentication")]
    Tag(u64),
}

impl Coded for Damaged {
    fn code(&self) -> Code {
        Code::Corrupt
    }
}
