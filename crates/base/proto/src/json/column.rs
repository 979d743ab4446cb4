//! One column of rows that are written as JSON.

use bytes::Bytes;
use holdfast_types::{DataType, VectorType, limits::MAX_ARRAY_CAPACITY};

use super::{Problem, read, scalar, vector};
use crate::{
    kv,
    milvus::schema::{
        ArrayArray, BoolArray, DoubleArray, FieldData, FieldSchema, FloatArray, GeometryWktArray,
        IntArray, JsonArray, LongArray, ScalarField, SparseFloatArray, StringArray, VectorField,
        field_data::Field, scalar_field::Data as Scalars, vector_field::Data as Vectors,
    },
};

/// The overhead of a value that has its own allocation.
const ENTRY_BYTES: usize = 32;

/// The values of one field.
pub(super) struct Column<'s> {
    field: &'s FieldSchema,
    data_type: DataType,
    dim: usize,
    values: Values,
    /// Rows so far.
    rows: usize,
    /// Which rows have a value. Empty as long as every row has one.
    valid: Vec<bool>,
    /// Whether a row may leave the field out.
    is_optional: bool,
}

enum Values {
    Scalars(Scalars),
    Floats(Vec<f32>),
    /// Vectors of a fixed size, one after the other, and the function that turns them into a
    /// payload.
    Packed(VectorType, Vec<u8>, fn(Bytes) -> Vectors),
    Sparse(Vec<Bytes>),
}

impl<'s> Column<'s> {
    /// A column without rows. In a partial update, a field that is left out keeps its value, so all
    /// rows must name the same fields.
    ///
    /// # Errors
    /// Fails if the field's type is not supported.
    pub(super) fn new(field: &'s FieldSchema, is_partial: bool) -> Result<Self, String> {
        let dim = kv::get(&field.type_params, "dim").and_then(|dim| dim.parse().ok());
        let data_type = DataType::from_wire(field.data_type, field.element_type)
            .ok_or_else(|| format!("the type {} is not built", field.data_type().as_str_name()))?;
        Ok(Self {
            field,
            values: Values::empty(&data_type),
            data_type,
            dim: dim.unwrap_or(0),
            rows: 0,
            valid: Vec::new(),
            is_optional: !is_partial && can_be_null(field),
        })
    }

    /// Adds the value of a row. Returns the bytes of memory added. The caller prepends the path to
    /// an error.
    pub(super) fn push(&mut self, row: usize, value: &str) -> Result<usize, String> {
        if self.rows > row {
            return Err("it is given twice".to_owned());
        }
        let skipped = self.skip_to(row)?;
        if value == "null" {
            if !can_be_null(self.field) {
                return Err("it can't be null".to_owned());
            }
            return Ok(skipped + self.add_nulls(row + 1));
        }
        self.rows += 1;
        if !self.valid.is_empty() {
            self.valid.push(true);
        }
        Ok(skipped + 1 + self.add(value)?)
    }

    /// Marks the rows skipped before `row` as having no value. Returns the bytes of memory added.
    fn skip_to(&mut self, row: usize) -> Result<usize, String> {
        if self.rows == row {
            return Ok(0);
        }
        if self.is_optional {
            Ok(self.add_nulls(row))
        } else {
            Err(format!(
                "row {} leaves it out, and others have it",
                self.rows
            ))
        }
    }

    fn add_nulls(&mut self, rows: usize) -> usize {
        let added = rows - self.valid.len();
        self.valid.resize(self.rows, true);
        self.valid.resize(rows, false);
        self.rows = rows;
        added
    }

    /// Appends a non-null value. Returns the bytes of memory added.
    fn add(&mut self, value: &str) -> Result<usize, String> {
        let check = |given: usize, expected: usize, unit: &str| {
            if given == expected {
                Ok(given)
            } else {
                Err(format!(
                    "the vector has {given} {unit}, and the field has {expected}"
                ))
            }
        };
        match &mut self.values {
            Values::Scalars(values) => add_scalar(&self.data_type, values, value),
            Values::Floats(values) if value.starts_with('"') => {
                let vector = vector::encode(VectorType::Float, value)?;
                let floats = vector.as_chunks().0.iter();
                values.extend(floats.map(|bytes| f32::from_le_bytes(*bytes)));
                check(vector.len(), 4 * self.dim, "bytes")
            }
            Values::Floats(values) => {
                let added = read::floats(value, values).map_err(|error| error.to_string())?;
                Ok(4 * check(added, self.dim, "dimensions")?)
            }
            Values::Sparse(values) => {
                let vector = vector::encode(VectorType::Sparse, value)?;
                let bytes = vector.len();
                values.push(vector.into());
                Ok(ENTRY_BYTES + bytes)
            }
            Values::Packed(kind, values, _) => {
                let vector = vector::encode(*kind, value)?;
                values.extend(&vector);
                match kind {
                    VectorType::Binary => check(8 * vector.len(), self.dim, "dimensions"),
                    VectorType::Int8 => check(vector.len(), self.dim, "dimensions"),
                    VectorType::Float16 | VectorType::BFloat16 => {
                        check(vector.len(), 2 * self.dim, "bytes")
                    }
                    VectorType::Float | VectorType::Sparse => unreachable!("{kind} is not packed"),
                }
            }
        }
    }

    /// Finishes the column with `rows` rows. The caller prepends the path to an error.
    pub(super) fn finish(mut self, rows: usize) -> Result<FieldData, String> {
        self.skip_to(rows)?;
        let vectors = match self.values {
            Values::Scalars(data) => {
                let data = Field::Scalars(ScalarField {
                    data: Some(data),
                    valid_data: Vec::new(),
                });
                return Ok(column(self.field, self.valid, data));
            }
            Values::Floats(data) => Vectors::FloatVector(FloatArray { data }),
            Values::Sparse(contents) => {
                Vectors::SparseFloatVector(SparseFloatArray { contents, dim: 0 })
            }
            Values::Packed(_, bytes, payload) => payload(bytes.into()),
        };
        let data = Field::Vectors(VectorField {
            dim: i64::try_from(self.dim).unwrap_or(0),
            data: Some(vectors),
            valid_data: Vec::new(),
        });
        Ok(column(self.field, self.valid, data))
    }
}

fn column(field: &FieldSchema, valid_data: Vec<bool>, data: Field) -> FieldData {
    FieldData {
        r#type: field.data_type,
        field_name: field.name.clone(),
        field_id: field.field_id,
        is_dynamic: false,
        valid_data,
        field: Some(data),
    }
}

/// Whether a row needs no value.
fn can_be_null(field: &FieldSchema) -> bool {
    field.nullable || field.default_value.is_some()
}

impl Values {
    fn empty(data_type: &DataType) -> Self {
        let packed = |kind: &VectorType, payload: fn(Bytes) -> Vectors| {
            Self::Packed(*kind, Vec::new(), payload)
        };
        Self::Scalars(match data_type {
            DataType::Bool => Scalars::BoolData(BoolArray::default()),
            DataType::Int8 | DataType::Int16 | DataType::Int32 => {
                Scalars::IntData(IntArray::default())
            }
            DataType::Int64 => Scalars::LongData(LongArray::default()),
            DataType::Float => Scalars::FloatData(FloatArray::default()),
            DataType::Double => Scalars::DoubleData(DoubleArray::default()),
            DataType::VarChar | DataType::Text | DataType::Timestamptz => {
                Scalars::StringData(StringArray::default())
            }
            DataType::Geometry => Scalars::GeometryWktData(GeometryWktArray::default()),
            DataType::Json => Scalars::JsonData(JsonArray::default()),
            DataType::Array(element) => Scalars::ArrayData(ArrayArray {
                data: Vec::new(),
                element_type: element.wire_number(),
            }),
            DataType::Vector(kind) => {
                return match kind {
                    VectorType::Float => Self::Floats(Vec::new()),
                    VectorType::Sparse => Self::Sparse(Vec::new()),
                    VectorType::Float16 => packed(kind, Vectors::Float16Vector),
                    VectorType::BFloat16 => packed(kind, Vectors::Bfloat16Vector),
                    VectorType::Int8 => packed(kind, Vectors::Int8Vector),
                    VectorType::Binary => packed(kind, Vectors::BinaryVector),
                };
            }
        })
    }
}

/// Appends one scalar. Returns the bytes of memory added. The caller prepends the path to an error.
fn add_scalar(data_type: &DataType, values: &mut Scalars, value: &str) -> Result<usize, String> {
    match values {
        // GeoJSON.
        Scalars::GeometryWktData(values) if value.starts_with('{') => {
            values.data.push(value.to_owned());
            return Ok(ENTRY_BYTES + value.len());
        }
        Scalars::BoolData(values) => values.data.push(scalar::boolean(value)?),
        Scalars::IntData(values) => values.data.push(scalar::int32(value)?),
        Scalars::LongData(values) => values.data.push(scalar::integer(value)?),
        Scalars::FloatData(values) => values.data.push(scalar::float(value)?),
        Scalars::DoubleData(values) => values.data.push(scalar::double(value)?),
        Scalars::StringData(StringArray { data })
        | Scalars::GeometryWktData(GeometryWktArray { data }) => {
            data.push(scalar::string(value)?);
            return Ok(ENTRY_BYTES + value.len());
        }
        Scalars::JsonData(values) => {
            // As in Milvus, a string is treated as JSON that was written as text.
            let text = read::plain(value).map_err(|error| error.to_string())?;
            values.data.push(Bytes::copy_from_slice(text.as_bytes()));
            return Ok(ENTRY_BYTES + value.len());
        }
        Scalars::ArrayData(lists) => {
            let (list, bytes) = list(data_type.element_or_self(), value)?;
            lists.data.push(ScalarField {
                data: Some(list),
                valid_data: Vec::new(),
            });
            return Ok(2 * ENTRY_BYTES + bytes);
        }
        _ => return Err("its type is not built".to_owned()),
    }
    Ok(size_of::<i64>())
}

/// The elements of a list, and the memory that they take.
fn list(element_type: &DataType, value: &str) -> Result<(Scalars, usize), String> {
    let Values::Scalars(mut list) = Values::empty(element_type) else {
        return Err(format!("arrays of {element_type} are not built"));
    };
    let mut bytes = 0;
    read::each_item::<Problem>(read::unwrapped_list(value), |at, element| {
        if at == MAX_ARRAY_CAPACITY as usize {
            return Err(Problem(format!(
                "the length of array exceeds max capacity, which is at most {MAX_ARRAY_CAPACITY}"
            )));
        }
        let added = add_scalar(element_type, &mut list, element);
        bytes += added.map_err(|problem| format!("element {at}: {problem}"))?;
        Ok(())
    })
    .map_err(|Problem(text)| text)?;
    Ok((list, bytes))
}
