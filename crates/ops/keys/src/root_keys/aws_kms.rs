//! Root keys in AWS KMS. Credentials are found, and requests signed, as for S3.

use async_trait::async_trait;
use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_crypto::{KeyringId, SecretKey};
use holdfast_storage_s3::Credentials;
use http::{HeaderMap, StatusCode};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{
    Provider,
    RootKeyError::{self, Denied, Outage},
    json_client::{JsonClient, bytes_at, not_understood},
};
use crate::KmsOptions;

/// The KMS errors that mean that the key is unusable or forbidden. The status alone can't tell:
/// throttling, an expired session and a wrong clock also return 400.
const DENIALS: [&str; 9] = [
    "AccessDeniedException",
    "DisabledException",
    "IncorrectKeyException",
    "InvalidCiphertextException",
    "InvalidKeyUsageException",
    "KMSInvalidStateException",
    "NotFoundException",
    "UnrecognizedClientException",
    "ValidationException",
];

pub(super) struct Kms {
    options: KmsOptions,
    client: JsonClient,
    /// Cached credentials. Cleared after a refusal, so that the next request gets new ones.
    credentials: Mutex<Option<AwsCredentialProvider>>,
}

impl Kms {
    pub(super) fn new(options: &KmsOptions) -> Result<Self, String> {
        Ok(Self {
            options: options.clone(),
            client: JsonClient::new(None, Some(&*options.proxy).filter(|url| !url.is_empty()))?,
            credentials: Mutex::default(),
        })
    }

    fn credentials(&self) -> Result<AwsCredentialProvider, String> {
        let mut known = self.credentials.lock();
        if let Some(provider) = &*known {
            return Ok(provider.clone());
        }
        let options = holdfast_storage_s3::Options {
            credentials_file: self.options.credentials_file.clone(),
            ..Default::default()
        };
        #[expect(
            clippy::disallowed_methods,
            reason = "secrets are no settings, because commands show those"
        )]
        let found = Credentials::load(&options, |name| std::env::var(name).ok())?;
        Ok(known
            .insert(found.aws_provider(&self.options.region)?)
            .clone())
    }

    async fn signed_headers(
        &self,
        operation: &str,
        region: &str,
        url: &str,
        body: &str,
    ) -> Result<HeaderMap, String> {
        // The error is not passed on, because it could echo the response of a credential source.
        let credential = self.credentials()?.get_credential().await;
        let credential = credential.map_err(|_| "there are no AWS credentials")?;
        let mut request = http::Request::post(url)
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{operation}"))
            .body(body.to_owned().into())
            .map_err(|error| error.to_string())?;
        let signed =
            AwsAuthorizer::new(&credential, "kms", region).try_authorize(&mut request, None);
        signed.map_err(|_| "the AWS credentials can't sign a request")?;
        Ok(request.into_parts().0.headers)
    }

    async fn call(
        &self,
        operation: &str,
        name: &str,
        keyring: KeyringId,
        mut body: Value,
    ) -> Result<Value, RootKeyError> {
        body["EncryptionContext"] = json!({ "holdfast:keyring": keyring.to_string() });
        let (region, url) = endpoint(&self.options, name)?;
        let body = body.to_string();
        let headers = self.signed_headers(operation, region, &url, &body).await;
        let request = self.client.post(&url).headers(headers.map_err(Outage)?);
        let (status, answer) = self.client.send(request.body(body)).await?;
        if status == StatusCode::OK {
            return Ok(answer);
        }
        *self.credentials.lock() = None;
        Err(refusal(status, &answer))
    }
}

/// Tells a denial from an outage. The message of KMS is not repeated, because it may echo the request.
fn refusal(status: StatusCode, answer: &Value) -> RootKeyError {
    let kind = answer["__type"]
        .as_str()
        .and_then(|it| it.rsplit('#').next());
    let kind =
        kind.filter(|it| it.ends_with("Exception") && it.chars().all(|c| c.is_ascii_alphabetic()));
    let message = answer["message"].as_str().or(answer["Message"].as_str());
    // External and CloudHSM key stores report their own failures as an invalid state too.
    let names_key_state =
        message.is_some_and(|it| it.contains(" is pending ") || it.contains(" is disabled"));
    match kind {
        Some("KMSInvalidStateException") if !names_key_state => {
            Outage("KMS answers KMSInvalidStateException: check the key store".to_owned())
        }
        Some(kind) if DENIALS.contains(&kind) => Denied(format!("KMS answers {kind}")),
        Some(kind) => Outage(format!("KMS answers {kind}")),
        None => Outage(format!("KMS answers {status}")),
    }
}

/// The region of a key, and the URL of KMS there.
fn endpoint<'a>(options: &'a KmsOptions, name: &'a str) -> Result<(&'a str, String), RootKeyError> {
    let of_arn = name
        .strip_prefix("arn:")
        .and_then(|arn| arn.split(':').nth(2));
    let region = of_arn.unwrap_or(&options.region);
    if region == options.region && !options.endpoint.is_empty() {
        return Ok((region, options.endpoint.clone()));
    }
    // Validate the region, which becomes part of a host name: `kms.s3.amazonaws.com` would be
    // somebody's bucket.
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_lowercase());
    let parts = region.rsplit_once('-');
    if !parts.is_some_and(|(words, number)| {
        words.split('-').all(is_word) && number.parse::<u8>().is_ok()
    }) {
        return Err(Denied("its region is not valid".to_owned()));
    }
    let country = if region.starts_with("cn-") { ".cn" } else { "" };
    Ok((
        region,
        format!("https://kms.{region}.amazonaws.com{country}/"),
    ))
}

#[async_trait]
impl Provider for Kms {
    async fn encrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Vec<u8>, RootKeyError> {
        let body = json!({ "KeyId": name, "Plaintext": BASE64_STANDARD.encode(key.expose()) });
        let answer = self.call("Encrypt", name, keyring, body).await?;
        Ok(bytes_at(answer, "/CiphertextBlob")?.to_vec())
    }

    async fn decrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        ciphertext: &[u8],
    ) -> Result<SecretKey, RootKeyError> {
        // The ciphertext names its key, so an alias can move on to a new one.
        let body = json!({ "CiphertextBlob": BASE64_STANDARD.encode(ciphertext) });
        let answer = self.call("Decrypt", name, keyring, body).await?;
        SecretKey::from_bytes(&bytes_at(answer, "/Plaintext")?).ok_or_else(not_understood)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_state_denies_only_if_it_is_the_state_of_the_key() {
        for (message, is_denial) in [
            ("key/a is pending deletion.", true),
            ("key/a is pending import.", true),
            (
                "The external key store proxy did not respond in time.",
                false,
            ),
        ] {
            let answer = json!({"__type": "KMSInvalidStateException", "message": message});
            let error = refusal(StatusCode::BAD_REQUEST, &answer);
            assert_eq!(matches!(error, Denied(_)), is_denial, "{message}");
        }
    }

    #[test]
    fn an_arn_chooses_only_the_region() {
        let options = KmsOptions {
            region: "eu-west-1".to_owned(),
            ..KmsOptions::default()
        };
        let url = |name: &str| endpoint(&options, name).ok().map(|found| found.1);
        assert_eq!(
            url("alias/a").unwrap(),
            "https://kms.eu-west-1.amazonaws.com/"
        );
        assert_eq!(
            url("arn:aws:kms:us-gov-east-1:1:key/a").unwrap(),
            "https://kms.us-gov-east-1.amazonaws.com/"
        );
        for region in ["", "s3", "s3-eu-west-1", "a.invalid/b-1"] {
            assert_eq!(url(&format!("arn:aws:kms:{region}:1:key/a")), None);
        }
    }
}
