//! Computes the fields that BM25 and MinHash functions fill.
//!
//! A proxy computes these outputs for each row that it writes. Rows that predate a function get its
//! output when their segment is rewritten.

use std::sync::Arc;

use arrow_array::UInt32Array;
use arrow_array::{
    Array, ArrayRef, StringArray,
    builder::{BinaryBuilder, FixedSizeBinaryBuilder},
    cast::AsArray,
};
use arrow_select::take::take;
use holdfast_index::Cancel;
use holdfast_text::{FieldAnalyzer, MinHasher, term_frequencies};
use holdfast_types::{
    CollectionSchema, DataType, FieldId, FieldSchema, FunctionKind, FunctionSchema, MinHashFunction,
};

use crate::{SegmentError, cancellable, fields, vectors::VectorColumn, write::Source};

/// Rows whose output is computed at a time, so that it fits into a column: their texts have at most 256 MiB.
const STEP_ROWS: usize = 4_096;

/// The analyzers of a field, and the field whose value chooses one of them for each row.
///
/// # Errors
/// [`SegmentError::Invalid`], with the path of the invalid analyzer parameter.
pub fn analyzers(
    field: &FieldSchema,
    schema: &CollectionSchema,
) -> Result<(FieldAnalyzer, Option<FieldId>), SegmentError> {
    let invalid =
        |problem: String| SegmentError::Invalid(format!("field {}: {problem}", field.name));
    let analyzers = FieldAnalyzer::of(field).map_err(|e| invalid(e.to_string()))?;
    let Some(name) = analyzers.by_field() else {
        return Ok((analyzers, None));
    };
    match schema.field(name) {
        Some(by) if by.data_type == DataType::VarChar => Ok((analyzers, Some(by.id))),
        Some(by) => Err(invalid(format!(
            "multi_analyzer_params.by_field: {name} must be a VARCHAR field, but is {}",
            by.data_type
        ))),
        None => Err(invalid(format!(
            "multi_analyzer_params.by_field: there is no field {name}"
        ))),
    }
}

/// Creates the hasher for a MinHash function. It stops early when `cancel` is set.
///
/// # Errors
/// [`SegmentError::Invalid`] for wrong parameters of the function, or of the analyzer of its input.
pub fn min_hasher(
    function: &FunctionSchema,
    schema: &CollectionSchema,
    cancel: &Cancel,
) -> Result<MinHasher, SegmentError> {
    let field = |id| {
        let missing =
            || SegmentError::Internal(format!("function {} lacks a field", function.name));
        schema.field_by_id(id).ok_or_else(missing)
    };
    let input = field(function.input)?;
    let output = field(function.output)?;
    let params = MinHashFunction::of(&function.params, output).map_err(SegmentError::Invalid)?;
    let hasher = MinHasher::new(params, input)
        .map_err(|e| SegmentError::Invalid(format!("field {}: {e}", input.name)))?;
    let cancel = cancel.clone();
    Ok(hasher.until(move || cancel.is_cancelled()))
}

/// The output of a local function for some rows. `column` returns their other fields.
///
/// # Errors
/// [`SegmentError::Invalid`] if the output would take more than `bytes_max`.
pub fn function_output(
    function: &FunctionSchema,
    schema: &CollectionSchema,
    column: impl Fn(FieldId) -> Option<ArrayRef>,
    bytes_max: usize,
    cancel: &Cancel,
) -> Result<ArrayRef, SegmentError> {
    let missing = || SegmentError::Internal(format!("function {} has no input", function.name));
    let field = schema.field_by_id(function.input).ok_or_else(missing)?;
    let text = |id: FieldId| -> Result<StringArray, SegmentError> {
        let column = column(id).ok_or_else(missing)?;
        column.as_string_opt::<i32>().cloned().ok_or_else(missing)
    };
    let texts = text(function.input)?;
    if function.kind == FunctionKind::MinHash {
        let hasher = min_hasher(function, schema, cancel)?;
        return signatures(function, &hasher, &texts, bytes_max, cancel);
    }
    let (analyzers, by) = analyzers(field, schema)?;
    let names = by.map(text).transpose()?;
    let mut rows = BinaryBuilder::with_capacity(texts.len(), 0);
    let mut row = Vec::new();
    let mut bytes = 0;
    for i in 0..texts.len() {
        row.clear();
        // A null text is like an empty one: a row without terms.
        if texts.is_valid(i) {
            let names = names.as_ref().filter(|names| names.is_valid(i));
            let analyzer = analyzers.for_name(names.map(|names| names.value(i)));
            for (term, frequency) in
                term_frequencies(&cancellable(analyzer, cancel), texts.value(i))
            {
                row.extend_from_slice(&term.to_le_bytes());
                row.extend_from_slice(&frequency.to_le_bytes());
            }
        }
        cancel.check()?;
        bytes += row.len();
        if bytes > bytes_max {
            return Err(SegmentError::Invalid(format!(
                "function {}: the terms of the texts take more than {bytes_max} bytes, send fewer rows at a time",
                function.name
            )));
        }
        rows.append_value(&row);
    }
    Ok(Arc::new(rows.finish()))
}

fn signatures(
    function: &FunctionSchema,
    hasher: &MinHasher,
    texts: &StringArray,
    bytes_max: usize,
    cancel: &Cancel,
) -> Result<ArrayRef, SegmentError> {
    let bytes = hasher.signature_bytes();
    if bytes.saturating_mul(texts.len()) > bytes_max {
        return Err(SegmentError::Invalid(format!(
            "function {}: the signatures of the texts take more than {bytes_max} bytes, send fewer rows at a time",
            function.name
        )));
    }
    let mut rows = FixedSizeBinaryBuilder::with_capacity(texts.len(), bytes as i32);
    for text in texts {
        // A null text is like an empty one.
        let signature = hasher.signature(text.unwrap_or_default());
        cancel.check()?;
        rows.append_value(signature)
            .map_err(|e| SegmentError::Internal(e.to_string()))?;
    }
    Ok(Arc::new(rows.finish()))
}

/// Computes the outputs of functions that some rows lack, because they are older than the function.
pub(crate) fn complete(
    schema: &CollectionSchema,
    source: &mut Source,
    cancel: &Cancel,
) -> Result<(), SegmentError> {
    for function in schema.local_functions() {
        let place = schema.vectors().position(|f| f.id == function.output);
        let field = schema.field_by_id(function.output);
        let (Some(place), Some(field)) = (place, field) else {
            continue;
        };
        let parts = &mut source.vectors[place];
        if parts.iter().all(|(_, part)| part.positions() == part.len()) {
            continue;
        }
        let by = match schema.field_by_id(function.input) {
            Some(input) if function.kind == FunctionKind::Bm25 => analyzers(input, schema)?.1,
            _ => None,
        };
        let steps = source.batches.iter().flat_map(|(base, batch)| {
            let rows = batch.num_rows();
            let firsts = (0..rows).step_by(STEP_ROWS);
            firsts.map(move |at| (base + at, batch.slice(at, STEP_ROWS.min(rows - at))))
        });
        let computed = steps.map(|(base, batch)| {
            let mut inputs = Vec::new();
            for id in by.into_iter().chain([function.input]) {
                let stored = source
                    .compressed
                    .decompress(id, fields::column(&batch, schema, id)?)?;
                let rows = Vec::from_iter(0..batch.num_rows() as u32);
                // Once a function reads a field, nothing updates it any more.
                let updates = source.folding.updates.slice(base as u32);
                let values = updates.gather(id, &rows, source.folding.kept_until, |rows| {
                    Ok(take(&stored, &UInt32Array::from(rows.to_vec()), None)?)
                });
                inputs.push((id, values?));
            }
            let column = |id| Some(Arc::clone(&inputs.iter().find(|it| it.0 == id)?.1));
            // The offsets of an Arrow column have 32 bits.
            let output = function_output(function, schema, column, i32::MAX as usize, cancel)?;
            Ok((base, VectorColumn::from_rows(field, &output)?))
        });
        *parts = computed.collect::<Result<_, SegmentError>>()?;
    }
    Ok(())
}
