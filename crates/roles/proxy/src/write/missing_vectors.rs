//! Embeds the texts of whole rows that lack their vectors: rows from before a function, and the rows of a
//! write that was prepared before it.

use std::{collections::HashMap, sync::Arc};

use arrow_array::{Array, ArrayRef, RecordBatch, StringArray, cast::AsArray, types::Float32Type};
use arrow_schema::Schema;
use async_trait::async_trait;
use holdfast_models::{Patience, Purpose};
use holdfast_node_api::write::{Embedder, EncodedRows, WritePart};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::{CollectionSchema, Failure, FieldId, FunctionKind, FunctionSchema, columns};

use super::embedding::{self, JOB_WAIT_MAX, input, model, output, reserve, within};
use crate::Proxy;

/// How long a job waits for a model server.
pub(crate) const JOB_PATIENCE: Patience = Patience {
    wait_max: JOB_WAIT_MAX,
    deadline: None,
};

/// The vectors that models have given some texts. A writer keeps them between its attempts, so that no
/// text is embedded twice.
#[derive(Default)]
pub(crate) struct Embedded {
    /// For each output field, the vector of each text.
    vectors: Arc<HashMap<FieldId, HashMap<String, Vec<f32>>>>,
    memory: Vec<Reservation>,
}

impl Embedded {
    /// Gives each row of `parts` the vectors that it lacks although it has their texts.
    ///
    /// # Errors
    /// Those of the models; `QuotaExceeded`. The vectors that have arrived are kept.
    pub(crate) async fn add_to(
        &mut self,
        proxy: &Proxy,
        schema: &Arc<CollectionSchema>,
        mut parts: Vec<WritePart>,
        patience: Patience,
    ) -> Result<Vec<WritePart>, Failure> {
        let functions = || schema.functions_of(FunctionKind::TextEmbedding);
        if functions().next().is_none() {
            return Ok(parts);
        }
        for function in functions() {
            self.embed(proxy, schema, function, &parts, patience)
                .await?;
        }
        let schema = Arc::clone(schema);
        let vectors = Arc::clone(&self.vectors);
        let fill = move || {
            for rows in parts.iter_mut().filter_map(|part| part.rows.as_mut()) {
                let mut filled = None;
                for function in schema.functions_of(FunctionKind::TextEmbedding) {
                    let before = filled.as_ref().unwrap_or(&**rows);
                    let known = vectors.get(&function.output);
                    filled = with_vectors(&schema, function, before, known)?.or(filled);
                }
                if let Some(filled) = filled {
                    *rows = EncodedRows::encode(filled)
                        .map_err(|e| Failure::internal(format!("rows can't be encoded: {e}")))?;
                }
            }
            Ok(parts)
        };
        proxy.pool.run(fill).await?
    }

    /// Asks a function's model for the missing vectors that it has not given yet.
    async fn embed(
        &mut self,
        proxy: &Proxy,
        schema: &CollectionSchema,
        function: &FunctionSchema,
        parts: &[WritePart],
        patience: Patience,
    ) -> Result<(), Failure> {
        let known = Arc::make_mut(&mut self.vectors);
        let known = known.entry(function.output).or_default();
        let mut texts = Vec::new();
        for rows in parts.iter().filter_map(|part| part.rows.as_deref()) {
            let column = texts_of(schema, function, rows)?;
            let missing =
                (0..rows.num_rows()).filter_map(|row| lacking(function, rows, &column, row));
            let missing = missing.filter(|text| !known.contains_key(*text));
            texts.extend(missing.map(str::to_owned));
        }
        texts.sort_unstable();
        texts.dedup();
        if texts.is_empty() {
            return Ok(());
        }
        let model = model(schema, function)?;
        let vector_bytes = output(schema, function)?.value_bytes_max();
        let bytes_of = |text: &String| text.len() as u64 + vector_bytes;
        let bytes = texts.iter().map(bytes_of).sum::<u64>() + model.call_bytes(texts.len());
        let mut memory = reserve(proxy, MemoryKind::Incoming, bytes)?;
        let mut vectors = vec![None; texts.len()];
        let (pool, purpose) = (&proxy.pool, Purpose::Store);
        let done = (proxy.models)
            .embed_missing(pool, &model, &texts, purpose, patience, &mut vectors)
            .await;
        let mut kept = 0;
        for (text, vector) in texts.into_iter().zip(vectors) {
            if let Some(vector) = vector {
                kept += bytes_of(&text);
                known.insert(text, vector);
            }
        }
        memory.resize(kept);
        self.memory.push(memory);
        done.map_err(|failure| within(function, failure))
    }
}

/// The texts that a function reads. Rows from before its input field have that field's default.
fn texts_of(
    schema: &CollectionSchema,
    function: &FunctionSchema,
    rows: &RecordBatch,
) -> Result<StringArray, Failure> {
    let column = match columns::column(rows, function.input) {
        Some(column) => Arc::clone(column),
        None => holdfast_segment::default_column(input(schema, function)?, rows.num_rows()),
    };
    let texts = column.as_string_opt::<i32>().cloned();
    texts.ok_or_else(|| Failure::internal("a text field without texts"))
}

/// The text of a row, if it has one and lacks its vector.
fn lacking<'t>(
    function: &FunctionSchema,
    rows: &RecordBatch,
    texts: &'t StringArray,
    row: usize,
) -> Option<&'t str> {
    let lacks = columns::column(rows, function.output).is_none_or(|it| it.is_null(row));
    let text = (lacks && texts.is_valid(row)).then(|| texts.value(row));
    text.filter(|text| !text.is_empty())
}

/// The rows with a function's missing vectors. `None` if they have its column, and lack no vector.
fn with_vectors(
    schema: &CollectionSchema,
    function: &FunctionSchema,
    rows: &RecordBatch,
    known: Option<&HashMap<String, Vec<f32>>>,
) -> Result<Option<RecordBatch>, Failure> {
    let texts = texts_of(schema, function, rows)?;
    let missing = |row| lacking(function, rows, &texts, row);
    let at = columns::position(rows.schema_ref(), function.output);
    let field = output(schema, function)?;
    let fits = at.is_some_and(|at| field.nullable || rows.column(at).null_count() == 0);
    if fits && (0..rows.num_rows()).all(|row| missing(row).is_none()) {
        return Ok(None);
    }
    let stored = |row: usize| {
        let vectors = rows.column(at?).as_fixed_size_list_opt()?;
        let numbers = vectors.values().as_primitive_opt::<Float32Type>()?.values();
        let dim = field.dim? as usize;
        let vector = numbers.get(row * dim..(row + 1) * dim);
        vector.filter(|_| vectors.is_valid(row))
    };
    let vectors = (0..rows.num_rows()).map(|row| match missing(row) {
        Some(text) => known?.get(text).map(Vec::as_slice),
        None => stored(row),
    });
    let column = embedding::column(field, vectors)?;
    if !field.nullable && column.null_count() > 0 {
        return Err(Failure::invalid(format!(
            "field {}: it is not nullable, and some rows have no text for function {}",
            field.name, function.name
        )));
    }
    let mut fields = rows.schema_ref().fields().to_vec();
    let mut all: Vec<ArrayRef> = rows.columns().to_vec();
    let replaced = at.map_or(all.len()..all.len(), |at| at..at + 1);
    fields.splice(replaced.clone(), [Arc::new(columns::arrow_field(field))]);
    all.splice(replaced, [column]);
    let filled = RecordBatch::try_new(Arc::new(Schema::new(fields)), all);
    let filled = filled.map_err(|e| Failure::internal(format!("vectors don't fit rows: {e}")))?;
    Ok(Some(filled))
}

#[async_trait]
impl Embedder for Proxy {
    async fn add_missing_vectors(
        &self,
        schema: &Arc<CollectionSchema>,
        parts: Vec<WritePart>,
    ) -> Result<Vec<WritePart>, Failure> {
        let mut embedded = Embedded::default();
        embedded.add_to(self, schema, parts, JOB_PATIENCE).await
    }
}
