//! Reads a request into its type. Every route goes through here, so these rules hold for all keys at any
//! depth:
//!
//! - A key is found in any letter case, and null is the same as a missing key, as in Milvus.
//! - A key that its object does not have is refused if it asks for something ([`keys::check_unused`]).
//!
//! Rows and other values that stay text keep their keys as they are.

use std::{borrow::Cow, fmt, vec};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor, value::CowStrDeserializer},
};

use crate::{json, keys, refusal::Refusal};

/// Maximum number of keys in an object whose keys the API names.
const KEYS_MAX: usize = 256;

/// Reads the text of a request.
pub(crate) fn parse<'de, T: Deserialize<'de>>(text: &'de str) -> Result<T, Refusal> {
    T::deserialize(Text(text.trim_ascii()))
}

/// Where a value is in the text of its request. Rows and vectors are read from there once their schema is
/// known, without another pass over the rest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    address: usize,
    len: usize,
}

impl Span {
    /// The text of the value.
    ///
    /// # Panics
    /// If the value was not parsed from `request`.
    pub(crate) fn text(self, request: &[u8]) -> Result<&str, Refusal> {
        json::text(&request[self.address - request.as_ptr().addr()..][..self.len])
    }
}

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_ignored_any(SpanVisitor)
    }
}

struct SpanVisitor;

impl<'de> Visitor<'de> for SpanVisitor {
    type Value = Span;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the text of a value")
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Span, E> {
        Ok(Span {
            address: text.as_ptr().addr(),
            len: text.len(),
        })
    }
}

/// The text of one value.
struct Text<'de>(&'de str);

/// Delegates values that contain no keys to `serde_json`.
macro_rules! as_json {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* visitor: V) -> Result<V::Value, Refusal> {
            Ok(serde_json::Deserializer::from_str(self.0).$method($($name,)* visitor)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Text<'de> {
    type Error = Refusal;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Refusal> {
        visitor.visit_map(Members::of_struct(self.0, fields)?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        let mut members = Vec::new();
        json::each_member(self.0, |key, value| {
            if value != "null" {
                members.push((key, value));
            }
            Ok(())
        })?;
        visitor.visit_map(Members::new(members))
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        let mut items = Vec::new();
        json::each_item(self.0, |at, item| {
            items.push((at, item));
            Ok(())
        })?;
        visitor.visit_seq(Items(items.into_iter()))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        match self.0 {
            "null" => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    /// Passes on the text of a value, for a [`Span`]. Its syntax was already checked with the enclosing object.
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Refusal> {
        visitor.visit_borrowed_str(self.0)
    }

    as_json! {
        deserialize_any() deserialize_bool() deserialize_char() deserialize_unit()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64()
        deserialize_f32() deserialize_f64() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_identifier()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

/// The members of an object.
struct Members<'de> {
    left: vec::IntoIter<(Cow<'de, str>, &'de str)>,
    current: (Cow<'de, str>, &'de str),
}

impl<'de> Members<'de> {
    /// The members of an object that are among these fields.
    fn of_struct(text: &'de str, fields: &'static [&'static str]) -> Result<Self, Refusal> {
        let mut members = Vec::<(Cow<'de, str>, &'de str)>::new();
        let mut count = 0;
        json::each_member(text, |key, value| {
            count += 1;
            if count > KEYS_MAX {
                return Err(Refusal::invalid(format!(
                    "an object has more than {KEYS_MAX} keys"
                )));
            }
            if value == "null" {
                return Ok(());
            }
            let Some(field) = fields.iter().find(|field| keys::is_same(field, &key)) else {
                return keys::check_unused(&key, value, fields);
            };
            // The type refuses a key that is repeated with a different value.
            let member = (Cow::Borrowed(*field), value);
            if !members.contains(&member) {
                members.push(member);
            }
            Ok(())
        })?;
        Ok(Self::new(members))
    }

    fn new(members: Vec<(Cow<'de, str>, &'de str)>) -> Self {
        Self {
            left: members.into_iter(),
            current: Default::default(),
        }
    }
}

impl<'de> MapAccess<'de> for Members<'de> {
    type Error = Refusal;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Refusal> {
        let Some(member) = self.left.next() else {
            return Ok(None);
        };
        self.current = member;
        let key = CowStrDeserializer::<Refusal>::new(self.current.0.clone());
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Refusal> {
        let (key, value) = &self.current;
        let read = seed.deserialize(Text(value));
        read.map_err(|refusal| refusal.within(key))
    }
}

/// The items of a list, with their positions.
struct Items<'de>(vec::IntoIter<(usize, &'de str)>);

impl<'de> SeqAccess<'de> for Items<'de> {
    type Error = Refusal;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Refusal> {
        let read = self.0.next().map(|(at, item)| {
            let read = seed.deserialize(Text(item));
            read.map_err(|refusal| refusal.within(format_args!("item {at}")))
        });
        read.transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.0.len())
    }
}

impl Error for Refusal {
    fn custom<T: fmt::Display>(message: T) -> Self {
        serde_json::Error::custom(message).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::Raw;

    #[derive(Debug, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Outer {
        collection_name: String,
        #[serde(default)]
        partition_names: Vec<String>,
        #[serde(default)]
        search: Vec<Inner>,
        #[serde(default)]
        params: Raw,
    }

    #[derive(Debug, PartialEq, Deserialize)]
    struct Inner {
        #[serde(default)]
        limit: i64,
    }

    #[test]
    fn keys_are_found_in_any_case_and_null_is_no_value() {
        let text = r#"{"COLLECTIONNAME": "c", "partitionNames": null, "collectionName": "c",
            "\u017fearch": [{"Limit": 3}, {"limit": null}], "Params": {"Key": null}}"#;
        let read: Outer = parse(text).unwrap();
        assert_eq!(read.collection_name, "c");
        assert!(read.partition_names.is_empty());
        assert_eq!(read.search, [Inner { limit: 3 }, Inner { limit: 0 }]);
        assert_eq!(read.params.unwrap().get(), r#"{"Key": null}"#);
    }

    /// Tries every truncation of a request, and every change of one character that is significant
    /// in JSON. Nothing may panic, and invalid JSON is never accepted.
    #[test]
    fn damaged_requests_are_refused_or_read() {
        let text = r#"{"CollectionName":"é\n","partitionNames":["p"],"search":[{"limit":-1},{"x":[null]}],"params":{"a":{}}}"#;
        for (at, old) in text.char_indices() {
            let before = &text[..at];
            let after = &text[at + old.len_utf8()..];
            assert!(parse::<Outer>(before).is_err(), "{before}");
            for new in "{}[]\",:\\ 0e-nſ\0".chars() {
                for damaged in [
                    format!("{before}{after}"),
                    format!("{before}{new}{after}"),
                    format!("{before}{new}{old}{after}"),
                ] {
                    let is_json = serde_json::from_str::<serde_json::Value>(&damaged).is_ok();
                    assert!(parse::<Outer>(&damaged).is_err() || is_json, "{damaged}");
                }
            }
        }
    }

    #[test]
    fn refusals_name_their_place() {
        for (members, code, start) in [
            (r#""CollectionName": "d""#, 1801, "can only accept"),
            (r#""search": [{}, []]"#, 1801, "search: item 1: "),
            (r#""search": [{"OFFSET": 1}]"#, 3000, "search: item 0: "),
            (r#""partition_name": "p""#, 1100, "the key "),
        ] {
            let text = format!(r#"{{"collectionName": "c", {members}}}"#);
            let refusal = parse::<Outer>(&text).unwrap_err();
            assert_eq!(refusal.code, code, "{refusal}");
            assert!(refusal.message.starts_with(start), "{refusal}");
        }
        let missing = parse::<Outer>(r#"{"collectionName": null}"#);
        assert_eq!(missing.unwrap_err().code, 1802);
    }
}
