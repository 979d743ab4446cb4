//! Settings of the model servers. Keys are not among them, because commands that show settings would
//! show them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The environment variable with the key for the server at [`Options::vllm_url`].
pub const VLLM_KEY: &str = "VLLM_API_KEY";
/// The environment variable with the key for the server at [`Options::tei_url`].
pub const TEI_KEY: &str = "TEI_API_KEY";
/// The environment variable with the key for the server at [`Options::openai_url`].
pub const OPENAI_KEY: &str = "OPENAI_API_KEY";
/// The environment variable with the key for the server at [`Options::tei_embedding_url`].
pub const TEI_EMBEDDING_KEY: &str = "TEI_EMBEDDING_API_KEY";

/// The addresses of model servers.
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
    /// How long a call may take.
    #[serde(with = "humantime_serde")]
    pub timeout: Duration,
    /// How long a write or a search waits out a rate limit without getting an answer: up to 1h.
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
        if self.timeout < Duration::from_millis(100) {
            return Err(format!("timeout: {:?} is below 100ms", self.timeout));
        }
        if self.wait_max > Duration::from_secs(3_600) {
            return Err(format!("wait_max: {:?} is above 1h", self.wait_max));
        }
        Ok(())
    }
}
