//! Which tokens are valid, and who they stand for.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use jsonwebtoken::{
    DecodingKey, Header, Validation,
    dangerous::insecure_decode,
    errors::ErrorKind,
    jwk::{Jwk, KeyAlgorithm, PublicKeyUse},
};
use parking_lot::Mutex;
use serde_json::Value;

use super::{OidcOptions, signatures};
use crate::names::shorten;

/// How far the provider's clock may be ahead. Expiry has no such allowance.
const SKEW_MAX_MS: u64 = 60_000;
/// Maximum number of verified tokens that are cached.
const CACHED_MAX: usize = 10_000;
/// The limit of OpenID Connect for the claim `sub`.
const SUBJECT_BYTES_MAX: usize = 255;

/// Why a token is refused. No message repeats a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// No identity provider is configured.
    #[error("the token is a JWT, but this server has no single sign-on: set auth.oidc.issuer")]
    NoProvider,
    /// The token exceeds the size limit.
    #[error("the token has more than 32 KiB: have the provider put fewer groups into it")]
    TooLong,
    /// The token can't be parsed, or lacks a claim.
    #[error("the token is not a signed JWT with the claims iss, sub, aud and exp")]
    Malformed,
    /// The token is signed with a shared secret.
    #[error("the token's algorithm is not accepted: use RSA, ES256, ES384 or EdDSA")]
    Algorithm,
    /// It is from another provider.
    #[error("the token's issuer is not the one in auth.oidc.issuer, nor one in auth.issuers")]
    Issuer,
    /// The token was altered, or its signing key was withdrawn.
    #[error("the token's signature matches no current key of the provider: get a new token")]
    Signature,
    /// The token is meant for another service.
    #[error("the token's audience is not in the setting audiences of its issuer")]
    Audience,
    /// The token has expired.
    #[error("the token has expired: get a new one")]
    Expired,
    /// The token is not valid yet.
    #[error("the token is not valid yet: compare the clocks of the server and the provider")]
    Early,
    /// The provider knows the user, but the settings give it no role.
    #[error(
        "the token has no group with a role: check the settings group_roles and groups_claim of its issuer"
    )]
    NoRole,
    /// The token has a pointer in place of its groups, as Entra ID sends it for more than 200.
    #[error(
        "the provider has left the groups out of the token, because the user has too many: have it send only the groups that are assigned to this application, or application roles"
    )]
    GroupsOverage,
    /// It may be valid.
    #[error(
        "the identity provider is unavailable, and the server's log says why: try again, or log in with a password"
    )]
    Unavailable,
}

/// What a verified token says.
#[derive(Debug)]
pub struct Identity {
    /// `ISSUER#SUBJECT`, which can't be the name of a local user.
    pub(crate) user: String,
    /// The display name. Users may be able to choose it, so it is never used for authorization.
    pub name: String,
    pub(crate) roles: BTreeSet<String>,
    pub(super) nonce: Option<String>,
    pub(super) expires_ms: u64,
    not_before_ms: u64,
    key: Arc<Jwk>,
}

impl Identity {
    fn of(claims: &Value, key: &Arc<Jwk>, options: &OidcOptions) -> Result<Self, TokenError> {
        let subject = claims["sub"].as_str();
        let subject = subject.filter(|it| (1..=SUBJECT_BYTES_MAX).contains(&it.len()));
        let subject = subject.ok_or(TokenError::Malformed)?;
        let groups: Vec<&str> = match claim(claims, &options.groups_claim) {
            Value::Array(groups) => groups.iter().filter_map(Value::as_str).collect(),
            single => single.as_str().into_iter().collect(),
        };
        let roles = options.roles_of(subject, &groups);
        if roles.is_empty() {
            let is_overage = claims["_claim_names"].get(&options.groups_claim).is_some()
                || claims["hasgroups"] == true;
            return Err(if is_overage {
                TokenError::GroupsOverage
            } else {
                TokenError::NoRole
            });
        }
        let unix_ms = |seconds: &Value| match seconds.as_f64() {
            Some(seconds) => Ok((seconds * 1e3) as u64),
            None => Err(TokenError::Malformed),
        };
        let name = claim(claims, &options.name_claim).as_str();
        Ok(Self {
            user: format!("{}#{subject}", options.issuer),
            name: shorten(name.unwrap_or(subject)).to_owned(),
            roles,
            nonce: claims["nonce"].as_str().map(str::to_owned),
            expires_ms: unix_ms(&claims["exp"])?,
            not_before_ms: claims.get("nbf").map_or(Ok(0), unix_ms)?,
            key: Arc::clone(key),
        })
    }

    pub(super) fn check_time(&self, now_ms: u64) -> Result<(), TokenError> {
        if now_ms >= self.expires_ms {
            Err(TokenError::Expired)
        } else if now_ms.saturating_add(SKEW_MAX_MS) < self.not_before_ms {
            Err(TokenError::Early)
        } else {
            Ok(())
        }
    }
}

/// Finds a claim by its path. A key may itself have dots, as `kubernetes.io` does in
/// `kubernetes.io.namespace`. Returns null if there is no such claim.
fn claim<'c>(claims: &'c Value, path: &str) -> &'c Value {
    let mut nested = path.match_indices('.').map(|(dot, _)| {
        claims
            .get(&path[..dot])
            .map_or(&Value::Null, |inner| claim(inner, &path[dot + 1..]))
    });
    claims
        .get(path)
        .or_else(|| nested.find(|value| !value.is_null()))
        .unwrap_or(&Value::Null)
}

/// Checks that a token was issued for this server.
fn check_audience(claims: &Value, options: &OidcOptions) -> Result<(), TokenError> {
    // The access tokens of Cognito have no `aud`, and name their client instead.
    let is_cognito = claims.get("aud").is_none() && claims["token_use"] == "access";
    let named = match &claims[if is_cognito { "client_id" } else { "aud" }] {
        Value::Array(all) => all.as_slice(),
        one @ Value::String(_) => std::slice::from_ref(one),
        _ => return Err(TokenError::Malformed),
    };
    let is_accepted = options
        .accepted_audiences()
        .into_iter()
        .any(|accepted| named.iter().any(|it| it == accepted));
    is_accepted.then_some(()).ok_or(TokenError::Audience)
}

/// One fetched set of the provider's keys, with a cache of the tokens they verified. Both are
/// dropped together, so no cached token outlives a withdrawn key.
pub(super) struct KeySet {
    keys: Vec<(Arc<Jwk>, DecodingKey)>,
    verified: Mutex<HashMap<blake3::Hash, Arc<Identity>>>,
}

impl KeySet {
    /// Parses the published keys. Skips encryption keys and unknown key types, as RFC 7517 asks.
    pub(super) fn new(published: Vec<Value>) -> Self {
        signatures::install();
        let usable = |key: Value| {
            let jwk: Jwk = serde_json::from_value(key).ok()?;
            let key = DecodingKey::from_jwk(&jwk).ok()?;
            let signs = matches!(
                jwk.common.public_key_use,
                None | Some(PublicKeyUse::Signature)
            );
            signs.then(|| (Arc::new(jwk), key))
        };
        Self {
            keys: published.into_iter().filter_map(usable).collect(),
            verified: Mutex::default(),
        }
    }

    pub(super) fn has_key_of(&self, identity: &Identity) -> bool {
        self.keys.iter().any(|(jwk, _)| *jwk == identity.key)
    }

    /// Verifies a token's signature and claims, except for its validity period.
    pub(super) fn verify(
        &self,
        token: &str,
        options: &OidcOptions,
    ) -> Result<Arc<Identity>, TokenError> {
        let digest = blake3::hash(token.as_bytes());
        if let Some(identity) = self.verified.lock().get(&digest) {
            return Ok(Arc::clone(identity));
        }
        let identity = Arc::new(self.decode(token, options)?);
        let mut verified = self.verified.lock();
        if verified.len() >= CACHED_MAX {
            verified.clear();
        }
        verified.insert(digest, Arc::clone(&identity));
        Ok(identity)
    }

    fn decode(&self, token: &str, options: &OidcOptions) -> Result<Identity, TokenError> {
        let Header { alg, kid, .. } = check_unverified(token, options)?;
        let mut validation = Validation::new(alg);
        validation.set_required_spec_claims(&["iss", "sub", "exp"]);
        validation.set_issuer(&[&options.issuer]);
        validation.validate_aud = false;
        // The time comes from `Clock`, and is checked at each call.
        validation.validate_exp = false;
        let candidates = self.keys.iter().filter(|(jwk, key)| {
            key.family() == alg.family()
                && (kid.is_none() || kid == jwk.common.key_id)
                && (jwk.common.key_algorithm).is_none_or(|it| it == KeyAlgorithm::from(alg))
        });
        for (jwk, key) in candidates {
            let decoded = jsonwebtoken::decode::<Value>(token, key, &validation);
            match decoded.map_err(jsonwebtoken::errors::Error::into_kind) {
                Ok(decoded) => {
                    check_audience(&decoded.claims, options)?;
                    return Identity::of(&decoded.claims, jwk, options);
                }
                Err(ErrorKind::InvalidSignature) => {}

                Err(_) => return Err(TokenError::Malformed),
            }
        }
        Err(TokenError::Signature)
    }
}

/// Rejects a token that no key could make valid, so that it does not trigger a fetch of the keys.
pub(super) fn check_unverified(token: &str, options: &OidcOptions) -> Result<Header, TokenError> {
    let token = insecure_decode::<Value>(token).map_err(|_| TokenError::Malformed)?;
    if !signatures::is_supported(token.header.alg) {
        return Err(TokenError::Algorithm);
    }
    if token.claims["iss"] != options.issuer {
        return Err(TokenError::Issuer);
    }
    Ok(token.header)
}
