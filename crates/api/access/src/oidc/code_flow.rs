//! How the console gets an ID token: the authorization code flow with PKCE (RFC 7636).
//!
//! The browser keeps the state of a login, so each step may reach another proxy. The server makes
//! the requests, so the provider needs no CORS, and the client's secret stays here.

use std::{sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use holdfast_runtime::Secret;
use ring::digest::{SHA256, digest};

use super::{
    Provider,
    issuer::{Published, endpoint},
};

/// A login that has begun.
#[derive(Debug)]
pub struct Authorization {
    /// The provider's login page.
    pub url: String,
    /// The OAuth `state`. The browser must accept only a redirect that repeats it.
    pub state: String,
    /// The PKCE verifier, which proves that whoever redeems the code also began the login.
    pub verifier: Secret,
}

/// What the console keeps while its user is logged in.
#[derive(Debug)]
pub struct Tokens {
    /// The token that authenticates the console's calls.
    pub id_token: Secret,
    /// How long the ID token is valid.
    pub expires_in: Duration,
    /// The token for getting the next ID token, if the provider issues one.
    pub refresh_token: Option<Secret>,
}

impl Provider {
    /// Whether the console is a client of the provider.
    #[must_use]
    pub fn serves_console(&self) -> bool {
        !self.options.client_id.is_empty()
    }

    /// Begins a login. The provider checks that `redirect_uri` is registered for the console.
    ///
    /// # Errors
    /// The provider is unavailable, or has no login page.
    pub async fn authorize(&self, redirect_uri: &str) -> Result<Authorization, String> {
        let published = self.published().await?;
        let page = &published.discovery.authorization_endpoint;
        let mut url = endpoint("authorization_endpoint", page)?;
        let random = || URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>());
        let state = random();
        let verifier = Secret::new(random());
        let challenge = challenge_of(&verifier);
        url.query_pairs_mut()
            .extend_pairs(
                self.options
                    .login_parameters
                    .iter()
                    .filter_map(|entry| entry.split_once('=')),
            )
            .append_pair("response_type", "code")
            .append_pair("client_id", &self.options.client_id)
            .append_pair("redirect_uri", redirect_uri)
            .append_pair("scope", &self.options.scopes.join(" "))
            .append_pair("state", &state)
            .append_pair("code_challenge", &challenge)
            .append_pair("code_challenge_method", "S256")
            // The nonce makes a stolen code useless here even if the provider ignores PKCE.
            .append_pair("nonce", &challenge);
        Ok(Authorization {
            url: url.into(),
            state,
            verifier,
        })
    }

    /// Completes a login by exchanging the browser's authorization code for tokens.
    ///
    /// # Errors
    /// The provider rejects the code, or this server rejects the token.
    pub async fn redeem(
        &self,
        code: &Secret,
        verifier: &Secret,
        redirect_uri: &str,
    ) -> Result<Tokens, String> {
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code.reveal()),
            ("code_verifier", verifier.reveal()),
            ("redirect_uri", redirect_uri),
        ];
        Box::pin(self.exchange(&grant, Some(challenge_of(verifier)))).await
    }

    /// Exchanges a refresh token for new tokens.
    ///
    /// # Errors
    /// The provider has ended the login, or this server refuses the token.
    pub async fn refresh(&self, refresh_token: &Secret) -> Result<Tokens, String> {
        let grant = [
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh_token.reveal()),
        ];
        Box::pin(self.exchange(&grant, None)).await
    }

    async fn exchange(
        &self,
        grant: &[(&str, &str)],
        nonce: Option<String>,
    ) -> Result<Tokens, String> {
        let published = self.published().await?;
        let issued = self.issuer.exchange(&published.discovery, grant).await?;
        let identity = self.verify(&issued.id_token).await;
        let identity = identity.map_err(|why| why.to_string())?;
        if nonce.is_some() && identity.nonce != nonce {
            return Err("the token belongs to another login: log in again".to_owned());
        }
        Ok(Tokens {
            id_token: issued.id_token,
            expires_in: Duration::from_millis(identity.expires_ms.saturating_sub(self.now_ms())),
            refresh_token: issued.refresh_token,
        })
    }

    async fn published(&self) -> Result<Arc<Published>, String> {
        match self.refresher.current() {
            Some(published) => Ok(published),
            None => self.refresher.fetch().await.map_err(|why| why.to_string()),
        }
    }
}

fn challenge_of(verifier: &Secret) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.reveal().as_bytes()))
}
