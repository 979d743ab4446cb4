//! Authenticated requests to Vault: the login, and the renewal of its token.
//!
//! A login that fails says nothing about a key, so it is always an outage.

use std::time::Duration;

use reqwest::{StatusCode, header::HeaderValue};
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::Instant};
use zeroize::Zeroizing;

use super::{
    RootKeyError::{self, Outage},
    json_client::{JsonClient, not_understood},
};
use crate::{VaultAuthMethod, VaultOptions, options::if_set};

/// A refused login is not repeated sooner than this, however many keyrings ask.
const LOGIN_PAUSE: Duration = Duration::from_secs(4);

pub(super) struct Session {
    options: VaultOptions,
    client: JsonClient,
    /// The outcome of the last login or renewal, and when it ended.
    last: Mutex<Option<(Instant, Result<Token, RootKeyError>)>>,
}

#[derive(Clone)]
struct Token {
    header: HeaderValue,
    /// The token's lease duration. Zero if it never expires.
    lease: Duration,
}

impl Session {
    pub(super) fn new(options: &VaultOptions) -> Result<Self, String> {
        Ok(Self {
            options: options.clone(),
            client: JsonClient::new(if_set(&options.ca_file), None)?,
            last: Mutex::default(),
        })
    }

    /// Sends a request to a path below `/v1/`.
    pub(super) async fn post(
        &self,
        path: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value), RootKeyError> {
        if self.options.auth_method == VaultAuthMethod::TokenFile {
            let token = header_of(&self.read_credential().await?)
                .ok_or_else(|| Outage("token_file has no token".to_owned()))?;
            return self.send(path, Some(token), body).await;
        }
        let token = self.token(None).await?;
        let sent = Instant::now();
        match self.send(path, Some(token), body).await? {
            // Not every server says whether the token or its policy is at fault.
            (StatusCode::FORBIDDEN, _) => {
                self.send(path, Some(self.token(Some(sent)).await?), body)
                    .await
            }
            answer => Ok(answer),
        }
    }

    /// A token with at least half of its lease left, which Vault has accepted after it was last `refused`.
    async fn token(&self, refused: Option<Instant>) -> Result<HeaderValue, RootKeyError> {
        let mut last = self.last.lock().await;
        let renewed = match &*last {
            Some((at, Ok(token))) => {
                let is_fresh = token.lease.is_zero() || at.elapsed() < token.lease / 2;
                if is_fresh && refused.is_none_or(|refused| refused < *at) {
                    return Ok(token.header.clone());
                }
                self.renew(token).await?
            }
            Some((at, Err(error))) if at.elapsed() < LOGIN_PAUSE => return Err(error.clone()),
            Some((_, Err(_))) | None => None,
        };
        let outcome = match renewed {
            Some(token) => Ok(token),
            None => self.log_in().await,
        };
        *last = Some((Instant::now(), outcome.clone()));
        Ok(outcome?.header)
    }

    /// Renews a token. Returns `None` if it has expired, is not renewable, or nears its maximum
    /// lifetime.
    async fn renew(&self, token: &Token) -> Result<Option<Token>, RootKeyError> {
        let (status, answer) = self
            .send(
                "auth/token/renew-self",
                Some(token.header.clone()),
                &json!({}),
            )
            .await?;
        if status.is_server_error() {
            return Err(Outage(format!("Vault answers {status}")));
        }
        Ok(token_in(&answer).filter(|renewed| renewed.lease >= token.lease))
    }

    async fn log_in(&self) -> Result<Token, RootKeyError> {
        let role = &self.options.role;
        let secret = self.read_credential().await?;
        let (method, body) = if self.options.auth_method == VaultAuthMethod::Kubernetes {
            ("kubernetes", json!({"role": role, "jwt": secret.trim()}))
        } else {
            (
                "approle",
                json!({"role_id": role, "secret_id": secret.trim()}),
            )
        };
        let mount = match self.options.auth_mount.trim_end_matches('/') {
            "" => method,
            mount => mount,
        };
        match self
            .send(&format!("auth/{mount}/login"), None, &body)
            .await?
        {
            (StatusCode::OK, answer) => token_in(&answer).ok_or_else(not_understood),
            (status, _) if status.is_client_error() => Err(Outage(format!(
                "Vault refuses the {method} login with {status}: check role, auth_mount and {}",
                self.options.credential_file().0
            ))),
            (status, _) => Err(Outage(format!("Vault answers {status}"))),
        }
    }

    /// Reads the auth method's secret from its file. It is not cached, because Kubernetes and Vault
    /// Agent replace the file.
    async fn read_credential(&self) -> Result<Zeroizing<String>, RootKeyError> {
        let (setting, file) = self.options.credential_file();
        tokio::fs::read_to_string(file)
            .await
            .map(Zeroizing::new)
            .map_err(|error| Outage(format!("{setting} can't be read: {error}")))
    }

    async fn send(
        &self,
        path: &str,
        token: Option<HeaderValue>,
        body: &Value,
    ) -> Result<(StatusCode, Value), RootKeyError> {
        let url = format!("{}/v1/{path}", self.options.address.trim_end_matches('/'));
        let mut request = self
            .client
            .post(&url)
            .header("content-type", "application/json");
        if let Some(token) = token {
            request = request.header("x-vault-token", token);
        }
        if !self.options.namespace.is_empty() {
            request = request.header("x-vault-namespace", &self.options.namespace);
        }
        self.client.send(request.body(body.to_string())).await
    }
}

fn token_in(answer: &Value) -> Option<Token> {
    Some(Token {
        header: header_of(answer["auth"]["client_token"].as_str()?)?,
        lease: Duration::from_secs(answer["auth"]["lease_duration"].as_u64()?),
    })
}

fn header_of(token: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::from_str(token.trim())
        .ok()
        .filter(|it| !it.is_empty())?;
    header.set_sensitive(true);
    Some(header)
}
