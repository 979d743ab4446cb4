//! Extracts paths from JSON text.
//!
//! One pass over a document extracts the values of all paths in a predicate. Everything else is
//! skipped without being built in memory. If an object has the same key several times, the last one
//! counts.

mod key_search;

use std::{collections::BTreeMap, fmt};

use arrow_array::{Array, StringArray};
use holdfast_expr::PathStep;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::Value as Json;

use self::key_search::KeySearch;

/// Maximum memory per byte of a parsed JSON document. The worst case is a list, whose two brackets
/// allocate room for four values.
const BYTE_BYTES: usize = 2 * size_of::<Json>();

/// Returns a function that reads the value at `path` of a JSON document. Its result is `None` if the
/// value is absent or the text is not JSON.
pub fn path_reader(path: &[PathStep]) -> impl Fn(&str) -> Option<Json> {
    let mut paths = Paths::default();
    paths.add(path);
    move |text| paths.extract(text).into_iter().next().flatten()
}

/// The extracted values of a slice of a JSON column. Documents are parsed when they are first
/// needed.
#[derive(Debug)]
pub(super) struct JsonColumn {
    paths: Paths,
    rows: Vec<Option<Box<[Option<Json>]>>>,
}

impl JsonColumn {
    pub(super) fn new(rows: usize) -> Self {
        Self {
            paths: Paths::default(),
            rows: vec![None; rows],
        }
    }

    /// Adds a path that is extracted from each document.
    pub(super) fn add_path(&mut self, path: &[PathStep]) {
        self.paths.add(path);
    }

    /// Parses the documents of the rows in `selected` that have not been parsed yet. Null rows have
    /// no values.
    pub(super) fn read(&mut self, column: &StringArray, selected: &[u64]) {
        for (row, values) in self.rows.iter_mut().enumerate() {
            let wanted = selected[row / 64] >> (row % 64) & 1 == 1;
            if wanted && values.is_none() {
                *values = Some(if column.is_null(row) {
                    Box::default()
                } else {
                    self.paths.extract(column.value(row)).into()
                });
            }
        }
    }

    /// Forgets the values of all rows.
    pub(super) fn clear(&mut self) {
        self.rows.fill(None);
    }

    /// Adds the maximum memory of each row's extracted values to that row's entry in `row_bytes`.
    pub(super) fn add_bytes_max(&self, column: &StringArray, row_bytes: &mut [usize]) {
        let slots = self.paths.slots * size_of::<Option<Json>>();
        for (row, bytes) in row_bytes.iter_mut().enumerate() {
            *bytes += slots + BYTE_BYTES * column.value(row).len();
        }
    }

    /// Where the value of `path` is among the values of a row.
    pub(super) fn slot<'p>(&self, path: &'p [PathStep]) -> Option<Slot<'p>> {
        self.paths.slot(path)
    }

    pub(super) fn value(&self, row: usize, slot: Slot<'_>) -> Option<&Json> {
        slot.of(self.rows[row].as_deref()?)
    }
}

/// The position of a path among the extracted values. A value inside another one is not extracted
/// again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot<'p> {
    index: usize,
    /// The remaining path steps, within the extracted value.
    inside: &'p [PathStep],
}

impl Slot<'_> {
    fn of(self, values: &[Option<Json>]) -> Option<&Json> {
        let mut steps = self.inside.iter();
        steps.try_fold(
            values.get(self.index)?.as_ref()?,
            |value, step| match step {
                PathStep::Key(key) => value.as_object()?.get(key),
                PathStep::Index(i) => value.as_array()?.get(*i),
            },
        )
    }
}

/// The paths to extract from each document.
#[derive(Debug, Default)]
struct Paths {
    slots: usize,
    root: Node,
    keys: KeySearch,
}

/// A node in the tree of paths: what to extract at or below one place of a document.
#[derive(Debug, Default)]
struct Node {
    /// The slot for the value at this place, if it is needed. Then the node has no children.
    slot: Option<usize>,
    members: BTreeMap<String, Node>,
    elements: BTreeMap<usize, Node>,
}

impl Paths {
    fn add(&mut self, path: &[PathStep]) {
        if self.slot(path).is_some() {
            return;
        }
        self.keys.add(path);
        let mut node = &mut self.root;
        for step in path {
            node = match step {
                PathStep::Key(key) => node.members.entry(key.clone()).or_default(),
                PathStep::Index(i) => node.elements.entry(*i).or_default(),
            };
        }
        *node = Node {
            slot: Some(self.slots),
            ..Node::default()
        };
        self.slots += 1;
    }

    fn slot<'p>(&self, path: &'p [PathStep]) -> Option<Slot<'p>> {
        let mut node = &self.root;
        let mut inside = path;
        loop {
            if let Some(index) = node.slot {
                return Some(Slot { index, inside });
            }
            let (step, rest) = inside.split_first()?;
            node = match step {
                PathStep::Key(key) => node.members.get(key)?,
                PathStep::Index(i) => node.elements.get(i)?,
            };
            inside = rest;
        }
    }

    /// The value of each slot. May be empty if the document has none of them.
    fn extract(&self, text: &str) -> Vec<Option<Json>> {
        if self.keys.rules_out(text) {
            return Vec::new();
        }
        let mut values = vec![None; self.slots];
        let mut reader = serde_json::Deserializer::from_str(text);
        let seed = ValueVisitor {
            node: &self.root,
            values: &mut values,
        };
        let read = seed.deserialize(&mut reader).and_then(|()| reader.end());
        if read.is_err() {
            // Documents are validated when they are written. One that is not JSON has no values.
            values.fill(None);
        }
        values
    }
}

impl Node {
    /// Removes the values of an earlier key with the same name.
    fn forget(&self, values: &mut [Option<Json>]) {
        if let Some(slot) = self.slot {
            values[slot] = None;
        }
        for node in self.members.values().chain(self.elements.values()) {
            node.forget(values);
        }
    }
}

/// Extracts values from one value of a document while it is parsed.
struct ValueVisitor<'a> {
    node: &'a Node,
    values: &'a mut [Option<Json>],
}

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        match self.node.slot {
            Some(slot) => {
                let value = <Json as serde::Deserialize>::deserialize(reader)?;
                self.values[slot] = Some(value);
                Ok(())
            }
            None => reader.deserialize_any(self),
        }
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(child) = map.next_key_seed(KeyVisitor(self.node))? {
            match child {
                Some(node) => {
                    node.forget(self.values);
                    map.next_value_seed(ValueVisitor {
                        node,
                        values: self.values,
                    })?;
                }
                None => {
                    map.next_value::<IgnoredAny>()?;
                }
            }
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<(), A::Error> {
        for i in 0.. {
            let more = match self.node.elements.get(&i) {
                Some(node) => seq
                    .next_element_seed(ValueVisitor {
                        node,
                        values: self.values,
                    })?
                    .is_some(),
                None => seq.next_element::<IgnoredAny>()?.is_some(),
            };
            if !more {
                break;
            }
        }
        Ok(())
    }

    // A scalar where a path continues: there is no value at that path.
    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }
    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }
    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }
    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }
    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }
    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }
}

/// Reads a key of an object and returns its node, if any path continues with it.
struct KeyVisitor<'a>(&'a Node);

impl<'de, 'a> DeserializeSeed<'de> for KeyVisitor<'a> {
    type Value = Option<&'a Node>;

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<Self::Value, D::Error> {
        reader.deserialize_str(self)
    }
}

impl<'a> Visitor<'_> for KeyVisitor<'a> {
    type Value = Option<&'a Node>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a key")
    }

    fn visit_str<E>(self, key: &str) -> Result<Self::Value, E> {
        Ok(self.0.members.get(key))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at_path(text: &str, path: &[PathStep]) -> Option<Json> {
        path_reader(path)(text)
    }

    fn path(steps: &[&str]) -> Vec<PathStep> {
        steps
            .iter()
            .map(|s| match s.parse() {
                Ok(i) => PathStep::Index(i),
                Err(_) => PathStep::Key((*s).to_owned()),
            })
            .collect()
    }

    #[test]
    fn several_paths_are_extracted_in_one_pass() {
        let mut paths = Paths::default();
        let all = [
            &["a"][..],
            &["a", "b"],
            &["l", "1", "x"],
            &["missing"],
            &["s", "t"],
            &[],
        ]
        .map(path);
        for p in &all {
            paths.add(p);
        }
        let text = r#"{"z":[1,{"a":2}],"a":{"b":3},"l":[0,{"x":"y"}],"s":"text"}"#;
        let whole: Json = serde_json::from_str(text).unwrap();
        let values = paths.extract(text);
        assert_eq!(
            all.map(|p| paths.slot(&p).unwrap().of(&values).cloned()),
            [
                Some(json!({"b": 3})),
                Some(json!(3)),
                Some(json!("y")),
                None,
                None,
                Some(whole)
            ]
        );
    }

    #[test]
    fn the_last_of_repeated_keys_counts() {
        assert_eq!(
            at_path(r#"{"a":{"b":1},"a":{"c":2}}"#, &path(&["a", "b"])),
            None
        );
        assert_eq!(at_path(r#"{"a":1,"a":2}"#, &path(&["a"])), Some(json!(2)));
        assert_eq!(at_path(r#"{"\u0061":1}"#, &path(&["a"])), Some(json!(1)));
    }

    #[test]
    fn text_that_is_not_json_has_no_values() {
        for text in ["", "{", r#"{"a":1}x"#, r#"{"a":1,"#, "nul"] {
            assert_eq!(at_path(text, &path(&["a"])), None, "{text}");
        }
    }
}
