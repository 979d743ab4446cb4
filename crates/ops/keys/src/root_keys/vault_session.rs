//! Authenticated requests to Vault: the login, and the renewal of its token.
//!
//! A login that fails says nothing about a key, so it is always an outage.

use std::time::{Duration, SystemTime};

use reqwest::{StatusCode, header::HeaderValue};
use serde_json::{Value, json};
use tokio::{sync::Mutex, time::Instant};
use zeroize::Zeroizing;

use super::{
    RootKeyError::{self, Outage},
    json_client::{JsonClient, not_understood},
};
use crate::{VaultAuthMethod, VaultOptions, options::if_set};

/// A failed login is not repeated sooner than this, however many keyrings ask.
const LOGIN_PAUSE: Duration = Duration::from_secs(4);
/// A secret ID that Vault has refused is not sent again sooner than this, unless its file is written. By
/// default, five refusals lock a role for all its users, and Vault counts them for 15 minutes.
const REFUSED_SECRET_PAUSE: Duration = Duration::from_secs(16 * 60);

pub(super) struct Session {
    options: VaultOptions,
    client: JsonClient,
    /// The outcome of the last login or renewal, and when it ended.
    last: Mutex<Option<(Instant, Result<Token, RootKeyError>)>>,
    refusal: Mutex<Option<Refusal>>,
}

/// Vault's last refusal of a secret ID.
struct Refusal {
    secret: Zeroizing<String>,
    /// When the file with the secret was written.
    modified: Option<SystemTime>,
    at: Instant,
    error: RootKeyError,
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
            refusal: Mutex::default(),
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
        let (setting, file) = self.options.credential_file();
        let modified = tokio::fs::metadata(file).await.and_then(|it| it.modified());
        let modified = modified.ok();
        let secret = self.read_credential().await?;
        let mut refusal = self.refusal.lock().await;
        if let Some(last) = &*refusal
            && (&last.secret, last.modified) == (&secret, modified)
            && last.at.elapsed() < REFUSED_SECRET_PAUSE
        {
            return Err(last.error.clone());
        }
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
            (status, _) if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS => {
                let refused = format!(
                    "Vault refuses the {method} login with {status}: check role, auth_mount and {setting}"
                );
                if self.options.auth_method == VaultAuthMethod::Kubernetes {
                    return Err(Outage(refused));
                }
                let error = Outage(format!(
                    "{refused}, and whether Vault has locked the role after failed logins (sys/locked-users). \
                     The login is repeated when that file is written, and otherwise after 16 minutes"
                ));
                *refusal = Some(Refusal {
                    secret,
                    modified,
                    at: Instant::now(),
                    error: error.clone(),
                });
                Err(error)
            }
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

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Refuses every request, and counts them.
    async fn refuse_all(listener: TcpListener, requests: Arc<AtomicUsize>) {
        while let Ok((mut stream, _)) = listener.accept().await {
            // A request ends with its JSON body.
            while stream.read_u8().await.unwrap() != b'}' {}
            requests.fetch_add(1, Ordering::Relaxed);
            let answer =
                b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
            stream.write_all(answer).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_refused_secret_id_is_sent_again_only_when_vault_has_forgotten_it() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = VaultOptions {
            address: format!("http://{}", listener.local_addr().unwrap()),
            auth_method: VaultAuthMethod::Approle,
            secret_id_file: folder.path().join("secret"),
            ..VaultOptions::default()
        };
        let requests = Arc::new(AtomicUsize::new(0));
        tokio::spawn(refuse_all(listener, Arc::clone(&requests)));
        let session = Session::new(&options).unwrap();
        let logins_after = async |pause| {
            tokio::time::pause();
            tokio::time::advance(pause).await;
            tokio::time::resume();
            let refused = session.post("any", &json!({})).await.unwrap_err();
            assert!(refused.to_string().contains("locked the role"), "{refused}");
            requests.load(Ordering::Relaxed)
        };
        tokio::fs::write(&options.secret_id_file, "stale")
            .await
            .unwrap();
        assert_eq!(logins_after(Duration::ZERO).await, 1);
        assert_eq!(logins_after(Duration::from_secs(15 * 60)).await, 1);
        assert_eq!(logins_after(Duration::from_secs(60)).await, 2);
        tokio::fs::write(&options.secret_id_file, "new")
            .await
            .unwrap();
        assert_eq!(logins_after(LOGIN_PAUSE).await, 3);
    }
}
