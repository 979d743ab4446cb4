//! The `write_condition` of an upsert: a row is written only if its version is newer than the stored one.
//!
//! The proxy compares the versions, and the channel's owner refuses the write if a key has changed since
//! they were read. The log has only the rows that passed, so replays and standby sites decide nothing.

use std::collections::HashMap;

use arrow_array::{
    Array, ArrayRef, RecordBatch,
    cast::AsArray,
    types::{Int8Type, Int16Type, Int32Type, Int64Type},
};
use holdfast_proto::milvus::milvus::{
    WriteCondition,
    write_condition::{MissingRowPolicy, Op},
};
use holdfast_types::{CollectionSchema, Failure, FieldId, Pk, PkList, columns};

use super::rows::RequestColumns;

/// A condition that was checked against its request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition {
    pub(super) field: FieldId,
    allows_equal: bool,
    on_missing: MissingRowPolicy,
}

impl Condition {
    pub(super) fn of(
        wire: &WriteCondition,
        schema: &CollectionSchema,
        given: &RequestColumns,
        changes_arrays: bool,
    ) -> Result<Self, Failure> {
        let invalid = |problem: &str| {
            Failure::invalid(format!(
                "write_condition on field {:?}: {problem}",
                wire.field
            ))
        };
        let field = schema
            .field(&wire.field)
            .filter(|it| it.id != schema.client_primary().id)
            .ok_or_else(|| invalid("it needs a declared field other than the primary key"))?;
        if given.column(field.id).is_none_or(|it| it.null_count() > 0) {
            return Err(invalid("every row needs a value for it"));
        }
        if !field.data_type.is_integer() {
            return Err(invalid("it must be an integer field"));
        }
        let allows_equal = match Op::try_from(wire.op) {
            Ok(Op::Gt) => false,
            Ok(Op::Gte) if changes_arrays => {
                return Err(invalid(
                    "with gte, a repeated request would change the arrays of field_ops twice: use gt",
                ));
            }
            Ok(Op::Gte) => true,
            Ok(Op::Unspecified) | Err(_) => return Err(invalid("op must be gt or gte")),
        };
        let on_missing = MissingRowPolicy::try_from(wire.on_missing)
            .map_err(|_| invalid("on_missing must be insert, skip or error"))?;
        Ok(Self {
            field: field.id,
            allows_equal,
            on_missing,
        })
    }

    /// The positions of the given rows that are to be written. A stored null is older than any version.
    pub(super) fn passing(
        self,
        given: &RequestColumns,
        keys: &PkList,
        stored: &RecordBatch,
        old_keys: &PkList,
    ) -> Result<Vec<u32>, Failure> {
        let read = |column: Option<&ArrayRef>| {
            column.and_then(versions).ok_or_else(|| {
                Failure::invalid("the field of write_condition was dropped meanwhile")
            })
        };
        let stored: HashMap<Pk, Option<i64>> = old_keys
            .iter()
            .zip(read(columns::column(stored, self.field))?)
            .collect();
        let mut passing = Vec::new();
        for (row, (key, new)) in (0..).zip(keys.iter().zip(read(given.column(self.field))?)) {
            let passes = match (stored.get(&key), self.on_missing) {
                (Some(old), _) => new > *old || (self.allows_equal && new == *old),
                (None, MissingRowPolicy::InsertIfMissing) => true,
                (None, MissingRowPolicy::SkipIfMissing) => false,
                (None, MissingRowPolicy::ErrorIfMissing) => {
                    return Err(Failure::invalid(format!(
                        "no row has the key {key}, and on_missing of write_condition is error"
                    )));
                }
            };
            if passes {
                passing.push(row);
            }
        }
        Ok(passing)
    }
}

/// The values of a column of integers of any width.
fn versions(column: &ArrayRef) -> Option<Vec<Option<i64>>> {
    fn widened<T: arrow_array::ArrowPrimitiveType<Native: Into<i64>>>(
        column: &ArrayRef,
    ) -> Option<Vec<Option<i64>>> {
        Some(
            column
                .as_primitive_opt::<T>()?
                .iter()
                .map(|value| value.map(Into::into))
                .collect(),
        )
    }
    widened::<Int64Type>(column)
        .or_else(|| widened::<Int32Type>(column))
        .or_else(|| widened::<Int16Type>(column))
        .or_else(|| widened::<Int8Type>(column))
}
