//! Reranking by a model that scores how relevant each text is to the query.

use holdfast_segment::Cell;
use holdfast_types::{Code, Failure};

use crate::params::unsupported;

/// A kind of server that ranks texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// vLLM.
    Vllm,
    /// Text Embeddings Inference.
    Tei,
}

/// A model that ranks texts.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelRanker {
    /// The kind of server that runs the model.
    pub provider: Provider,
    /// The model's name at the server; may be empty.
    pub name: String,
    /// Maximum texts in one call.
    pub batch_max: Option<usize>,
    /// The model server's address, if the client gave one.
    pub endpoint: Option<String>,
    /// The query text for each query of the search.
    pub queries: Vec<String>,
}

/// The parameters of a function that calls a model.
#[expect(missing_docs, reason = "the fields are the parameters of Milvus")]
pub struct ModelParams<'p> {
    pub provider: Option<&'p str>,
    pub name: Option<&'p str>,
    pub endpoint: Option<&'p str>,
    pub batch_max: Option<usize>,
    pub queries: Vec<String>,
    pub truncation_direction: Option<&'p str>,
    pub truncate_prompt_tokens: Option<usize>,
}

impl ModelRanker {
    /// Checks the parameters.
    pub fn of(params: ModelParams<'_>) -> Result<Self, Failure> {
        let provider = match params.provider.map(str::to_ascii_lowercase).as_deref() {
            Some("vllm") => Provider::Vllm,
            Some("tei") => Provider::Tei,
            Some(other) => {
                return Err(Failure::new(
                    Code::Unsupported,
                    format!(
                        "provider {other:?} is not supported for ranking: run the model on a server, and name \"tei\" or \"vllm\""
                    ),
                ));
            }
            None => {
                return Err(Failure::invalid(
                    "provider: a model needs it, such as \"tei\"",
                ));
            }
        };
        let direction = params.truncation_direction;
        if direction.is_some_and(|direction| !direction.eq_ignore_ascii_case("right")) {
            return Err(unsupported(
                "truncation_direction: cutting the start of texts",
            ));
        }
        if params.truncate_prompt_tokens.is_some() {
            return Err(unsupported("truncate_prompt_tokens"));
        }
        if params.queries.is_empty() {
            return Err(Failure::invalid(
                "queries: a model needs a text for each query",
            ));
        }
        Ok(Self {
            provider,
            name: params.name.unwrap_or_default().to_owned(),
            batch_max: params.batch_max,
            endpoint: params.endpoint.map(str::to_owned),
            queries: params.queries,
        })
    }
}

/// The texts that a model reads. A missing one counts as empty.
pub fn texts<'c>(cells: impl Iterator<Item = &'c Cell>) -> Vec<String> {
    let texts = cells.map(|cell| match cell {
        Cell::Text(text) | Cell::Json(text) => text.to_string(),
        Cell::Null | Cell::Int(_) | Cell::Float(_) => String::new(),
    });
    texts.collect()
}
