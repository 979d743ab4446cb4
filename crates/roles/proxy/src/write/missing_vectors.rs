//! Embeds the texts of whole rows that lack their vectors: rows from before a function, and the rows of a
//! write that was prepared before it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use arrow_array::{Array, ArrayRef, RecordBatch, StringArray, cast::AsArray};
use arrow_schema::Schema;
use async_trait::async_trait;
use holdfast_models::{Patience, Purpose, RefusedTexts, first_refused, refused_text};
use holdfast_node_api::write::{Embedder, EncodedRows, WritePart};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::{CollectionSchema, Failure, FieldId, FunctionKind, FunctionSchema, columns};

use super::{
    embedding::{self, input, model, name_of_key, output, reserve, within},
    rows::keys_of,
};
use crate::Proxy;

/// What a job that needs all vectors puts up with.
pub(crate) const JOB_PATIENCE: Patience = Patience {
    wait_max: Duration::from_secs(3_600),
    deadline: None,
    refused_texts: RefusedTexts::EndRequest,
    last_error: None,
};

/// The vectors that models have given some texts. A writer keeps them between its attempts, so that no
/// text is embedded twice.
pub(crate) struct Embedded {
    patience: Patience,
    /// For each output field, the model's answer for each text that was skipped.
    refused: HashMap<FieldId, HashMap<String, String>>,
    /// For each output field, the vector of each text.
    vectors: Arc<HashMap<FieldId, HashMap<String, Vec<f32>>>>,
    memory: Vec<Reservation>,
}

impl Embedded {
    pub(crate) fn new(patience: Patience) -> Self {
        Self {
            patience,
            refused: HashMap::new(),
            vectors: Arc::default(),
            memory: Vec::new(),
        }
    }

    /// Forgets all texts.
    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.patience.clone());
    }

    /// What the model of a field has answered for a text, if that was skipped.
    pub(crate) fn refusal(&self, field: FieldId, text: &str) -> Option<&str> {
        self.refused.get(&field)?.get(text).map(String::as_str)
    }

    /// Gives each row of `parts` the vectors that it lacks although it has their texts. A skipped text gets none.
    ///
    /// # Errors
    /// Those of the models; `QuotaExceeded`. The vectors that have arrived are kept.
    pub(crate) async fn add_to(
        &mut self,
        proxy: &Proxy,
        schema: &Arc<CollectionSchema>,
        mut parts: Vec<WritePart>,
    ) -> Result<Vec<WritePart>, Failure> {
        if schema
            .functions_of(FunctionKind::TextEmbedding)
            .next()
            .is_none()
        {
            return Ok(parts);
        }
        for function in schema.active_embeddings() {
            self.embed(proxy, schema, function, &parts).await?;
        }
        let schema = Arc::clone(schema);
        let vectors = Arc::clone(&self.vectors);
        let fill = move || {
            for rows in parts.iter_mut().filter_map(|part| part.rows.as_mut()) {
                let active = without_paused(&schema, RecordBatch::clone(rows));
                let mut filled = (active.num_columns() < rows.num_columns()).then_some(active);
                for function in schema.active_embeddings() {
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
    ) -> Result<(), Failure> {
        let known = Arc::make_mut(&mut self.vectors);
        let known = known.entry(function.output).or_default();
        let refused = self.refused.entry(function.output).or_default();
        let mut texts = Vec::new();
        for rows in parts.iter().filter_map(|part| part.rows.as_deref()) {
            let column = texts_of(schema, function, rows)?;
            let missing =
                (0..rows.num_rows()).filter_map(|row| lacking(function, rows, &column, row));
            let missing =
                missing.filter(|it| !known.contains_key(*it) && !refused.contains_key(*it));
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
            .embed_missing(pool, &model, &texts, purpose, &self.patience, &mut vectors)
            .await;
        let skips = self.patience.refused_texts == RefusedTexts::Skip;
        let done = match first_refused(&vectors) {
            Some((index, refusal)) if !skips => {
                let name = name_of_text(schema, function, parts, &texts[index])?;
                Err(refused_text(&name, refusal))
            }
            Some(_) | None => done,
        };
        let mut kept = 0;
        for (text, outcome) in texts.into_iter().zip(vectors) {
            match outcome {
                Some(Ok(vector)) => {
                    kept += bytes_of(&text);
                    known.insert(text, vector);
                }
                Some(Err(refusal)) if skips => {
                    kept += (text.len() + refusal.message.len()) as u64;
                    refused.insert(text, refusal.message);
                }
                Some(Err(_)) | None => {}
            }
        }
        memory.resize(kept);
        self.memory.push(memory);
        done.map_err(|failure| within(function, failure))
    }
}

/// The rows without the columns of paused fields. Once such a field is resumed, the owner of a channel refuses
/// them, so a writer that has not heard of that can't leave a vector missing.
pub(super) fn without_paused(schema: &CollectionSchema, mut rows: RecordBatch) -> RecordBatch {
    for field in schema.fields.iter().filter(|it| it.is_paused()) {
        if let Some(at) = columns::position(rows.schema_ref(), field.id) {
            rows.remove_column(at);
        }
    }
    rows
}

/// Names a text by the key of the first row that has it.
fn name_of_text(
    schema: &CollectionSchema,
    function: &FunctionSchema,
    parts: &[WritePart],
    text: &str,
) -> Result<String, Failure> {
    let primary = schema.primary();
    for rows in parts.iter().filter_map(|part| part.rows.as_deref()) {
        let texts = texts_of(schema, function, rows)?;
        let row = texts.iter().position(|it| it == Some(text));
        if let Some((row, keys)) = row.zip(columns::column(rows, primary.id)) {
            let key = keys_of(keys, primary)?.get(row);
            return Ok(format!("the text of {}", name_of_key(schema, &key)));
        }
    }
    Err(Failure::internal("a refused text without its row"))
}

/// The texts that a function reads. Rows from before its input field have that field's default.
pub(crate) fn texts_of(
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
    let given = at.map(|at| rows.column(at));
    let numbers = given.map(|it| embedding::numbers(field, it)).transpose()?;
    let stored = |row: usize| {
        let dim = field.dim? as usize;
        let vector = numbers.as_ref()?.get(row * dim..(row + 1) * dim);
        vector.filter(|_| given.is_some_and(|it| it.is_valid(row)))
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
        let mut embedded = Embedded::new(JOB_PATIENCE);
        embedded.add_to(self, schema, parts).await
    }

    fn check_restorable(&self, schema: &CollectionSchema) -> Result<(), Failure> {
        self.models.options().check_restorable(schema)
    }
}
