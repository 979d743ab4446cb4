//! Keyrings, as the catalog and backups store them, and the encrypted messages in them.

use holdfast_crypto::FixedKeys;
use holdfast_meta::keyring::Keyring;

/// Reads a keyring, encodes it again, and decrypts its keys.
///
/// # Panics
/// If it changes on the way, or another message than that of the seed is accepted.
pub fn decode(input: &[u8]) {
    let Ok(keyring) = Keyring::from_bytes(input) else {
        return;
    };
    assert_eq!(
        Keyring::from_bytes(&keyring.to_bytes()).as_ref(),
        Ok(&keyring)
    );
    assert!(
        keyring
            .write_key()
            .is_none_or(|key| keyring.position(key).is_some())
    );
    for key in &keyring.keys {
        if let Ok(plain) = FixedKeys::data_key(1).decrypt(b"clear", &key.ciphertext) {
            assert_eq!(plain, [0, 1, 2, 3, 4]);
        }
    }
}
