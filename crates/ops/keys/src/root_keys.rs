//! The providers of root keys, by name.

mod aws_kms;
mod file;
mod json_client;
mod vault;
mod vault_session;

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use holdfast_crypto::{KeyringId, SecretKey};
use holdfast_meta::keyring::Wrapping;
use holdfast_types::{Code, Coded};
use tokio::time::timeout;

use crate::{Options, options::if_set};

pub(crate) const FILE: &str = "file";
pub(crate) const VAULT: &str = "vault";
pub(crate) const AWS_KMS: &str = "aws-kms";
/// Timeout of a request to a key provider. Exceeding it counts as an outage.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a root key can't be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RootKeyError {
    /// The key is missing, wrong, disabled or forbidden.
    #[error("{0}")]
    Denied(String),
    /// The key service is unavailable, so the state of the key is unknown.
    #[error("{0}")]
    Outage(String),
}

impl Coded for RootKeyError {
    fn code(&self) -> Code {
        match self {
            Self::Denied(_) => Code::InvalidArgument,
            Self::Outage(_) => Code::Unavailable,
        }
    }
}

/// Encrypts the keys of keyrings. A ciphertext is valid only for the keyring that it was made for.
#[async_trait]
trait Provider: Send + Sync {
    async fn encrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Vec<u8>, RootKeyError>;

    async fn decrypt(
        &self,
        name: &str,
        keyring: KeyringId,
        ciphertext: &[u8],
    ) -> Result<SecretKey, RootKeyError>;
}

/// The providers in the settings.
pub(crate) struct RootKeys(BTreeMap<String, Box<dyn Provider>>);

impl RootKeys {
    /// Creates the providers in the settings, without contacting them.
    pub(crate) fn new(options: &Options) -> Result<Self, String> {
        let mut all: BTreeMap<String, Box<dyn Provider>> = BTreeMap::new();
        if if_set(&options.key_file)
            .or(if_set(&options.key_dir))
            .is_some()
        {
            all.insert(FILE.to_owned(), Box::new(file::KeyFiles::new(options)));
        }
        let further = options.vaults.iter().map(|(name, it)| (name.as_str(), it));
        for (name, vault) in further.chain([(VAULT, &options.vault)]) {
            if !vault.address.is_empty() {
                let vault = vault::Vault::new(vault).map_err(|it| format!("{name}: {it}"))?;
                all.insert(name.to_owned(), Box::new(vault));
            }
        }
        if !options.aws_kms.region.is_empty() {
            let kms = aws_kms::Kms::new(&options.aws_kms).map_err(|it| format!("aws_kms: {it}"))?;
            all.insert(AWS_KMS.to_owned(), Box::new(kms));
        }
        Ok(Self(all))
    }

    /// Wraps a key, and proves that it can be unwrapped.
    pub(crate) async fn wrap(
        &self,
        root_key: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Wrapping, RootKeyError> {
        let (provider, name) = self.provider(root_key)?;
        let ciphertext = ask(root_key, provider.encrypt(name, keyring, key)).await?;
        let wrapping = Wrapping {
            root_key: root_key.to_owned(),
            ciphertext: ciphertext.into(),
        };
        if self.unwrap(keyring, &wrapping).await?.expose() == key.expose() {
            Ok(wrapping)
        } else {
            Err(RootKeyError::Denied(format!(
                "root key {root_key} does not decrypt what it has encrypted"
            )))
        }
    }

    pub(crate) async fn unwrap(
        &self,
        keyring: KeyringId,
        wrapping: &Wrapping,
    ) -> Result<SecretKey, RootKeyError> {
        let (provider, name) = self.provider(&wrapping.root_key)?;
        ask(
            &wrapping.root_key,
            provider.decrypt(name, keyring, &wrapping.ciphertext),
        )
        .await
    }

    fn provider<'n>(&self, root_key: &'n str) -> Result<(&dyn Provider, &'n str), RootKeyError> {
        let (provider, name) = root_key.split_once('/').unwrap_or((root_key, ""));
        let problem = match (self.0.get(provider), provider) {
            (Some(found), _) if provider == AWS_KMS || is_simple_name(name) => {
                return Ok((&**found, name));
            }
            (Some(_), _) => {
                "a name has only letters, digits, '-', '_' and '.', and no '.' at its start"
            }
            (None, FILE) => "neither encryption.key_file nor encryption.key_dir is set",
            (None, VAULT) => "encryption.vault.address is not set",
            (None, AWS_KMS) => "encryption.aws_kms.region is not set",
            (None, _) => "its provider is not file, vault, aws-kms or one of encryption.vaults",
        };
        Err(RootKeyError::Denied(format!(
            "root key {root_key}: {problem}"
        )))
    }
}

/// Whether a name can be one component of a path or a URL.
pub(crate) fn is_simple_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=128).contains(&name.len()) && !name.starts_with('.') && name.chars().all(is_allowed)
}

/// Limits the time of a request, counts it, and adds the root key to its error.
async fn ask<T>(
    root_key: &str,
    request: impl Future<Output = Result<T, RootKeyError>>,
) -> Result<T, RootKeyError> {
    use RootKeyError::{Denied, Outage};
    let named = |problem: &str| format!("root key {root_key}: {problem}");
    let (outcome, answer) = match timeout(ANSWER_TIMEOUT, request).await {
        Ok(Ok(answer)) => ("ok", Ok(answer)),
        Ok(Err(Denied(problem))) => ("denied", Err(Denied(named(&problem)))),
        Ok(Err(Outage(problem))) => ("outage", Err(Outage(named(&problem)))),
        Err(_) => ("outage", Err(Outage(named("its provider does not answer")))),
    };
    metrics::counter!("holdfast_root_key_requests_total", "outcome" => outcome).increment(1);
    answer
}
