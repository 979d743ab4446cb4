//! What a client sends to identify itself: the `authorization` of a call.
//!
//! Milvus clients send base64 of `user:password`, or of a token alone. A token without base64 works
//! too, and so do the schemes of HTTP, `Basic` and `Bearer`.

use base64::{
    Engine,
    alphabet::STANDARD,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use holdfast_runtime::Secret;

/// Every API key begins with this. The underscore is not a character of base64, so a bare key is
/// never mistaken for something encoded.
pub const KEY_PREFIX: &str = "hf_";

/// The size limit that a server must allow for request headers: enough for the longest JWT in
/// base64. An `authorization` beyond this size is not examined.
pub const HEADER_BYTES_MAX: u32 = 64 << 10;
/// Longest JWT, in bytes. It may list hundreds of groups.
pub(crate) const JWT_BYTES_MAX: usize = 32 << 10;
/// Maximum length of an `authorization` that is not a JWT, in bytes.
const BYTES_MAX: usize = 4_096;

/// Base64 with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The identity that a client claims. None of it is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// Name and password of a user.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: Secret,
    },
    /// An API key.
    Key(Secret),
    /// A token of an identity provider.
    Jwt(Secret),
}

impl Credentials {
    /// Parses an `authorization`. `None` if it is malformed.
    #[must_use]
    pub fn parse(authorization: &str) -> Option<Self> {
        if authorization.len() > HEADER_BYTES_MAX as usize {
            return None;
        }
        let text = authorization.trim();
        let text = match text.split_once(' ') {
            Some((scheme, rest))
                if ["basic", "bearer"].contains(&&*scheme.to_ascii_lowercase()) =>
            {
                rest.trim()
            }
            _ => text,
        };
        if text.is_empty() {
            return None;
        }
        let decoded = BASE64.decode(text).ok();
        let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
        let text = decoded.unwrap_or_else(|| text.to_owned());
        match text.split_once(':') {
            None if text.matches('.').count() == 2 => Some(Self::Jwt(Secret::new(text.trim()))),
            _ if authorization.len() > BYTES_MAX => None,
            Some((user, password)) => Some(Self::Password {
                user: user.to_owned(),
                password: Secret::new(password),
            }),
            None => Some(Self::Key(Secret::new(text))),
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::STANDARD as ENCODER;

    use super::*;

    #[track_caller]
    fn check(authorization: &str, user: &str, password: &str) {
        let expect = Credentials::Password {
            user: user.to_owned(),
            password: Secret::new(password),
        };
        assert_eq!(Credentials::parse(authorization), Some(expect));
    }

    #[test]
    fn every_way_to_send_credentials_is_read() {
        let encoded = ENCODER.encode("bob:pass:word");
        check(&encoded, "bob", "pass:word");
        check(encoded.trim_end_matches('='), "bob", "pass:word");
        check(&format!("Basic {encoded}"), "bob", "pass:word");
        check("Bearer bob:pass word", "bob", "pass word");
        check(":", "", "");
        let key = Some(Credentials::Key(Secret::new("hf_abc")));
        assert_eq!(Credentials::parse(&ENCODER.encode("hf_abc")), key);
        assert_eq!(Credentials::parse("hf_abc"), key);
        assert_eq!(Credentials::parse("bearer hf_abc"), key);
        let jwt = Some(Credentials::Jwt(Secret::new("a.b.c")));
        assert_eq!(Credentials::parse(&ENCODER.encode("a.b.c")), jwt);
        assert_eq!(Credentials::parse("Bearer a.b.c"), jwt);
        check("a.b:c.d", "a.b", "c.d");
        assert_eq!(Credentials::parse(" "), None);
        assert_eq!(Credentials::parse(&"a".repeat(BYTES_MAX + 1)), None);
    }

    #[test]
    fn credentials_are_not_shown() {
        let shown = format!("{:?}", Credentials::parse("bob:hunter2"));
        assert!(
            shown.contains("bob") && !shown.contains("hunter2"),
            "{shown}"
        );
    }
}
