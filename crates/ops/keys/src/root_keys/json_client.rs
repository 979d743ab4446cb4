//! Requests to a key service that answers in JSON.

use std::path::Path;

use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_types::root_cause;
use reqwest::{Certificate, Client, RequestBuilder, StatusCode, redirect::Policy};
use serde_json::Value;
use tokio::sync::Semaphore;
use zeroize::Zeroizing;

use super::RootKeyError;

const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Limit on concurrent requests to a key service. All keyrings are unwrapped at once when a process
/// starts.
const CONCURRENT_REQUESTS: usize = 16;

pub(super) struct JsonClient {
    client: Client,
    slots: Semaphore,
}

impl JsonClient {
    pub(super) fn new(ca_file: Option<&Path>, proxy: Option<&str>) -> Result<Self, String> {
        holdfast_tls::install_provider();
        // A redirect or the environment's proxy would get keys at an address that the settings do not name.
        let mut builder = Client::builder().redirect(Policy::none()).no_proxy();
        if let Some(url) = proxy {
            builder = builder.proxy(reqwest::Proxy::all(url).map_err(|error| root_cause(&error))?);
        }
        if let Some(path) = ca_file {
            let pem = std::fs::read(path).map_err(|error| format!("ca_file: {error}"))?;
            let found = Certificate::from_pem_bundle(&pem)
                .ok()
                .filter(|all| !all.is_empty());
            builder = builder.tls_certs_only(found.ok_or("ca_file: it has no PEM certificate")?);
        }
        Ok(Self {
            client: builder.build().map_err(|error| root_cause(&error))?,
            slots: Semaphore::new(CONCURRENT_REQUESTS),
        })
    }

    pub(super) fn post(&self, url: &str) -> RequestBuilder {
        self.client.post(url)
    }

    /// Sends a request, and returns the status and the JSON body. The body is `Null` if it is not
    /// JSON.
    pub(super) async fn send(
        &self,
        request: RequestBuilder,
    ) -> Result<(StatusCode, Value), RootKeyError> {
        let _slot = self.slots.acquire().await;
        let failed = |error: reqwest::Error| {
            RootKeyError::Outage(format!(
                "its provider is unreachable: {}",
                root_cause(&error.without_url())
            ))
        };
        let mut response = request.send().await.map_err(failed)?;
        let mut body = Zeroizing::new(Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(failed)? {
            if body.len() + chunk.len() > ANSWER_BYTES_MAX {
                return Err(not_understood());
            }
            body.extend_from_slice(&chunk);
        }
        Ok((
            response.status(),
            serde_json::from_slice(&body).unwrap_or_default(),
        ))
    }
}

/// The bytes of the Base64 text at a JSON pointer.
pub(super) fn bytes_at(
    mut answer: Value,
    pointer: &str,
) -> Result<Zeroizing<Vec<u8>>, RootKeyError> {
    let Some(Value::String(text)) = answer.pointer_mut(pointer).map(Value::take) else {
        return Err(not_understood());
    };
    let bytes = BASE64_STANDARD.decode(Zeroizing::new(text).as_bytes());
    bytes.map(Zeroizing::new).map_err(|_| not_understood())
}

pub(super) fn not_understood() -> RootKeyError {
    RootKeyError::Outage("the answer of its provider is not understood".to_owned())
}
