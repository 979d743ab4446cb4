//! The requests to the provider. Addresses come from the settings and from its discovery document,
//! never from a token.

use std::path::PathBuf;
use std::{fs, path::Path, time::Duration};

use holdfast_runtime::Secret;
use holdfast_types::root_cause;
use reqwest::{
    Certificate, Client, RequestBuilder, Url,
    header::{ACCEPT, CONTENT_TYPE},
    redirect::Policy,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::sync::Semaphore;

use super::{
    OidcOptions,
    options::{is_local, secure_url},
    token::KeySet,
};
use crate::names::shorten;

const TIMEOUT: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Maximum concurrent requests for tokens, which callers cause before they have logged in.
const EXCHANGES_AT_ONCE: usize = 16;

/// The provider's discovery document. An issuer of machine tokens publishes only its keys.
#[derive(Deserialize)]
pub(super) struct Discovery {
    issuer: String,
    jwks_uri: String,
    #[serde(default)]
    pub(super) authorization_endpoint: String,
    #[serde(default)]
    token_endpoint: String,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
}

/// What the provider publishes.
pub(super) struct Published {
    pub(super) discovery: Discovery,
    pub(super) keys: KeySet,
}

/// The answer of the token endpoint.
#[derive(Deserialize)]
pub(super) struct Issued {
    pub(super) id_token: Secret,
    pub(super) refresh_token: Option<Secret>,
}

/// A client of the provider. Its errors are messages for the operator.
pub(super) struct Issuer {
    url: String,
    client_id: String,
    client_secret: Option<Secret>,
    token_file: PathBuf,
    client: Client,
    exchanges: Semaphore,
}

impl Issuer {
    pub(super) fn new(options: &OidcOptions) -> Result<Self, String> {
        holdfast_tls::install_provider();
        let url = secure_url(&options.issuer)?;
        let mut client = Client::builder()
            .user_agent("holdfast")
            .https_only(url.scheme() == "https")
            .redirect(Policy::none())
            .pool_max_idle_per_host(0)
            .timeout(TIMEOUT);
        if is_local(&url) {
            client = client.no_proxy();
        }
        if let Some(pem) = read("ca_file", &options.ca_file)? {
            let authorities = Certificate::from_pem_bundle(pem.as_bytes()).ok();
            let authorities = authorities.filter(|found| !found.is_empty());
            client = client.tls_certs_only(authorities.ok_or("ca_file: it has no certificate")?);
        }
        read("token_file", &options.token_file)?;
        let secret = read("client_secret_file", &options.client_secret_file)?;
        Ok(Self {
            url: options.issuer.clone(),
            client_id: options.client_id.clone(),
            token_file: options.token_file.clone(),
            client_secret: secret.map(|text| Secret::new(text.trim())),
            client: (client.build()).map_err(|error| format!("ca_file: {}", root_cause(&error)))?,
            exchanges: Semaphore::new(EXCHANGES_AT_ONCE),
        })
    }

    pub(super) async fn fetch(&self) -> Result<Published, String> {
        #[derive(Deserialize)]
        struct Keys {
            keys: Vec<Value>,
        }
        let base = self.url.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let token = read("token_file", &self.token_file)?;
        let with_token = |request: RequestBuilder| match &token {
            Some(token) => request.bearer_auth(token.trim()),
            None => request,
        };
        let discovery: Discovery = ask(&url, with_token(self.client.get(&url))).await?;
        if discovery.issuer != self.url {
            let own = shorten(&discovery.issuer);
            return Err(format!(
                "the provider calls itself {own:?}: its setting issuer must be exactly that"
            ));
        }
        let request = self.client.get(endpoint("jwks_uri", &discovery.jwks_uri)?);
        let Keys { keys } = ask(&discovery.jwks_uri, with_token(request)).await?;
        let keys = KeySet::new(keys);
        Ok(Published { discovery, keys })
    }

    /// Exchanges a code or a refresh token for tokens.
    pub(super) async fn exchange(
        &self,
        discovery: &Discovery,
        grant: &[(&str, &str)],
    ) -> Result<Issued, String> {
        let turn = self.exchanges.try_acquire();
        let _turn = turn.map_err(|_| "too many logins are under way: try again")?;
        let request = self.token_request(discovery, grant)?;
        ask(&discovery.token_endpoint, request).await
    }

    fn token_request(
        &self,
        discovery: &Discovery,
        grant: &[(&str, &str)],
    ) -> Result<RequestBuilder, String> {
        let url = endpoint("token_endpoint", &discovery.token_endpoint)?;
        let mut request = self.client.post(url);
        let mut form = form_urlencoded::Serializer::new(String::new());
        form.extend_pairs(grant);
        let methods = &discovery.token_endpoint_auth_methods_supported;
        let has_basic = methods.is_empty() || methods.iter().any(|it| it == "client_secret_basic");
        match self.client_secret.as_ref().map(Secret::reveal) {
            Some(secret) if has_basic => {
                let [id, secret] = [self.client_id.as_str(), secret]
                    .map(|it| String::from_iter(form_urlencoded::byte_serialize(it.as_bytes())));
                request = request.basic_auth(id, Some(secret));
            }
            secret => {
                form.append_pair("client_id", &self.client_id)
                    .extend_pairs(secret.map(|secret| ("client_secret", secret)));
            }
        }
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        Ok(request.body(form.finish()))
    }
}

/// Parses the URL that the discovery document has under this key.
pub(super) fn endpoint(key: &str, url: &str) -> Result<Url, String> {
    secure_url(url).map_err(|problem| format!("the provider's {key}: {problem}"))
}

async fn ask<T: DeserializeOwned>(url: &str, request: RequestBuilder) -> Result<T, String> {
    let unreachable = |error: reqwest::Error| format!("{url}: {}", root_cause(&error));
    let sending = request.header(ACCEPT, "application/json, */*").send();
    let mut answer = sending.await.map_err(unreachable)?;
    let mut body = Vec::new();
    while let Some(piece) = answer.chunk().await.map_err(unreachable)? {
        body.extend_from_slice(&piece);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(format!("{url} answers with more than 1 MiB"));
        }
    }
    let status = answer.status();
    if !status.is_success() {
        // Report only the OAuth error code, because the description may repeat a secret.
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        let code = body["error"]
            .as_str()
            .map(|it| format!(": {:?}", shorten(it)));
        return Err(format!(
            "{url} answers {status}{}",
            code.unwrap_or_default()
        ));
    }
    serde_json::from_slice(&body).map_err(|error| format!("the answer of {url}: {error}"))
}

fn read(key: &str, file: &Path) -> Result<Option<String>, String> {
    let text = (!file.as_os_str().is_empty()).then(|| fs::read_to_string(file));
    text.transpose()
        .map_err(|error| format!("{key}: {}: {error}", file.display()))
}
