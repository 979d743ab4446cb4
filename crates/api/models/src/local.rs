//! Embedding models that run in this process. Each is downloaded and loaded on first use, and then stays in memory.

pub(crate) mod config;
pub(crate) mod definition;
mod encoder;
mod files;
mod hub;

use std::{
    collections::HashMap,
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Reservation};
use holdfast_types::{Code, Failure, ModelCause};
use parking_lot::Mutex;

use self::{
    config::{Config, Pooling, Reading},
    encoder::Encoder,
    files::Progress,
    hub::Hub,
};
use crate::Options;

/// How long a caller that shows the progress of a download waits for an answer.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// The local model that a function names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Choice {
    /// The model's name. `None` selects the first model that the operator allows.
    pub(crate) name: Option<String>,
    /// The hash of the files that the function was defined with.
    pub(crate) hash: Option<String>,
    /// Whether the caller waits for a download, or wants an error that tells its progress.
    pub(crate) waits: bool,
    /// Replaces the model's usual pooling.
    pub(crate) pooling: Option<Pooling>,
    /// Replaces the number of tokens that the model usually reads.
    pub(crate) tokens: Option<usize>,
}

impl Choice {
    /// How the function has its texts read, by a model that usually reads them in this way.
    pub(crate) fn reading(&self, usual: Reading) -> Reading {
        Reading {
            pooling: self.pooling.unwrap_or(usual.pooling),
            tokens: self.tokens.unwrap_or(usual.tokens),
        }
    }
}

/// A model that is ready to run.
pub(crate) struct Loaded {
    pub(crate) name: String,
    pub(crate) hash: String,
    pub(crate) config: Config,
    encoder: Encoder,
    _memory: Reservation,
}

impl Loaded {
    /// The vector of a text. Call it on the CPU pool.
    pub(crate) fn encode(&self, text: &str, reading: Reading) -> Result<Vec<f32>, Failure> {
        self.encoder
            .encode(text, reading)
            .map_err(|error| Failure::invalid(format!("local model {}: {error}", self.name)))
    }
}

/// A task that downloads and loads a model. It goes on when its callers give up.
#[derive(Clone)]
struct Loading {
    result: Shared<BoxFuture<'static, Result<Arc<Loaded>, Failure>>>,
    progress: Arc<Progress>,
}

/// The local models that the operator allows.
pub struct LocalModels {
    options: Options,
    dir: PathBuf,
    hub: Hub,
    pool: Arc<CpuPool>,
    budget: Arc<MemoryBudget>,
    models: Mutex<HashMap<String, Loading>>,
}

impl fmt::Debug for LocalModels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LocalModels")
            .field(&self.options.local)
            .finish()
    }
}

impl LocalModels {
    /// Creates the set without reading or downloading any model. `variable` reads an environment variable.
    #[must_use]
    pub fn new(
        options: &Options,
        variable: impl Fn(&str) -> Option<String>,
        data_dir: &Path,
        pool: &Arc<CpuPool>,
        budget: &Arc<MemoryBudget>,
    ) -> Self {
        Self {
            options: options.clone(),
            dir: data_dir.join(&options.dir),
            hub: Hub::new(options, variable),
            pool: Arc::clone(pool),
            budget: Arc::clone(budget),
            models: Mutex::default(),
        }
    }

    /// Loads the chosen model. Fails unless the operator allows it and its files match the hash in
    /// the function's definition.
    pub(crate) async fn get(self: &Arc<Self>, choice: &Choice) -> Result<Arc<Loaded>, Failure> {
        let allowed = &self.options.local;
        let name = allowed.iter().find(|it| choice.name.as_ref().is_none_or(|name| name == *it)).ok_or_else(|| {
            let asked = choice.name.as_deref().unwrap_or("default");
            Failure::invalid(format!("local model {asked:?}: this server allows only {allowed:?}; the operator can add a model to models.local"))
        })?;
        let loading = self
            .models
            .lock()
            .entry(name.clone())
            .or_insert_with(|| self.begin(name.clone()))
            .clone();
        let patience = if choice.waits {
            self.options.wait_max
        } else {
            PROGRESS_EVERY
        };
        let Ok(result) = tokio::time::timeout(patience, loading.result.clone()).await else {
            let received = loading.progress.received.load(Relaxed);
            let total = loading.progress.total.load(Relaxed);
            let mib = |bytes: u64| u16::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u16::MAX);
            let cause = ModelCause::Downloading {
                received_mib: mib(received),
                total_mib: mib(total),
            };
            return Err(Failure::new(
                Code::Unavailable,
                format!(
                    "local model {name}: it is not ready yet, try again; downloaded bytes: {received} of {total}"
                ),
            ).caused_by(cause));
        };
        // The next call after a failure begins a new attempt.
        let model = result.inspect_err(|_| {
            self.models
                .lock()
                .retain(|_, it| !Arc::ptr_eq(&it.progress, &loading.progress));
        })?;
        if let Some(hash) = choice.hash.as_ref().filter(|hash| **hash != model.hash) {
            return Err(Failure::invalid(format!(
                "local model {name}: its files on this server have the hash {}, but the function was defined with {hash:?}, so the vectors would differ; \
                 the operator can copy the original files into models.dir and restart the server",
                model.hash
            )));
        }
        Ok(model)
    }

    fn begin(self: &Arc<Self>, name: String) -> Loading {
        let progress = Arc::new(Progress::default());
        let task = tokio::spawn({
            let models = Arc::clone(self);
            let progress = Arc::clone(&progress);
            async move {
                let loaded = models.load(&name, &progress).await.map_err(|it| {
                    it.within(format_args!("local model {name}"))
                        .caused_by(ModelCause::Unavailable)
                });
                loaded
                    .map(Arc::new)
                    .inspect_err(|error| tracing::warn!(%error, "a model can't be loaded"))
            }
        });
        let result =
            task.map(|ended| ended.map_err(|error| Failure::internal(error.to_string()))?);
        Loading {
            result: result.boxed().shared(),
            progress,
        }
    }

    async fn load(&self, name: &str, progress: &Progress) -> Result<Loaded, Failure> {
        let folder = self.dir.join(name);
        if tokio::fs::metadata(&folder).await.is_err() {
            let downloaded = files::download(&self.hub, name, &folder, progress).await;
            downloaded.map_err(|why| {
                Failure::new(
                    Code::Unavailable,
                    format!(
                        "it can't be downloaded ({why}); the operator can put its files into models.dir"
                    ),
                )
            })?;
        }
        let unusable = |why: String| {
            Failure::invalid(format!(
                "{why}; the operator can replace or remove its folder in models.dir"
            ))
        };
        let graph = tokio::fs::metadata(folder.join(files::GRAPH)).await;
        let bytes = graph
            .map_err(|error| unusable(format!("{}: {error}", files::GRAPH)))?
            .len();
        // The weights are kept twice, as read and as arranged for multiplying. While loading, the file is in memory too.
        let mut memory = self
            .budget
            .try_reserve(MemoryKind::Sealed, 3 * bytes)
            .map_err(|over| {
                Failure::new(
                    Code::Unavailable,
                    format!("it does not fit into memory, raise memory_budget: {over}"),
                )
            })?;
        let opening = self.pool.run(move || {
            let files = files::read(&folder)?;
            let encoder = Encoder::new(&files.tokenizer, files.graph);
            Ok((
                encoder.map_err(|error| error.to_string())?,
                files.configs,
                files.hash,
            ))
        });
        let (encoder, configs, hash) = opening.await?.map_err(unusable)?;
        let config = Config::read(name, &configs).map_err(unusable)?;
        memory.resize(2 * bytes);
        tracing::info!(model = name, hash, "loaded a model");
        Ok(Loaded {
            name: name.to_owned(),
            hash,
            config,
            encoder,
            _memory: memory,
        })
    }
}
