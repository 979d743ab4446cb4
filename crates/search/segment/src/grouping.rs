//! Grouping searches: determines the groups of rows, and chooses the best groups.

use arrow_array::{
    Array, ArrayRef, BooleanArray, Float32Array, Float64Array, Int8Array, Int16Array, Int32Array,
    Int64Array, ListArray, StringArray,
};
use holdfast_expr::{FieldAccess, PathStep};
use holdfast_index::{Cancel, Neighbor};
use holdfast_types::{DataType, FieldId};
use serde_json::Value as Json;

use crate::{
    Cell, GroupBy, GroupValue, SegmentError, error::all, fields::downcast,
    filter::json::path_reader,
};

/// The first rounds of a search leave out no group. Most searches end with them, and leaving one out takes a
/// dictionary, or a pass over all rows.
const ROUNDS_OF_ALL_ROWS: usize = 2;

/// The type that JSON values must have when hits are grouped by them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCast {
    /// `Bool`, an integer type or `VarChar`. `None` accepts any value that is there.
    pub to: Option<DataType>,
    /// Whether a value of another type is an error. Such values then form the group
    /// [`Self::failed`], whose hits the caller refuses. Otherwise they count as null.
    pub is_strict: bool,
}

impl GroupCast {
    /// The group of the rows for which a strict cast fails. No JSON value has this text.
    #[must_use]
    pub fn failed() -> GroupValue {
        GroupValue::Json("".into())
    }

    fn apply(&self, value: GroupValue) -> GroupValue {
        let is_in = |int: i64, bits: u32| matches!(int >> (bits - 1), 0 | -1);
        let fits = match (&value, &self.to) {
            (GroupValue::Null, _) => false,
            (_, None) => true,
            (GroupValue::Bool(_), Some(to)) => *to == DataType::Bool,
            (GroupValue::Str(_), Some(to)) => to.is_text(),
            (GroupValue::Int(int), Some(to)) => {
                *to == DataType::Int64
                    || (*to == DataType::Int32 && is_in(*int, 32))
                    || (*to == DataType::Int16 && is_in(*int, 16))
                    || (*to == DataType::Int8 && is_in(*int, 8))
            }
            (GroupValue::Json(_) | GroupValue::Tuple(_), Some(_)) => false,
        };
        match (fits, self.is_strict) {
            (true, _) => value,
            (false, true) => Self::failed(),
            (false, false) => GroupValue::Null,
        }
    }
}

/// The groups of some rows. `column_of` returns the values of a field for these rows.
pub(crate) fn groups_of(
    group_by: &GroupBy,
    column_of: impl Fn(FieldId) -> Result<ArrayRef, SegmentError>,
) -> Result<Vec<GroupValue>, SegmentError> {
    let columns = all(group_by.accesses().map(|access| column_of(access.field)))?;
    let mut fields = Vec::with_capacity(columns.len());
    for (access, column) in group_by.accesses().zip(&columns) {
        let mut values = group_values(access, column)?;
        if let Some(cast) = &group_by.cast {
            for (row, value) in values.iter_mut().enumerate() {
                if column.is_valid(row) {
                    *value = cast.apply(std::mem::replace(value, GroupValue::Null));
                }
            }
        }
        fields.push(values.into_iter());
    }
    if let [only] = &mut fields[..] {
        return Ok(only.collect());
    }
    let tuple = |_| GroupValue::Tuple(fields.iter_mut().filter_map(Iterator::next).collect());
    Ok((0..columns[0].len()).map(tuple).collect())
}

/// The values of one field as groups. `column` has the field for some rows.
pub(crate) fn group_values(
    access: &FieldAccess,
    column: &ArrayRef,
) -> Result<Vec<GroupValue>, SegmentError> {
    let of_rows = |value: &dyn Fn(usize) -> GroupValue| {
        (0..column.len())
            .map(|row| {
                if column.is_null(row) {
                    GroupValue::Null
                } else {
                    value(row)
                }
            })
            .collect()
    };
    if access.data_type == DataType::Json {
        let text: &StringArray = downcast(&**column)?;
        let read = path_reader(&access.path);
        return Ok(of_rows(&|row| json_group(read(text.value(row)))));
    }
    if let Some(PathStep::Index(index)) = access.path.first() {
        let list: &ListArray = downcast(&**column)?;
        return (0..list.len())
            .map(|row| {
                if list.is_null(row) || *index >= list.value_length(row) as usize {
                    return Ok(GroupValue::Null);
                }
                let element = list.value(row).slice(*index, 1);
                Ok(scalar_groups(&element)?.remove(0))
            })
            .collect();
    }
    scalar_groups(column)
}

/// The values of a scalar column as groups.
pub(crate) fn scalar_groups(column: &ArrayRef) -> Result<Vec<GroupValue>, SegmentError> {
    macro_rules! groups {
        ($array:ty, $value:expr) => {{
            let array: &$array = downcast(&**column)?;
            array
                .iter()
                .map(|value| value.map_or(GroupValue::Null, $value))
                .collect()
        }};
    }
    use arrow_schema::DataType as Arrow;
    Ok(match column.data_type() {
        Arrow::Boolean => groups!(BooleanArray, GroupValue::Bool),
        Arrow::Int8 => groups!(Int8Array, |v| GroupValue::Int(v.into())),
        Arrow::Int16 => groups!(Int16Array, |v| GroupValue::Int(v.into())),
        Arrow::Int32 => groups!(Int32Array, |v| GroupValue::Int(v.into())),
        Arrow::Int64 => groups!(Int64Array, GroupValue::Int),
        Arrow::Float32 => groups!(Float32Array, |v| Cell::Float(v.into()).into_group()),
        Arrow::Float64 => groups!(Float64Array, |v| Cell::Float(v).into_group()),
        Arrow::Utf8 => groups!(StringArray, |v| GroupValue::Str(v.into())),
        other => {
            return Err(SegmentError::Invalid(format!(
                "group_by_field: a column of {other} cannot be grouped by"
            )));
        }
    })
}

/// The group of a JSON value. It is the one that a query forms, but a boolean keeps its type for [`GroupCast`].
fn json_group(value: Option<Json>) -> GroupValue {
    match value {
        Some(Json::Bool(truth)) => GroupValue::Bool(truth),
        other => Cell::of_json(other).into_group(),
    }
}

/// A row with its distance and its group.
pub(crate) type Grouped = (Neighbor, GroupValue);

/// The best `groups` groups, with at most `group_size` rows each. Groups are ordered by their
/// nearest row. The rows of a group are adjacent, nearest first.
///
/// `nearest(k, full)` returns the `k` nearest rows, and may leave out rows of the groups `full`.
/// `group_of` returns the groups of rows. `k` is increased until there are enough groups (with
/// `strict`: enough full groups) or no more rows.
pub(crate) fn grouped(
    group_by: &GroupBy,
    groups: usize,
    rows: usize,
    cancel: &Cancel,
    mut nearest: impl FnMut(usize, &[GroupValue]) -> Result<Vec<Neighbor>, SegmentError>,
    mut group_of: impl FnMut(&[u32]) -> Result<Vec<GroupValue>, SegmentError>,
) -> Result<Vec<Grouped>, SegmentError> {
    let size = group_by.group_size.max(1);
    let mut k = groups
        .saturating_mul(size)
        .saturating_mul(2)
        .max(16)
        .min(rows);
    let mut best: Vec<Vec<Grouped>> = Vec::new();
    let mut rounds = 0;
    loop {
        cancel.check()?;
        best.retain(|group| group.len() == size);
        let full = best.iter().filter(|_| rounds >= ROUNDS_OF_ALL_ROWS);
        let full: Vec<GroupValue> = full.map(|group| group[0].1.clone()).collect();
        rounds += 1;
        let found = nearest(k, &full)?;
        let exhausted = found.len() < k || k >= rows;
        let numbers: Vec<u32> = found.iter().map(|n| n.row).collect();
        let values = group_of(&numbers)?;
        let only = group_by.only.as_deref();
        let wanted = found.into_iter().zip(values);
        let wanted = wanted.filter(|(_, group)| only.is_none_or(|only| only.contains(group)));
        let mut wanted: Vec<Grouped> = wanted.collect();
        if !best.is_empty() {
            wanted.extend(best.into_iter().flatten());
            wanted.sort_by_key(|(hit, _)| hit.row);
            wanted.dedup_by_key(|(hit, _)| hit.row);
            wanted.sort_by_key(|(hit, _)| *hit);
        }
        best = best_groups(wanted.into_iter(), groups, size);
        let enough = best.len() >= groups
            && (!group_by.strict || best.iter().all(|group| group.len() >= size));
        if exhausted || enough {
            return Ok(best.into_iter().flatten().collect());
        }
        k = k.saturating_mul(4).min(rows);
    }
}

/// The first `groups` groups, with the first `size` rows of each. `rows` must be ordered by
/// distance.
pub(crate) fn best_groups<T, G: Eq + std::hash::Hash + Clone>(
    rows: impl Iterator<Item = (T, G)>,
    groups: usize,
    size: usize,
) -> Vec<Vec<(T, G)>> {
    let mut places = std::collections::HashMap::new();
    let mut best: Vec<Vec<(T, G)>> = Vec::new();
    for (row, group) in rows {
        let next = best.len();
        let place = match places.get(&group) {
            Some(place) => *place,
            None if next < groups => {
                places.insert(group.clone(), next);
                best.push(Vec::new());
                next
            }
            None => continue,
        };
        if best[place].len() < size {
            best[place].push((row, group));
        }
    }
    best
}
