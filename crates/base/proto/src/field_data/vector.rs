//! Vectors in requests.

use std::sync::Arc;

use arrow_array::{
    ArrayRef, ArrowPrimitiveType, BinaryArray, FixedSizeBinaryArray, FixedSizeListArray,
    PrimitiveArray,
    builder::BinaryBuilder,
    types::{Float16Type, Float32Type, Int8Type},
};
use arrow_buffer::Buffer;
use arrow_schema::{ArrowError, DataType as Arrow};
use bytes::Bytes;
use holdfast_types::{Failure, VectorType, columns::arrow_type};

use super::{bad_row, check_size, presence::Presence, wrong_payload};
use crate::{elements, milvus::schema::vector_field::Data};

/// Converts a vector payload to an Arrow column. `kind` is the field's declared type, and `given_dim`
/// the dimension that the request states.
pub(super) fn to_column(
    kind: VectorType,
    given_dim: Option<i64>,
    data: Option<Data>,
    presence: &Presence<'_>,
) -> Result<ArrayRef, Failure> {
    let field = presence.field;
    if data.is_none() && presence.present() > 0 && !field.nullable {
        return Err(no_vectors(kind, &field.name));
    }
    if kind == VectorType::Sparse {
        return match data {
            None => sparse(&[], presence),
            Some(Data::SparseFloatVector(rows)) => sparse(&rows.contents, presence),
            Some(_) => Err(wrong_payload(field)),
        };
    }
    let dim = field
        .dim
        .filter(|dim| *dim > 0)
        .ok_or_else(|| Failure::internal(format!("field {} has no dimension", field.name)))?;
    // If no row has a value, the dimension may be missing too.
    if let Some(given) = given_dim
        && given != i64::from(dim)
        && !(given == 0 && presence.present() == 0)
    {
        return Err(Failure::invalid(format!(
            "the dim ({given}) of field data({}) is not equal to schema dim ({dim}){}",
            field.name,
            data.as_ref()
                .and_then(|data| remainder(data, dim as usize))
                .unwrap_or_default()
        )));
    }
    let dense = Dense {
        presence,
        dim: dim as usize,
    };
    match (kind, data) {
        (VectorType::Float, None) => dense.floats(Vec::new()),
        (VectorType::Float, Some(Data::FloatVector(a))) => dense.floats(a.data),
        (VectorType::Float16, None) => dense.float16s(&[]),
        (VectorType::Float16, Some(Data::Float16Vector(bytes))) => dense.float16s(&bytes),
        (VectorType::Float16, Some(Data::FloatVector(a))) => dense.narrowed_float16s(&a.data),
        (VectorType::BFloat16, None) => dense.bfloat16s(&[]),
        (VectorType::BFloat16, Some(Data::Bfloat16Vector(bytes))) => dense.bfloat16s(&bytes),
        (VectorType::BFloat16, Some(Data::FloatVector(a))) => dense.narrowed_bfloat16s(&a.data),
        (VectorType::Int8, None) => dense.int8s(&[]),
        (VectorType::Int8, Some(Data::Int8Vector(bytes))) => dense.int8s(&bytes),
        (VectorType::Binary, None) => dense.bits(&[]),
        (VectorType::Binary, Some(Data::BinaryVector(bytes))) => dense.bits(&bytes),
        (
            VectorType::Float
            | VectorType::Float16
            | VectorType::BFloat16
            | VectorType::Int8
            | VectorType::Binary
            | VectorType::Sparse,
            _,
        ) => Err(wrong_payload(field)),
    }
}

/// Returns the error for a client that sends `None` for a vector field that is not nullable.
fn no_vectors(kind: VectorType, field: &str) -> Failure {
    let kind = match kind {
        VectorType::Float => "float",
        VectorType::Float16 => "float16",
        VectorType::BFloat16 => "bfloat16",
        VectorType::Int8 => "int8",
        VectorType::Binary => "binary",
        VectorType::Sparse => "sparse float",
    };
    Failure::invalid(format!(
        "{kind} vector field '{field}' is illegal, array type mismatch: invalid parameter[expected=need {kind} vector][actual=got nil]: every row needs a vector, because the field is not nullable"
    ))
}

/// Returns Milvus's error message if the data is not a whole number of vectors.
fn remainder(data: &Data, dim: usize) -> Option<String> {
    let (what, length, of, whole) = match data {
        Data::FloatVector(floats) => ("float", floats.data.len(), "dim", dim),
        Data::Int8Vector(bytes) => ("int8", bytes.len(), "dim", dim),
        Data::Float16Vector(bytes) => ("float16", bytes.len(), "row width", 2 * dim),
        Data::Bfloat16Vector(bytes) => ("bfloat", bytes.len(), "row width", 2 * dim),
        Data::BinaryVector(bytes) => {
            let bits = 8 * bytes.len();
            return (!bits.is_multiple_of(dim))
                .then(|| format!(": the num({bits}) of all bits should divide the dim({dim})"));
        }
        Data::SparseFloatVector(_) | Data::VectorArray(_) => return None,
    };
    (!length.is_multiple_of(whole))
        .then(|| format!(": the length({length}) of {what} data should divide the {of}({whole})"))
}

fn sparse(contents: &[Bytes], presence: &Presence<'_>) -> Result<ArrayRef, Failure> {
    let field = presence.field;
    let layout = presence.layout(contents.len())?;
    // Offsets are 32-bit. The size limits also keep them from overflowing.
    let bytes: usize = contents.iter().map(Bytes::len).sum();
    check_size(field, 1, bytes)?;
    check_size(field, presence.rows, size_of::<i32>())?;
    let mut column = BinaryBuilder::with_capacity(presence.rows, bytes);
    for (row, position) in layout.iter().enumerate() {
        match position {
            None => column.append_null(),
            Some(p) => {
                elements::sparse(&contents[p]).map_err(|problem| bad_row(field, row, problem))?;
                column.append_value(&contents[p]);
            }
        }
    }
    let column: BinaryArray = column.finish();
    Ok(Arc::new(column))
}

/// A dense vector field with `dim` dimensions, at least one.
struct Dense<'a> {
    presence: &'a Presence<'a>,
    dim: usize,
}

impl Dense<'_> {
    fn floats(&self, values: Vec<f32>) -> Result<ArrayRef, Failure> {
        if self.presence.field.is_rounded() {
            let values = self.read(&values, self.dim, |it| elements::rounded(it, self.dim))?;
            return self.list::<Float16Type>(self.spread(values, self.dim)?);
        }
        self.read(&values, self.dim, elements::check_finite)?;
        self.list::<Float32Type>(self.spread(values, self.dim)?)
    }

    fn float16s(&self, bytes: &[u8]) -> Result<ArrayRef, Failure> {
        let values = self.read(bytes, self.dim * 2, elements::f16s)?;
        self.check_whole(bytes, self.dim * 2)?;
        self.list::<Float16Type>(self.spread(values, self.dim)?)
    }

    fn narrowed_float16s(&self, values: &[f32]) -> Result<ArrayRef, Failure> {
        let values = self.read(values, self.dim, elements::to_f16s)?;
        self.list::<Float16Type>(self.spread(values, self.dim)?)
    }

    fn bfloat16s(&self, bytes: &[u8]) -> Result<ArrayRef, Failure> {
        self.read(bytes, self.dim * 2, elements::bf16s)?;
        self.fixed(self.spread(bytes.to_vec(), self.dim * 2)?)
    }

    fn narrowed_bfloat16s(&self, values: &[f32]) -> Result<ArrayRef, Failure> {
        let values = self.read(values, self.dim, elements::to_bf16s)?;
        let bytes: Vec<u8> = values.iter().flat_map(|x| x.to_le_bytes()).collect();
        self.fixed(self.spread(bytes, self.dim * 2)?)
    }

    fn int8s(&self, bytes: &[u8]) -> Result<ArrayRef, Failure> {
        self.list::<Int8Type>(self.spread(elements::i8s(bytes), self.dim)?)
    }

    fn bits(&self, bytes: &[u8]) -> Result<ArrayRef, Failure> {
        self.fixed(self.spread(bytes.to_vec(), self.dim / 8)?)
    }

    /// Reads the whole payload at once. Only if that fails, searches for the row to name.
    fn read<T, R>(
        &self,
        values: &[T],
        per_row: usize,
        read: impl Fn(&[T]) -> Result<R, String>,
    ) -> Result<R, Failure> {
        read(values).map_err(|problem| {
            let field = self.presence.field;
            let bad_vector = values
                .chunks(per_row)
                .position(|vector| read(vector).is_err());
            match bad_vector.and_then(|position| self.row_of(position, values.len() / per_row)) {
                Some(row) => bad_row(field, self.presence.request_row(row), problem),
                None => Failure::invalid(format!("{problem}[field={}]", field.name)),
            }
        })
    }

    /// The row of the vector at `position` in a payload of `vectors` vectors.
    fn row_of(&self, position: usize, vectors: usize) -> Option<usize> {
        let layout = self.presence.layout(vectors).ok()?;
        layout.iter().position(|p| p == Some(position))
    }

    fn check_whole<T>(&self, values: &[T], per_row: usize) -> Result<(), Failure> {
        if per_row > 0 && values.len().is_multiple_of(per_row) {
            return Ok(());
        }
        Err(Failure::invalid(format!(
            "field {}: the data ({} elements) should be a multiple of {per_row}, that is of whole vectors of dim ({})",
            self.presence.field.name,
            values.len(),
            self.dim
        )))
    }

    /// The vectors of all rows, with zeros for rows without one.
    fn spread<T: Copy + Default>(
        &self,
        mut values: Vec<T>,
        per_row: usize,
    ) -> Result<Vec<T>, Failure> {
        let Presence { field, rows, .. } = *self.presence;
        self.check_whole(&values, per_row)?;
        let layout = self.presence.layout(values.len() / per_row)?;
        if self.presence.present() == rows {
            // A list that was decoded in parts has room to spare, which the column would keep.
            values.shrink_to_fit();
            return Ok(values);
        }
        check_size(field, rows, per_row * size_of::<T>())?;
        let mut column = vec![T::default(); rows * per_row];
        for (vector, position) in column.chunks_exact_mut(per_row).zip(layout.iter()) {
            if let Some(p) = position {
                vector.copy_from_slice(&values[p * per_row..(p + 1) * per_row]);
            }
        }
        Ok(column)
    }

    fn list<T: ArrowPrimitiveType>(&self, values: Vec<T::Native>) -> Result<ArrayRef, Failure> {
        let Arrow::FixedSizeList(item, dim) = arrow_type(self.presence.field) else {
            return Err(wrong_payload(self.presence.field));
        };
        let values = Arc::new(PrimitiveArray::<T>::new(values.into(), None));
        let column = FixedSizeListArray::try_new(item, dim, values, self.presence.nulls());
        self.built(column.map(|column| Arc::new(column) as ArrayRef))
    }

    fn fixed(&self, bytes: Vec<u8>) -> Result<ArrayRef, Failure> {
        let Arrow::FixedSizeBinary(width) = arrow_type(self.presence.field) else {
            return Err(wrong_payload(self.presence.field));
        };
        let column =
            FixedSizeBinaryArray::try_new(width, Buffer::from_vec(bytes), self.presence.nulls());
        self.built(column.map(|column| Arc::new(column) as ArrayRef))
    }

    fn built(&self, column: Result<ArrayRef, ArrowError>) -> Result<ArrayRef, Failure> {
        column.map_err(|e| Failure::internal(format!("field {}: {e}", self.presence.field.name)))
    }
}
