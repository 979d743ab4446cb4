//! The JSON of requests, which is read piece by piece.

use std::borrow::Cow;

pub(crate) use holdfast_proto::json::read::plain;
use holdfast_proto::{json::read, kv::pair, milvus::common::KeyValuePair};
use serde::{Deserialize, de::Error};
use serde_json::value::RawValue;

use crate::{keys, parser, refusal::Refusal};

/// A request value that stays raw JSON, because its type depends on the context.
pub(crate) type Raw = Option<Box<RawValue>>;

/// The key under which a request has its rows or vectors.
const BULK: &str = "data";
const SEARCHES: &str = "search";
/// Parameters take up to this many times the memory of their text, if their values are long.
const PARAMETER_FACTOR: usize = 16;
/// Texts up to this size are not searched for rows and vectors before they are parsed.
const SMALL_BYTES: usize = 64 << 10;

/// The text of a request.
pub(crate) fn text(bytes: &[u8]) -> Result<&str, Refusal> {
    std::str::from_utf8(bytes).map_err(|error| {
        let error: serde_json::Error =
            Error::custom(format_args!("the text is not UTF-8: {error}"));
        error.into()
    })
}

/// Calls `each` with the elements of a list and their positions.
pub(crate) fn each_item<'a>(
    text: &'a str,
    each: impl FnMut(usize, &'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    read::each_item(text, each)
}

/// Calls `each` with the members of an object: keys without quotes, values as text.
pub(crate) fn each_member<'a>(
    text: &'a str,
    each: impl FnMut(Cow<'a, str>, &'a str) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    read::each_member(text, each)
}

/// An upper bound on the memory that a request's parameters take, both parsed and as gRPC requests.
/// Rows and vectors are not counted.
pub(crate) fn parsed_bytes(request: &str) -> Result<usize, Refusal> {
    if request.len() <= SMALL_BYTES {
        return Ok(PARAMETER_FACTOR * request.len());
    }
    let mut bytes = 0;
    let mut add = |key: &str, value: &str| {
        bytes += PARAMETER_FACTOR * key.len();
        if !keys::is_same(BULK, key) {
            bytes += tree_bytes(value).max(PARAMETER_FACTOR * value.len());
        }
    };
    each_member(request, |key, value| {
        if !keys::is_same(SEARCHES, &key) || !value.starts_with('[') {
            add(&key, value);
            return Ok(());
        }
        each_item(value, |_, search| {
            add("", "{}");
            each_member(search, |key, value| {
                add(&key, value);
                Ok(())
            })
        })
    })?;
    Ok(bytes)
}

/// The maximum memory that a value takes if its parts are short: `1,` may become a `String` in a
/// list that is half empty, and lists and tables begin with room for four.
fn tree_bytes(value: &str) -> usize {
    let mut bytes = 0;
    let mut is_quoted = false;
    let mut is_escaped = false;
    for byte in value.bytes() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b',' => bytes += 128,
            b'[' => bytes += 256,
            b'{' => bytes += 768,
            _ => {}
        }
    }
    bytes
}

/// A key-value pair in the form in which responses list settings.
#[derive(Deserialize)]
struct Listed {
    key: String,
    value: Box<RawValue>,
}

/// An object as key-value pairs, in gRPC form. Nulls are left out. The list of keys and values that
/// responses use is accepted too.
pub(crate) fn pairs(name: &str, object: &Raw) -> Result<Vec<KeyValuePair>, Refusal> {
    let mut pairs = Vec::new();
    let read = match object.as_deref().map(RawValue::get) {
        None => Ok(()),
        Some(list) if list.starts_with('[') => each_item(list, |_, item| {
            let Listed { key, value } = parser::parse(item)?;
            pairs.push(pair(key, plain(value.get())?));
            Ok(())
        }),
        Some(object) => each_member(object, |key, value| {
            if value != "null" {
                pairs.push(pair(key, plain(value)?));
            }
            Ok(())
        }),
    };
    read.map_err(|refusal| refusal.within(name))?;
    Ok(pairs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_items_keep_their_text() {
        let mut seen = Vec::new();
        each_member(
            r#"{"a": 12345678901234567890123, "\u0062" : [1, {"c": 2}] }"#,
            |key, value| {
                seen.push(format!("{key}={value}"));
                Ok(())
            },
        )
        .unwrap();
        assert_eq!(seen, ["a=12345678901234567890123", r#"b=[1, {"c": 2}]"#]);
        let mut items = Vec::new();
        each_item("[ 1.50, null ,\"x\"]", |at, item| {
            items.push(format!("{at}:{item}"));
            Ok(())
        })
        .unwrap();
        assert_eq!(items, ["0:1.50", "1:null", "2:\"x\""]);
    }

    #[test]
    fn the_first_refusal_ends_the_reading() {
        let mut calls = 0;
        let refused = each_item("[1, 2, 3]", |at, _| {
            calls += 1;
            match at {
                1 => Err(Refusal::row("no")),
                _ => Ok(()),
            }
        });
        assert_eq!(refused, Err(Refusal::row("no")));
        assert_eq!(calls, 2);
        let damaged = each_member("{\"a\": 1, ", |_, _| Ok(())).unwrap_err();
        assert_eq!(damaged.code, 1801);
        assert!(
            each_item("[1] 2", |_, _| Ok(())).is_err(),
            "text after the end"
        );
    }

    #[test]
    fn rows_and_vectors_are_found_wherever_a_request_has_them() {
        let list = format!("[{}0]", "0,".repeat(SMALL_BYTES));
        let bulk = format!(r#"{{"Data": {list}, "search": [{{"data": {list}}}], "filter": "x"}}"#);
        assert!(parsed_bytes(&bulk).unwrap() < 2_000);
        let keys = format!(r#"{{"search": null, "ids": {list}}}"#);
        assert!(parsed_bytes(&keys).unwrap() > 100 * SMALL_BYTES);
    }

    #[test]
    fn deep_json_takes_no_stack() {
        let deep = format!(
            "{{\"a\": {}{}}}",
            "[".repeat(1_000_000),
            "]".repeat(1_000_000)
        );
        assert!(parsed_bytes(&deep).is_ok());
    }

    #[test]
    fn properties_are_sent_as_text() {
        let object = RawValue::from_string(
            r#"{"a": 1.0, "b": "c\n", "d": true, "e": null, "f": [1]}"#.into(),
        );
        let pairs = pairs("properties", &Some(object.unwrap())).unwrap();
        let pairs: Vec<_> = pairs.iter().map(|p| (&*p.key, &*p.value)).collect();
        assert_eq!(
            pairs,
            [("a", "1.0"), ("b", "c\n"), ("d", "true"), ("f", "[1]")]
        );
    }
}
