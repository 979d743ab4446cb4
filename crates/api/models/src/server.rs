//! One model server: its address, its key, and the HTTP client.

use std::{fmt, time::Duration};

use holdfast_types::{Code, Failure, ModelCause};
use reqwest::{
    Client, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
    redirect::Policy,
};

use crate::retry::{Cause, Refusal, asked_pause};

/// Maximum size of an answer in bytes.
const ANSWER_BYTES_MAX: usize = 256 << 20;
/// Maximum length of a server's error text in a message, in characters.
const EXCERPT: usize = 200;

/// A configured server.
pub(crate) struct Server {
    url: String,
    key: Option<String>,
    authorization: Option<HeaderValue>,
    client: Client,
}

/// Does not show the key.
impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Server").field(&self.url).finish()
    }
}

impl Server {
    pub(crate) fn new(url: &str, key: Option<String>, timeout: Duration) -> Result<Self, String> {
        holdfast_tls::install_provider();
        let key = key.filter(|key| !key.is_empty());
        let authorization = key.as_ref().map(|key| {
            let mut value = HeaderValue::from_str(&format!("Bearer {key}"))
                .map_err(|_| format!("the key for {url} has characters that no header can have"))?;
            value.set_sensitive(true);
            Ok::<_, String>(value)
        });
        let client = Client::builder()
            .redirect(Policy::none())
            .no_proxy()
            .timeout(timeout)
            .build()
            .map_err(|error| {
                // The error itself only says "builder error".
                let cause = std::error::Error::source(&error).unwrap_or(&error);
                format!("the client for {url} can't be made: {cause}")
            })?;
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            key,
            authorization: authorization.transpose()?,
            client,
        })
    }

    /// Whether this is the address of the server.
    pub(crate) fn is_at(&self, address: &str) -> bool {
        address.trim_end_matches('/') == self.url
    }

    /// Sends a request in JSON to a path below the address, and returns the answer.
    pub(crate) async fn call(&self, path: &str, request: Vec<u8>) -> Result<Vec<u8>, Refusal> {
        let url = format!("{}{path}", self.url);
        let mut call = self
            .client
            .post(&url)
            .header(CONTENT_TYPE, "application/json")
            .body(request);
        if let Some(authorization) = &self.authorization {
            call = call.header(AUTHORIZATION, authorization.clone());
        }
        let unreachable = |error: reqwest::Error| {
            tracing::warn!(%error, "a model server does not answer");
            if error.is_timeout() {
                self.wrong("it did not answer in time")
            } else {
                self.wrong("it can't be reached")
                    .caused_by(ModelCause::Unavailable)
            }
        };
        let mut answer = call.send().await.map_err(unreachable)?;
        let status = answer.status();
        let pause = asked_pause(answer.headers());
        let mut body = Vec::new();
        while let Some(piece) = answer.chunk().await.map_err(unreachable)? {
            body.extend_from_slice(&piece);
            if body.len() > ANSWER_BYTES_MAX {
                let problem = format!("its answer has more than {ANSWER_BYTES_MAX} bytes");
                return Err(self.wrong(&problem).into());
            }
        }
        if !status.is_success() {
            return Err(Refusal {
                failure: self.refused(status, &body),
                cause: cause(status, pause, &body),
            });
        }
        Ok(body)
    }

    fn refused(&self, status: StatusCode, body: &[u8]) -> Failure {
        let busy = status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error();
        let code = if busy {
            Code::Unavailable
        } else {
            Code::InvalidArgument
        };
        // Some servers echo the key in their error text.
        let is_secret = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let text = String::from_utf8_lossy(body);
        let text = match &self.key {
            Some(key) => text.replace(key.as_str(), "***"),
            None => text.into_owned(),
        };
        let excerpt: String = text.chars().take(EXCERPT).collect();
        let excerpt = if is_secret || excerpt.trim().is_empty() {
            String::new()
        } else {
            // In quotes, as all text that may be a user's.
            format!(": {:?}", excerpt.trim())
        };
        let failure = Failure::new(
            code,
            format!("model server {} answers {status}{excerpt}", self.url),
        );
        match status {
            StatusCode::BAD_REQUEST
            | StatusCode::PAYLOAD_TOO_LARGE
            | StatusCode::UNPROCESSABLE_ENTITY => failure.caused_by(ModelCause::TextRefused),
            _ => failure,
        }
    }

    /// Builds the failure for an unusable response.
    pub(crate) fn wrong(&self, problem: &str) -> Failure {
        Failure::new(
            Code::Unavailable,
            format!("model server {}: {problem}", self.url),
        )
    }
}

/// Classifies an error response. OpenAI gives some causes only in the body.
fn cause(status: StatusCode, pause: Option<Duration>, body: &[u8]) -> Cause {
    let says = |words: &str| String::from_utf8_lossy(body).contains(words);
    match status {
        StatusCode::PAYLOAD_TOO_LARGE => Cause::TooLarge,
        StatusCode::BAD_REQUEST if says("max_tokens_per_request") => Cause::TooLarge,
        // Servers have no common status or wording for too many texts in a call.
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY
            if ["batch", "Batch", "too many", "Too many"]
                .into_iter()
                .any(says) =>
        {
            Cause::TooLarge
        }
        // The account has run out of money.
        StatusCode::TOO_MANY_REQUESTS if says("insufficient_quota") => Cause::Other,
        StatusCode::TOO_MANY_REQUESTS if says("Request too large") => Cause::TooLarge,
        StatusCode::TOO_MANY_REQUESTS => Cause::RateLimit(pause),
        StatusCode::SERVICE_UNAVAILABLE if pause.is_some() => Cause::RateLimit(pause),
        StatusCode::INTERNAL_SERVER_ERROR
        | StatusCode::BAD_GATEWAY
        | StatusCode::SERVICE_UNAVAILABLE => Cause::OutOfOrder,
        _ => Cause::Other,
    }
}
