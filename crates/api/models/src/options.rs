//! Settings of the model servers. Keys are not among them, because commands that show settings would
//! show them.

use std::{path::PathBuf, time::Duration};

use holdfast_types::{Cause, Code, CollectionSchema, Failure, FunctionSchema};
use serde::{Deserialize, Serialize};

use crate::embedding::{EmbeddingModel, Protocol};

/// The environment variable with the key for the server at [`Options::vllm_url`].
pub const VLLM_KEY: &str = "VLLM_API_KEY";
/// The environment variable with the key for the server at [`Options::tei_url`].
pub const TEI_KEY: &str = "TEI_API_KEY";
/// The environment variable with the key for the server at [`Options::openai_url`].
pub const OPENAI_KEY: &str = "OPENAI_API_KEY";
/// The environment variable with the key for the server at [`Options::tei_embedding_url`].
pub const TEI_EMBEDDING_KEY: &str = "TEI_EMBEDDING_API_KEY";
/// The environment variable with the token for the hub at [`Options::hub_url`].
pub const HUB_TOKEN: &str = "HF_TOKEN";
/// The environment variable that turns downloads of models off.
pub const HUB_OFFLINE: &str = "HF_HUB_OFFLINE";
/// The environment variable with the hosts that are not reached through [`Options::proxy`].
pub const NO_PROXY: &str = "NO_PROXY";
/// The local model that is allowed by default.
pub(crate) const DEFAULT_MODEL: &str = "Xenova/all-MiniLM-L6-v2";

/// The addresses of model servers, and the models that run in the server itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Address of a vLLM server that ranks texts, such as `http://10.0.0.8:8000/v1`. Empty: none. Its key comes from the
    /// environment variable `VLLM_API_KEY`.
    pub vllm_url: String,
    /// Address of a Text Embeddings Inference server that ranks texts, such as `http://10.0.0.9:8080`.
    /// Empty: none. Its key comes from the environment variable `TEI_API_KEY`.
    pub tei_url: String,
    /// Address of a server that turns texts into vectors as OpenAI does, such as
    /// `https://api.openai.com/v1`. Empty: none. Its key comes from the environment variable
    /// `OPENAI_API_KEY`.
    pub openai_url: String,
    /// Address of a Text Embeddings Inference server that turns texts into vectors, such as
    /// `http://10.0.0.9:8081`. Empty: none. Its key comes from the environment variable
    /// `TEI_EMBEDDING_API_KEY`.
    pub tei_embedding_url: String,
    /// The URL of an HTTP proxy through which model servers are reached, except the hosts in the environment variable
    /// `NO_PROXY`. Empty: none, whatever the environment says.
    pub proxy: String,
    /// The embedding models that the server may run itself, by their names on the model hub or in `dir`. The first is
    /// the default. Clients can't use any other. `owner/model@REVISION` names a branch, a tag or a commit.
    pub local: Vec<String>,
    /// The folder that has a folder for each local model. A relative path begins at `data_dir`.
    pub dir: PathBuf,
    /// The model hub from which a local model is downloaded on first use, unless `dir` has it. Empty: download nothing.
    pub hub_url: String,
    /// How long a call may take.
    #[serde(with = "humantime_serde")]
    pub timeout: Duration,
    /// How long a write or a search waits out a rate limit or a download without getting an answer: up to 1h.
    #[serde(with = "humantime_serde")]
    pub wait_max: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            vllm_url: String::new(),
            tei_url: String::new(),
            openai_url: String::new(),
            tei_embedding_url: String::new(),
            proxy: String::new(),
            local: vec![DEFAULT_MODEL.to_owned()],
            dir: "models".into(),
            hub_url: "https://huggingface.co".to_owned(),
            timeout: Duration::from_secs(30),
            wait_max: Duration::from_secs(120),
        }
    }
}

impl Options {
    /// Checks all values.
    ///
    /// # Errors
    /// A message that names the setting.
    pub fn validate(&self) -> Result<(), String> {
        for (name, url) in [
            ("vllm_url", &self.vllm_url),
            ("hub_url", &self.hub_url),
            ("proxy", &self.proxy),
            ("tei_url", &self.tei_url),
            ("openai_url", &self.openai_url),
            ("tei_embedding_url", &self.tei_embedding_url),
        ] {
            let host = url.strip_prefix("https://");
            match host.or(url.strip_prefix("http://")) {
                None if url.is_empty() => {}
                Some(host) if host.contains('@') && name == "proxy" => {
                    return Err("proxy: a name or password before '@' is not supported".to_owned());
                }
                Some(host) if host.contains('@') => {
                    return Err(format!(
                        "{name}: it contains a name or password before '@'; set the key in the environment"
                    ));
                }
                Some(host) if !host.is_empty() && !host.contains(['?', '#', ' ']) => {}
                // The value is not repeated, because it may have a key or a password.
                _ => {
                    return Err(format!(
                        "{name}: it is not like https://host or http://host:8080"
                    ));
                }
            }
        }
        let is_word = |part: &str| {
            part.starts_with(|c: char| c.is_ascii_alphanumeric())
                && part
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
        };
        let is_valid = |name: &str| {
            let (repository, revision) = split_revision(name);
            repository.splitn(2, '/').chain(revision).all(is_word)
        };
        if let Some(name) = self.local.iter().find(|name| !is_valid(name)) {
            return Err(format!(
                "local: {name:?} is not like owner/model or owner/model@revision; a model in a folder is named by its path below models.dir"
            ));
        }
        if self.timeout < Duration::from_millis(100) {
            return Err(format!("timeout: {:?} is below 100ms", self.timeout));
        }
        if self.wait_max > Duration::from_secs(3_600) {
            return Err(format!("wait_max: {:?} is above 1h", self.wait_max));
        }
        Ok(())
    }

    /// Checks that these settings name the address or the local model of a function. Calls nothing.
    ///
    /// # Errors
    /// What a write would fail with, which names the function and the setting.
    pub fn check_function(&self, function: &FunctionSchema) -> Result<(), Failure> {
        let checked = EmbeddingModel::without_field(function).and_then(|it| self.check_model(&it));
        checked.map_err(|failure| failure.within(format_args!("function {}", function.name)))
    }

    /// Like [`Self::check_function`], for the functions that a restored collection with this schema calls.
    ///
    /// # Errors
    /// As for [`Self::check_function`].
    pub fn check_restorable(&self, schema: &CollectionSchema) -> Result<(), Failure> {
        let searched = schema.visible_vectors();
        let mut functions = searched.filter_map(|field| schema.embedding_of(field.id));
        functions.try_for_each(|function| self.check_function(function))
    }

    pub(crate) fn check_model(&self, model: &EmbeddingModel) -> Result<(), Failure> {
        let (url, setting) = match &model.protocol {
            Protocol::OpenAi { .. } => (&self.openai_url, "models.openai_url"),
            Protocol::Tei { .. } => (&self.tei_embedding_url, "models.tei_embedding_url"),
            Protocol::Local(choice) => return self.local_name(choice.name.as_deref()).map(drop),
        };
        // Some clients name the whole URL of the call.
        let named = model.endpoint.as_deref().map(|it| it.trim_end_matches('/'));
        let named = named.map(|it| it.strip_suffix(model.protocol.path()).unwrap_or(it));
        check_address(url, setting, named)
    }

    /// The name of the allowed local model that a function asks for, which is the first if it names none.
    pub(crate) fn local_name(&self, asked: Option<&str>) -> Result<&String, Failure> {
        let allowed = &self.local;
        let name = allowed
            .iter()
            .find(|it| asked.is_none_or(|name| name == *it));
        name.ok_or_else(|| {
            let asked = asked.unwrap_or("default");
            Failure::invalid(format!("local model {asked:?}: this server allows only {allowed:?}; the operator can add a model to models.local, in the configuration file or in HOLDFAST_MODELS__LOCAL, and restart the server"))
        })
    }
}

/// Fails if the address in a setting is empty, or is not the one that a client has `named`.
pub(crate) fn check_address(url: &str, setting: &str, named: Option<&str>) -> Result<(), Failure> {
    if url.is_empty() {
        return Err(not_configured(setting));
    }
    if named.is_some_and(|named| named.trim_end_matches('/') != url.trim_end_matches('/')) {
        return Err(Failure::invalid(
            "endpoint: only the server that the operator configured is called; leave the address out",
        ));
    }
    Ok(())
}

pub(crate) fn not_configured(setting: &str) -> Failure {
    let problem = format!(
        "this function calls a model server, and none is configured: the operator can set {setting}"
    );
    Failure::new(Code::Unsupported, problem).caused_by(Cause::ProviderNotConfigured)
}

/// Splits the name of a local model into its repository on the hub and its revision.
pub(crate) fn split_revision(name: &str) -> (&str, Option<&str>) {
    match name.split_once('@') {
        Some((repository, revision)) => (repository, Some(revision)),
        None => (name, None),
    }
}
