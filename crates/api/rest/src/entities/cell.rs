//! Values in answers as JSON, in the form that Milvus gives them.

use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_proto::milvus::schema::{
    FieldData, IDs, ScalarField, field_data::Field, i_ds::IdField, scalar_field::Data as Scalars,
    vector_field::Data as Vectors,
};
use serde::Serialize;

use crate::caller::Int64;

/// The values of one output field, which are read row by row.
#[derive(Debug)]
pub(super) struct Cells {
    values: Field,
    /// Which rows have a value. Empty if all have one.
    valid: Vec<bool>,
    /// Whether `values` has placeholders for rows without a value.
    has_placeholders: bool,
    row: usize,
    /// The position of the next value.
    next: usize,
}

impl Cells {
    pub(super) fn new(data: FieldData) -> Self {
        let values = data
            .field
            .unwrap_or_else(|| Field::Scalars(ScalarField::default()));
        Self {
            has_placeholders: length(&values) == data.valid_data.len(),
            values,
            valid: data.valid_data,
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
        let written = self.advance().and_then(|at| match &self.values {
            Field::Scalars(values) => write_scalar(out, values.data.as_ref()?, at, int64),
            Field::Vectors(vectors) => {
                let dim = usize::try_from(vectors.dim).ok()?;
                write_vector(out, vectors.data.as_ref()?, dim, at)
            }
            Field::StructArrays(_) => None,
        });
        if written.is_none() {
            out.extend(b"null");
        }
    }

    /// The text of the next row, if this is a column of JSON.
    pub(super) fn next_json(&mut self) -> Option<&str> {
        let at = self.advance()?;
        let Field::Scalars(ScalarField {
            data: Some(Scalars::JsonData(texts)),
            ..
        }) = &self.values
        else {
            return None;
        };
        std::str::from_utf8(texts.data.get(at)?).ok()
    }
}

/// Writes a value as JSON.
pub(super) fn put<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value).expect("numbers, text and lists of them are always JSON");
}

/// Writes a large integer as the client wants it.
fn put_int64(out: &mut Vec<u8>, number: i64, int64: Int64) {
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

/// Writes one value. `None` if there is no such value.
fn write_scalar(out: &mut Vec<u8>, values: &Scalars, at: usize, int64: Int64) -> Option<()> {
    match values {
        Scalars::BoolData(values) => put(out, values.data.get(at)?),
        Scalars::IntData(values) => put(out, values.data.get(at)?),
        Scalars::LongData(values) => put_int64(out, *values.data.get(at)?, int64),
        Scalars::FloatData(values) => put(out, values.data.get(at)?),
        Scalars::DoubleData(values) => put(out, values.data.get(at)?),
        Scalars::StringData(values) => put(out, values.data.get(at)?),
        // Milvus sends JSON fields as text, and lists as its messages have them.
        Scalars::JsonData(values) => put(out, std::str::from_utf8(values.data.get(at)?).ok()?),
        Scalars::ArrayData(lists) => write_list(out, lists.data.get(at)?.data.as_ref()?)?,
        _ => return None,
    }
    Some(())
}

fn write_list(out: &mut Vec<u8>, list: &Scalars) -> Option<()> {
    fn wrap<T: Serialize>(out: &mut Vec<u8>, name: &str, data: &[T]) {
        out.extend(format!("{{\"Data\":{{\"{name}\":{{\"data\":").bytes());
        put(out, data);
        out.extend(b"}}}");
    }
    match list {
        Scalars::BoolData(values) => wrap(out, "BoolData", &values.data),
        Scalars::IntData(values) => wrap(out, "IntData", &values.data),
        Scalars::LongData(values) => wrap(out, "LongData", &values.data),
        Scalars::FloatData(values) => wrap(out, "FloatData", &values.data),
        Scalars::DoubleData(values) => wrap(out, "DoubleData", &values.data),
        Scalars::StringData(values) => wrap(out, "StringData", &values.data),
        _ => return None,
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
        Vectors::SparseFloatVector(rows) => return write_sparse(out, rows.contents.get(at)?),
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

/// Writes a sparse vector as `{"7":0.5}`.
fn write_sparse(out: &mut Vec<u8>, vector: &[u8]) -> Option<()> {
    out.push(b'{');
    for (i, [a, b, c, d, value @ ..]) in vector.as_chunks::<8>().0.iter().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        let index = u32::from_le_bytes([*a, *b, *c, *d]);
        out.extend(format!("\"{index}\":").bytes());
        put(out, &f32::from_le_bytes(*value));
    }
    out.push(b'}');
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
            _ => 0,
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
                Some(Vectors::VectorArray(_)) | None => 0,
            }
        }
        Field::StructArrays(_) => 0,
    }
}
