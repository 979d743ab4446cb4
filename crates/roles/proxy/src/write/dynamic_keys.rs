//! Sets, changes and removes the dynamic keys of rows.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{Array, ArrayRef, builder::StringBuilder, cast::AsArray};
use holdfast_segment::updates::patch;
use holdfast_types::{Failure, FieldSchema, PkList, limits::MAX_JSON_BYTES};
use serde_json::{Number, Value, value::RawValue};

use super::rows::ROWS_BYTES_MAX;

/// What an update does to a dynamic key, other than setting it. A key that is missing or null counts
/// as 0, or as an empty list.
#[derive(Clone, Debug)]
pub(crate) enum KeyOp {
    Increment(Number),
    /// The elements as JSON texts.
    Append(Vec<String>),
    Remove(Vec<Value>),
    Unset,
}

/// The dynamic field of some rows after a change.
pub(super) struct ChangedKeys {
    /// The whole objects.
    pub(super) documents: ArrayRef,
    /// What has changed in each.
    pub(super) patches: ArrayRef,
}

/// Sets the keys of the `given` objects, and applies `ops`. `old` has the position in `stored` of each
/// row.
///
/// # Errors
/// `InvalidArgument`: a stored value does not fit its operation, or an object becomes too large.
pub(super) fn apply(
    field: &FieldSchema,
    given: Option<&ArrayRef>,
    ops: &[(String, KeyOp)],
    stored: &ArrayRef,
    old: &[Option<usize>],
    keys: &PkList,
) -> Result<ChangedKeys, Failure> {
    let name = &field.name;
    let no_object = || Failure::internal(format!("field {name}: a value is no JSON object"));
    let mut documents = StringBuilder::new();
    let mut patches = StringBuilder::new();
    for (row, old) in old.iter().enumerate() {
        let before = old.and_then(|old| object_at(stored, old)).unwrap_or("{}");
        let changed = changed_values(before, ops).map_err(|problem| {
            Failure::invalid(format!("the row with the key {}: {problem}", keys.get(row)))
        })?;
        let set = given
            .and_then(|given| object_at(given, row))
            .unwrap_or("{}");
        let patch = patch::new(set, &changed).ok_or_else(no_object)?;
        let after = patch::apply(before, &patch).ok_or_else(no_object)?;
        if after.len() > MAX_JSON_BYTES {
            return Err(Failure::invalid(format!(
                "the length ({}) of json exceeds max length ({MAX_JSON_BYTES})[field={name}][key={}]",
                after.len(),
                keys.get(row)
            )));
        }
        if documents.values_slice().len() + after.len() > ROWS_BYTES_MAX {
            return Err(Failure::invalid(format!(
                "field {name}: the merged rows are too large, send fewer rows"
            )));
        }
        documents.append_value(after);
        patches.append_value(patch);
    }
    Ok(ChangedKeys {
        documents: Arc::new(documents.finish()),
        patches: Arc::new(patches.finish()),
    })
}

/// Whether any of the objects has a key. Clients send empty ones for rows without dynamic keys.
pub(super) fn sets_any(given: &ArrayRef) -> bool {
    let mut objects = (0..given.len()).filter_map(|row| object_at(given, row));
    objects.any(|object| object.contains('"'))
}

fn object_at(objects: &ArrayRef, row: usize) -> Option<&str> {
    let objects = objects.as_string::<i32>();
    objects.is_valid(row).then(|| objects.value(row))
}

/// The new value of each key that `ops` change in an object, as JSON. `None` removes the key.
fn changed_values<'o>(
    object: &str,
    ops: &'o [(String, KeyOp)],
) -> Result<Vec<(&'o str, Option<String>)>, String> {
    let mut stored: HashMap<String, Option<&RawValue>> = HashMap::new();
    if ops.iter().any(|(_, op)| !matches!(op, KeyOp::Unset)) {
        stored = serde_json::from_str(object).map_err(|e| e.to_string())?;
    }
    let mut changed = Vec::with_capacity(ops.len());
    for (key, op) in ops {
        let before = stored.get(key).copied().flatten().map(RawValue::get);
        let elements = || -> Result<Vec<&RawValue>, String> {
            let list = serde_json::from_str(before.unwrap_or("[]"));
            list.map_err(|_| format!("{key} is not a list: set it to one first"))
        };
        let list = |texts: Vec<&str>| format!("[{}]", texts.join(","));
        let after = match op {
            KeyOp::Unset => None,
            KeyOp::Increment(by) => Some(sum(key, before.unwrap_or("0"), by)?),
            KeyOp::Append(more) => {
                let kept = elements()?.into_iter().map(RawValue::get);
                Some(list(kept.chain(more.iter().map(String::as_str)).collect()))
            }
            KeyOp::Remove(_) if before.is_none() => continue,
            KeyOp::Remove(removed) => {
                let is_removed = |text: &str| {
                    let element = serde_json::from_str(text);
                    element.is_ok_and(|element| removed.iter().any(|it| are_equal(it, &element)))
                };
                let all = elements()?.into_iter().map(RawValue::get);
                Some(list(all.filter(|text| !is_removed(text)).collect()))
            }
        };
        changed.push((&**key, after));
    }
    Ok(changed)
}

/// The sum as JSON. That of two integers is exact.
fn sum(key: &str, stored: &str, by: &Number) -> Result<String, String> {
    let value: Number = serde_json::from_str(stored)
        .map_err(|_| format!("{key} is not a number: set it to one first"))?;
    let is_integer = !stored.contains(['.', 'e', 'E']);
    let sum = if is_integer && !by.is_f64() {
        let both = value.as_i64().zip(by.as_i64());
        both.and_then(|(a, b)| a.checked_add(b)).map(Number::from)
    } else {
        let both = value.as_f64().zip(by.as_f64());
        both.and_then(|(a, b)| Number::from_f64(a + b))
    };
    let overflow =
        || format!("{key} would overflow if {by} were added: leave that row out, or add less");
    sum.map(|sum| sum.to_string()).ok_or_else(overflow)
}

/// Whether two values are equal as in a filter, where 1 is 1.0.
fn are_equal(a: &Value, b: &Value) -> bool {
    a == b || (a.is_f64() != b.is_f64() && a.as_f64() == b.as_f64())
}
