//! Tokens for operators. Anyone who can read the metadata store may see the status of every
//! process, so `holdfast ctl` needs no password: it proves that it knows a secret that is stored
//! there.

use holdfast_meta::{MetaError, MetaStore};

use crate::codec::{self, OPERATORS};

/// How long a token is valid, in milliseconds. The clock skew between machines must be smaller.
const VALID_MS: u64 = 60_000;
const PREFIX: &str = "operator_";

/// Creates an operator token that is valid for a minute. `None` if the cluster never required
/// logins.
///
/// # Errors
/// The store is unreachable or damaged.
pub async fn token(store: &dyn MetaStore, now_ms: u64) -> Result<Option<String>, MetaError> {
    let Some(stored) = store.get(OPERATORS).await? else {
        return Ok(None);
    };
    let secret = codec::decode_secret(&stored.value)?;
    Ok(Some(new_token(secret, now_ms)))
}

pub(crate) fn new_token(secret: [u8; 32], now_ms: u64) -> String {
    token_until(secret, now_ms.saturating_add(VALID_MS))
}

fn token_until(secret: [u8; 32], until: u64) -> String {
    let proof = blake3::keyed_hash(&secret, &until.to_le_bytes());
    format!("Bearer {PREFIX}{until}_{}", proof.to_hex())
}

/// Whether a token was created with this secret, and is still valid.
pub(crate) fn verify(secret: [u8; 32], authorization: &str, now_ms: u64) -> bool {
    let parts = authorization
        .strip_prefix("Bearer ")
        .and_then(|token| token.strip_prefix(PREFIX)?.split_once('_'));
    let Some((until, proof)) = parts else {
        return false;
    };
    let (Ok(until), Ok(proof)) = (until.parse::<u64>(), blake3::Hash::from_hex(proof)) else {
        return false;
    };
    // Hashes are compared in constant time.
    blake3::keyed_hash(&secret, &until.to_le_bytes()) == proof
        && (now_ms..=now_ms.saturating_add(2 * VALID_MS)).contains(&until)
}

/// Bytes as hexadecimal digits.
pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_for_a_minute_and_for_one_cluster() {
        let token = token_until([1; 32], 100_000);
        assert!(verify([1; 32], &token, 40_000));
        assert!(!verify([2; 32], &token, 40_000));
        assert!(!verify([1; 32], &token, 100_001));
        assert!(!verify([1; 32], &token.replace("100000", "100001"), 40_000));
        assert!(!verify([1; 32], "Bearer operator_1_2", 0));
        assert!(!verify([1; 32], &token_until([1; 32], u64::MAX), 40_000));
    }
}
