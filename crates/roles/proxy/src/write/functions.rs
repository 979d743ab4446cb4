//! Fills the fields that BM25 functions compute.

use std::collections::HashMap;

use arrow_array::{Array, ArrayRef};
use holdfast_index::Cancel;
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::{analyzers, function_output};
use holdfast_types::{Coded, CollectionSchema, Failure, FieldId, FunctionKind};

use crate::{
    Proxy,
    write::rows::{ROWS_BYTES_MAX, RequestColumns},
};

/// A term takes 8 bytes in the output, and rarely less than 2 in its text.
const OUTPUT_PER_TEXT: u64 = 4;

/// Checks that every field with an analyzer describes one.
///
/// # Errors
/// `InvalidArgument`, with the field and the path of the parameter.
pub(crate) fn check(schema: &CollectionSchema) -> Result<(), Failure> {
    for field in schema.fields.iter().filter(|f| f.enables_analyzer()) {
        analyzers(field, schema)?;
    }
    Ok(())
}

/// Reserves memory for what BM25 functions will add to these rows.
///
/// # Errors
/// `QuotaExceeded`.
pub(crate) fn reserve(
    proxy: &Proxy,
    schema: &CollectionSchema,
    given: &RequestColumns,
) -> Result<Option<Reservation>, Failure> {
    let functions = schema.functions_of(FunctionKind::Bm25);
    let inputs = functions.map(|f| given.column(f.input));
    let texts = inputs.flatten().map(|c| c.get_array_memory_size() as u64);
    let bytes = texts.sum::<u64>().saturating_mul(OUTPUT_PER_TEXT);
    if bytes == 0 {
        return Ok(None);
    }
    let reserved = proxy.budget.try_reserve(MemoryKind::Incoming, bytes);
    reserved.map(Some).map_err(|e| {
        e.to_failure()
            .within("functions: send fewer rows at a time, or raise memory_budget")
    })
}

/// Adds the outputs of BM25 functions to the other columns of the same rows.
///
/// # Errors
/// `InvalidArgument` if they are too large.
pub(crate) fn add_outputs(
    schema: &CollectionSchema,
    columns: &mut HashMap<FieldId, ArrayRef>,
    cancel: &Cancel,
) -> Result<(), Failure> {
    for function in schema.functions_of(FunctionKind::Bm25) {
        let column = |id| columns.get(&id).cloned();
        let output = function_output(function, schema, column, ROWS_BYTES_MAX, cancel)?;
        columns.insert(function.output, output);
    }
    Ok(())
}
