//! Adds a number to stored ones.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, ArrowPrimitiveType, PrimitiveArray,
    cast::AsArray,
    types::{Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type},
};
use holdfast_types::{Category, DataType, Failure, FieldSchema, PkList};
use serde_json::Number;

/// Refuses an increment that no value of the field can take.
pub(super) fn check(field: &FieldSchema, by: &Number) -> Result<(), Failure> {
    let problem = match field.data_type.category() {
        Category::Floating => return Ok(()),
        Category::Integer if by.is_i64() => return Ok(()),
        Category::Integer => {
            format!("{by} can't be added to it: give an integer of at most 64 bits")
        }
        Category::Bool
        | Category::Text
        | Category::Timestamp
        | Category::Geometry
        | Category::Json
        | Category::Array
        | Category::Vector => "only numbers can be incremented".to_owned(),
    };
    let (name, data_type) = (&field.name, &field.data_type);
    Err(Failure::invalid(format!(
        "field {name} is {data_type}, and {problem}"
    )))
}

/// The stored values of the rows with these keys, plus a [checked](check) number. `old` has the
/// position in `stored` of each row. Null counts as 0.
///
/// # Errors
/// `InvalidArgument`: a sum does not fit the field.
pub(super) fn apply(
    by: &Number,
    field: &FieldSchema,
    stored: &ArrayRef,
    old: &[Option<usize>],
    keys: &PkList,
) -> Result<ArrayRef, Failure> {
    fn integer<T: Into<i64> + TryFrom<i64>>(by: &Number) -> impl Fn(T) -> Option<T> {
        let by = by.as_i64();
        move |value| value.into().checked_add(by?)?.try_into().ok()
    }

    let float = |value: f64| Some(value + by.as_f64()?).filter(|sum| sum.is_finite());
    let narrow = |value: f32| Some(float(value.into())? as f32).filter(|sum| sum.is_finite());
    let sums = match field.data_type {
        DataType::Int8 => sums::<Int8Type>(stored, old, integer(by)),
        DataType::Int16 => sums::<Int16Type>(stored, old, integer(by)),
        DataType::Int32 => sums::<Int32Type>(stored, old, integer(by)),
        DataType::Int64 => sums::<Int64Type>(stored, old, integer(by)),
        DataType::Float => sums::<Float32Type>(stored, old, narrow),
        DataType::Double => sums::<Float64Type>(stored, old, float),
        DataType::Bool
        | DataType::VarChar
        | DataType::Text
        | DataType::Timestamptz
        | DataType::Geometry
        | DataType::Json
        | DataType::Array(_)
        | DataType::Vector(_) => {
            return Err(Failure::internal(format!(
                "field {} has no numbers",
                field.name
            )));
        }
    };
    sums.map_err(|row| {
        Failure::invalid(format!(
            "field {} of the row with the key {} would overflow {} if {by} were added: leave that row out, or add less",
            field.name,
            keys.get(row),
            field.data_type
        ))
    })
}

/// The sums, or the position of the first row for which `add` has none.
fn sums<T: ArrowPrimitiveType>(
    stored: &ArrayRef,
    old: &[Option<usize>],
    add: impl Fn(T::Native) -> Option<T::Native>,
) -> Result<ArrayRef, usize> {
    let stored = stored.as_primitive::<T>();
    let sums = old.iter().enumerate().map(|(row, old)| {
        let old = old.filter(|old| stored.is_valid(*old));
        add(old.map_or_default(|old| stored.value(old))).ok_or(row)
    });
    let sums: Vec<T::Native> = sums.collect::<Result<_, _>>()?;
    Ok(Arc::new(PrimitiveArray::<T>::new(sums.into(), None)))
}
