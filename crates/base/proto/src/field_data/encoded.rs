//! Columns of an answer, encoded piece by piece.
//!
//! An answer of many rows is read in pieces. Each is encoded at once, so that the rows are in
//! memory only once, as the bytes that are sent. In protobuf a repeated field may be written in
//! several pieces, one after the other, so the values of a column are these pieces, with a header
//! before them:
//!
//! ```text
//! FieldData { type, name, ..., valid_data, scalars { string_data { piece, piece, ... } } }
//! ```

use bytes::Bytes;
use holdfast_types::{Failure, StructSchema, schema::split_struct_field_name};
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};

use crate::milvus::schema::{
    DataType, FieldData, ScalarField, SparseFloatArray, VectorField, field_data::Field,
    scalar_field::Data as Scalars, vector_field::Data as Vectors,
};

/// Numbers of fields, as in `schema.proto`.
mod number {
    pub(super) const SCALARS: u32 = 3;
    pub(super) const VECTORS: u32 = 4;
    pub(super) const STRUCT_ARRAYS: u32 = 8;
    /// The field number of `StructArrayField.fields`.
    pub(super) const FIELDS: u32 = 1;
}

/// One column of an answer.
#[derive(Clone, Debug, Default)]
pub struct EncodedColumn {
    /// The column without its values.
    head: FieldData,
    /// The protobuf field numbers that lead to the values: first in [`FieldData`], then in the
    /// nested message.
    place: (u32, u32),
    rows: usize,
    /// Dimensions of vectors.
    dim: i64,
    is_sparse: bool,
    pieces: Vec<Bytes>,
}

impl EncodedColumn {
    /// Adds the next rows. `rows` is their number.
    ///
    /// # Errors
    /// `Internal` if the column has another type than the rows before.
    pub fn push(&mut self, mut piece: FieldData, rows: usize) -> Result<(), Failure> {
        let values = piece.field.take();
        let (place, bytes) = values
            .and_then(|values| self.encode(values))
            .ok_or_else(|| {
                Failure::internal(format!("field {}: no values to be sent", piece.field_name))
            })?;
        let valid = std::mem::take(&mut piece.valid_data);
        if self.pieces.is_empty() {
            self.head = piece;
            self.place = place;
        } else if self.place != place {
            let name = &piece.field_name;
            return Err(Failure::internal(format!(
                "field {name}: its type changed within an answer"
            )));
        }
        // Either no row says whether it has a value, or every row does.
        let all = &mut self.head.valid_data;
        if !(all.is_empty() && valid.is_empty()) {
            all.resize(self.rows, true);
            all.extend(valid);
            all.resize(self.rows + rows, true);
        }
        self.rows += rows;
        self.pieces.push(bytes);
        Ok(())
    }

    /// Size of the values so far.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    /// Encodes the column as protobuf field `number` of an enclosing message.
    #[must_use]
    pub fn into_field(self, number: u32) -> Vec<Bytes> {
        let (outer, inner) = self.place;
        let dim = self.dim;
        let list = if self.is_sparse {
            SparseFloatArray {
                contents: Vec::new(),
                dim,
            }
            .encode_to_vec()
        } else {
            Vec::new()
        };
        let values = nested(inner, list, self.pieces);
        let vectors = match outer {
            number::VECTORS => VectorField {
                dim,
                ..VectorField::default()
            }
            .encode_to_vec(),
            _ => Vec::new(),
        };
        let values = nested(outer, vectors, values);
        nested(number, self.head.encode_to_vec(), values)
    }

    /// Encodes values so that they can be appended to earlier pieces. Also returns the protobuf
    /// field numbers under which they belong.
    fn encode(&mut self, values: Field) -> Option<((u32, u32), Bytes)> {
        fn message(number: u32, values: &impl Message) -> (u32, Bytes) {
            (number, values.encode_to_vec().into())
        }
        match values {
            Field::Scalars(ScalarField { data, .. }) => {
                let (inner, bytes) = match data? {
                    Scalars::BoolData(values) => message(1, &values),
                    Scalars::IntData(values) => message(2, &values),
                    Scalars::LongData(values) => message(3, &values),
                    Scalars::FloatData(values) => message(4, &values),
                    Scalars::DoubleData(values) => message(5, &values),
                    Scalars::StringData(values) => message(6, &values),
                    Scalars::BytesData(values) => message(7, &values),
                    Scalars::ArrayData(values) => message(8, &values),
                    Scalars::JsonData(values) => message(9, &values),
                    Scalars::GeometryWktData(values) => message(12, &values),
                    Scalars::GeometryData(_)
                    | Scalars::TimestamptzData(_)
                    | Scalars::MolData(_)
                    | Scalars::MolSmilesData(_)
                    | Scalars::DateData(_)
                    | Scalars::TimeData(_) => return None,
                };
                Some(((number::SCALARS, inner), bytes))
            }
            Field::Vectors(VectorField { dim, data, .. }) => {
                self.dim = self.dim.max(dim);
                let (inner, bytes) = match data? {
                    Vectors::FloatVector(values) => message(2, &values),
                    Vectors::BinaryVector(values) => (3, values),
                    Vectors::Float16Vector(values) => (4, values),
                    Vectors::Bfloat16Vector(values) => (5, values),
                    Vectors::SparseFloatVector(SparseFloatArray { contents, .. }) => {
                        // The dimension of all pieces is written once.
                        self.is_sparse = true;
                        message(6, &SparseFloatArray { contents, dim: 0 })
                    }
                    Vectors::Int8Vector(values) => (7, values),
                    Vectors::VectorArray(values) => message(8, &values),
                };
                Some(((number::VECTORS, inner), bytes))
            }
            Field::StructArrays(_) => None,
        }
    }
}

/// Encodes the columns of a struct as protobuf field `number` of an enclosing message.
#[must_use]
pub fn struct_field(number: u32, parent: &StructSchema, columns: Vec<EncodedColumn>) -> Vec<Bytes> {
    let fields = columns.into_iter().flat_map(|mut column| {
        if let Some((_, short)) = split_struct_field_name(&column.head.field_name) {
            column.head.field_name = short.to_owned();
        }
        column.into_field(number::FIELDS)
    });
    let head = FieldData {
        r#type: DataType::ArrayOfStruct.into(),
        field_name: parent.name.clone(),
        field_id: parent.id.0,
        ..FieldData::default()
    };
    let fields = nested(number::STRUCT_ARRAYS, Vec::new(), fields.collect());
    nested(number, head.encode_to_vec(), fields)
}

/// Wraps an encoded message, given as `head` followed by `rest`, as protobuf field `number` of an
/// enclosing message.
#[must_use]
pub fn nested(number: u32, head: Vec<u8>, rest: Vec<Bytes>) -> Vec<Bytes> {
    let length = head.len() + rest.iter().map(Bytes::len).sum::<usize>();
    let mut first = Vec::with_capacity(head.len() + 15);
    encode_key(number, WireType::LengthDelimited, &mut first);
    encode_varint(length as u64, &mut first);
    first.extend(head);
    let mut pieces = Vec::with_capacity(rest.len() + 1);
    pieces.push(Bytes::from(first));
    pieces.extend(rest);
    pieces
}
