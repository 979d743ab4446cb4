//! A **patch** is what an update does to the dynamic keys of one row.
//!
//! It is a JSON array. `["price", 9.5]` in it sets a key, and `["note"]` removes one. The text of each
//! value is copied unchanged, because parsing and printing it could change a number.

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};

use crate::shredding::each_member;

/// The patch that sets the members of the JSON object `set`. Each key in `more` gets a JSON value, or is
/// removed if it has none. `None` if `set` is no object.
#[must_use]
pub fn new(set: &str, more: &[(&str, Option<String>)]) -> Option<String> {
    let mut changes = Vec::new();
    let is_object = each_member(set, &mut |key, value| {
        changes.push((key.to_owned(), Some(value)));
    });
    let changes = changes.iter().map(|(key, value)| (&**key, *value));
    let more = more.iter().map(|(key, value)| (*key, value.as_deref()));
    is_object.then(|| to_text(changes.chain(more)))
}

/// The JSON object `document` after a patch. `None` if either is not what it should be.
#[must_use]
pub fn apply(document: &str, patch: &str) -> Option<String> {
    let changes = parse(patch)?;
    let changes = changes.iter().map(|(key, value)| (&**key, *value));
    with_changes(document, changes.collect())
}

/// The keys that a patch changes, each with its new value unless it is removed. `None` for another text.
pub(super) fn parse(patch: &str) -> Option<Vec<(String, Option<&str>)>> {
    let changes: Vec<Vec<&RawValue>> = serde_json::from_str(patch).ok()?;
    let parsed = changes.into_iter().map(|change| {
        let (key, value) = match change[..] {
            [key] => (key, None),
            [key, value] => (key, Some(value.get())),
            _ => return None,
        };
        Some((serde_json::from_str(key.get()).ok()?, value))
    });
    parsed.collect()
}

pub(super) fn to_text<'a>(changes: impl Iterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let changes = changes.map(|(key, value)| match value {
        Some(value) => format!("[{},{value}]", Value::from(key)),
        None => format!("[{}]", Value::from(key)),
    });
    format!("[{}]", Vec::from_iter(changes).join(","))
}

/// An object with these values for some keys. A changed key keeps its position, and new keys follow
/// in ascending order.
pub(super) fn with_changes(
    document: &str,
    mut changes: BTreeMap<&str, Option<&str>>,
) -> Option<String> {
    let mut object = ObjectText::with_capacity(document.len());
    let is_object = each_member(document, &mut |key, stored| {
        // Taking the value also leaves out any repetition of the key.
        if let Some(value) = changes.get_mut(key).map_or(Some(stored), |new| new.take()) {
            object.push(key, value);
        }
    });
    for (key, value) in changes {
        if let Some(value) = value {
            object.push(key, value);
        }
    }
    is_object.then(|| object.finish())
}

/// An object without any other keys than these. Any other document stays as it is.
pub(super) fn with_only(document: &str, keys: &[&str]) -> String {
    let mut object = ObjectText::with_capacity(0);
    let is_object = each_member(document, &mut |key, value| {
        if keys.contains(&key) {
            object.push(key, value);
        }
    });
    if is_object {
        object.finish()
    } else {
        document.to_owned()
    }
}

/// The text of an object that is being written.
struct ObjectText(Vec<u8>);

impl ObjectText {
    fn with_capacity(bytes: usize) -> Self {
        let mut text = Vec::with_capacity(bytes + 2);
        text.push(b'{');
        Self(text)
    }

    fn push(&mut self, key: &str, value: &str) {
        if self.0.len() > 1 {
            self.0.push(b',');
        }
        serde_json::to_writer(&mut self.0, key).expect("a Vec takes any bytes");
        self.0.push(b':');
        self.0.extend_from_slice(value.as_bytes());
    }

    fn finish(mut self) -> String {
        self.0.push(b'}');
        String::from_utf8(self.0).expect("all parts are text")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_changes_only_its_keys_and_copies_the_text_of_values() {
        let removed = [("gone", None), ("absent", None)];
        let patch = new(
            r#"{"z": null, "\u0061": 1.10, "b\"": [1, {"gone": 2}]}"#,
            &removed,
        )
        .unwrap();
        let document = r#"{"big": 123456789012345678901234567890, "a": 1, "gone": 5, "a": 2}"#;
        assert_eq!(
            apply(document, &patch).unwrap(),
            r#"{"big":123456789012345678901234567890,"a":1.10,"b\"":[1, {"gone": 2}],"z":null}"#
        );
        assert_eq!(apply("{}", "[]").unwrap(), "{}");
    }

    #[test]
    fn only_objects_and_lists_of_changes_are_taken() {
        assert_eq!(new("[1]", &[]), None);
        assert_eq!(apply("7", "[]"), None);
        for patch in ["{}", "[[]]", "[[1]]", r#"[["a",1,2]]"#, "["] {
            assert_eq!(apply("{}", patch), None, "{patch}");
        }
    }
}
