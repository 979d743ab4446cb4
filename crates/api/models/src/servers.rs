//! The servers that an operator configured, and the models on them.

use std::{sync::Arc, time::Duration};

use holdfast_runtime::CpuPool;
use holdfast_types::{Code, Failure, FunctionSchema};

use crate::{
    batches::{answer_all, divide},
    embedding::{CALLS_MAX, EmbeddingModel, Protocol, Purpose},
    local::{Choice, Loaded, LocalModels, definition},
    options::{self, Options},
    protocol,
    retry::{Patience, Refusal},
    server::Server,
};

/// The protocol of a server that ranks texts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Provider {
    /// vLLM.
    Vllm,
    /// Text Embeddings Inference.
    Tei,
}

/// Stands for the dimension of a model whose output field does not exist yet.
const ANY_DIM: usize = 0;

/// A model that ranks texts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Model {
    /// The protocol, which decides the server.
    pub provider: Provider,
    /// The model's name on the server. Empty if the server has only one model.
    pub name: String,
    /// Maximum number of texts in a call. `None` uses the default limit of such servers.
    pub batch_max: Option<usize>,
}

/// The model servers that the operator configured.
#[derive(Debug, Default)]
pub struct ModelServers {
    vllm: Option<Server>,
    tei: Option<Server>,
    openai: Option<Server>,
    tei_embedding: Option<Server>,
    local: Option<Arc<LocalModels>>,
    wait_max: Duration,
}

impl ModelServers {
    /// Clients of the configured servers. Does not connect yet. `variable` reads an environment
    /// variable.
    ///
    /// # Errors
    /// A message that names the setting that is wrong, and never shows a key.
    pub fn new(
        options: &Options,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        options.validate()?;
        let server = |url: &str, key: &str| {
            (!url.is_empty())
                .then(|| Server::new(url, variable(key), options.timeout))
                .transpose()
        };
        Ok(Self {
            vllm: server(&options.vllm_url, options::VLLM_KEY)?,
            tei: server(&options.tei_url, options::TEI_KEY)?,
            openai: server(&options.openai_url, options::OPENAI_KEY)?,
            tei_embedding: server(&options.tei_embedding_url, options::TEI_EMBEDDING_KEY)?,
            local: None,
            wait_max: options.wait_max,
        })
    }

    /// Adds the models that run in this process.
    #[must_use]
    pub fn with_local(self, local: LocalModels) -> Self {
        Self {
            local: Some(Arc::new(local)),
            ..self
        }
    }

    async fn local(&self, choice: &Choice) -> Result<Arc<Loaded>, Failure> {
        self.local
            .as_ref()
            .ok_or_else(|| not_configured("models.local"))?
            .get(choice)
            .await
    }

    /// Completes a new function that has a local model, so that every server gives the same vectors for it
    /// or refuses. Functions with other models stay as they are.
    ///
    /// # Errors
    /// The model is not allowed, can't be loaded, or can't be run as its authors meant.
    pub async fn complete(
        &self,
        model: &EmbeddingModel,
        function: &mut FunctionSchema,
    ) -> Result<(), Failure> {
        match &model.protocol {
            Protocol::Local(choice) => {
                definition::complete(function, choice, &*self.local(choice).await?)
            }
            Protocol::OpenAi { .. } | Protocol::Tei { .. } => Ok(()),
        }
    }

    /// Completes the parameters of a function whose output field does not exist yet, tries its model, and
    /// returns the dimension of the vectors. A function that names no provider gets `usual_provider`, or else
    /// the first that this server has and that takes its parameters.
    ///
    /// # Errors
    /// As for [`Self::complete`] and [`Self::embed`]. The download of a local model is not awaited.
    pub async fn define(
        &self,
        pool: &CpuPool,
        function: &mut FunctionSchema,
        usual_provider: Option<&str>,
    ) -> Result<u32, Failure> {
        let is_named = function.param("model_name").is_some();
        let configured = match (&self.openai, &self.tei_embedding) {
            (Some(_), _) if is_named => "openai",
            (_, Some(_)) if !is_named => "tei",
            _ => "local",
        };
        let provider = function.param("provider").or(usual_provider);
        let provider = provider.unwrap_or(configured).trim().to_ascii_lowercase();
        let is_set = |key: &str| ["provider", "wait"].contains(&&*key.to_ascii_lowercase());
        function.params.retain(|(key, _)| !is_set(key));
        if provider == "local" {
            function
                .params
                .push(("wait".to_owned(), "false".to_owned()));
        }
        function.params.insert(0, ("provider".to_owned(), provider));
        let asked = function.param("dim").and_then(|it| it.trim().parse().ok());
        let dim = asked.unwrap_or(ANY_DIM);
        self.complete(&EmbeddingModel::of(&function.params, dim)?, function)
            .await?;
        let model = EmbeddingModel::of(&function.params, dim)?;
        let texts = vec!["check".to_owned()];
        let vectors = self.embed(pool, &model, texts, Purpose::Store).await?;
        let dim = vectors.first().map_or(0, Vec::len);
        Ok(u32::try_from(dim).unwrap_or(u32::MAX))
    }

    /// Puts the local model of a function into the object store, if only this process's folder has it.
    ///
    /// # Errors
    /// The folder can't be read, or the store fails.
    pub async fn store_local_model(&self, function: &FunctionSchema) -> Result<(), Failure> {
        let named = function
            .param("model_name")
            .zip(function.param("model_hash"));
        match (&self.local, named) {
            (Some(local), Some((name, hash))) => local.store_folder(name, hash).await,
            _ => Ok(()),
        }
    }

    /// How relevant each text is for a query; larger is better. A rate limit is waited out, for
    /// `wait_max` of the settings or until the future is dropped.
    ///
    /// # Errors
    /// `Unsupported`: no server of this kind is configured. `Unavailable`: it does not answer, or is
    /// busy. `InvalidArgument`: it refuses the texts or the model.
    pub async fn rerank(
        &self,
        model: &Model,
        query: &str,
        texts: &[String],
    ) -> Result<Vec<f32>, Failure> {
        let server = self.server(model.provider)?;
        let sizes = texts.iter().map(|text| text.len() + query.len());
        let batches = divide(sizes.enumerate(), protocol::texts_max(model));
        let call = |batch: Vec<usize>| async move {
            let request = protocol::rerank(model, query, &pick(texts, &batch)).to_string();
            let answer = server.call(protocol::RERANK, request.into()).await?;
            let found = protocol::scores(model.provider, &answer, batch.len());
            found.map_err(|problem| Refusal::from(server.wrong(&problem)))
        };
        let mut scores = vec![None; texts.len()];
        let done = answer_all(batches, 1, self.patience(), &mut scores, call).await;
        done.map_err(for_client)?;
        Ok(scores.into_iter().flatten().collect())
    }

    /// The vector of each text. Several calls run concurrently, each with a part of the texts.
    ///
    /// # Errors
    /// As for [`Self::rerank`], and `InvalidArgument` if the vectors do not fit the field.
    pub async fn embed(
        &self,
        pool: &CpuPool,
        model: &EmbeddingModel,
        texts: Vec<String>,
        purpose: Purpose,
    ) -> Result<Vec<Vec<f32>>, Failure> {
        let mut vectors = vec![None; texts.len()];
        let done = self.embed_missing(pool, model, &texts, purpose, self.patience(), &mut vectors);
        done.await.map_err(for_client)?;
        Ok(vectors.into_iter().flatten().collect())
    }

    /// Embeds the texts whose entry in `vectors` is `None`. On failure, the vectors received so far
    /// are kept.
    ///
    /// # Errors
    /// As for [`Self::embed`], and `RateLimited` at the end of `patience`.
    pub async fn embed_missing(
        &self,
        pool: &CpuPool,
        model: &EmbeddingModel,
        texts: &[String],
        purpose: Purpose,
        patience: Patience,
        vectors: &mut [Option<Vec<f32>>],
    ) -> Result<(), Failure> {
        let missing = (0..texts.len()).filter(|number| vectors[*number].is_none());
        let sizes = missing.map(|number| (number, texts[number].len() + model.prompt_bytes()));
        let batches = divide(sizes, model.batch_max);
        let (server, setting, path) = match &model.protocol {
            Protocol::OpenAi { .. } => (&self.openai, "models.openai_url", "/embeddings"),
            Protocol::Tei { .. } => (&self.tei_embedding, "models.tei_embedding_url", "/embed"),
            Protocol::Local(choice) => {
                let loaded = self.local(choice).await?;
                let reading = choice.reading(loaded.config.usual);
                let run = |batch: Vec<usize>| {
                    let loaded = Arc::clone(&loaded);
                    let texts = model.inputs(texts, &batch, purpose);
                    let job = move || {
                        texts
                            .iter()
                            .map(|text| loaded.encode(text, reading))
                            .collect::<Result<_, _>>()
                    };
                    async move { check_dim(model, pool.run(job).await.map_err(Failure::from)??) }
                };
                return answer_all(batches, CALLS_MAX, patience, vectors, run).await;
            }
        };
        let server = server.as_ref().ok_or_else(|| not_configured(setting))?;
        if let Some(named) = &model.endpoint {
            // Some clients name the whole URL of the call.
            let named = named.trim_end_matches('/');
            check_is_at(server, named.strip_suffix(path).unwrap_or(named))?;
        }
        let call = |batch: Vec<usize>| {
            embed_batch(
                pool,
                server,
                path,
                model,
                model.inputs(texts, &batch, purpose),
            )
        };
        answer_all(batches, CALLS_MAX, patience, vectors, call).await
    }

    /// How long a client's call waits out a rate limit.
    #[must_use]
    pub fn patience(&self) -> Patience {
        Patience {
            wait_max: self.wait_max,
            deadline: None,
        }
    }

    /// Refuses an address that a client names, unless it is the configured one.
    ///
    /// # Errors
    /// `InvalidArgument`; `Unsupported` if no server of this kind is configured.
    pub fn check_address(&self, provider: Provider, named: &str) -> Result<(), Failure> {
        check_is_at(self.server(provider)?, named)
    }

    fn server(&self, provider: Provider) -> Result<&Server, Failure> {
        let (server, setting) = match provider {
            Provider::Vllm => (&self.vllm, "models.vllm_url"),
            Provider::Tei => (&self.tei, "models.tei_url"),
        };
        server.as_ref().ok_or_else(|| not_configured(setting))
    }
}

fn pick(texts: &[String], numbers: &[usize]) -> Vec<String> {
    numbers.iter().map(|at| texts[*at].clone()).collect()
}

/// Changes the code of a `RateLimited` failure. Clients retry that code automatically, and would
/// pay again for the texts that were already answered.
fn for_client(failure: Failure) -> Failure {
    match failure.code {
        Code::RateLimited => Failure::new(Code::Unavailable, failure.message),
        _ => failure,
    }
}

fn not_configured(setting: &str) -> Failure {
    Failure::new(
        Code::Unsupported,
        format!(
            "this function calls a model server, and none is configured: the operator can set {setting}"
        ),
    )
}

fn check_is_at(server: &Server, named: &str) -> Result<(), Failure> {
    if server.is_at(named) {
        Ok(())
    } else {
        Err(Failure::invalid(
            "endpoint: only the server that the operator configured is called; leave the address out",
        ))
    }
}

/// The vectors of texts that fit into one call. They are written and read as JSON on the CPU pool.
async fn embed_batch(
    pool: &CpuPool,
    server: &Server,
    path: &str,
    model: &EmbeddingModel,
    texts: Vec<String>,
) -> Result<Vec<Vec<f32>>, Refusal> {
    let count = texts.len();
    let asked = model.clone();
    let request = pool.run(move || protocol::embed(&asked, &texts));
    let request = request
        .await
        .map_err(Failure::from)?
        .map_err(|e| Failure::internal(format!("texts can't be written as JSON: {e}")))?;
    let answer = server.call(path, request).await?;
    let asked = model.clone();
    let vectors = pool.run(move || protocol::vectors(&asked, &answer, count));
    let vectors = vectors.await.map_err(Failure::from)?;
    check_dim(model, vectors.map_err(|problem| server.wrong(&problem))?)
}

fn check_dim(model: &EmbeddingModel, vectors: Vec<Vec<f32>>) -> Result<Vec<Vec<f32>>, Refusal> {
    match vectors
        .iter()
        .find(|vector| model.dim != ANY_DIM && vector.len() != model.dim)
    {
        None => Ok(vectors),
        Some(other) => Err(Failure::invalid(format!(
            "the model answers with vectors of {} dimensions, but the output field has {}",
            other.len(),
            model.dim
        ))
        .into()),
    }
}
