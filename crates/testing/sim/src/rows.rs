//! The schema of all collections, and rows whose every value follows from key and serial number.

use std::{collections::BTreeMap, ops::Range};

use anyhow::{Context as _, bail, ensure};
use holdfast_proto::{
    kv::pair,
    milvus::milvus::{FieldChange, field_change::Operation},
    milvus::schema::{
        CollectionSchema, DataType, FieldData, FieldSchema, FloatArray, IDs, JsonArray, LongArray,
        ScalarField, StringArray, VectorField, field_data::Field, i_ds::IdField,
        scalar_field::Data, vector_field,
    },
};
use holdfast_types::{
    Pk,
    namespace::{Namespace, STORED_KEY_FIELD},
};
use serde_json::{Value, json};

use crate::model::{Namespaces, Spec};

/// The dimension of the vectors. Their elements are small integers, so distances are exact.
pub(crate) const DIM: usize = 4;
/// The field that holds the dynamic keys.
const DYNAMIC_FIELD: &str = "$meta";
/// The size of each partition's own range of keys. The default partition has range number 0.
const PARTITION_KEYS: i64 = 1_000_000;
/// The size of each namespace's own range of keys. Rows without a namespace have range number 0.
const NAMESPACE_KEYS: i64 = 10_000;
/// The names of the namespaces, from number 1 on. One name is the start of another. The last one
/// ends like the text of a row, so that [`has_text`] finds it in a file that should be encrypted.
const NAMESPACE_NAMES: [&str; 3] = ["acme", "acme 2", "büro/        7          7"];
/// The numbers of the namespaces.
pub(crate) const NAMESPACES: Range<i64> = 1..1 + NAMESPACE_NAMES.len() as i64;

/// Rows with these primary keys have 2 kB.
pub(crate) const BULK_IDS: Range<i64> = 9000..9160;
/// Rows with a serial number from this one on have 60 kB.
pub(crate) const LARGE: i64 = 1_000_000;

/// A row.
#[derive(Clone, Debug, PartialEq)]
pub struct Row {
    /// The row's key, which is unique in its collection. The namespace follows from it, and so does
    /// the primary key `id`, unless the server generates that.
    pub key: i64,
    /// The serial number of the write that produced the row.
    pub serial: i64,
    /// Equal to `serial`, or the serial number of a later update or partial upsert.
    pub note: i64,
    /// A text.
    pub text: String,
    /// A vector.
    pub vector: Vec<f32>,
    /// The dynamic key `tags`: an object that repeats the key and the serial number.
    pub tags: Value,
    /// The nullable fields `added_N` that the row was written or read with.
    pub added: BTreeMap<i64, Option<i64>>,
}

impl Row {
    /// The row that a write has for a key, with values for these added fields.
    pub fn new(key: i64, serial: i64, fields: &[i64]) -> Self {
        let repeats = if serial >= LARGE {
            3000
        } else if BULK_IDS.contains(&id_of(key)) {
            100
        } else {
            1
        };
        Self {
            key,
            serial,
            note: serial,
            text: format!("{key:>9} {serial:>10}").repeat(repeats),
            vector: [key % 7, key % 11, serial % 13, serial % 5]
                .map(|x| x as f32)
                .to_vec(),
            tags: json!({"key": key, "serials": [serial]}),
            added: fields
                .iter()
                .map(|field| (*field, Some(serial * 1000 + field)))
                .collect(),
        }
    }

    /// Reads a JSON object, as exports and the change stream have them.
    pub fn from_json(row: &Value) -> anyhow::Result<Self> {
        ensure!(
            row.get(STORED_KEY_FIELD).is_none(),
            "{row} has its stored key"
        );
        let parse = || {
            let added =
                |(name, value): (&String, &Value)| Some((field_number(name)?, value.as_i64()));
            let elements = row["vector"].as_array()?.iter();
            Some(Self {
                key: row["key"].as_i64()?,
                serial: row["serial"].as_i64()?,
                note: row["note"].as_i64()?,
                text: row["text"].as_str()?.to_owned(),
                vector: elements
                    .map(|x| Some(x.as_f64()? as f32))
                    .collect::<Option<_>>()?,
                // An export has the dynamic keys in one column.
                tags: row.get(DYNAMIC_FIELD).unwrap_or(row)["tags"].clone(),
                added: row.as_object()?.iter().filter_map(added).collect(),
            })
        };
        parse().with_context(|| format!("a field is missing in {row}"))
    }

    /// Formats the row as JSON for an import.
    pub fn to_json(&self, spec: Spec) -> Value {
        let mut row = self.to_json_within_namespace(spec);
        if let Some(name) = namespace_name(namespace_of(self.key)) {
            row["$namespace"] = json!(name);
        }
        row
    }

    /// Like [`Self::to_json`], for an import that names the namespace of all its rows.
    pub(crate) fn to_json_within_namespace(&self, spec: Spec) -> Value {
        let Self {
            key,
            serial,
            note,
            text,
            vector,
            tags,
            added,
        } = self;
        let mut row =
            json!({"key": key, "serial": serial, "note": note, "text": text, "vector": vector});
        row["tags"] = tags.clone();
        if !spec.auto_id {
            row["id"] = json!(id_of(*key));
        }
        for (field, value) in added {
            row[field_name(*field)] = json!(value);
        }
        row
    }

    /// Reads the columns of an answer.
    pub fn from_columns(columns: &[FieldData]) -> anyhow::Result<Vec<Self>> {
        let named = |name: &str| columns.iter().find(|column| column.field_name == name);
        let numbers = |name: &str| named(name).map(integers).unwrap_or_default();
        ensure!(
            named(STORED_KEY_FIELD).is_none(),
            "the answer has stored keys"
        );
        let keys = numbers("key");
        let serials = numbers("serial");
        let notes = numbers("note");
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let values = |name: &str| named(name).and_then(|column| column.field.as_ref());
        let Some(Field::Scalars(ScalarField {
            data: Some(Data::StringData(texts)),
            ..
        })) = values("text")
        else {
            bail!("the answer has no texts");
        };
        let Some(Field::Vectors(VectorField {
            data: Some(vector_field::Data::FloatVector(vectors)),
            ..
        })) = values("vector")
        else {
            bail!("the answer has no vectors");
        };
        let Some(Field::Scalars(ScalarField {
            data: Some(Data::JsonData(documents)),
            ..
        })) = values(DYNAMIC_FIELD)
        else {
            bail!("the answer has no dynamic keys");
        };
        let documents = documents.data.iter().map(|it| serde_json::from_slice(it));
        let documents: Vec<Value> = documents.collect::<Result<_, _>>()?;
        let lengths = [
            documents.len(),
            serials.len(),
            notes.len(),
            texts.data.len(),
            vectors.data.len() / DIM,
        ];
        ensure!(
            lengths == [keys.len(); 5],
            "{} keys have {lengths:?} values",
            keys.len()
        );
        let row = |at: usize| {
            let added = |column: &FieldData| {
                let is_valid = column.valid_data.get(at) != Some(&false);
                Some((
                    field_number(&column.field_name)?,
                    integers(column).get(at).copied().filter(|_| is_valid),
                ))
            };
            Self {
                key: keys[at],
                serial: serials[at],
                note: notes[at],
                text: texts.data[at].clone(),
                vector: vectors.data[at * DIM..][..DIM].to_vec(),
                tags: documents[at]["tags"].clone(),
                added: columns.iter().filter_map(added).collect(),
            }
        };
        Ok((0..keys.len()).map(row).collect())
    }
}

/// Whether these bytes have the text of a row with a small key: two numbers that are aligned right in
/// 9 and 11 characters.
pub(crate) fn has_text(bytes: &[u8]) -> bool {
    let is_number = |field: &[u8]| {
        let digits = &field[field.iter().take_while(|byte| **byte == b' ').count()..];
        field.starts_with(b"    ") && !digits.is_empty() && digits.iter().all(u8::is_ascii_digit)
    };
    let is_text = |text: &[u8]| is_number(&text[..9]) && is_number(&text[9..]);
    // The text begins with four spaces, so it is enough to look at every fourth byte.
    let mut at = 0;
    while at < bytes.len() {
        if bytes[at] == b' '
            && bytes[at.saturating_sub(3)..]
                .windows(20)
                .take(4)
                .any(is_text)
        {
            return true;
        }
        at += 4;
    }
    false
}

/// The primary keys of these rows, as an update names them.
pub(crate) fn primary_keys(keys: &[i64]) -> IDs {
    let data = ids_of(keys);
    IDs {
        id_field: Some(IdField::IntId(LongArray { data })),
    }
}

/// What an update does to a field.
pub(crate) fn change(field: &str, operation: Operation, operand: i64) -> FieldChange {
    FieldChange {
        field_name: field.to_owned(),
        operation: operation.into(),
        json_value: operand.to_string(),
    }
}

/// The columns of a write, whose rows all have the same fields.
pub(crate) fn to_columns(rows: &[Row], spec: Spec) -> Vec<FieldData> {
    let numbers = |name: &str, value: &dyn Fn(&Row) -> i64| {
        integer_column(name, rows.iter().map(value).collect())
    };
    let texts = StringArray {
        data: rows.iter().map(|row| row.text.clone()).collect(),
    };
    let elements = FloatArray {
        data: rows.iter().flat_map(|row| row.vector.clone()).collect(),
    };
    let vectors = VectorField {
        dim: DIM as i64,
        data: Some(vector_field::Data::FloatVector(elements)),
        ..VectorField::default()
    };
    let document = |row: &Row| json!({"tags": row.tags}).to_string().into();
    let documents = JsonArray {
        data: rows.iter().map(document).collect(),
    };
    let mut columns = vec![
        numbers("key", &|row| row.key),
        numbers("serial", &|row| row.serial),
        numbers("note", &|row| row.note),
        column("text", DataType::VarChar, scalars(Data::StringData(texts))),
        column("vector", DataType::FloatVector, Field::Vectors(vectors)),
        FieldData {
            is_dynamic: true,
            ..column(
                DYNAMIC_FIELD,
                DataType::Json,
                scalars(Data::JsonData(documents)),
            )
        },
    ];
    if !spec.auto_id {
        columns.push(numbers("id", &|row| id_of(row.key)));
    }
    for field in rows[0].added.keys() {
        let values = numbers(&field_name(*field), &|row| {
            row.added[field].unwrap_or_default()
        });
        columns.push(FieldData {
            valid_data: vec![true; rows.len()],
            ..values
        });
    }
    columns
}

pub(crate) fn integer_column(name: &str, data: Vec<i64>) -> FieldData {
    column(
        name,
        DataType::Int64,
        scalars(Data::LongData(LongArray { data })),
    )
}

pub(crate) fn integers(column: &FieldData) -> &[i64] {
    match &column.field {
        Some(Field::Scalars(ScalarField {
            data: Some(Data::LongData(values)),
            ..
        })) => &values.data,
        _ => &[],
    }
}

fn scalars(data: Data) -> Field {
    Field::Scalars(ScalarField {
        data: Some(data),
        ..ScalarField::default()
    })
}

fn column(name: &str, data_type: DataType, values: Field) -> FieldData {
    FieldData {
        field_name: name.to_owned(),
        r#type: data_type.into(),
        field: Some(values),
        ..FieldData::default()
    }
}

pub(crate) fn schema(name: &str, spec: Spec) -> CollectionSchema {
    let fields = vec![
        FieldSchema {
            is_primary_key: true,
            auto_id: spec.auto_id,
            ..field("id", DataType::Int64)
        },
        FieldSchema {
            is_partition_key: spec.partition_key,
            ..field("key", DataType::Int64)
        },
        field("serial", DataType::Int64),
        field("note", DataType::Int64),
        FieldSchema {
            type_params: vec![pair("max_length", "61000")],
            ..field("text", DataType::VarChar)
        },
        FieldSchema {
            type_params: vec![pair("dim", DIM.to_string())],
            ..field("vector", DataType::FloatVector)
        },
    ];
    CollectionSchema {
        name: name.to_owned(),
        fields,
        enable_dynamic_field: true,
        enable_namespace: spec.has_namespaces(),
        ..CollectionSchema::default()
    }
}

pub(crate) fn field(name: &str, data_type: DataType) -> FieldSchema {
    FieldSchema {
        name: name.to_owned(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    }
}

pub(crate) fn field_name(number: i64) -> String {
    format!("added_{number}")
}

fn field_number(name: &str) -> Option<i64> {
    name.strip_prefix("added_")?.parse().ok()
}

/// Returns the name of partition `number`, which is empty for the default partition.
pub(crate) fn partition_name(number: i64) -> String {
    if number == 0 {
        String::new()
    } else {
        format!("part_{number}")
    }
}

pub(crate) fn partition_of(key: i64) -> i64 {
    key / PARTITION_KEYS
}

/// The keys that clients choose from in a partition. They are few, so that writes meet.
pub(crate) fn keys_of(partition: i64) -> Range<i64> {
    let first = partition * PARTITION_KEYS;
    first..first + if partition == 0 { 32 } else { 8 }
}

/// The name of namespace `number`. Number 0 stands for a collection without namespaces.
pub(crate) fn namespace_name(number: i64) -> Option<String> {
    (number > 0).then(|| NAMESPACE_NAMES[number as usize - 1].to_owned())
}

pub(crate) fn namespace_of(key: i64) -> i64 {
    key % PARTITION_KEYS / NAMESPACE_KEYS
}

/// Checks that an answer for one namespace has no row of another.
pub(crate) fn check_namespace<'r>(
    rows: impl IntoIterator<Item = &'r Row>,
    number: i64,
) -> Result<(), String> {
    match rows.into_iter().find(|row| namespace_of(row.key) != number) {
        Some(row) => Err(format!("the answer for namespace {number} has {row:?}")),
        None => Ok(()),
    }
}

/// The primary key that a client gives to a row. All namespaces use the same ones.
pub(crate) fn id_of(key: i64) -> i64 {
    key - namespace_of(key) * NAMESPACE_KEYS
}

pub(crate) fn ids_of(keys: &[i64]) -> Vec<i64> {
    keys.iter().copied().map(id_of).collect()
}

/// A filter on `field` for these keys of one namespace. It also matches the rows with the same
/// primary keys in the other namespaces, which a call must not reach.
pub(crate) fn filter(field: &str, keys: &[i64]) -> String {
    let mut values = ids_of(keys);
    if field != "id" && values != keys {
        values = NAMESPACES
            .flat_map(|it| keys_in(it, ids_of(keys)))
            .collect();
    }
    format!("{field} in {values:?}")
}

/// The keys of the rows that have these primary keys in a namespace.
pub(crate) fn keys_in(namespace: i64, ids: impl IntoIterator<Item = i64>) -> Vec<i64> {
    ids.into_iter()
        .map(|id| namespace * NAMESPACE_KEYS + id)
        .collect()
}

/// The shard of a row, if clients can know it.
pub(crate) fn shard(spec: Spec, key: i64) -> Option<usize> {
    let is_known = spec.shards == 1 || !spec.auto_id || spec.namespaces == Namespaces::InOneShard;
    is_known.then(|| shard_of_id(spec, namespace_of(key), id_of(key)))
}

/// The shard of the row with this primary key.
pub(crate) fn shard_of_id(spec: Spec, namespace: i64, id: i64) -> usize {
    let named = |name: String| Namespace::new(&name).expect("the names are valid");
    let hash = match namespace_name(namespace).map(named) {
        None => Pk::Int(id).stable_hash(),
        Some(it) if spec.namespaces == Namespaces::Spread => {
            it.stored_key(&Pk::Int(id)).stable_hash()
        }
        Some(it) => it.stable_hash().into(),
    };
    (hash % spec.shards as u64) as usize
}
