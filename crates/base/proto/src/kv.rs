//! Key-value pairs: settings sent as text, and the JSON object that some of them contain.

use std::{collections::BTreeMap, str::FromStr};

use holdfast_types::{Failure, property::Pair};
use serde::de::DeserializeOwned;

use crate::{
    json::{Problem, read},
    milvus::common::KeyValuePair,
};

/// Maximum size of one list of settings, in bytes.
const BYTES_MAX: usize = 4 << 20;
/// Maximum number of settings in one list, with the members of its JSON object.
const SETTINGS_MAX: usize = 1_024;

/// The settings of a request, by key. Error messages start with their path: `search_params.topk:
/// ...`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Params {
    path: String,
    values: BTreeMap<String, String>,
}

impl Params {
    /// Collects pairs. `path` is their path in error messages.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: a key occurs twice with different values, or the
    /// settings are too many or too long.
    pub fn new(path: &str, pairs: &[KeyValuePair]) -> Result<Self, Failure> {
        let params = Self::first_wins(path, pairs)?;
        for KeyValuePair { key, value } in pairs {
            if let Some(first) = params.values.get(key).filter(|first| *first != value) {
                let first = quoted(first);
                let second = quoted(value);
                return Err(params.invalid(key, format!("given twice, as {first} and as {second}")));
            }
        }
        Ok(params)
    }

    /// Collects the pairs of a read, where the first value of a key counts, as in Milvus. The Java
    /// SDK sends its own defaults after the user's values.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: the settings are too many or too long.
    pub fn first_wins(path: &str, pairs: &[KeyValuePair]) -> Result<Self, Failure> {
        let bytes: usize = pairs.iter().map(|p| p.key.len() + p.value.len()).sum();
        if bytes > BYTES_MAX || pairs.len() > SETTINGS_MAX {
            return Err(Failure::invalid(format!(
                "{path}: {} settings of {bytes} bytes, but at most {SETTINGS_MAX} settings of {BYTES_MAX} bytes in all are allowed",
                pairs.len()
            )));
        }
        let mut values = BTreeMap::new();
        for KeyValuePair { key, value } in pairs {
            values.entry(key.clone()).or_insert_with(|| value.clone());
        }
        Ok(Self {
            path: path.to_owned(),
            values,
        })
    }

    /// Adds the members of the JSON object under `key` to the other settings. A setting that exists
    /// already is kept, because clients send it in both places. Lists and objects stay JSON text.
    /// Null counts as missing.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: the text is not a JSON object, or has too many
    /// members.
    pub fn flatten(mut self, key: &str) -> Result<Self, Failure> {
        for (name, value) in self.take_members(key)? {
            self.values.entry(name).or_insert(value);
        }
        Ok(self)
    }

    /// Like [`Self::flatten`], but no setting is lost. Clients send a default for what their user has not
    /// set, so a value that `is_unset` for its key gives way to the other one.
    ///
    /// # Errors
    /// As [`Self::flatten`]. Also fails if a setting has different values in the two places.
    pub fn merge(mut self, key: &str, is_unset: fn(&str, &str) -> bool) -> Result<Self, Failure> {
        for (name, inner) in self.take_members(key)? {
            match self.values.get(&name) {
                Some(outer) if is_unset(&name, &inner) || is_same(outer, &inner) => {}
                Some(outer) if !is_unset(&name, outer) => {
                    let outer = quoted(outer);
                    let inner = quoted(&inner);
                    let problem = format!("given twice, as {outer} and in {key} as {inner}");
                    return Err(self.invalid(&name, problem));
                }
                _ => drop(self.values.insert(name, inner)),
            }
        }
        Ok(self)
    }

    /// Removes the JSON object under `key`, and returns its members.
    fn take_members(&mut self, key: &str) -> Result<BTreeMap<String, String>, Failure> {
        let mut members = BTreeMap::new();
        let Some(text) = self.values.remove(key).filter(|it| !it.trim().is_empty()) else {
            return Ok(members);
        };
        let mut count = self.values.len();
        let read = read::each_member::<Problem>(&text, |name, value| {
            count += 1;
            if count > SETTINGS_MAX {
                return Err(Problem(format!("more than {SETTINGS_MAX} settings")));
            }
            if value != "null" {
                members.insert(name.into_owned(), read::plain(value)?.into_owned());
            }
            Ok(())
        });
        read.map_err(|Problem(problem)| {
            if count > SETTINGS_MAX {
                self.invalid(key, problem)
            } else {
                self.invalid(key, format_args!("not a JSON object: {problem}"))
            }
        })?;
        Ok(members)
    }

    /// The text under `key`.
    #[must_use]
    pub fn text(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// The number under `key`. It must be decimal, an integer if `T` is one, and neither NaN nor
    /// infinite.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: the text is not a number in the range of `T`.
    pub fn number<T: Number>(&self, key: &str) -> Result<Option<T>, Failure> {
        let Some(text) = self.text(key) else {
            return Ok(None);
        };
        match text.trim().parse::<T>() {
            Ok(number) if number.is_finite() => Ok(Some(number)),
            _ => Err(self.invalid(
                key,
                format_args!("{} is not {}", quoted(text), T::expected()),
            )),
        }
    }

    /// The boolean under `key`, as Python, Go or JSON write it.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: the text is not a boolean.
    pub fn boolean(&self, key: &str) -> Result<Option<bool>, Failure> {
        match self.text(key).map(str::trim) {
            None => Ok(None),
            Some("true" | "True" | "TRUE" | "t" | "T" | "1") => Ok(Some(true)),
            Some("false" | "False" | "FALSE" | "f" | "F" | "0") => Ok(Some(false)),
            Some(text) => {
                Err(self.invalid(key, format_args!("{} is not true or false", quoted(text))))
            }
        }
    }

    /// The JSON list under `key`, of at most `items_max` items. `items` is what error messages call them.
    ///
    /// # Errors
    /// [`holdfast_types::Code::InvalidArgument`]: the text is no such list.
    pub fn list<T: DeserializeOwned>(
        &self,
        key: &str,
        items: &str,
        items_max: usize,
    ) -> Result<Option<Vec<T>>, Failure> {
        let Some(text) = self.text(key) else {
            return Ok(None);
        };
        let mut list = Vec::new();
        let mut count = 0;
        let read = read::each_item::<serde_json::Error>(text, |_, item| {
            count += 1;
            if count <= items_max {
                list.push(serde_json::from_str(item)?);
            }
            Ok(())
        });
        read.map_err(|e| self.invalid(key, format_args!("not a list of {items}: {e}")))?;
        if count > items_max {
            let problem = format!("{count} {items}, at most {items_max} are allowed");
            return Err(self.invalid(key, problem));
        }
        Ok(Some(list))
    }

    /// An error message for `key`, with its path.
    pub fn invalid(&self, key: &str, problem: impl std::fmt::Display) -> Failure {
        Failure::invalid(format!("{}.{key}: {problem}", self.path))
    }

    /// All settings, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values.iter().map(|(k, v)| (k.as_str(), v.as_str()))
    }
}

/// Whether a setting and a member of a JSON object may be the same value. Outside of JSON, each client
/// writes booleans, numbers, lists and objects in the way of its language.
fn is_same(setting: &str, member: &str) -> bool {
    let number = |text: &str| text.trim().parse().ok().map(f32::to_bits);
    setting.eq_ignore_ascii_case(member)
        || member.starts_with(['[', '{'])
        || number(setting).is_some_and(|it| Some(it) == number(member))
}

/// A value as error messages show it, of limited length.
fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// A number that [`Params::number`] reads.
pub trait Number: FromStr + Copy {
    /// Describes the expected number in error messages.
    fn expected() -> String;
    /// Whether the number is neither NaN nor infinite.
    fn is_finite(self) -> bool;
}

macro_rules! whole {
    ($($name:ty),*) => {$(
        impl Number for $name {
            fn expected() -> String {
                format!("a whole number from {} to {}", Self::MIN, Self::MAX)
            }
            fn is_finite(self) -> bool {
                true
            }
        }
    )*};
}
whole!(i32, i64, u32, u64, usize);

impl Number for f32 {
    fn expected() -> String {
        "a finite number".to_owned()
    }
    fn is_finite(self) -> bool {
        self.is_finite()
    }
}

impl Number for f64 {
    fn expected() -> String {
        "a finite number".to_owned()
    }
    fn is_finite(self) -> bool {
        self.is_finite()
    }
}

impl Pair for KeyValuePair {
    fn parts(&self) -> (&str, &str) {
        (&self.key, &self.value)
    }
}

/// The first value under `key`.
#[must_use]
pub fn get<'a>(pairs: &'a [KeyValuePair], key: &str) -> Option<&'a str> {
    pairs
        .iter()
        .find(|pair| pair.key == key)
        .map(|pair| pair.value.as_str())
}

/// Makes a pair.
pub fn pair(key: impl Into<String>, value: impl Into<String>) -> KeyValuePair {
    KeyValuePair {
        key: key.into(),
        value: value.into(),
    }
}

/// Converts pairs of text to protobuf, in order.
#[must_use]
pub fn to_wire<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Vec<KeyValuePair> {
    pairs.into_iter().map(|(k, v)| pair(k, v)).collect()
}

/// Converts pairs from protobuf to text, in order.
#[must_use]
pub fn to_domain(pairs: &[KeyValuePair]) -> Vec<(String, String)> {
    pairs
        .iter()
        .map(|p| (p.key.clone(), p.value.clone()))
        .collect()
}

/// The property in the `base` of an upsert that only changes stored rows: it inserts none, and
/// generated keys stay as they are.
pub const UPDATE_ONLY: &str = "holdfast.update_only";
/// In the `base` of an insert, lets its rows replace those with another partition key, as an upsert does.
/// This property has no effect for a user who may not upsert.
pub const MOVES_ROWS: &str = "holdfast.moves_rows";
/// In the `base` of an insert, asks to store the other rows if a model refuses some texts. The answer lists the
/// rows that are left out in `err_index`, and has the model's answer under this key in its `extra_info`.
/// Release 0.6.0 ignores it, and refuses the whole insert.
pub const SKIPS_REFUSED_TEXTS: &str = "holdfast.skips_refused_texts";
/// In the `base` of a delete or an update, asks for the ids with which it can be undone. In the
/// `extra_info` of its status, has them, separated by commas.
pub const DELETE_IDS: &str = "holdfast.delete_ids";

/// The property in the `base` of a request to create a collection that is refused if the name is taken, even by
/// a collection with the same definition.
pub const MUST_BE_NEW: &str = "holdfast.must_be_new";

/// In the `base` of an import's request that creates its collection or writes rows: the size of all rows
/// that the import has left to write, in bytes. The request is refused unless they fit on the disk.
pub const BYTES_TO_COME: &str = "holdfast.bytes_to_come";

/// The property in the `base` of a rename that replaces the collection which has the new name: the
/// renamed collection gets its aliases and snapshots too, and it is dropped.
pub const REPLACES: &str = "holdfast.replaces";
/// Like [`REPLACES`], but the replaced collection is kept, under the name that has this key in the
/// `extra_info` of the status. If both names of the request are the same, it only completes a
/// replacement that was interrupted. Release 0.6.0 sees a plain rename, and refuses it.
pub const REPLACES_AND_KEEPS: &str = "holdfast.replaces_and_keeps";

#[cfg(test)]
mod tests {
    use super::*;

    fn params(pairs: &[(&str, &str)]) -> Params {
        Params::new("search_params", &to_wire(pairs.iter().copied())).expect("distinct keys")
    }

    #[test]
    fn numbers_and_booleans_are_read_from_text() {
        let p = params(&[
            ("topk", "10"),
            ("radius", "-1.5"),
            ("strict", "True"),
            ("x", "0"),
        ]);
        assert_eq!(p.number::<u64>("topk"), Ok(Some(10)));
        assert_eq!(p.number::<f32>("radius"), Ok(Some(-1.5)));
        assert_eq!(p.boolean("strict"), Ok(Some(true)));
        assert_eq!(p.boolean("x"), Ok(Some(false)));
        assert_eq!(p.number::<i64>("absent"), Ok(None));
        assert_eq!(p.boolean("absent"), Ok(None));
    }

    #[test]
    fn wrong_values_are_refused_by_their_path() {
        #[track_caller]
        fn check<T>(result: Result<T, Failure>, expect: &str) {
            let message = result.map(|_| ()).expect_err("refused").message;
            assert_eq!(message, expect);
        }
        let p = params(&[
            ("topk", "ten"),
            ("m", "-1"),
            ("r", "NaN"),
            ("b", "yes"),
            ("f", "1.5"),
        ]);
        check(
            p.number::<u64>("topk"),
            "search_params.topk: \"ten\" is not a whole number from 0 to 18446744073709551615",
        );
        check(
            p.number::<u32>("m"),
            "search_params.m: \"-1\" is not a whole number from 0 to 4294967295",
        );
        check(
            p.number::<f64>("r"),
            "search_params.r: \"NaN\" is not a finite number",
        );
        check(
            p.number::<i32>("f"),
            "search_params.f: \"1.5\" is not a whole number from -2147483648 to 2147483647",
        );
        check(
            p.boolean("b"),
            "search_params.b: \"yes\" is not true or false",
        );
        let pairs = [pair("a", "1"), pair("a", "2")];
        check(
            Params::new("p", &pairs),
            "p.a: given twice, as \"1\" and as \"2\"",
        );
    }

    #[test]
    fn the_json_object_is_flattened_and_outer_settings_win() {
        let p = params(&[
            ("metric_type", "L2"),
            ("params", r#"{"ef": 64, "radius": 0.5, "metric_type": "IP", "on": true, "none": null, "l": [1]}"#),
        ])
        .flatten("params")
        .expect("an object");
        assert_eq!(p.number::<u32>("ef"), Ok(Some(64)));
        assert_eq!(p.number::<f32>("radius"), Ok(Some(0.5)));
        assert_eq!(p.text("metric_type"), Some("L2"));
        assert_eq!(p.boolean("on"), Ok(Some(true)));
        assert_eq!(p.text("none"), None);
        assert_eq!(p.text("l"), Some("[1]"));
        assert_eq!(p.text("params"), None);
    }

    #[test]
    fn anything_but_a_json_object_is_refused() {
        for text in ["[1]", "{", "7", "{\"a\":1} x"] {
            let refused = params(&[("params", text)]).flatten("params");
            let message = refused.expect_err(text).message;
            assert!(
                message.starts_with("search_params.params: not a JSON object"),
                "{message}"
            );
        }
        assert!(params(&[("params", "")]).flatten("params").is_ok());
    }

    #[test]
    fn settings_are_limited_in_size_and_number() {
        let long = [pair("params", "0".repeat(BYTES_MAX))];
        let many: Vec<_> = (0..=SETTINGS_MAX)
            .map(|i| pair(i.to_string(), ""))
            .collect();
        for pairs in [&long[..], &many] {
            let refused = Params::new("p", pairs).expect_err("too much");
            assert!(refused.message.contains("at most 1024 settings"));
        }
        let members = format!("{{{}\"a\":1}}", "\"a\":1,".repeat(SETTINGS_MAX));
        let refused = params(&[("params", &members)]).flatten("params");
        assert_eq!(
            refused.expect_err("too many").message,
            "search_params.params: more than 1024 settings"
        );
        let p = params(&[("l", "[1, 2, 3]")]);
        assert_eq!(p.list::<u8>("l", "numbers", 3), Ok(Some(vec![1, 2, 3])));
        assert_eq!(
            p.list::<u8>("l", "numbers", 2).expect_err("three").message,
            "search_params.l: 3 numbers, at most 2 are allowed"
        );
    }
}
