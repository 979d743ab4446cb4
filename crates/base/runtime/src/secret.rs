//! Texts of settings that must never be shown.

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{Error, Visitor},
};

/// A text that is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a text.
    #[must_use]
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

const REDACTED: &str = "<redacted>";

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(REDACTED)
    }
}

impl<'de> Deserialize<'de> for Secret {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // When asked for a string, some formats refuse a number themselves, and echo it.
        deserializer.deserialize_any(OnlyText)
    }
}

/// Accepts a text. By default, the refusal of a number would echo it, and a password without quotes
/// may be one.
struct OnlyText;

/// Returns an error that, unlike serde's, does not quote the value.
fn not_text<E: Error>() -> Result<Secret, E> {
    Err(E::custom("a secret must be a text, in quotes"))
}

impl Visitor<'_> for OnlyText {
    type Value = Secret;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Secret, E> {
        Ok(Secret::new(text))
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Secret, E> {
        not_text()
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Secret, E> {
        not_text()
    }

    fn visit_i128<E: Error>(self, _: i128) -> Result<Secret, E> {
        not_text()
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Secret, E> {
        not_text()
    }

    fn visit_u128<E: Error>(self, _: u128) -> Result<Secret, E> {
        not_text()
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Secret, E> {
        not_text()
    }
}

/// Settings may be printed, so the text is not serialized.
impl Serialize for Secret {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(REDACTED)
    }
}

#[cfg(test)]
mod tests {
    use serde::de::{
        IntoDeserializer,
        value::{Error, F64Deserializer, I64Deserializer, StrDeserializer, U64Deserializer},
    };

    use super::*;

    #[test]
    fn what_is_no_text_is_refused_and_not_repeated() {
        let text: StrDeserializer<'_, Error> = "7353".into_deserializer();
        assert_eq!(Secret::deserialize(text), Ok(Secret::new("7353")));
        let signed: I64Deserializer<Error> = 7353_i64.into_deserializer();
        let unsigned: U64Deserializer<Error> = 7353_u64.into_deserializer();
        let real: F64Deserializer<Error> = 7353.5_f64.into_deserializer();
        for refused in [
            Secret::deserialize(signed),
            Secret::deserialize(unsigned),
            Secret::deserialize(real),
        ] {
            let why = refused.unwrap_err().to_string();
            assert!(why.contains("in quotes") && !why.contains("7353"), "{why}");
        }
    }
}
