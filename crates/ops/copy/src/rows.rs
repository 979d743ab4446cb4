//! The keys and hashes of rows. Equal rows have equal hashes, however a server lays them out.

use std::{collections::BTreeMap, fmt};

use anyhow::{Context, bail, ensure};
use holdfast_proto::milvus::schema::{
    FieldData, ScalarField, VectorField, field_data::Field, scalar_field::Data as Scalars,
    vector_field::Data as Vectors,
};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Name of the column that holds the dynamic fields.
pub(crate) const DYNAMIC: &str = "$meta";

/// A primary key. It is displayed as a literal of a filter, since Milvus 2.3 has no templates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Key {
    /// An integer key.
    Number(i64),
    /// A text key.
    Text(String),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => write!(f, "{number}"),
            Self::Text(text) => {
                let text = text.replace('\\', "\\\\").replace('"', "\\\"");
                write!(f, "\"{}\"", text.replace('\n', "\\n").replace('\r', "\\r"))
            }
        }
    }
}

/// Keys, separated by commas.
pub(crate) fn list<'a>(keys: impl IntoIterator<Item = &'a Key>) -> String {
    let keys: Vec<String> = keys.into_iter().map(Key::to_string).collect();
    keys.join(", ")
}

/// The values of a column of keys or counts.
///
/// # Errors
/// The column has another type.
pub fn keys_of(column: &FieldData) -> anyhow::Result<Vec<Key>> {
    let Some(Field::Scalars(ScalarField {
        data: Some(data), ..
    })) = &column.field
    else {
        return Ok(Vec::new());
    };
    Ok(match data {
        Scalars::IntData(keys) => keys
            .data
            .iter()
            .map(|it| Key::Number((*it).into()))
            .collect(),
        Scalars::LongData(keys) => keys.data.iter().copied().map(Key::Number).collect(),
        Scalars::StringData(keys) => keys.data.iter().cloned().map(Key::Text).collect(),
        _ => bail!("{} is neither a number nor a text", column.field_name),
    })
}

/// A page of rows, stored by column.
#[derive(Debug, Default)]
pub struct Page {
    /// The columns, in the form that an insert takes.
    pub columns: Vec<FieldData>,
    /// Length of the columns.
    pub rows: usize,
    pub(crate) hashes: BTreeMap<Key, u64>,
}

impl Page {
    /// Takes these fields from an answer. The first is the primary key.
    pub(crate) fn new(mut answer: Vec<FieldData>, fields: &[String]) -> anyhow::Result<Self> {
        let keys = answer
            .iter()
            .find(|c| Some(&c.field_name) == fields.first());
        let keys = keys.map(keys_of).transpose()?.unwrap_or_default();
        if keys.is_empty() {
            return Ok(Self::default());
        }
        let mut hashes = vec![0_u64; keys.len()];
        let mut columns = Vec::new();
        for name in fields {
            let is_it = |c: &FieldData| c.field_name == *name || (c.is_dynamic && name == DYNAMIC);
            let place = answer.iter().position(is_it);
            let place = place.with_context(|| format!("an answer lacks the field {name}"))?;
            let mut column = answer.swap_remove(place);
            column.field_name.clone_from(name);
            column.field_id = 0;
            move_validity(&mut column);
            let values = column_hashes(&column, keys.len());
            let values = values.with_context(|| format!("field {name}"))?;
            for (hash, value) in hashes.iter_mut().zip(values) {
                *hash = xxh3_64_with_seed(&value.to_le_bytes(), *hash);
            }
            columns.push(column);
        }
        Ok(Self {
            columns,
            rows: keys.len(),
            hashes: keys.into_iter().zip(hashes).collect(),
        })
    }

    /// The sum of the hashes of the rows.
    pub(crate) fn hash(&self) -> u64 {
        self.hashes
            .values()
            .fold(0, |sum, it| sum.wrapping_add(*it))
    }

    /// The highest key.
    #[must_use]
    pub fn last(&self) -> Option<&Key> {
        self.hashes.keys().next_back()
    }
}

/// Moves a column's validity flags out of its payload, where Milvus 3 can put them. All versions
/// read the flags beside the payload.
fn move_validity(column: &mut FieldData) {
    let inner = match &mut column.field {
        Some(Field::Scalars(scalars)) => std::mem::take(&mut scalars.valid_data),
        Some(Field::Vectors(vectors)) => std::mem::take(&mut vectors.valid_data),
        Some(Field::StructArrays(_)) | None => return,
    };
    if !inner.is_empty() {
        column.valid_data = inner;
    }
}

/// One hash for each row, and 0 for a null. A payload either has a filler for a null, or nothing.
///
/// # Errors
/// The column does not have this number of rows.
pub fn column_hashes(column: &FieldData, rows: usize) -> anyhow::Result<Vec<u64>> {
    let values = match &column.field {
        Some(Field::Scalars(scalars)) => scalar_hashes(scalars),
        Some(Field::Vectors(vectors)) => vector_hashes(vectors),
        Some(Field::StructArrays(structs)) => {
            let mut sums = vec![0_u64; rows];
            for member in &structs.fields {
                let mut member = member.clone();
                move_validity(&mut member);
                let name = xxh3_64(member.field_name.as_bytes());
                for (sum, value) in sums.iter_mut().zip(column_hashes(&member, rows)?) {
                    *sum = sum.wrapping_add(combine(&[name, value]));
                }
            }
            sums
        }
        None => Vec::new(),
    };
    let valid = if column.valid_data.is_empty() {
        vec![true; rows]
    } else {
        column.valid_data.clone()
    };
    let present = valid.iter().filter(|is_valid| **is_valid).count();
    ensure!(
        valid.len() == rows && (values.len() == rows || values.len() == present),
        "an answer has {} values for {rows} rows",
        values.len()
    );
    let has_fillers = values.len() == rows;
    let mut values = values.into_iter();
    let hashes = valid.into_iter().map(|is_valid| {
        let value = (is_valid || has_fillers).then(|| values.next()).flatten();
        value.filter(|_| is_valid).unwrap_or(0)
    });
    Ok(hashes.collect())
}

fn scalar_hashes(scalars: &ScalarField) -> Vec<u64> {
    let Some(data) = &scalars.data else {
        return Vec::new();
    };
    match data {
        Scalars::BoolData(v) => numbers(&v.data, |value| [u8::from(value)]),
        Scalars::IntData(v) => numbers(&v.data, i32::to_le_bytes),
        Scalars::DateData(v) => numbers(&v.data, i32::to_le_bytes),
        Scalars::LongData(v) => numbers(&v.data, i64::to_le_bytes),
        Scalars::TimestamptzData(v) => numbers(&v.data, i64::to_le_bytes),
        Scalars::TimeData(v) => numbers(&v.data, i64::to_le_bytes),
        Scalars::FloatData(v) => numbers(&v.data, f32::to_le_bytes),
        Scalars::DoubleData(v) => numbers(&v.data, f64::to_le_bytes),
        Scalars::StringData(v) => strings(&v.data),
        Scalars::GeometryWktData(v) => strings(&v.data),
        Scalars::MolSmilesData(v) => strings(&v.data),
        Scalars::BytesData(v) => strings(&v.data),
        Scalars::GeometryData(v) => strings(&v.data),
        Scalars::MolData(v) => strings(&v.data),
        Scalars::JsonData(v) => v.data.iter().map(|text| json_hash(text)).collect(),
        Scalars::ArrayData(v) => v.data.iter().map(|a| combine(&scalar_hashes(a))).collect(),
    }
}

fn vector_hashes(vectors: &VectorField) -> Vec<u64> {
    let Some(data) = &vectors.data else {
        return Vec::new();
    };
    let dim = usize::try_from(vectors.dim).unwrap_or(0);
    let split = |bytes: &[u8], bits: usize| -> Vec<u64> {
        let width = (dim.saturating_mul(bits) / 8).max(1);
        bytes.chunks(width).map(xxh3_64).collect()
    };
    match data {
        Vectors::FloatVector(v) => {
            let bytes: Vec<[u8; 4]> = v.data.iter().map(|x| x.to_le_bytes()).collect();
            split(bytes.as_flattened(), 32)
        }
        Vectors::Float16Vector(bytes) | Vectors::Bfloat16Vector(bytes) => split(&bytes[..], 16),
        Vectors::Int8Vector(bytes) => split(&bytes[..], 8),
        Vectors::BinaryVector(bytes) => split(&bytes[..], 1),
        Vectors::SparseFloatVector(v) => strings(&v.contents),
        Vectors::VectorArray(v) => v.data.iter().map(|a| combine(&vector_hashes(a))).collect(),
    }
}

fn numbers<T: Copy, const N: usize>(values: &[T], bytes: impl Fn(T) -> [u8; N]) -> Vec<u64> {
    values.iter().map(|value| xxh3_64(&bytes(*value))).collect()
}

fn strings<T: AsRef<[u8]>>(values: &[T]) -> Vec<u64> {
    values.iter().map(|value| xxh3_64(value.as_ref())).collect()
}

fn combine(hashes: &[u64]) -> u64 {
    let bytes: Vec<[u8; 8]> = hashes.iter().map(|hash| hash.to_le_bytes()).collect();
    xxh3_64(bytes.as_flattened())
}

/// Hashes a JSON text, ignoring whitespace and the order of keys.
fn json_hash(text: &[u8]) -> u64 {
    match serde_json::from_slice::<serde_json::Value>(text) {
        Ok(mut value) => {
            value.sort_all_objects();
            xxh3_64(value.to_string().as_bytes())
        }
        Err(_) => xxh3_64(text),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::milvus::schema::LongArray;

    use super::*;

    fn column(data: &[i64], valid: &[bool]) -> FieldData {
        let data = data.to_vec();
        FieldData {
            field: Some(Field::Scalars(ScalarField {
                data: Some(Scalars::LongData(LongArray { data })),
                valid_data: Vec::new(),
            })),
            valid_data: valid.to_vec(),
            ..FieldData::default()
        }
    }

    #[test]
    fn a_null_is_the_same_with_and_without_a_filler_and_is_not_zero() {
        let hashes = |data: &[i64], valid: &[bool]| column_hashes(&column(data, valid), 2).unwrap();
        let compact = hashes(&[7], &[false, true]);
        assert_eq!(compact, hashes(&[5, 7], &[false, true]));
        assert_ne!(compact, hashes(&[0, 7], &[]));
        assert_ne!(compact, hashes(&[7], &[true, false]));
    }

    #[test]
    fn a_short_column_is_an_error() {
        assert!(column_hashes(&column(&[7], &[]), 2).is_err());
    }

    #[test]
    fn json_is_compared_by_value() {
        let hash = json_hash(br#"{"a":1,"b":[2]}"#);
        assert_eq!(hash, json_hash(br#"{"b": [2], "a": 1}"#));
        assert_ne!(hash, json_hash(br#"{"a":1,"b":[3]}"#));
    }
}
