//! Values in answers as JSON, in the form that Milvus gives them.

use base64::{Engine, prelude::BASE64_STANDARD};
pub(super) use holdfast_proto::json::write::put;
use holdfast_proto::{
    field_data::payload,
    json::write::put_sparse,
    milvus::schema::{
        FieldData, IDs, ScalarField, field_data::Field, i_ds::IdField,
        scalar_field::Data as Scalars, vector_field::Data as Vectors,
    },
};
use holdfast_types::DataType;
use serde::Serialize;

use super::structs;
use crate::caller::Int64;

/// The values of one output field, which are read row by row.
#[derive(Debug)]
pub(super) struct Cells {
    /// The type of the values. `None` for a column without a type, which has no values either.
    data_type: Option<DataType>,
    values: Field,
    /// Which rows have a value. Empty if all have one.
    valid: Vec<bool>,
    /// Whether `values` has placeholders for rows without a value.
    has_placeholders: bool,
    /// Whether JSON is written as a string, as for declared fields and `$explain`. The groups and aggregates
    /// of JSON paths, which have no field id, are written as values.
    is_json_quoted: bool,
    row: usize,
    /// The position of the next value.
    next: usize,
}

impl Cells {
    pub(super) fn new(data: FieldData) -> Self {
        let values = data
            .field
            .unwrap_or_else(|| Field::Scalars(ScalarField::default()));
        let element = match &values {
            Field::Scalars(ScalarField {
                data: Some(Scalars::ArrayData(lists)),
                ..
            }) => lists.element_type,
            Field::Scalars(_) | Field::Vectors(_) | Field::StructArrays(_) => 0,
        };
        let valid = match &values {
            // All fields of a struct have the same validity.
            Field::StructArrays(members) => members.fields.first().map(|f| f.valid_data.clone()),
            Field::Scalars(_) | Field::Vectors(_) => None,
        };
        let valid = valid.unwrap_or(data.valid_data);
        Self {
            data_type: DataType::from_wire(data.r#type, element),
            has_placeholders: length(&values) == valid.len(),
            is_json_quoted: data.field_id != 0 || data.field_name == "$explain",
            values,
            valid,
            row: 0,
            next: 0,
        }
    }

    /// Number of rows.
    pub(super) fn rows(&self) -> usize {
        match self.valid.len() {
            0 => length(&self.values),
            rows => rows,
        }
    }

    /// The position of the value of the next row, if it has one.
    fn advance(&mut self) -> Option<usize> {
        let is_valid = self.valid.get(self.row) != Some(&false);
        let position = self.next;
        self.row += 1;
        self.next += usize::from(is_valid || self.has_placeholders);
        is_valid.then_some(position)
    }

    /// Writes the value of the next row.
    pub(super) fn write_next(&mut self, out: &mut Vec<u8>, int64: Int64) {
        let at = self.advance();
        let written = at.and_then(|at| match &mut self.values {
            Field::StructArrays(members) => structs::write(out, members, at),
            Field::Scalars(_) | Field::Vectors(_) => self.write(out, at, int64),
        });
        if written.is_none() {
            out.extend(b"null");
        }
    }

    /// Writes one value. `None` if there is no such value.
    fn write(&self, out: &mut Vec<u8>, at: usize, int64: Int64) -> Option<()> {
        let values = match &self.values {
            Field::Scalars(values) => values.data.as_ref()?,
            Field::Vectors(vectors) => {
                let dim = usize::try_from(vectors.dim).ok()?;
                return write_vector(out, vectors.data.as_ref()?, dim, at);
            }
            Field::StructArrays(_) => return None,
        };
        match self.data_type.as_ref()? {
            DataType::Bool => put(out, payload::bools(values)?.get(at)?),
            DataType::Int8 | DataType::Int16 | DataType::Int32 => {
                put(out, payload::ints(values)?.get(at)?);
            }
            DataType::Int64 => put_int64(out, *payload::longs(values)?.get(at)?, int64),
            DataType::Float => put(out, payload::floats(values)?.get(at)?),
            DataType::Double => put(out, payload::doubles(values)?.get(at)?),
            DataType::VarChar | DataType::Text | DataType::Timestamptz => {
                put(out, payload::strings(values)?.get(at)?);
            }
            DataType::Geometry => put(out, payload::wkts(values)?.get(at)?),
            DataType::Json if !self.is_json_quoted => out.extend(payload::jsons(values)?.get(at)?),
            // Milvus sends JSON fields as text, and lists in the shape of its protobuf messages.
            DataType::Json => put(out, str::from_utf8(payload::jsons(values)?.get(at)?).ok()?),
            DataType::Array(element) => {
                let list = payload::lists(values)?.get(at)?;
                write_list(out, element, list.data.as_ref()?)?;
            }
            DataType::Vector(_) => return None,
        }
        Some(())
    }

    /// The text of the next row, if this is a column of JSON.
    pub(super) fn next_json(&mut self) -> Option<&str> {
        let at = self.advance()?;
        let Field::Scalars(values) = &self.values else {
            return None;
        };
        std::str::from_utf8(payload::jsons(values.data.as_ref()?)?.get(at)?).ok()
    }
}

/// Writes a large integer as the client wants it.
pub(super) fn put_int64(out: &mut Vec<u8>, number: i64, int64: Int64) {
    match int64 {
        Int64::Number => put(out, &number),
        Int64::Text => put(out, &number.to_string()),
    }
}

/// Writes a list of primary keys.
pub(super) fn write_ids(out: &mut Vec<u8>, ids: &IDs, int64: Int64) {
    match &ids.id_field {
        Some(IdField::StrId(keys)) => put(out, &keys.data),
        Some(IdField::IntId(keys)) if int64 == Int64::Number => put(out, &keys.data),
        Some(IdField::IntId(keys)) => {
            let texts: Vec<String> = keys.data.iter().map(i64::to_string).collect();
            put(out, &texts);
        }
        None => out.extend(b"[]"),
    }
}

/// Writes the primary key at this position.
pub(super) fn write_id(out: &mut Vec<u8>, ids: &IDs, at: usize, int64: Int64) {
    match &ids.id_field {
        Some(IdField::StrId(keys)) => put(out, &keys.data.get(at)),
        Some(IdField::IntId(keys)) => {
            put_int64(out, keys.data.get(at).copied().unwrap_or_default(), int64);
        }
        None => out.extend(b"null"),
    }
}

fn write_list(out: &mut Vec<u8>, element: &DataType, list: &Scalars) -> Option<()> {
    fn wrap<T: Serialize>(out: &mut Vec<u8>, name: &str, data: &[T]) {
        out.extend(format!("{{\"Data\":{{\"{name}\":{{\"data\":").bytes());
        put(out, data);
        out.extend(b"}}}");
    }
    match element {
        DataType::Bool => wrap(out, "BoolData", payload::bools(list)?),
        DataType::Int8 | DataType::Int16 | DataType::Int32 => {
            wrap(out, "IntData", payload::ints(list)?);
        }
        DataType::Int64 => wrap(out, "LongData", payload::longs(list)?),
        DataType::Float => wrap(out, "FloatData", payload::floats(list)?),
        DataType::Double => wrap(out, "DoubleData", payload::doubles(list)?),
        DataType::VarChar => wrap(out, "StringData", payload::strings(list)?),
        DataType::Text
        | DataType::Timestamptz
        | DataType::Geometry
        | DataType::Json
        | DataType::Array(_)
        | DataType::Vector(_) => return None,
    }
    Some(())
}

/// Writes one vector. `None` if there is no such vector.
fn write_vector(out: &mut Vec<u8>, vectors: &Vectors, dim: usize, at: usize) -> Option<()> {
    let (all, width) = match vectors {
        Vectors::FloatVector(values) => {
            put(out, values.data.get(at * dim..(at + 1) * dim)?);
            return Some(());
        }
        Vectors::SparseFloatVector(rows) => {
            put_sparse(out, rows.contents.get(at)?);
            return Some(());
        }
        Vectors::BinaryVector(all) => (all, dim / 8),
        Vectors::Float16Vector(all) | Vectors::Bfloat16Vector(all) => (all, dim * 2),
        Vectors::Int8Vector(all) => (all, dim),
        Vectors::VectorArray(_) => return None,
    };
    put(
        out,
        &BASE64_STANDARD.encode(all.get(at * width..(at + 1) * width)?),
    );
    Some(())
}

/// Number of values.
fn length(values: &Field) -> usize {
    match values {
        Field::Scalars(values) => match &values.data {
            Some(Scalars::BoolData(values)) => values.data.len(),
            Some(Scalars::IntData(values)) => values.data.len(),
            Some(Scalars::LongData(values)) => values.data.len(),
            Some(Scalars::FloatData(values)) => values.data.len(),
            Some(Scalars::DoubleData(values)) => values.data.len(),
            Some(Scalars::StringData(values)) => values.data.len(),
            Some(Scalars::JsonData(values)) => values.data.len(),
            Some(Scalars::ArrayData(lists)) => lists.data.len(),
            Some(Scalars::BytesData(values)) => values.data.len(),
            Some(Scalars::GeometryData(values)) => values.data.len(),
            Some(Scalars::GeometryWktData(values)) => values.data.len(),
            Some(Scalars::TimestamptzData(values)) => values.data.len(),
            Some(Scalars::DateData(values)) => values.data.len(),
            Some(Scalars::TimeData(values)) => values.data.len(),
            Some(Scalars::MolData(values)) => values.data.len(),
            Some(Scalars::MolSmilesData(values)) => values.data.len(),
            None => 0,
        },
        Field::Vectors(vectors) => {
            let dim = usize::try_from(vectors.dim).unwrap_or(0).max(1);
            match &vectors.data {
                Some(Vectors::FloatVector(values)) => values.data.len() / dim,
                Some(Vectors::SparseFloatVector(rows)) => rows.contents.len(),
                Some(Vectors::BinaryVector(all)) => 8 * all.len() / dim,
                Some(Vectors::Float16Vector(all) | Vectors::Bfloat16Vector(all)) => {
                    all.len() / (2 * dim)
                }
                Some(Vectors::Int8Vector(all)) => all.len() / dim,
                Some(Vectors::VectorArray(lists)) => lists.data.len(),
                None => 0,
            }
        }
        Field::StructArrays(members) => {
            let first = members.fields.first();
            first.and_then(|f| f.field.as_ref()).map_or(0, length)
        }
    }
}
