//! Merges the given fields into stored rows.

use std::collections::HashMap;

use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::{concat::concat, take::take};
use holdfast_index::Cancel;
use holdfast_segment::updates::update_batch;
use holdfast_types::{CollectionSchema, Failure, FieldId, FieldSchema, Pk, PkList, columns};
use serde_json::Number;

use crate::write::{
    arrays::{self, ArrayOp},
    dynamic_keys::{self, ChangedKeys, KeyOp},
    functions, increments,
    rows::{self, RequestColumns},
};

/// The changes that depend on the stored values.
#[derive(Debug, Default)]
pub(crate) struct FieldOps {
    /// Fields whose given values change the stored arrays instead of replacing them.
    pub(crate) arrays: HashMap<FieldId, ArrayOp>,
    /// Fields to which a number is added.
    pub(crate) increments: HashMap<FieldId, Number>,
    pub(crate) dynamic_keys: Vec<(String, KeyOp)>,
}

impl FieldOps {
    /// Whether the new value of a field is computed from the stored one, if it changes at all.
    pub(crate) fn reads(&self, field: &FieldSchema) -> bool {
        field.is_dynamic
            || self.arrays.contains_key(&field.id)
            || self.increments.contains_key(&field.id)
    }

    /// The fields that change if these columns are given. The primary key is not among them.
    pub(crate) fn changed_fields<'s>(
        &self,
        schema: &'s CollectionSchema,
        given: &RequestColumns,
    ) -> Vec<&'s FieldSchema> {
        let is_changed = |field: &&FieldSchema| match given.column(field.id) {
            _ if field.id == schema.client_primary().id => false,
            column if field.is_dynamic => {
                !self.dynamic_keys.is_empty() || column.is_some_and(dynamic_keys::sets_any)
            }
            column => column.is_some() || self.increments.contains_key(&field.id),
        };
        schema.fields.iter().filter(is_changed).collect()
    }
}

/// The changes that a partial upsert or an update makes.
pub(crate) struct Changes<'a> {
    /// The given fields.
    pub(crate) given: &'a RequestColumns,
    /// The keys of the given rows, each once.
    pub(crate) keys: &'a PkList,
    /// The keys under which the rows are stored, if any differs from the given one.
    pub(crate) new_keys: Option<&'a PkList>,
    pub(crate) ops: &'a FieldOps,
}

impl Changes<'_> {
    /// The position in `old_keys` of each given key.
    fn positions_in(&self, old_keys: &PkList) -> Vec<Option<usize>> {
        let places: HashMap<Pk, usize> = old_keys.iter().zip(0..).collect();
        self.keys
            .iter()
            .map(|key| places.get(&key).copied())
            .collect()
    }

    /// The new values of a declared field, unless it stays as it is. `old` has the position in `stored`
    /// of each row.
    fn values(
        &self,
        field: &FieldSchema,
        stored: &RecordBatch,
        old: &[Option<usize>],
    ) -> Result<Option<ArrayRef>, Failure> {
        let before = || column_of(stored, field);
        if let Some(by) = self.ops.increments.get(&field.id) {
            return increments::apply(by, field, before()?, old, self.keys).map(Some);
        }
        match (self.given.column(field.id), self.ops.arrays.get(&field.id)) {
            (Some(given), Some(op)) => {
                arrays::apply(*op, field, before()?, given, old, self.keys).map(Some)
            }
            (given, _) => Ok(given.cloned()),
        }
    }

    /// Like [`Self::values`], for the dynamic field.
    fn dynamic_keys(
        &self,
        field: &FieldSchema,
        stored: &RecordBatch,
        old: &[Option<usize>],
    ) -> Result<ChangedKeys, Failure> {
        let (given, before) = (self.given.column(field.id), column_of(stored, field)?);
        dynamic_keys::apply(field, given, &self.ops.dynamic_keys, before, old, self.keys)
    }
}

fn column_of<'b>(stored: &'b RecordBatch, field: &FieldSchema) -> Result<&'b ArrayRef, Failure> {
    columns::column(stored, field.id)
        .ok_or_else(|| Failure::internal(format!("rows were read without field {}", field.name)))
}

/// The updates for the log: the stored keys, and the new values of the changed fields. All rows are among
/// `stored`, whose keys are `old_keys`.
///
/// # Errors
/// `InvalidArgument`: a new value does not fit its field.
pub(crate) fn updates(
    schema: &CollectionSchema,
    changes: &Changes<'_>,
    stored: &RecordBatch,
    old_keys: &PkList,
) -> Result<RecordBatch, Failure> {
    let fields = changes.ops.changed_fields(schema, changes.given);
    let mut old = Vec::new();
    if fields.iter().any(|field| changes.ops.reads(field)) {
        old = changes.positions_in(old_keys);
    }
    let mut changed = Vec::with_capacity(fields.len());
    for field in fields {
        let values = if field.is_dynamic {
            Some(changes.dynamic_keys(field, stored, &old)?.patches)
        } else {
            changes.values(field, stored, &old)?
        };
        changed.extend(values.map(|values| (field, values)));
    }
    let by_id = changed
        .iter()
        .map(|(field, values)| (field.id, values.clone()));
    functions::check_long_texts(schema, &by_id.collect())?;
    let keys = changes.given.stored_keys(changes.keys.clone());
    Ok(update_batch(schema, &keys, changed)?)
}

/// Whole rows, in the order of the given ones.
#[derive(Debug)]
pub(crate) struct MergedRows {
    pub(crate) rows: RecordBatch,
    /// For each row, the stored row that it was built from.
    pub(crate) old: Vec<Option<usize>>,
}

/// Merges the given fields into `stored`, whose keys are `old_keys`.
///
/// # Errors
/// `InvalidArgument`: a key has no stored row, and a required field, or the text that a model needs, is not
/// given; or a merged array or dynamic field is too large.
pub(crate) fn merge(
    schema: &CollectionSchema,
    changes: &Changes<'_>,
    stored: &RecordBatch,
    old_keys: &PkList,
    cancel: &Cancel,
) -> Result<MergedRows, Failure> {
    let old = changes.positions_in(old_keys);
    let changed = changes.ops.changed_fields(schema, changes.given);
    let inserted = old.iter().position(Option::is_none);
    let new_keys = changes.new_keys.map(PkList::to_array);
    let rows = rows::batch(schema, cancel, |field| {
        if field.is_stored_key() {
            let keys = changes.new_keys.unwrap_or(changes.keys).clone();
            return Ok(changes.given.stored_keys(keys).to_array());
        }
        if let Some(keys) = &new_keys
            && field.id == schema.client_primary().id
        {
            return Ok(keys.clone());
        }
        // Vectors of texts are given if their texts are.
        if let (None, Some(row), Some(function)) = (
            changes.given.column(field.id),
            inserted,
            schema.function_of(field.id),
        ) && !schema
            .field_by_id(function.input)
            .is_some_and(|text| text.nullable && text.default.is_none())
        {
            return Err(Failure::invalid(format!(
                "no row has the key {}, so it is inserted and needs the text that function {} reads",
                changes.keys.get(row),
                function.name
            )));
        }
        let values = match field.is_dynamic {
            true if changed.iter().all(|it| it.id != field.id) => None,
            true => Some(changes.dynamic_keys(field, stored, &old)?.documents),
            false => changes.values(field, stored, &old)?,
        };
        values.map_or_else(
            || kept(field, column_of(stored, field)?, &old, changes.keys),
            Ok,
        )
    })?;
    Ok(MergedRows { rows, old })
}

/// The stored values of a field that is not given. New rows get its default, or null.
fn kept(
    field: &FieldSchema,
    stored: &ArrayRef,
    old: &[Option<usize>],
    keys: &PkList,
) -> Result<ArrayRef, Failure> {
    let fill = match old.iter().position(Option::is_none) {
        None => None,
        Some(row) => Some(rows::absent_column(field, 1).map_err(|f| {
            f.within(format_args!(
                "no row has the key {}, so it is inserted and needs all required fields",
                keys.get(row)
            ))
        })?),
    };
    let with_fill;
    let source: &dyn Array = match &fill {
        None => stored.as_ref(),
        Some(fill) => {
            with_fill = concat(&[stored.as_ref(), fill.as_ref()]).map_err(|e| defect(field, &e))?;
            with_fill.as_ref()
        }
    };
    let indices: UInt32Array = old
        .iter()
        .map(|old| u32::try_from(old.unwrap_or(stored.len())))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| Failure::internal("more stored rows than a request has keys"))?
        .into();
    take(source, &indices, None).map_err(|e| defect(field, &e))
}

fn defect(field: &FieldSchema, error: &ArrowError) -> Failure {
    Failure::internal(format!(
        "field {}: stored values can't be kept: {error}",
        field.name
    ))
}
