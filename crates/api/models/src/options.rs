//! Settings of the model servers. Keys are not among them, because commands that show settings would
//! show them.

use std::{path::PathBuf, time::Duration};

use serde::{Deserialize, Serialize};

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
    /// The embedding models that the server may run itself, by their names on the model hub or in `dir`. The first is
    /// the default. Clients can't use any other.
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
            ("tei_url", &self.tei_url),
            ("openai_url", &self.openai_url),
            ("tei_embedding_url", &self.tei_embedding_url),
        ] {
            let host = url.strip_prefix("https://");
            match host.or(url.strip_prefix("http://")) {
                None if url.is_empty() => {}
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
        if let Some(name) = self
            .local
            .iter()
            .find(|name| !name.splitn(2, '/').all(is_word))
        {
            return Err(format!(
                "local: {name:?} is not like owner/model; a model in a folder is named by its path below models.dir"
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
}
