//! Adds elements to arrays, and removes them.

use std::{
    collections::{HashMap, HashSet},
    ops::Range,
    sync::Arc,
};

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, ListArray, UInt32Array,
    cast::AsArray,
    types::{Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type},
};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use arrow_schema::DataType as Arrow;
use arrow_select::{concat::concat, take::take};
use holdfast_proto::{
    field_data::payload,
    milvus::schema::{FieldData, field_data::Field, scalar_field::Data},
};
use holdfast_types::{DataType, Failure, FieldSchema, PkList, columns::arrow_type};

/// What the given elements do to the stored ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArrayOp {
    /// Appends the given elements.
    Append,
    /// Removes all stored elements that equal a given one.
    Remove,
}

/// Refuses to append more elements to a row than the field's capacity.
///
/// # Errors
/// `InvalidArgument`.
pub(crate) fn check_appended(field: &FieldSchema, given: &FieldData) -> Result<(), Failure> {
    let Some(Field::Scalars(scalars)) = &given.field else {
        return Ok(());
    };
    let capacity = field.max_capacity.unwrap_or(0) as usize;
    let rows = scalars.data.as_ref().and_then(payload::lists);
    for (row, list) in rows.unwrap_or_default().iter().enumerate() {
        let length = match &list.data {
            Some(Data::BoolData(values)) => values.data.len(),
            Some(Data::IntData(values)) => values.data.len(),
            Some(Data::LongData(values)) => values.data.len(),
            Some(Data::FloatData(values)) => values.data.len(),
            Some(Data::DoubleData(values)) => values.data.len(),
            Some(Data::StringData(values)) => values.data.len(),
            // Other payloads are refused when the column is read.
            _ => 0,
        };
        if length > capacity {
            return Err(Failure::invalid(format!(
                "ARRAY_APPEND payload for field \"{}\" row {row} has length {length} exceeding max_capacity {capacity}",
                field.name
            )));
        }
    }
    Ok(())
}

/// The arrays after the operation. `old` has the stored row for each given one. A row that gives no
/// array keeps its own. A row that is not stored, or is null, counts as empty; it stays null if
/// nothing is added and the field is nullable.
///
/// # Errors
/// `InvalidArgument`: more elements than the field's capacity.
pub(crate) fn apply(
    op: ArrayOp,
    field: &FieldSchema,
    stored: &ArrayRef,
    given: &ArrayRef,
    old: &[Option<usize>],
    keys: &PkList,
) -> Result<ArrayRef, Failure> {
    let (Some(stored), Some(given)) = (stored.as_list_opt::<i32>(), given.as_list_opt::<i32>())
    else {
        return Err(Failure::internal(format!(
            "field {}: its column is no list",
            field.name
        )));
    };
    let defect = |e: &dyn std::fmt::Display| {
        Failure::internal(format!(
            "field {}: elements can't be merged: {e}",
            field.name
        ))
    };
    let elements =
        concat(&[stored.values().as_ref(), given.values().as_ref()]).map_err(|e| defect(&e))?;
    let first_given = stored.values().len();
    let equal = match op {
        ArrayOp::Append => Vec::new(),
        ArrayOp::Remove => equality_classes(elements.as_ref(), field.data_type.element_or_self())
            .ok_or_else(|| defect(&elements.data_type()))?,
    };
    let capacity = field.max_capacity.unwrap_or(0) as usize;

    let mut taken: Vec<u32> = Vec::new();
    let mut lengths = Vec::with_capacity(old.len());
    let mut valid = Vec::with_capacity(old.len());
    for (row, old) in old.iter().enumerate() {
        let before = old.and_then(|old| range(stored, old));
        let change = range(given, row).map(|r| r.start + first_given..r.end + first_given);
        let adds = op == ArrayOp::Append && change.is_some();
        valid.push(before.is_some() || adds || !field.nullable);
        let before = before.unwrap_or(0..0);
        let change = change.unwrap_or(0..0);
        let start = taken.len();
        match op {
            ArrayOp::Append => taken.extend(before.chain(change).map(index)),
            ArrayOp::Remove => {
                let removed: HashSet<u32> = change.map(|i| equal[i]).collect();
                taken.extend(before.filter(|&i| !removed.contains(&equal[i])).map(index));
            }
        }
        let length = taken.len() - start;
        if length > capacity {
            return Err(Failure::invalid(format!(
                "array length {length} exceeds max_capacity {capacity}: remove elements first, or raise the field's capacity ({capacity})[field={}][key={}]",
                field.name,
                keys.get(row)
            )));
        }
        if i32::try_from(taken.len()).is_err() {
            return Err(Failure::invalid(format!(
                "field {}: too many elements at once, send fewer rows",
                field.name
            )));
        }
        lengths.push(length);
    }
    let Arrow::List(item) = arrow_type(field) else {
        return Err(Failure::internal(format!(
            "field {}: not an array",
            field.name
        )));
    };
    let values =
        take(elements.as_ref(), &UInt32Array::from(taken), None).map_err(|e| defect(&e))?;
    let nulls = valid.contains(&false).then(|| NullBuffer::from(valid));
    let lists = ListArray::try_new(item, OffsetBuffer::from_lengths(lengths), values, nulls)
        .map_err(|e| defect(&e))?;
    Ok(Arc::new(lists))
}

/// The elements of a row; `None` when it is null.
fn range(lists: &ListArray, row: usize) -> Option<Range<usize>> {
    let end = |i: usize| {
        usize::try_from(lists.value_offsets()[i]).expect("offsets of a list are not negative")
    };
    lists.is_valid(row).then(|| end(row)..end(row + 1))
}

fn index(i: usize) -> u32 {
    u32::try_from(i).expect("two columns, each with 31-bit offsets")
}

/// An element in a form that can be compared.
#[derive(PartialEq, Eq, Hash)]
enum Element<'a> {
    Int(i64),
    /// The bits of a float, with negative zero normalized to zero.
    Float(u64),
    Str(&'a str),
}

/// A number for each element. Equal elements have the same number.
fn equality_classes(elements: &dyn Array, data_type: &DataType) -> Option<Vec<u32>> {
    use Element::{Float, Int, Str};
    fn numbers<T: ArrowPrimitiveType>(
        elements: &dyn Array,
        convert: impl Fn(T::Native) -> Element<'static>,
    ) -> Option<Vec<Element<'static>>> {
        let values = elements.as_primitive_opt::<T>()?.values();
        Some(values.iter().copied().map(convert).collect())
    }
    let float = |x: f64| Float((x + 0.0).to_bits());
    let all: Vec<Element<'_>> = match data_type {
        DataType::Bool => {
            let values = elements.as_boolean_opt()?.values();
            values.iter().map(|b| Int(b.into())).collect()
        }
        DataType::Int8 => numbers::<Int8Type>(elements, |x| Int(x.into()))?,
        DataType::Int16 => numbers::<Int16Type>(elements, |x| Int(x.into()))?,
        DataType::Int32 => numbers::<Int32Type>(elements, |x| Int(x.into()))?,
        DataType::Int64 => numbers::<Int64Type>(elements, Int)?,
        DataType::Float => numbers::<Float32Type>(elements, |x| float(x.into()))?,
        DataType::Double => numbers::<Float64Type>(elements, float)?,
        DataType::VarChar => {
            let texts = elements.as_string_opt::<i32>()?;
            (0..texts.len()).map(|i| Str(texts.value(i))).collect()
        }
        DataType::Text
        | DataType::Timestamptz
        | DataType::Geometry
        | DataType::Json
        | DataType::Array(_)
        | DataType::Vector(_) => return None,
    };
    let mut known: HashMap<Element<'_>, u32> = HashMap::new();
    all.into_iter()
        .map(|element| {
            let next = u32::try_from(known.len()).ok()?;
            Some(*known.entry(element).or_insert(next))
        })
        .collect()
}
