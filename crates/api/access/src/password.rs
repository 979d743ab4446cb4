//! Argon2id, with the parameters that OWASP recommends: 19 MiB, two passes, one thread. A password
//! takes tens of milliseconds, so both functions belong on the CPU pool.

use argon2::{
    Argon2,
    password_hash::{PasswordHasher, PasswordVerifier, phc::PasswordHash},
};
use holdfast_types::Failure;

/// A dummy hash that matches no password. It is checked when a user does not exist, so that this
/// takes as long as a wrong password.
const NOBODY: &str =
    "$argon2id$v=19$m=19456,t=2,p=1$bm9ib2R5aGFzdGhpcw$AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";

/// Hashes a password with a random salt. The result contains salt and parameters.
///
/// # Errors
/// Never for a password that [`crate::names::check_password`] accepts.
pub fn hash(password: &str) -> Result<String, Failure> {
    let failed = |e| Failure::internal(format!("a password can't be hashed: {e}"));
    let salt = rand::random::<[u8; 16]>();
    let hash = Argon2::default().hash_password_with_salt(password.as_bytes(), &salt);
    Ok(hash.map_err(failed)?.to_string())
}

/// Whether the password is the one that was hashed. `None`, and text that is not a hash, never
/// match, and take as long as a wrong password.
#[must_use]
pub fn verify(password: &str, hash: Option<&str>) -> bool {
    let parsed = hash.and_then(|hash| PasswordHash::new(hash).ok());
    let is_known = parsed.is_some();
    let compared = parsed.or_else(|| PasswordHash::new(NOBODY).ok());
    let is_right = compared.is_some_and(|hash| {
        let argon2 = Argon2::default();
        argon2.verify_password(password.as_bytes(), &hash).is_ok()
    });
    is_known && is_right
}

/// Whether this is a hash that [`verify`] can compare with, and costs not much more than one from
/// [`hash`].
#[must_use]
pub fn is_hash(text: &str) -> bool {
    const COST_MAX: u64 = 4 * 19_456 * 2;
    let Ok(hash) = PasswordHash::new(text) else {
        return false;
    };
    let number = |name| hash.params.get_decimal(name).map(u64::from);
    let cost = number("m")
        .zip(number("t"))
        .map(|(m, t)| m.saturating_mul(t));
    hash.algorithm.as_str() == "argon2id"
        && hash.hash.is_some()
        && cost.is_some_and(|cost| cost <= COST_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_password_is_accepted() {
        let stored = hash("correct horse").unwrap();
        assert!(
            stored.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{stored}"
        );
        assert!(verify("correct horse", Some(&stored)));
        assert!(!verify("correct horsf", Some(&stored)));
        assert!(!verify("", None));
        assert!(!verify("", Some("")));
        assert_ne!(hash("correct horse").unwrap(), stored, "the salt is random");
        assert!(is_hash(&stored));
        assert!(is_hash(NOBODY), "it has to take as long");
    }

    #[test]
    fn a_hash_that_would_take_too_long_is_none() {
        let stored = hash("correct horse").unwrap();
        assert!(!is_hash(&stored.replace("t=2", "t=200")));
        assert!(!is_hash(&stored.replace("argon2id", "argon2i")));
        assert!(!is_hash("$2b$12$abcdefghijklmnopqrstuuW"));
        assert!(!is_hash(""));
    }
}
