//! Where root keys are kept: in files, or in key services.

mod aws_kms;
mod file;
mod json_client;
mod vault;
mod vault_session;

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use holdfast_crypto::{Fingerprint, KeyringId, SecretKey};
use holdfast_meta::keyring::{RootKey, Wrapping, is_simple_name};
use holdfast_types::{Code, Coded};
use tokio::time::timeout;

use self::file::KeyFiles;
use crate::Options;

pub(crate) const FILE: &str = "file";
pub(crate) const VAULT: &str = "vault";
pub(crate) const AWS_KMS: &str = "aws-kms";
/// Timeout of a request to a key provider. Exceeding it counts as an outage.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a key file that is needed belongs. In `key_file`, it would displace the server's own key.
const WHERE_TO_PUT: &str = "into the folder encryption.key_dir, under any name";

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

impl RootKeyError {
    /// Adds to a denial which key file is needed, and where it belongs.
    fn needing(self, fingerprint: Option<Fingerprint>) -> Self {
        match (self, fingerprint) {
            (Self::Denied(problem), Some(needed)) => Self::Denied(format!(
                "{problem}: put the key with the fingerprint {needed} {WHERE_TO_PUT}"
            )),
            (other, _) => other,
        }
    }
}

impl Coded for RootKeyError {
    fn code(&self) -> Code {
        match self {
            Self::Denied(_) => Code::InvalidArgument,
            Self::Outage(_) => Code::Unavailable,
        }
    }
}

/// A key service, which encrypts the keys of keyrings without showing its own. A ciphertext is valid
/// only for the keyring that it was made for.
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
pub(crate) struct RootKeys {
    files: Option<KeyFiles>,
    services: BTreeMap<String, Box<dyn Provider>>,
}

/// What keeps a root key.
enum KeyStore<'k> {
    Files(&'k KeyFiles),
    Service(&'k dyn Provider),
}

impl RootKeys {
    /// Creates the providers in the settings, without contacting them.
    pub(crate) fn new(options: &Options) -> Result<Self, String> {
        let mut all: BTreeMap<String, Box<dyn Provider>> = BTreeMap::new();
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
        Ok(Self {
            files: KeyFiles::new(options),
            services: all,
        })
    }

    /// Wraps a key, and proves that it can be unwrapped.
    pub(crate) async fn wrap(
        &self,
        root_key: &str,
        keyring: KeyringId,
        key: &SecretKey,
    ) -> Result<Wrapping, RootKeyError> {
        let (ciphertext, fingerprint) = match self.key_store(root_key)? {
            (KeyStore::Files(files), name) => {
                let (ciphertext, used) = ask(root_key, files.encrypt(name, keyring, key)).await?;
                (ciphertext, Some(used))
            }
            (KeyStore::Service(service), name) => (
                ask(root_key, service.encrypt(name, keyring, key)).await?,
                None,
            ),
        };
        let wrapping = Wrapping {
            root_key: root_key.to_owned(),
            ciphertext: ciphertext.into(),
            fingerprint,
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
        let root_key = &wrapping.root_key;
        let key_store = self.key_store(root_key);
        match key_store.map_err(|error| error.needing(wrapping.fingerprint))? {
            (KeyStore::Files(files), name) => {
                let (key, _) = ask(root_key, files.decrypt(name, keyring, wrapping)).await?;
                Ok(key)
            }
            (KeyStore::Service(service), name) => {
                let decrypting = service.decrypt(name, keyring, &wrapping.ciphertext);
                ask(root_key, decrypting).await
            }
        }
    }

    /// The fingerprint that a wrapping has, or else that of the key file which unwraps it.
    pub(crate) async fn fingerprint(
        &self,
        keyring: KeyringId,
        wrapping: &Wrapping,
    ) -> Option<Fingerprint> {
        let key_store = self.key_store(&wrapping.root_key);
        let (None, Ok((KeyStore::Files(files), name))) = (wrapping.fingerprint, key_store) else {
            return wrapping.fingerprint;
        };
        let decrypting = timeout(ANSWER_TIMEOUT, files.decrypt(name, keyring, wrapping));
        let (_, used) = decrypting.await.ok()?.ok()?;
        Some(used)
    }

    /// The key files that can be read.
    pub(crate) async fn key_files(&self) -> Vec<RootKey> {
        let Some(files) = &self.files else {
            return Vec::new();
        };
        let listed = timeout(ANSWER_TIMEOUT, files.list()).await;
        listed.unwrap_or_default()
    }

    fn key_store<'n>(&self, root_key: &'n str) -> Result<(KeyStore<'_>, &'n str), RootKeyError> {
        let (provider, name) = root_key.split_once('/').unwrap_or((root_key, ""));
        let found = match provider {
            FILE => self.files.as_ref().map(KeyStore::Files),
            _ => self
                .services
                .get(provider)
                .map(|it| KeyStore::Service(&**it)),
        };
        let problem = match (found, provider) {
            (Some(found), _) if provider == AWS_KMS || is_simple_name(name) => {
                return Ok((found, name));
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
