//! Vectors of texts, from a model server: for the rows of a write, and for the queries of a search.
//!
//! All vectors arrive before anything is written. So no text is stored without its vector, and a
//! server that does not answer leaves nothing behind. An empty or null text gets a null vector if
//! the field is nullable, and is refused otherwise. A text that the model refuses fails the write, unless
//! that is an import's, which leaves its row out.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use arrow_array::{
    Array, ArrayRef, FixedSizeListArray, Float16Array, Float32Array,
    cast::AsArray,
    types::{Float16Type, Float32Type},
};
use arrow_schema::DataType as Arrow;
use holdfast_models::{
    EmbeddingModel, Outcome, Patience, Predecessors, Purpose, RefusedTexts, for_client,
};
use holdfast_proto::{elements, field_data::absent_column, placeholder::float_query};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_types::{
    Code, Coded, CollectionSchema, Failure, FieldSchema, FunctionId, FunctionKind, FunctionSchema,
    Namespace, Pk, QueryVector, columns,
};
use parking_lot::Mutex;

use crate::{
    Proxy,
    model_waits::Waiting,
    write::{insert::Effort, rows::RequestColumns},
};

/// Copies of a vector that are in memory while a column is built from them.
const COPIES: u64 = 2;

/// The rows of a write whose texts a model refuses, by position, each with the model's answer.
pub(crate) type Refused = BTreeMap<u32, String>;

/// Whether a write has whole rows or only some fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Whole rows. A text that is not given is the default of its field.
    Rows,
    /// Some fields. Rows whose text is not given keep it, and its vector.
    Fields,
}

/// The vectors that models have returned for the latest rows of an import. If these rows can't be
/// completed or stored at once, the next attempt asks only for those that are missing.
#[derive(Debug)]
pub(crate) struct Paid {
    patience: Patience,
    answers: Mutex<HashMap<FunctionId, Answers>>,
    /// The places of the rows that were left out of stored pieces, until the job has counted them.
    pub(crate) left_out: Mutex<Vec<String>>,
    /// What the model has answered for the last of those rows.
    pub(crate) last_refusal: Mutex<String>,
}

#[derive(Debug)]
struct Answers {
    model: EmbeddingModel,
    texts: Vec<String>,
    vectors: Vec<Outcome<Vec<f32>>>,
    _memory: Reservation,
}

impl Paid {
    pub(crate) fn new(patience: Patience) -> Self {
        Self {
            patience,
            answers: Mutex::default(),
            left_out: Mutex::default(),
            last_refusal: Mutex::default(),
        }
    }

    /// Embeds texts, reusing the vectors of an earlier attempt. The vectors take up to `bytes`.
    async fn vectors(
        &self,
        proxy: &Proxy,
        function: &FunctionSchema,
        model: EmbeddingModel,
        texts: Vec<String>,
        bytes: u64,
    ) -> Result<Vec<Outcome<Vec<f32>>>, Failure> {
        let before = self.answers.lock().remove(&function.id);
        let same = before.filter(|before| before.model == model && before.texts == texts);
        let mut answers = same.unwrap_or_else(|| {
            let text_bytes: usize = texts.iter().map(String::len).sum();
            Answers {
                model,
                vectors: vec![None; texts.len()],
                texts,
                _memory: proxy
                    .budget
                    .charge(MemoryKind::Build, bytes + text_bytes as u64),
            }
        });
        let done = proxy.models.embed_missing(
            &proxy.pool,
            &answers.model,
            &answers.texts,
            Purpose::Store,
            &self.patience,
            &mut answers.vectors,
        );
        let done = done.await;
        let vectors = done.map(|()| answers.vectors.clone());
        self.answers.lock().insert(function.id, answers);
        vectors.map_err(|mut failure| {
            // The import has waited as long as it may, so it fails.
            if failure.code == Code::RateLimited {
                failure.code = Code::InvalidArgument;
            }
            within(function, failure)
        })
    }
}

/// Asks the model of each function for a vector, so that wrong parameters and dimensions are noticed
/// before there is a row. Without `calls`, only the parameters are checked. A function with a
/// local model always gets the name and the hash of that model. `existing` is the schema that the collection
/// has so far.
///
/// # Errors
/// Those of the model server; `InvalidArgument` and `Unsupported`, with the function.
pub(crate) async fn check(
    proxy: &Proxy,
    schema: &mut CollectionSchema,
    existing: Option<&CollectionSchema>,
    calls: bool,
) -> Result<(), Failure> {
    let mut functions = schema.functions.clone();
    for function in functions
        .iter_mut()
        .filter(|it| it.kind == FunctionKind::TextEmbedding)
    {
        check_function(proxy, schema, existing, function, calls).await?;
    }
    schema.functions = functions;
    Ok(())
}

/// Like [`check`], for one function, which need not be in the schema yet.
///
/// # Errors
/// As for [`check`].
pub(crate) async fn check_function(
    proxy: &Proxy,
    schema: &CollectionSchema,
    existing: Option<&CollectionSchema>,
    function: &mut FunctionSchema,
    calls: bool,
) -> Result<(), Failure> {
    let asked = model(schema, function)?;
    let output = existing.zip(schema.field_by_id(function.output));
    let predecessors = output.map(|(existing, field)| Predecessors::of(existing, &field.name));
    let predecessors = predecessors.unwrap_or_default();
    let completed = proxy.models.complete(&asked, function, &predecessors).await;
    completed.map_err(|failure| within(function, failure))?;
    let model = model(schema, function)?;
    if calls {
        let _waiting = admit(proxy, function, MemoryKind::Incoming)?;
        let probed = proxy.models.probe(&proxy.pool, &model).await;
        probed.map_err(|failure| within(function, failure))?;
    }
    Ok(())
}

/// Adds the columns that TextEmbedding functions fill, unless `given` has them. The reservation is for
/// their memory. If `effort` skips refused texts, their rows are returned, and have no vector.
///
/// # Errors
/// Those of the model server; `InvalidArgument`: a required text is empty; `QuotaExceeded`.
pub(crate) async fn add_vectors(
    proxy: &Proxy,
    schema: &CollectionSchema,
    mut given: RequestColumns,
    extent: Extent,
    effort: Effort,
) -> Result<(RequestColumns, Reservation, Refused), Failure> {
    let mut memory = proxy.budget.charge(MemoryKind::Incoming, 0);
    let mut refused = Refused::new();
    for function in schema.active_embeddings() {
        let texts = match (given.column(function.input), extent) {
            _ if given.column(function.output).is_some() => continue,
            (Some(texts), _) => Arc::clone(texts),
            (None, Extent::Fields) => continue,
            (None, Extent::Rows) => absent_column(input(schema, function)?, given.rows)?,
        };
        let model = model(schema, function)?;
        let output = output(schema, function)?.clone();
        let rows = given.rows as u64;
        let column_bytes = rows.saturating_mul(output.value_bytes_max());
        let bytes = column_bytes * COPIES
            + model.call_bytes(given.rows)
            + COPIES * texts.get_array_memory_size() as u64;
        let mut reserved = reserve(proxy, MemoryKind::Incoming, bytes)?;
        // Admit the call right away, or a burst of writes would take all memory while queued for
        // the CPU pool.
        let waiting = match effort {
            Effort::Whole | Effort::Skipping => Some(admit(proxy, function, MemoryKind::Incoming)?),
            Effort::Import(_) | Effort::Check => None,
        };

        let name = function.name.clone();
        let distinct = proxy
            .pool
            .run(move || Distinct::of(&texts, &name, output.nullable));
        let Distinct { texts, places } = distinct.await??;
        let refused_texts = match &effort {
            Effort::Whole | Effort::Check => RefusedTexts::EndRequest,
            Effort::Skipping => RefusedTexts::Skip,
            Effort::Import(paid) => paid.patience.refused_texts,
        };
        let (vectors, places) = match &effort {
            Effort::Whole | Effort::Skipping => {
                let vectors = client_vectors(proxy, &model, &texts, refused_texts).await;
                (vectors.map_err(|it| within(function, it))?, places)
            }
            Effort::Import(paid) => {
                let vectors = paid.vectors(proxy, function, model, texts, column_bytes);
                (vectors.await?, places)
            }
            // These rows are not sent, so any vector will do.
            Effort::Check => {
                let zeros = vec![0.0; output.dim.unwrap_or(0) as usize];
                (vec![Some(Ok(zeros))], vec![Some(0); places.len()])
            }
        };
        drop(waiting);
        for (row, place) in (0..).zip(&places) {
            let Some(Some(Err(refusal))) = place.map(|at| &vectors[at]) else {
                continue;
            };
            if refused_texts == RefusedTexts::EndRequest {
                // Clients that send rows in several requests correct the number after "but row".
                let name = name_of_row(schema, &given, row);
                let context = format!("the model takes other texts, but {name} is refused");
                return Err(within(function, refusal.clone().within(context)));
            }
            refused.insert(row, refusal.message.clone());
        }
        let column = proxy.pool.run(move || {
            let vector = |at: usize| vectors[at].as_ref()?.as_deref().ok();
            column(&output, places.iter().map(|place| vector((*place)?)))
        });
        given.add(function.output, column.await??)?;
        reserved.resize(column_bytes);
        memory.merge(reserved);
    }
    Ok((given, memory, refused))
}

/// Embeds the texts of a write that a client waits for.
async fn client_vectors(
    proxy: &Proxy,
    model: &EmbeddingModel,
    texts: &[String],
    refused_texts: RefusedTexts,
) -> Result<Vec<Outcome<Vec<f32>>>, Failure> {
    let patience = Patience {
        refused_texts,
        ..proxy.models.patience()
    };
    let mut vectors = vec![None; texts.len()];
    let (models, purpose) = (&proxy.models, Purpose::Store);
    let done = models.embed_missing(&proxy.pool, model, texts, purpose, &patience, &mut vectors);
    done.await.map_err(for_client)?;
    Ok(vectors)
}

/// Names a row of a request, with the key if the client has chosen it.
fn name_of_row(schema: &CollectionSchema, given: &RequestColumns, row: u32) -> String {
    match given.keys(schema) {
        Ok(keys) if !schema.client_primary().auto_id => {
            format!("row {row} (key {})", keys.get(row as usize))
        }
        Ok(_) | Err(_) => format!("row {row}"),
    }
}

/// Names the row with a stored key, as clients know it.
pub(crate) fn name_of_key(schema: &CollectionSchema, stored: &Pk) -> String {
    let key = schema.client_key(stored).unwrap_or_else(|_| stored.clone());
    match Namespace::of_key(stored).filter(|_| schema.has_namespaces()) {
        Some(namespace) => format!("key {key} of namespace {}", namespace.name()),
        None => format!("key {key}"),
    }
}

/// The vectors of queries for the output of a function, and the memory that they take.
///
/// # Errors
/// As for [`add_vectors`].
pub(crate) async fn queries(
    proxy: &Proxy,
    schema: &CollectionSchema,
    function: &FunctionSchema,
    texts: &[String],
) -> Result<(Arc<[QueryVector]>, Reservation), Failure> {
    if let Some(at) = texts.iter().position(String::is_empty) {
        return Err(empty(&function.name, "query", at));
    }
    let model = model(schema, function)?;
    let field = output(schema, function)?;
    let vector_bytes = (texts.len() as u64).saturating_mul(field.value_bytes_max());
    let text_bytes: usize = texts.iter().map(String::len).sum();
    let bytes = vector_bytes + model.call_bytes(texts.len()) + COPIES * text_bytes as u64;
    let mut memory = reserve(proxy, MemoryKind::Query, bytes)?;
    let _waiting = admit(proxy, function, MemoryKind::Query)?;
    let name = |index| format!("the text of query {index}");
    let embedding = (proxy.models).embed(&proxy.pool, &model, texts, Purpose::Search, name);
    let vectors = embedding.await.map_err(|it| within(function, it))?;
    memory.resize(vector_bytes);
    let queries = vectors.into_iter().map(|vector| float_query(vector, field));
    let queries = queries.collect::<Result<_, _>>();
    Ok((queries.map_err(|problem| unfit(field, &problem))?, memory))
}

pub(super) fn reserve(proxy: &Proxy, kind: MemoryKind, bytes: u64) -> Result<Reservation, Failure> {
    let reserved = proxy.budget.try_reserve(kind, bytes);
    reserved.map_err(|over| {
        over.to_failure()
            .within("vectors of texts: send fewer texts at a time, or raise memory_budget")
    })
}

fn admit<'p>(
    proxy: &'p Proxy,
    function: &FunctionSchema,
    kind: MemoryKind,
) -> Result<Waiting<'p>, Failure> {
    let waiting = proxy.model_waits.admit(&proxy.budget, kind);
    waiting.map_err(|failure| within(function, failure))
}

pub(crate) fn model(
    schema: &CollectionSchema,
    function: &FunctionSchema,
) -> Result<EmbeddingModel, Failure> {
    let dim = output(schema, function)?.dim.unwrap_or(0) as usize;
    EmbeddingModel::of(&function.params, dim).map_err(|failure| within(function, failure))
}

pub(super) fn within(function: &FunctionSchema, failure: Failure) -> Failure {
    failure.within(format_args!("function {}", function.name))
}

pub(crate) fn input<'s>(
    schema: &'s CollectionSchema,
    function: &FunctionSchema,
) -> Result<&'s FieldSchema, Failure> {
    let field = schema.field_by_id(function.input);
    field.ok_or_else(|| Failure::internal(format!("function {} has no input", function.name)))
}

pub(crate) fn output<'s>(
    schema: &'s CollectionSchema,
    function: &FunctionSchema,
) -> Result<&'s FieldSchema, Failure> {
    let field = schema.field_by_id(function.output);
    field.ok_or_else(|| Failure::internal(format!("function {} has no output", function.name)))
}

/// The texts of some rows, each only once.
#[derive(Debug, PartialEq)]
struct Distinct {
    texts: Vec<String>,
    /// For each row, the index of its text. `None` if that is empty or null.
    places: Vec<Option<usize>>,
}

impl Distinct {
    fn of(column: &ArrayRef, function: &str, may_be_empty: bool) -> Result<Self, Failure> {
        let column = column.as_string_opt::<i32>();
        let column = column.ok_or_else(|| Failure::internal("a text field without texts"))?;
        let mut known: HashMap<&str, usize> = HashMap::new();
        let mut texts = Vec::new();
        let mut places = Vec::with_capacity(column.len());
        for (row, text) in column.iter().enumerate() {
            let text = text.filter(|text| !text.is_empty());
            if text.is_none() && !may_be_empty {
                return Err(empty(function, "row", row));
            }
            places.push(text.map(|text| {
                *known.entry(text).or_insert_with(|| {
                    texts.push(text.to_owned());
                    texts.len() - 1
                })
            }));
        }
        Ok(Self { texts, places })
    }
}

fn empty(function: &str, what: &str, number: usize) -> Failure {
    Failure::invalid(format!(
        "function {function}: TextEmbedding function does not support empty text, but {what} {number} has none"
    ))
}

/// The vectors of some rows, as a column of the field.
pub(super) fn column<'v>(
    field: &FieldSchema,
    vectors: impl ExactSizeIterator<Item = Option<&'v [f32]>>,
) -> Result<ArrayRef, Failure> {
    let defect = |problem: &str| {
        Failure::internal(format!(
            "field {}: vectors make no column: {problem}",
            field.name
        ))
    };
    let Arrow::FixedSizeList(item, dim) = columns::arrow_type(field) else {
        return Err(defect("it is no vector field"));
    };
    let width = field.dim.unwrap_or(0) as usize;
    let mut numbers = Vec::with_capacity(vectors.len() * width);
    let mut present = Vec::with_capacity(vectors.len());
    for vector in vectors {
        present.push(vector.is_some());
        match vector {
            Some(vector) => numbers.extend_from_slice(vector),
            None => numbers.resize(numbers.len() + width, 0.0),
        }
    }
    let nulls = present.contains(&false).then(|| present.into());
    let numbers: ArrayRef = if field.is_rounded() {
        let rounded = elements::rounded(&numbers, width);
        Arc::new(Float16Array::from(
            rounded.map_err(|problem| unfit(field, &problem))?,
        ))
    } else {
        Arc::new(Float32Array::from(numbers))
    };
    let column = FixedSizeListArray::try_new(item, dim, numbers, nulls);
    Ok(Arc::new(column.map_err(|e| defect(&e.to_string()))?))
}

/// The concatenated vectors of all rows of a [`column`], as 32-bit floats.
pub(super) fn numbers<'c>(
    field: &FieldSchema,
    column: &'c ArrayRef,
) -> Result<Cow<'c, [f32]>, Failure> {
    let numbers = column.as_fixed_size_list_opt().and_then(|vectors| {
        let numbers = vectors.values();
        if field.is_rounded() {
            Some(elements::widened(numbers.as_primitive_opt::<Float16Type>()?.values()).into())
        } else {
            Some(Cow::Borrowed(
                &numbers.as_primitive_opt::<Float32Type>()?.values()[..],
            ))
        }
    });
    numbers.ok_or_else(|| {
        Failure::internal(format!("field {}: its column has another type", field.name))
    })
}

/// The error for a model's vector that a rounded field can't hold.
fn unfit(field: &FieldSchema, problem: &str) -> Failure {
    Failure::invalid(format!(
        "field {}: in the answer of its model, {problem}",
        field.name
    ))
}

#[cfg(test)]
mod tests {
    use arrow_array::StringArray;
    use holdfast_types::{
        DataType,
        stored_as::{FLOAT16, STORED_AS},
    };

    use super::*;

    #[test]
    fn the_numbers_of_a_rounded_column_make_the_same_column_again() {
        let mut field = crate::fakes::field(101, "v", DataType::FLOAT16_VECTOR);
        field.set_type_param(STORED_AS, Some(FLOAT16.to_owned()));
        let stored = column(&field, [None, Some(&[0.1; 8][..])].into_iter()).unwrap();
        let numbers = numbers(&field, &stored).unwrap();
        assert_eq!(numbers[8..], [0.099_975_586; 8]);
        let again = column(&field, [None, Some(&numbers[8..])].into_iter()).unwrap();
        assert_eq!(&again, &stored);
    }

    #[test]
    fn equal_texts_are_sent_once() {
        let column = |texts: Vec<Option<&str>>| -> ArrayRef { Arc::new(StringArray::from(texts)) };
        let texts = column(vec![Some("a"), Some("b"), Some("a")]);
        let distinct = Distinct::of(&texts, "f", false).unwrap();
        assert_eq!(distinct.texts, ["a", "b"]);
        assert_eq!(distinct.places, [Some(0), Some(1), Some(0)]);
        for missing in [Some(""), None] {
            let texts = column(vec![Some("a"), missing]);
            let allowed = Distinct::of(&texts, "f", true).unwrap();
            assert_eq!(allowed.places, [Some(0), None]);
            let refused = Distinct::of(&texts, "f", false).unwrap_err();
            assert!(refused.message.contains("row 1 has none"), "{refused}");
        }
    }
}
