//! Root keys in the transit engine of Vault or OpenBao.

use async_trait::async_trait;
use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_crypto::{KeyringId, SecretKey};
use http::StatusCode;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::vault_session::Session;
use super::{
    Provider,
    RootKeyError::{self, Denied, Outage},
    json_client::{bytes_at, not_understood},
};
use crate::VaultOptions;

const NO_SUCH_KEY: &str = "Vault has no such key";

pub(super) struct Vault {
    mount: String,
    session: Session,
}

impl Vault {
    pub(super) fn new(options: &VaultOptions) -> Result<Self, String> {
        Ok(Self {
            mount: options.mount.clone(),
            session: Session::new(options)?,
        })
    }

    async fn call(&self, operation: &str, name: &str, body: Value) -> Result<Value, RootKeyError> {
        let path = format!("{}/{operation}/{name}", self.mount);
        match self.session.post(&path, &body).await? {
            (StatusCode::OK, answer) => Ok(answer),
            (status, answer) => Err(refusal(status, &answer)),
        }
    }
}

/// Classifies an error response as a denial or an outage. Only a response with Vault's list of
/// errors can be a denial; a load balancer's error page has none.
fn refusal(status: StatusCode, answer: &Value) -> RootKeyError {
    let why = match (status.as_u16(), answer["errors"][0].as_str()) {
        (400, Some(said)) if said.contains("key not found") => NO_SUCH_KEY,
        (400, Some(said)) if said.contains("too old") => {
            "Vault has retired this version of the key"
        }
        (400, Some(_)) => "Vault can't use it: it is the wrong key, or of an unsuitable type",
        // A token expires during an outage of Vault, which says nothing about the key.
        (403, Some(said)) if said.contains("invalid token") => {
            return Outage("Vault does not accept the token: renew it".to_owned());
        }
        (403, Some(_)) => "Vault denies access: the token's policy lacks the key",
        (404, Some(_)) => "Vault has no transit engine at this mount",
        _ => return Outage(format!("Vault answers {status}")),
    };
    Denied(why.to_owned())
}

#[async_trait]
impl Provider for Vault {
    async fn encrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Vec<u8>, RootKeyError> {
        // Check that the key exists first. If permitted, Vault's `encrypt` would create a mistyped
        // or deleted key.
        match self.decrypt(name, keyring, b"vault:v1:AAAA").await {
            Err(Denied(why)) if why == NO_SUCH_KEY => return Err(Denied(why)),
            Err(outage @ Outage(_)) => return Err(outage),
            Ok(_) | Err(Denied(_)) => {}
        }
        // Not every type of key takes associated data, so the id is a part of the plaintext.
        let plain = Zeroizing::new([&keyring.0[..], key.expose()].concat());
        let body = json!({ "plaintext": BASE64_STANDARD.encode(plain.as_slice()) });
        let answer = self.call("encrypt", name, body).await?;
        answer["data"]["ciphertext"]
            .as_str()
            .map(Vec::from)
            .ok_or_else(not_understood)
    }

    async fn decrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        ciphertext: &[u8],
    ) -> Result<SecretKey, RootKeyError> {
        let body = json!({ "ciphertext": String::from_utf8_lossy(ciphertext) });
        let plain = bytes_at(self.call("decrypt", name, body).await?, "/data/plaintext")?;
        let key = plain
            .strip_prefix(&keyring.0[..])
            .and_then(SecretKey::from_bytes);
        key.ok_or_else(|| Denied("it has wrapped another keyring".to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_token_is_an_outage() {
        let answer =
            json!({"errors": ["2 errors occurred:\n\t* permission denied\n\t* invalid token\n\n"]});
        assert!(matches!(refusal(StatusCode::FORBIDDEN, &answer), Outage(_)));
    }

    #[test]
    fn only_a_refusal_by_vault_itself_is_a_denial() {
        let of_vault = json!({"errors": ["an echo of the request"]});
        for (status, is_denial) in [
            (400, true),
            (403, true),
            (429, false),
            (500, false),
            (503, false),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let error = refusal(status, &of_vault);
            assert_eq!(matches!(error, Denied(_)), is_denial, "{status}");
            assert!(!error.to_string().contains("echo"));
            assert!(matches!(refusal(status, &Value::Null), Outage(_)));
        }
    }
}
