//! JSON shredding: the frequent, short keys of a JSON field get columns of their own in the Columns
//! file, so that a filter on a key does not read the rest of each document.
//!
//! The documents stay as they are, so a reader may ignore these columns.
//! `docs/formats/segment-files.md` has their format.

use std::{collections::BTreeMap, fmt, fmt::Write, sync::Arc};

use arrow_array::{Array, ArrayRef, StringArray, builder::StringBuilder};
use arrow_schema::{DataType as Arrow, Field, Schema};
use holdfast_expr::{FieldAccess, PathStep};
use holdfast_types::{FieldId, columns};
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::{SegmentError, fields::downcast};

/// Minimum rows for shredding. The documents of a smaller segment take only a few blocks.
const ROWS_MIN: usize = 4_096;
/// The number of documents from which the keys are chosen.
const SAMPLE_ROWS: usize = 256;
/// A key is shredded only if it occurs in at least this many sampled documents.
const OCCURRENCES_MIN: usize = SAMPLE_ROWS / 16;
/// The most distinct keys that are counted in the sample.
const COUNTED_KEYS_MAX: usize = 4_096;
/// The most keys of a segment that get a column.
const KEYS_MAX: usize = 32;
/// Maximum length of a shredded key, which is stored in the file's footer.
const KEY_BYTES_MAX: usize = 64;
/// Maximum total size of the shredded columns, as a percentage of the rows' bytes.
const BYTES_PERCENT_MAX: usize = 9;
/// What a row takes in a column besides its value: an offset, and a bit that says it is not null.
const ROW_BYTES: usize = 5;

/// A top-level key of a JSON field that gets a column.
#[derive(Clone)]
pub(crate) struct ShreddedKey {
    pub(crate) field: FieldId,
    key: String,
    /// The size of the key's column for the sampled rows, in bytes.
    sample_bytes: usize,
    /// The size of the sampled documents, in bytes.
    document_bytes: usize,
}

impl ShreddedKey {
    /// Whether the key's column is smaller than the documents, if those shrink to this share of their
    /// size.
    pub(crate) fn is_smaller_than_documents(&self, percent: usize) -> bool {
        self.sample_bytes * 100 < self.document_bytes * percent
    }

    pub(crate) fn arrow_field(&self) -> Field {
        Field::new(column_name(self.field, &self.key), Arrow::Utf8, false)
    }
}

/// Returns the name of a shredded key's column. The key is hex-encoded, so that it can't be
/// mistaken for the footer's integrity record.
fn column_name(field: FieldId, key: &str) -> String {
    key.bytes()
        .fold(format!("$key/{field}/"), |mut name, byte| {
            write!(name, "{byte:02x}").expect("a string takes any text");
            name
        })
}

/// The rows of a segment from whose documents the keys are chosen. None if the segment is too small.
pub(crate) fn sample(rows: usize) -> impl Iterator<Item = usize> {
    crate::rows::spread(rows).take(if rows < ROWS_MIN { 0 } else { SAMPLE_ROWS })
}

/// The keys that are worth a column, among the documents of a field's [`sample`].
pub(crate) fn frequent_keys(field: FieldId, documents: &StringArray) -> Vec<ShreddedKey> {
    let mut counted: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    let mut document_bytes = 0;
    for document in documents.iter().flatten() {
        document_bytes += document.len();
        each_member(document, &mut |key, value| {
            let has_room = counted.len() < COUNTED_KEYS_MAX || counted.contains_key(key);
            if has_room && key.len() <= KEY_BYTES_MAX {
                let (occurrences, bytes) = counted.entry(key.to_owned()).or_default();
                *occurrences += 1;
                *bytes += value.len();
            }
        });
    }
    counted
        .into_iter()
        .filter(|(_, (occurrences, _))| *occurrences >= OCCURRENCES_MIN)
        .map(|(key, (_, bytes))| ShreddedKey {
            field,
            key,
            sample_bytes: bytes + ROW_BYTES * SAMPLE_ROWS,
            document_bytes,
        })
        // A column that is half as large as the documents saves a reader too little.
        .filter(|key| key.is_smaller_than_documents(50))
        .collect()
}

/// Keeps the keys with the smallest columns, within the size budget for rows that average
/// `row_bytes`. The result is ordered by field and key.
pub(crate) fn within_budget(mut keys: Vec<ShreddedKey>, row_bytes: usize) -> Vec<ShreddedKey> {
    let budget = row_bytes * SAMPLE_ROWS * BYTES_PERCENT_MAX / 100;
    keys.sort_by_key(|key| key.sample_bytes);
    keys.truncate(KEYS_MAX);
    let mut bytes = 0;
    keys.retain(|key| {
        bytes += key.sample_bytes;
        bytes <= budget
    });
    keys.sort_by(|a, b| (a.field, &a.key).cmp(&(b.field, &b.key)));
    keys
}

/// The column of each key, from the documents of their field. The keys must be in ascending order.
pub(crate) fn shred(keys: &[ShreddedKey], documents: &StringArray) -> Vec<ArrayRef> {
    let builder = |_| StringBuilder::with_capacity(documents.len(), 0);
    let mut columns: Vec<StringBuilder> = keys.iter().map(builder).collect();
    let mut values = vec![""; keys.len()];
    for document in documents {
        let is_object = each_member(document.unwrap_or(""), &mut |key, value| {
            if let Ok(at) = keys.binary_search_by_key(&key, |it| &it.key) {
                values[at] = value;
            }
        });
        for (column, value) in columns.iter_mut().zip(&values) {
            column.append_value(if is_object { value } else { "" });
        }
        values.fill("");
    }
    let finish = |mut column: StringBuilder| Arc::new(column.finish()) as ArrayRef;
    columns.into_iter().map(finish).collect()
}

/// Calls `visit` with each key of an object and the JSON text of its value. Returns whether the
/// document is a valid object.
pub(crate) fn each_member<'d>(document: &'d str, visit: &mut dyn FnMut(&str, &'d str)) -> bool {
    struct Members<'v, 'd>(&'v mut dyn FnMut(&str, &'d str));

    /// A key is copied only if it has escapes.
    #[derive(serde::Deserialize)]
    struct Key<'d>(#[serde(borrow)] std::borrow::Cow<'d, str>);

    impl<'d> Visitor<'d> for Members<'_, 'd> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'d>>(self, mut map: A) -> Result<(), A::Error> {
            while let Some((Key(key), value)) = map.next_entry::<Key<'d>, &'d RawValue>()? {
                (self.0)(&key, value.get());
            }
            Ok(())
        }
    }

    let mut reader = serde_json::Deserializer::from_str(document);
    reader.deserialize_map(Members(visit)).is_ok() && reader.end().is_ok()
}

/// The positions of the columns that a field's keys have in a file.
pub(crate) fn key_positions(file: &Schema, field: FieldId) -> impl Iterator<Item = usize> {
    let prefix = column_name(field, "");
    (0..file.fields().len()).filter(move |at| file.field(*at).name().starts_with(&prefix))
}

/// The columns of a file that a filter reads for one field.
pub(crate) struct FieldColumns<'a> {
    /// The position of the field's own column.
    pub(crate) field: usize,
    /// The shredded keys that are read instead of the field, by column position. Empty unless every
    /// path that the filter reads in this field begins with a shredded key.
    keys: BTreeMap<usize, &'a str>,
}

impl<'a> FieldColumns<'a> {
    /// The columns for these accesses to one field. `None` if the file is older than the field.
    pub(crate) fn of(file: &Schema, accesses: &[&'a FieldAccess]) -> Option<Self> {
        let keys = accesses.iter().map(|access| match access.path.first()? {
            PathStep::Key(key) if key.len() <= KEY_BYTES_MAX => {
                let (position, _) = file.column_with_name(&column_name(access.field, key))?;
                Some((position, key.as_str()))
            }
            PathStep::Key(_) | PathStep::Index(_) => None,
        });
        Some(Self {
            field: columns::position(file, accesses.first()?.field)?,
            keys: keys.collect::<Option<_>>().unwrap_or_default(),
        })
    }

    /// The positions of the columns to read.
    pub(crate) fn positions(&self) -> impl Iterator<Item = usize> {
        let own = self.keys.is_empty().then_some(self.field);
        self.keys.keys().copied().chain(own)
    }

    /// The field's column, from the arrays at [`Self::positions`]. Documents have only the keys that were read.
    pub(crate) fn assemble(&self, arrays: &[ArrayRef]) -> Result<ArrayRef, SegmentError> {
        if self.keys.is_empty() {
            return Ok(Arc::clone(&arrays[0]));
        }
        let mut members = Vec::new();
        for (key, values) in self.keys.values().zip(arrays) {
            let quoted = format!("{}:", serde_json::Value::from(*key));
            members.push((quoted, downcast::<StringArray>(&**values)?));
        }
        let rows = arrays[0].len();
        let mut documents = StringBuilder::with_capacity(rows, 0);
        let mut document = String::from("{");
        for row in 0..rows {
            document.truncate(1);
            for (key, values) in members.iter().filter(|it| it.1.value_length(row) > 0) {
                let comma = if document.len() > 1 { "," } else { "" };
                document.extend([comma, key, values.value(row)]);
            }
            document.push('}');
            documents.append_value(&document);
        }
        Ok(Arc::new(documents.finish()))
    }
}
