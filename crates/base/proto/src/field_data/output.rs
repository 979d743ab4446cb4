//! Columns in responses, as clients expect them.

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType,
    cast::AsArray,
    types::{Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type},
};
use bytes::Bytes;
use holdfast_geometry::wkb_to_wkt;
use holdfast_types::{DataType, Failure, FieldSchema, TimeFormat, VectorType, Zone};

use crate::elements;
use crate::milvus::schema::{
    ArrayArray, BoolArray, DoubleArray, FieldData, FloatArray, GeometryWktArray, IntArray,
    JsonArray, LongArray, ScalarField, SparseFloatArray, StringArray, VectorArray, VectorField,
    field_data::Field, scalar_field::Data as Scalars, vector_field::Data as Vectors,
};

/// Placeholder for a row without a JSON value. Clients parse it before they check whether the row
/// has a value.
const NO_JSON: &str = "null";
/// Placeholder for a row without dynamic keys.
const NO_KEYS: &str = "{}";

/// Converts an Arrow column for a response. The oneof always has the case of the field's type, even
/// if there are no rows: clients read the type from it. Times are in UTC.
///
/// # Errors
/// [`holdfast_types::Code::Internal`]: the column does not have the field's type.
pub fn from_column(column: &ArrayRef, field: &FieldSchema) -> Result<FieldData, Failure> {
    from_column_as(column, field, &TimeFormat::default())
}

/// Like [`from_column`], with times as a request asks for them.
///
/// # Errors
/// As [`from_column`].
pub fn from_column_as(
    column: &ArrayRef,
    field: &FieldSchema,
    format: &TimeFormat,
) -> Result<FieldData, Failure> {
    let is_time = field.data_type == DataType::Timestamptz;
    let data = if let Some(kind) = field.declared_type().vector() {
        vectors(column.as_ref(), kind, field).map(Field::Vectors)
    } else if let Some(kind) = field.data_type.element().and_then(DataType::vector) {
        vector_arrays(column.as_ref(), kind, field).map(Field::Vectors)
    } else {
        let data = if is_time {
            times(column.as_ref(), format)
        } else {
            scalars(column.as_ref(), &field.data_type, field.is_dynamic)
        };
        data.map(|data| {
            Field::Scalars(ScalarField {
                data: Some(data),
                valid_data: Vec::new(),
            })
        })
    };
    let Some(data) = data else {
        return Err(Failure::internal(format!(
            "field {}: a column of {} instead of {}",
            field.name,
            column.data_type(),
            field.data_type
        )));
    };
    let shows_nulls = field.nullable || column.null_count() > 0;
    Ok(FieldData {
        r#type: if is_time && !format.parts.is_empty() {
            DataType::array(DataType::Int64).wire_number()
        } else {
            field.declared_type().wire_number()
        },
        field_name: field.name.clone(),
        field_id: field.id.0,
        is_dynamic: field.is_dynamic,
        valid_data: if shows_nulls {
            (0..column.len()).map(|row| column.is_valid(row)).collect()
        } else {
            Vec::new()
        },
        field: Some(data),
    })
}

/// A column of times or of geometries as the texts that clients read, with its nulls. Times are in UTC.
/// `None` for other columns, and for bytes that are no geometry.
#[must_use]
pub fn as_texts(column: &dyn Array) -> Option<arrow_array::StringArray> {
    if let Some(times) = column.as_primitive_opt::<Int64Type>() {
        let text = |time: Option<i64>| Some(Zone::UTC.format(time?));
        return Some(times.iter().map(text).collect());
    }
    let shapes = column.as_binary_opt::<i32>()?.iter();
    let texts = shapes.map(|shape| shape.map(wkb_to_wkt).transpose().ok());
    texts.collect()
}

/// One value per row, or a placeholder if it has none. `None` if the column has another type.
fn scalars(column: &dyn Array, data_type: &DataType, is_dynamic: bool) -> Option<Scalars> {
    Some(match data_type {
        DataType::Bool => Scalars::BoolData(BoolArray {
            data: column
                .as_boolean_opt()?
                .iter()
                .map(|b| b.unwrap_or(false))
                .collect(),
        }),
        DataType::Int8 => ints(numbers::<Int8Type>(column)?),
        DataType::Int16 => ints(numbers::<Int16Type>(column)?),
        DataType::Int32 => ints(numbers::<Int32Type>(column)?),
        DataType::Int64 => Scalars::LongData(LongArray {
            data: numbers::<Int64Type>(column)?.collect(),
        }),
        DataType::Float => Scalars::FloatData(FloatArray {
            data: numbers::<Float32Type>(column)?.collect(),
        }),
        DataType::Double => Scalars::DoubleData(DoubleArray {
            data: numbers::<Float64Type>(column)?.collect(),
        }),
        DataType::Timestamptz => times(column, &TimeFormat::default())?,
        DataType::Geometry => Scalars::GeometryWktData(geometries(column)?),
        DataType::VarChar | DataType::Text => Scalars::StringData(StringArray {
            data: column
                .as_string_opt::<i32>()?
                .iter()
                .map(|text| text.unwrap_or_default().to_owned())
                .collect(),
        }),
        DataType::Json => {
            let nothing = if is_dynamic { NO_KEYS } else { NO_JSON };
            Scalars::JsonData(JsonArray {
                data: column
                    .as_string_opt::<i32>()?
                    .iter()
                    .map(|text| Bytes::copy_from_slice(text.unwrap_or(nothing).as_bytes()))
                    .collect(),
            })
        }
        DataType::Array(element) => Scalars::ArrayData(arrays(column, element)?),
        DataType::Vector(_) => return None,
    })
}

/// Each time as text, or as a list of its parts.
fn times(column: &dyn Array, format: &TimeFormat) -> Option<Scalars> {
    let times = column.as_primitive_opt::<Int64Type>()?.iter();
    if format.parts.is_empty() {
        let text = |time: Option<i64>| time.map_or_else(String::new, |t| format.zone.format(t));
        let data = times.map(text).collect();
        return Some(Scalars::StringData(StringArray { data }));
    }
    let list = |time: Option<i64>| ScalarField {
        data: Some(Scalars::LongData(LongArray {
            data: time.map_or_else(Vec::new, |time| format.parts_of(time)),
        })),
        valid_data: Vec::new(),
    };
    Some(Scalars::ArrayData(ArrayArray {
        data: times.map(list).collect(),
        element_type: DataType::Int64.wire_number(),
    }))
}

fn geometries(column: &dyn Array) -> Option<GeometryWktArray> {
    let shapes = column.as_binary_opt::<i32>()?.iter();
    let texts = shapes.map(|shape| shape.map_or(Ok(String::new()), wkb_to_wkt).ok());
    Some(GeometryWktArray {
        data: texts.collect::<Option<_>>()?,
    })
}

fn numbers<T: ArrowPrimitiveType>(
    column: &dyn Array,
) -> Option<impl Iterator<Item = T::Native> + '_> {
    let values = column.as_primitive_opt::<T>()?;
    Some(values.iter().map(Option::unwrap_or_default))
}

fn ints(values: impl Iterator<Item = impl Into<i32>>) -> Scalars {
    Scalars::IntData(IntArray {
        data: values.map(Into::into).collect(),
    })
}

fn arrays(column: &dyn Array, element: &DataType) -> Option<ArrayArray> {
    let lists = column.as_list_opt::<i32>()?;
    let data = lists
        .iter()
        .map(|list| {
            let elements = match &list {
                Some(list) => scalars(list.as_ref(), element, false)?,
                None => scalars(lists.values().slice(0, 0).as_ref(), element, false)?,
            };
            Some(ScalarField {
                data: Some(elements),
                valid_data: Vec::new(),
            })
        })
        .collect::<Option<_>>()?;
    // A column without rows has no list that would reveal a wrong element type, so check it here.
    scalars(lists.values().slice(0, 0).as_ref(), element, false)?;
    Some(ArrayArray {
        data,
        element_type: element.wire_number(),
    })
}

/// The vectors of each row. Like scalars, a null row has a placeholder: it has no vectors.
fn vector_arrays(column: &dyn Array, kind: VectorType, field: &FieldSchema) -> Option<VectorField> {
    let lists = column.as_list_opt::<i32>()?;
    let none = vectors(lists.values().slice(0, 0).as_ref(), kind, field)?;
    let rows = lists.iter().map(|list| match list {
        Some(list) => vectors(list.as_ref(), kind, field),
        None => Some(none.clone()),
    });
    let arrays = VectorArray {
        dim: none.dim,
        data: rows.collect::<Option<_>>()?,
        element_type: DataType::Vector(kind).wire_number(),
    };
    Some(VectorField {
        data: Some(Vectors::VectorArray(arrays)),
        ..none
    })
}

/// The vectors of the rows that have one. `None` if the column has another type.
fn vectors(column: &dyn Array, kind: VectorType, field: &FieldSchema) -> Option<VectorField> {
    let mut dim = i64::from(field.dim.unwrap_or(0));
    let data = match kind {
        VectorType::Float if field.is_rounded() => Vectors::FloatVector(FloatArray {
            data: elements::widened(&present::<Float16Type>(column)?.concat()),
        }),
        VectorType::Float => Vectors::FloatVector(FloatArray {
            data: present::<Float32Type>(column)?.concat(),
        }),
        VectorType::Float16 => Vectors::Float16Vector(
            present::<Float16Type>(column)?
                .into_iter()
                .flatten()
                .flat_map(|x| x.to_le_bytes())
                .collect(),
        ),
        VectorType::Int8 => Vectors::Int8Vector(
            present::<Int8Type>(column)?
                .into_iter()
                .flatten()
                .flat_map(|x| x.to_le_bytes())
                .collect(),
        ),
        VectorType::BFloat16 => Vectors::Bfloat16Vector(fixed(column)?),
        VectorType::Binary => Vectors::BinaryVector(fixed(column)?),
        VectorType::Sparse => {
            let rows = column.as_binary_opt::<i32>()?;
            let contents: Vec<Bytes> = rows.iter().flatten().map(Bytes::copy_from_slice).collect();
            dim = contents
                .iter()
                .map(|row| sparse_dim(row))
                .max()
                .unwrap_or(0);
            Vectors::SparseFloatVector(SparseFloatArray { contents, dim })
        }
    };
    Some(VectorField {
        dim,
        data: Some(data),
        valid_data: Vec::new(),
    })
}

/// The elements of the rows that have a vector.
fn present<T: ArrowPrimitiveType>(column: &dyn Array) -> Option<Vec<&[T::Native]>> {
    let rows = column.as_fixed_size_list_opt()?;
    let dim = usize::try_from(rows.value_length()).ok()?;
    let values: &[T::Native] = rows.values().as_primitive_opt::<T>()?.values();
    if rows.null_count() == 0 {
        return Some(vec![values]);
    }
    (0..rows.len())
        .filter(|row| rows.is_valid(*row))
        .map(|row| values.get(row * dim..(row + 1) * dim))
        .collect()
}

fn fixed(column: &dyn Array) -> Option<Bytes> {
    let rows = column.as_fixed_size_binary_opt()?;
    let mut bytes = Vec::with_capacity(rows.value_data().len());
    for row in rows.iter().flatten() {
        bytes.extend_from_slice(row);
    }
    Some(bytes.into())
}

/// The dimension that clients expect: the largest index, which is that of the last pair, plus one.
fn sparse_dim(row: &[u8]) -> i64 {
    match row.as_chunks::<8>().0.last() {
        Some([a, b, c, d, ..]) => i64::from(u32::from_le_bytes([*a, *b, *c, *d])) + 1,
        None => 0,
    }
}
