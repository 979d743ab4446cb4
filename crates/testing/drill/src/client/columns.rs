//! The schema of a drill's collections, and their rows as columns of the public API.

use holdfast_proto::{
    kv::pair,
    milvus::schema::{
        CollectionSchema, DataType, FieldData, FieldSchema, FloatArray, LongArray, ScalarField,
        StringArray, VectorField, field_data::Field, scalar_field, vector_field,
    },
};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{ClientError, CollectionSpec, KeySource};
use crate::{history::Row, markers};

/// Dimension of the vectors that are checked.
pub(super) const DIM: usize = 8;

pub(super) fn schema(name: &str, spec: CollectionSpec) -> CollectionSchema {
    let field = |name: &str, data_type: DataType| FieldSchema {
        name: name.to_owned(),
        data_type: data_type.into(),
        ..FieldSchema::default()
    };
    let mut id = field("id", DataType::Int64);
    id.is_primary_key = true;
    id.auto_id = spec.keys == KeySource::Server;
    let mut vector = field("vector", DataType::FloatVector);
    vector.type_params = vec![pair("dim", spec.dim.to_string())];
    let mut text = field("text", DataType::VarChar);
    text.type_params = vec![pair("max_length", markers::TEXT.len().to_string())];
    CollectionSchema {
        name: name.to_owned(),
        fields: vec![id, field("serial", DataType::Int64), text, vector],
        ..CollectionSchema::default()
    }
}

/// The vector of the row with this serial number.
pub(crate) fn vector(serial: i64) -> [f32; DIM] {
    let mut rng = StdRng::seed_from_u64(serial.cast_unsigned());
    let mut vector = std::array::from_fn(|_| rng.random_range(-1.0..1.0));
    vector[DIM - markers::VECTOR.len()..].copy_from_slice(&markers::VECTOR);
    vector
}

fn scalars(name: &str, data_type: DataType, data: scalar_field::Data) -> FieldData {
    FieldData {
        r#type: data_type.into(),
        field_name: name.to_owned(),
        field: Some(Field::Scalars(ScalarField {
            data: Some(data),
            ..ScalarField::default()
        })),
        ..FieldData::default()
    }
}

fn long(name: &str, data: Vec<i64>) -> FieldData {
    scalars(
        name,
        DataType::Int64,
        scalar_field::Data::LongData(LongArray { data }),
    )
}

fn texts(rows: usize) -> FieldData {
    let data = vec![markers::TEXT.into(); rows];
    scalars(
        "text",
        DataType::VarChar,
        scalar_field::Data::StringData(StringArray { data }),
    )
}

fn floats(dim: usize, data: Vec<f32>) -> FieldData {
    FieldData {
        r#type: DataType::FloatVector.into(),
        field_name: "vector".to_owned(),
        field: Some(Field::Vectors(VectorField {
            dim: dim as i64,
            data: Some(vector_field::Data::FloatVector(FloatArray { data })),
            ..VectorField::default()
        })),
        ..FieldData::default()
    }
}

/// Returns the columns of `rows` rows with arbitrary values and without keys.
pub(super) fn any_columns(rows: usize, dim: usize) -> Vec<FieldData> {
    let vectors = (0..rows * dim).map(|at| at as f32).collect();
    vec![
        long("serial", vec![0; rows]),
        texts(rows),
        floats(dim, vectors),
    ]
}

pub(super) fn columns(keys: KeySource, rows: &[Row]) -> Vec<FieldData> {
    let vectors = rows.iter().flat_map(|row| vector(row.serial)).collect();
    let mut columns = vec![
        long("serial", rows.iter().map(|row| row.serial).collect()),
        texts(rows.len()),
        floats(DIM, vectors),
    ];
    if keys == KeySource::Client {
        columns.push(long("id", rows.iter().map(|row| row.key).collect()));
    }
    columns
}

/// The column of 64-bit integers with this name, if there is one.
pub(super) fn int_column<'a>(columns: &'a [FieldData], name: &str) -> Option<&'a [i64]> {
    let column = columns.iter().find(|column| column.field_name == name)?;
    match column.field.as_ref()? {
        Field::Scalars(ScalarField {
            data: Some(scalar_field::Data::LongData(int_column)),
            ..
        }) => Some(&int_column.data),
        _ => None,
    }
}

pub(super) fn rows(keys: Option<&[i64]>, serials: Option<&[i64]>) -> Result<Vec<Row>, ClientError> {
    match (keys, serials) {
        (Some(keys), Some(serials)) if keys.len() == serials.len() => {
            let pairs = keys.iter().zip(serials);
            Ok(pairs
                .map(|(key, serial)| Row {
                    key: *key,
                    serial: *serial,
                })
                .collect())
        }
        _ => Err(ClientError::Invalid("an answer lacks a column".to_owned())),
    }
}
