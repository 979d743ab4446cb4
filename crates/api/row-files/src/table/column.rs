//! Converts Arrow columns whose type matches their field directly into the columns of an insert.

use arrow_array::{
    Array, ArrayRef, ListArray,
    cast::AsArray,
    types::{
        ArrowPrimitiveType, Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type,
        Int64Type, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_schema::DataType as Arrow;
use bytes::Bytes;
use holdfast_proto::{
    json::vector,
    milvus::schema::{
        ArrayArray, BoolArray, DoubleArray, FieldData, FloatArray, GeometryWktArray, IntArray,
        JsonArray, LongArray, ScalarField, SparseFloatArray, StringArray, VectorField,
        field_data::Field, scalar_field::Data as Scalars, vector_field::Data as Vectors,
    },
};
use holdfast_types::{DataType, FieldSchema, VectorType};

use super::as_json::is_null;
use crate::names::can_be_null;

/// A value that its field can't have.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WrongValue {
    /// The row among those that were converted.
    pub(super) row: usize,
    /// The problem, to be appended to an error message.
    pub(super) problem: String,
}

pub(super) fn wrong(row: usize, problem: impl Into<String>) -> WrongValue {
    let problem = problem.into();
    WrongValue { row, problem }
}

/// Text that stands for no value in columns that have JSON as text.
const NULL: &str = "null";

/// Converts a column into the values of a field. Null rows are omitted, and marked in the validity
/// list. `None` if the column has another type, or only nulls, in which case its type means
/// nothing.
///
/// pymilvus writes the text `null` for a missing value. With `declares_json`, that text is a JSON
/// value instead.
pub(super) fn convert(
    field: &FieldSchema,
    column: &ArrayRef,
    declares_json: bool,
) -> Option<Result<FieldData, WrongValue>> {
    let is_json = [DataType::Json, DataType::SPARSE_VECTOR].contains(&field.data_type);
    let keeps_null = declares_json && field.data_type == DataType::Json && !field.is_dynamic;
    let texts = column.as_string_view_opt();
    let texts = texts.filter(|_| is_json && !keeps_null && can_be_null(field));
    let is_valid = |row| {
        !is_null(column, row)
            && texts.is_none_or(|texts| !["", NULL].contains(&texts.value(row).trim()))
    };
    let rows: Vec<usize> = (0..column.len()).filter(|row| is_valid(*row)).collect();
    let first = *rows.first()?;
    if let Some(advice) = ambiguity(field, column.data_type()) {
        let problem = unfit(column, field.declared_type()).problem;
        return Some(Err(wrong(first, format!("{problem}: {advice}"))));
    }
    if !fits(field.declared_type(), column.data_type()) {
        return None;
    }
    if !can_be_null(field)
        && let Some(row) = (0..column.len()).find(|row| !is_valid(*row))
    {
        return Some(Err(wrong(row, "it can't be null or NaN")));
    }
    let valid_data = if rows.len() == column.len() {
        Vec::new()
    } else {
        (0..column.len()).map(is_valid).collect()
    };
    Some(copy(field, column, &rows, valid_data))
}

/// Returns advice for the user if the column's numbers are ambiguous for this field.
fn ambiguity(field: &FieldSchema, found: &Arrow) -> Option<&'static str> {
    let is_half = field
        .declared_type()
        .vector()
        .is_some_and(VectorType::is_half);
    match found {
        Arrow::List(item) if is_half => [Arrow::Int16, Arrow::UInt16]
            .contains(item.data_type())
            .then_some("these may be numbers or their bits, so write floats, or bytes as uint8"),
        _ if found.is_floating() && (field.is_primary || field.data_type.is_text()) => {
            Some("floats may have lost digits, so write it as whole numbers or text")
        }
        _ => None,
    }
}

/// Whether a column of this type can be copied.
fn fits(data_type: &DataType, found: &Arrow) -> bool {
    let item = match found {
        Arrow::List(item) => item.data_type(),
        _ => &Arrow::Null,
    };
    let is_bytes = matches!(found, Arrow::BinaryView | Arrow::FixedSizeBinary(_));
    match data_type {
        DataType::Bool => *found == Arrow::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 => {
            found.is_integer() || found.is_floating()
        }
        DataType::Float | DataType::Double => matches!(found, Arrow::Float32 | Arrow::Float64),
        DataType::VarChar
        | DataType::Text
        | DataType::Timestamptz
        | DataType::Geometry
        | DataType::Json => *found == Arrow::Utf8View,
        DataType::Array(element) => fits(element, item),
        DataType::Vector(VectorType::Float) => item.is_floating(),
        DataType::Vector(VectorType::Float16 | VectorType::BFloat16) => {
            is_bytes || item.is_floating() || *item == Arrow::UInt8
        }
        DataType::Vector(VectorType::Binary) => is_bytes || *item == Arrow::UInt8,
        DataType::Vector(VectorType::Int8) => is_bytes || *item == Arrow::Int8,
        DataType::Vector(VectorType::Sparse) => *found == Arrow::Utf8View,
    }
}

fn copy(
    field: &FieldSchema,
    column: &ArrayRef,
    rows: &[usize],
    valid_data: Vec<bool>,
) -> Result<FieldData, WrongValue> {
    let (number, data) = match field.declared_type().vector() {
        Some(kind) => vectors(field, kind, column, rows)?,
        None => {
            let data = Field::Scalars(ScalarField {
                data: Some(scalars(&field.data_type, column, rows)?),
                valid_data: Vec::new(),
            });
            (field.data_type.wire_number(), data)
        }
    };
    Ok(FieldData {
        r#type: number,
        field_name: field.name.clone(),
        field_id: field.id.0,
        is_dynamic: field.is_dynamic,
        valid_data,
        field: Some(data),
    })
}

fn unfit(column: &dyn Array, expected: impl std::fmt::Display) -> WrongValue {
    wrong(
        0,
        format!(
            "the column has the type {}, and the field is {expected}",
            column.data_type()
        ),
    )
}

/// Converts the scalar values of `rows`, none of which is null.
fn scalars(
    data_type: &DataType,
    column: &dyn Array,
    rows: &[usize],
) -> Result<Scalars, WrongValue> {
    Ok(match data_type {
        DataType::Bool => {
            let values = column
                .as_boolean_opt()
                .ok_or_else(|| unfit(column, data_type))?;
            let data = rows.iter().map(|row| values.value(*row)).collect();
            Scalars::BoolData(BoolArray { data })
        }
        DataType::Int8 | DataType::Int16 | DataType::Int32 => {
            let data = whole(data_type, column, rows)?;
            Scalars::IntData(IntArray { data })
        }
        DataType::Int64 => {
            let data = whole(data_type, column, rows)?;
            Scalars::LongData(LongArray { data })
        }
        DataType::Float => {
            let data = floats(column, rows).ok_or_else(|| unfit(column, data_type))?;
            Scalars::FloatData(FloatArray { data })
        }
        DataType::Double => {
            let data = match column.as_primitive_opt::<Float64Type>() {
                Some(values) => pick(values, rows, |x| x),
                None => {
                    let data = floats(column, rows).ok_or_else(|| unfit(column, data_type))?;
                    data.into_iter().map(f64::from).collect()
                }
            };
            Scalars::DoubleData(DoubleArray { data })
        }
        DataType::Geometry => {
            let data = texts(data_type, column, rows)?.map(str::to_owned).collect();
            Scalars::GeometryWktData(GeometryWktArray { data })
        }
        DataType::VarChar | DataType::Text | DataType::Timestamptz => {
            let data = texts(data_type, column, rows)?.map(str::to_owned).collect();
            Scalars::StringData(StringArray { data })
        }
        DataType::Json => {
            let texts = texts(data_type, column, rows)?;
            let data = texts.map(|text| Bytes::copy_from_slice(text.as_bytes()));
            Scalars::JsonData(JsonArray {
                data: data.collect(),
            })
        }
        DataType::Array(element) => lists(element, column, rows)?,
        DataType::Vector(_) => return Err(unfit(column, data_type)),
    })
}

fn pick<T: ArrowPrimitiveType, V>(
    values: &arrow_array::PrimitiveArray<T>,
    rows: &[usize],
    convert: impl Fn(T::Native) -> V,
) -> Vec<V> {
    rows.iter().map(|row| convert(values.value(*row))).collect()
}

fn floats(column: &dyn Array, rows: &[usize]) -> Option<Vec<f32>> {
    if let Some(values) = column.as_primitive_opt::<Float32Type>() {
        return Some(pick(values, rows, |x| x));
    }
    let values = column.as_primitive_opt::<Float64Type>()?;
    Some(pick(values, rows, narrow))
}

/// The nearest 32-bit number. One that is too large becomes infinite, and is refused as such.
#[expect(clippy::cast_possible_truncation, reason = "the field has 32 bits")]
fn narrow(number: f64) -> f32 {
    number as f32
}

fn all_floats(items: &dyn Array) -> Option<Vec<f32>> {
    if let Some(items) = items.as_primitive_opt::<Float32Type>() {
        return Some(items.values().to_vec());
    }
    if let Some(items) = items.as_primitive_opt::<Float16Type>() {
        return Some(items.values().iter().map(|x| x.to_f32()).collect());
    }
    let items = items.as_primitive_opt::<Float64Type>()?.values();
    Some(items.iter().copied().map(narrow).collect())
}

/// Integers from a column of any width.
fn whole<N: TryFrom<i128>>(
    data_type: &DataType,
    column: &dyn Array,
    rows: &[usize],
) -> Result<Vec<N>, WrongValue> {
    macro_rules! any_of {
        ($($width:ident $number:ty),*) => {
            match column.data_type() {
                $(Arrow::$width => pick(column.as_primitive::<$number>(), rows, i128::from),)*
                _ => whole_floats(data_type, column, rows)?,
            }
        };
    }
    let numbers = any_of!(
        Int8 Int8Type, Int16 Int16Type, Int32 Int32Type, Int64 Int64Type,
        UInt8 UInt8Type, UInt16 UInt16Type, UInt32 UInt32Type, UInt64 UInt64Type
    );
    let narrowed = numbers.into_iter().zip(rows).map(|(number, row)| {
        N::try_from(number)
            .map_err(|_| wrong(*row, format!("{number} is out of the range of {data_type}")))
    });
    narrowed.collect()
}

/// Integers from a column of floats, which pandas creates for integers with missing values.
fn whole_floats(
    data_type: &DataType,
    column: &dyn Array,
    rows: &[usize],
) -> Result<Vec<i128>, WrongValue> {
    let (numbers, bits) = match column.data_type() {
        Arrow::Float16 => (
            pick(column.as_primitive::<Float16Type>(), rows, f64::from),
            11,
        ),
        Arrow::Float32 => (
            pick(column.as_primitive::<Float32Type>(), rows, f64::from),
            24,
        ),
        Arrow::Float64 => (pick(column.as_primitive::<Float64Type>(), rows, |x| x), 53),
        _ => return Err(unfit(column, data_type)),
    };
    let whole = numbers.into_iter().zip(rows).map(|(number, row)| {
        if number.fract() != 0.0 {
            return Err(wrong(*row, format!("{number} is not a whole number")));
        }
        if number.abs() >= 2_f64.powi(bits) {
            let problem = format!(
                "{number} may have lost digits, because the column has the type {}: write it as whole numbers, in pandas with the dtype Int64",
                column.data_type()
            );
            return Err(wrong(*row, problem));
        }
        #[expect(clippy::cast_possible_truncation, reason = "it is whole and in range")]
        let number = number as i128;
        Ok(number)
    });
    whole.collect()
}

fn texts<'c>(
    data_type: &DataType,
    column: &'c dyn Array,
    rows: &'c [usize],
) -> Result<impl Iterator<Item = &'c str>, WrongValue> {
    let texts = column.as_string_view_opt();
    let texts = texts.ok_or_else(|| unfit(column, data_type))?;
    Ok(rows.iter().map(|row| texts.value(*row)))
}

/// The values of a list, none of which may be null.
pub(super) fn items(list: &ListArray, row: usize) -> Result<ArrayRef, WrongValue> {
    let items = list.value(row);
    match items.null_count() {
        0 => Ok(items),
        _ => Err(wrong(row, "an element of the list is null")),
    }
}

fn lists(
    element_type: &DataType,
    column: &dyn Array,
    rows: &[usize],
) -> Result<Scalars, WrongValue> {
    let list = column
        .as_list_opt::<i32>()
        .ok_or_else(|| unfit(column, "Array"))?;
    let data = rows.iter().map(|row| {
        let items = items(list, *row)?;
        let all: Vec<usize> = (0..items.len()).collect();
        let data = scalars(element_type, &items, &all);
        let data = data.map_err(|WrongValue { row: at, problem }| {
            wrong(*row, format!("element {at}: {problem}"))
        })?;
        Ok(ScalarField {
            data: Some(data),
            valid_data: Vec::new(),
        })
    });
    Ok(Scalars::ArrayData(ArrayArray {
        data: data.collect::<Result<_, _>>()?,
        element_type: element_type.wire_number(),
    }))
}

/// Converts vectors, and returns their wire type too, because half-precision vectors may be given
/// as 32-bit floats.
fn vectors(
    field: &FieldSchema,
    mut kind: VectorType,
    column: &dyn Array,
    rows: &[usize],
) -> Result<(i32, Field), WrongValue> {
    let dim = field.dim.unwrap_or(0);
    let elements = dim as usize;
    let data = match kind {
        VectorType::Sparse => {
            let texts = texts(&field.data_type, column, rows)?;
            let contents = texts.zip(rows).map(|(text, row)| {
                let vector = vector::encode(kind, text);
                vector
                    .map(Bytes::from)
                    .map_err(|problem| wrong(*row, problem))
            });
            let contents = contents.collect::<Result<_, _>>()?;
            Vectors::SparseFloatVector(SparseFloatArray { contents, dim: 0 })
        }
        VectorType::Binary => {
            Vectors::BinaryVector(packed(field, column, rows, elements / 8, bytes)?.into())
        }
        VectorType::Int8 => {
            Vectors::Int8Vector(packed(field, column, rows, elements, int8s)?.into())
        }
        VectorType::Float16 if has_bytes(column) => {
            Vectors::Float16Vector(packed(field, column, rows, 2 * elements, bytes)?.into())
        }
        VectorType::BFloat16 if has_bytes(column) => {
            Vectors::Bfloat16Vector(packed(field, column, rows, 2 * elements, bytes)?.into())
        }
        VectorType::Float | VectorType::Float16 | VectorType::BFloat16 => {
            kind = VectorType::Float;
            let data = numbers(field, column, rows, elements, all_floats)?;
            Vectors::FloatVector(FloatArray { data })
        }
    };
    let data = Field::Vectors(VectorField {
        dim: i64::from(dim),
        data: Some(data),
        valid_data: Vec::new(),
    });
    Ok((DataType::Vector(kind).wire_number(), data))
}

fn has_bytes(column: &dyn Array) -> bool {
    !matches!(column.data_type(), Arrow::List(item) if item.data_type().is_floating())
}

fn bytes(items: &dyn Array) -> Option<Vec<u8>> {
    Some(items.as_primitive_opt::<UInt8Type>()?.values().to_vec())
}

fn int8s(items: &dyn Array) -> Option<Vec<u8>> {
    let numbers = items.as_primitive_opt::<Int8Type>()?.values();
    Some(numbers.iter().map(|x| x.cast_unsigned()).collect())
}

/// The bytes of all vectors, one after the other, from lists or from values that are bytes.
fn packed(
    field: &FieldSchema,
    column: &dyn Array,
    rows: &[usize],
    length: usize,
    read: impl Fn(&dyn Array) -> Option<Vec<u8>>,
) -> Result<Vec<u8>, WrongValue> {
    let mut all = Vec::new();
    for row in rows {
        let bytes = match column.data_type() {
            Arrow::BinaryView => column.as_binary_view().value(*row),
            Arrow::FixedSizeBinary(_) => column.as_fixed_size_binary().value(*row),
            _ => return numbers(field, column, rows, length, read),
        };
        if bytes.len() != length {
            let found = bytes.len();
            let problem = format!("the vector has {found} bytes, and the field needs {length}");
            return Err(wrong(*row, problem));
        }
        all.extend_from_slice(bytes);
    }
    Ok(all)
}

/// The elements of all vectors, one after the other. Each vector must have `length` of them.
fn numbers<N>(
    field: &FieldSchema,
    column: &dyn Array,
    rows: &[usize],
    length: usize,
    read: impl Fn(&dyn Array) -> Option<Vec<N>>,
) -> Result<Vec<N>, WrongValue> {
    let list = column
        .as_list_opt::<i32>()
        .ok_or_else(|| unfit(column, field.declared_type()))?;
    let mut all = Vec::with_capacity(rows.len().saturating_mul(length).min(list.values().len()));
    for row in rows {
        let items = items(list, *row)?;
        if items.len() != length {
            return Err(wrong(
                *row,
                format!(
                    "the vector has {} elements, and the field needs {length}",
                    items.len()
                ),
            ));
        }
        all.extend(read(&items).ok_or_else(|| unfit(column, field.declared_type()))?);
    }
    Ok(all)
}
