//! Scores by a model: how relevant texts are for the query.

use holdfast_models::{Model, ModelServers, Provider};
use holdfast_types::Failure;

use crate::read::{cells::Cell, plan::unsupported};

/// A model that ranks texts.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ModelRanker {
    model: Model,
    /// The address that the client names.
    endpoint: Option<String>,
    /// One for each query of the search.
    queries: Vec<String>,
}

/// The parameters of a function that calls a model.
pub(crate) struct ModelParams<'p> {
    pub(crate) provider: Option<&'p str>,
    pub(crate) name: Option<&'p str>,
    pub(crate) endpoint: Option<&'p str>,
    pub(crate) batch_max: Option<usize>,
    pub(crate) queries: Vec<String>,
    pub(crate) truncation_direction: Option<&'p str>,
    pub(crate) truncate_prompt_tokens: Option<usize>,
}

impl ModelRanker {
    pub(crate) fn of(params: ModelParams<'_>) -> Result<Self, Failure> {
        let provider = match params.provider.map(str::to_ascii_lowercase).as_deref() {
            Some("vllm") => Provider::Vllm,
            Some("tei") => Provider::Tei,
            Some(other) => {
                return Err(unsupported(&format!(
                    "provider {other:?}: only vllm and tei"
                )));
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
            model: Model {
                provider,
                name: params.name.unwrap_or_default().to_owned(),
                batch_max: params.batch_max,
            },
            endpoint: params.endpoint.map(str::to_owned),
            queries: params.queries,
        })
    }

    /// Checks what depends on the number of queries and on the settings.
    pub(crate) fn check(&self, servers: &ModelServers, queries: usize) -> Result<(), Failure> {
        if self.queries.len() != queries {
            return Err(Failure::invalid(format!(
                "queries: {} texts, but the search has {queries} queries",
                self.queries.len()
            )));
        }
        match &self.endpoint {
            Some(endpoint) => servers.check_address(self.model.provider, endpoint),
            None => Ok(()),
        }
    }

    /// How relevant each text is for the query with this number.
    pub(crate) async fn scores(
        &self,
        servers: &ModelServers,
        query: usize,
        texts: &[String],
    ) -> Result<Vec<f32>, Failure> {
        let query = self.queries.get(query);
        let query = query.ok_or_else(|| Failure::internal("a query without its text"))?;
        servers.rerank(&self.model, query, texts).await
    }
}

/// The texts that a model reads. A missing one counts as empty.
pub(crate) fn texts<'c>(cells: impl Iterator<Item = &'c Cell>) -> Vec<String> {
    let texts = cells.map(|cell| match cell {
        Cell::Text(text) => text.to_string(),
        Cell::Null | Cell::Int(_) | Cell::Float(_) => String::new(),
    });
    texts.collect()
}
