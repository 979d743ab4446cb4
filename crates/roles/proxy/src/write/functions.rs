//! Fills the fields that BM25 and MinHash functions compute.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{Array, ArrayRef, cast::AsArray};
use holdfast_index::{Cancel, QueryVector};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::{CancelOnDrop, analyzers, function_output, min_hasher};
use holdfast_types::{
    Coded, CollectionSchema, DataType, Failure, FieldId, FieldSchema, FunctionKind, FunctionSchema,
    limits::MAX_VARCHAR_LENGTH,
};

use crate::{
    Proxy,
    write::rows::{ROWS_BYTES_MAX, RequestColumns},
};

/// The estimated BM25 output bytes per byte of text. A term takes 8 bytes in the output, and rarely
/// less than 2 in its text.
const OUTPUT_PER_TEXT: u64 = 4;

/// Validates the analyzer definition of every analyzed field, and of every input of a MinHash
/// function.
///
/// # Errors
/// `InvalidArgument`, with the field and the path of the parameter.
pub(crate) fn check(schema: &CollectionSchema) -> Result<(), Failure> {
    for field in schema.fields.iter().filter(|f| f.enables_analyzer()) {
        analyzers(field, schema)?;
    }
    for function in schema.functions_of(FunctionKind::MinHash) {
        min_hasher(function, schema, &Cancel::default())?;
    }
    Ok(())
}

/// Reserves memory for what local functions will add to these rows.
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
    let functions = schema.functions_of(FunctionKind::MinHash);
    let signatures = functions.filter_map(|f| schema.field_by_id(f.output));
    let row_bytes: u64 = signatures.map(FieldSchema::value_bytes_max).sum();
    let bytes = bytes.saturating_add(row_bytes.saturating_mul(given.rows as u64));
    if bytes == 0 {
        return Ok(None);
    }
    let reserved = proxy.budget.try_reserve(MemoryKind::Incoming, bytes);
    reserved.map(Some).map_err(|e| {
        e.to_failure()
            .within("functions: send fewer rows at a time, or raise memory_budget")
    })
}

/// Refuses the values of `Text` fields that are too long for their analyzers.
///
/// # Errors
/// `InvalidArgument`, with the field and the row.
pub(crate) fn check_long_texts(
    schema: &CollectionSchema,
    columns: &HashMap<FieldId, ArrayRef>,
) -> Result<(), Failure> {
    let texts = |id: FieldId| columns.get(&id)?.as_string_opt::<i32>();
    let fields = schema.fields.iter();
    for field in fields.filter(|f| f.data_type == DataType::Text && f.enables_analyzer()) {
        for (row, text) in texts(field.id).into_iter().flatten().enumerate() {
            let Some(text) = text.filter(|text| text.len() > MAX_VARCHAR_LENGTH as usize) else {
                continue;
            };
            let (analyzers, by) = analyzers(field, schema)?;
            let names = by.and_then(texts).filter(|names| names.is_valid(row));
            let analyzer = analyzers.for_name(names.map(|names| names.value(row)));
            let checked = analyzer.check_long_text(text, field.enables_match());
            checked.map_err(|problem| {
                Failure::invalid(format!(
                    "{problem}: divide it among several rows[field={}][row number={row}]",
                    field.name
                ))
            })?;
        }
    }
    Ok(())
}

/// Adds the outputs of local functions to the other columns of the same rows.
///
/// # Errors
/// `InvalidArgument` if the outputs are too large.
pub(crate) fn add_outputs(
    schema: &CollectionSchema,
    columns: &mut HashMap<FieldId, ArrayRef>,
    cancel: &Cancel,
) -> Result<(), Failure> {
    for function in schema.local_functions() {
        let column = |id| columns.get(&id).cloned();
        let output = function_output(function, schema, column, ROWS_BYTES_MAX, cancel)?;
        columns.insert(function.output, output);
    }
    Ok(())
}

/// The signatures that a MinHash function gives the texts of a search, and their memory.
///
/// # Errors
/// `QuotaExceeded`.
pub(crate) async fn signatures(
    proxy: &Proxy,
    schema: &Arc<CollectionSchema>,
    function: &FunctionSchema,
    texts: &Arc<[String]>,
) -> Result<(Arc<[QueryVector]>, Reservation), Failure> {
    let output = schema.field_by_id(function.output);
    let bytes = output.map_or(0, FieldSchema::value_bytes_max) * texts.len() as u64;
    let memory = proxy.budget.try_reserve(MemoryKind::Query, bytes);
    let memory = memory.map_err(|e| {
        e.to_failure()
            .within("texts: search for fewer at a time, or raise memory_budget")
    })?;
    let schema = Arc::clone(schema);
    let function = function.clone();
    let texts = Arc::clone(texts);
    // The flag is set only when nobody is waiting for the signatures.
    let waiting = CancelOnDrop::new();
    let cancel = waiting.flag();
    let hashed = move || {
        let hasher = min_hasher(&function, &schema, &cancel)?;
        let texts = texts.iter().take_while(|_| !cancel.is_cancelled());
        let queries = texts.map(|text| QueryVector::Binary(hasher.signature(text)));
        Ok::<Arc<[QueryVector]>, Failure>(queries.collect())
    };
    Ok((proxy.pool.run(hashed).await??, memory))
}
