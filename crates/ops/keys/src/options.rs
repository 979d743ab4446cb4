//! The settings of encryption at rest.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use holdfast_meta::keyring::{is_simple_name, parse_root_keys};
use serde::{Deserialize, Serialize};

use crate::root_keys::{AWS_KMS, FILE, VAULT};

/// Where root keys are, and how often they are checked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// A file of 32 random bytes: the root key `file/default`. It encrypts a new server and every new
    /// database, unless `default_key` names another.
    pub key_file: PathBuf,
    /// A folder of key files. The file `NAME` is the root key `file/NAME`. A keyring or a backup finds its key
    /// here by its fingerprint, whatever the file is called.
    pub key_dir: PathBuf,
    /// The root keys of new databases that name none, separated by commas, such as `vault/holdfast`.
    pub default_key: String,
    /// How often each process unwraps each keyring again, and so notices a revocation: 100 ms to 1 hour.
    #[serde(with = "humantime_serde")]
    pub check_interval: Duration,
    /// How long a database stays unlocked while its key service does not answer.
    #[serde(with = "humantime_serde")]
    pub outage_grace: Duration,
    /// The transit engine of Vault or OpenBao, for the root keys `vault/NAME`.
    pub vault: VaultOptions,
    /// Further Vault servers. The keys of `[encryption.vaults.west]` are `west/NAME`.
    pub vaults: BTreeMap<String, VaultOptions>,
    /// AWS KMS, for the root keys `aws-kms/ID`, where `ID` is a key id, an alias or an ARN.
    pub aws_kms: KmsOptions,
}

/// A Vault or OpenBao server.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VaultOptions {
    /// URL of the Vault or OpenBao server. Empty: it is not used.
    pub address: String,
    /// How a process gets its token: `token_file`, or by a login with `kubernetes` or `approle`. After a login, the
    /// process renews the token itself.
    pub auth_method: VaultAuthMethod,
    /// For `token_file`: a file with the token. It is read for each request, so Vault Agent can renew it.
    pub token_file: PathBuf,
    /// For `kubernetes`: the name of the role. For `approle`: the role ID.
    pub role: String,
    /// For `kubernetes`: a file with the token of the service account.
    pub jwt_file: PathBuf,
    /// For `approle`: a file with the secret ID.
    pub secret_id_file: PathBuf,
    /// The path at which the auth method is mounted. Empty: its name.
    pub auth_mount: String,
    /// The path at which the transit engine is mounted.
    pub mount: String,
    /// The namespace. Empty: none.
    pub namespace: String,
    /// The CA certificates (PEM) of the server. Empty: those of the system.
    pub ca_file: PathBuf,
}

/// How a process gets its token for Vault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VaultAuthMethod {
    /// Another program keeps a token in a file.
    TokenFile,
    /// The process logs in with the token of its service account.
    Kubernetes,
    /// The process logs in with a role ID and a secret ID.
    Approle,
}

/// AWS KMS.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct KmsOptions {
    /// The region of keys that are not named by an ARN. Empty: KMS is not used.
    pub region: String,
    /// The URL of KMS in that region. Empty: its public endpoint.
    pub endpoint: String,
    /// An AWS credentials file with the profile `default`. Empty: the environment, or the identity of
    /// the machine.
    pub credentials_file: PathBuf,
    /// The URL of an HTTP proxy through which KMS is reached. Empty: none, whatever the environment says.
    pub proxy: String,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            key_file: PathBuf::new(),
            key_dir: PathBuf::new(),
            default_key: String::new(),
            check_interval: Duration::from_secs(30),
            outage_grace: Duration::from_secs(3600),
            vault: VaultOptions::default(),
            vaults: BTreeMap::new(),
            aws_kms: KmsOptions::default(),
        }
    }
}

impl Default for VaultOptions {
    fn default() -> Self {
        Self {
            address: String::new(),
            auth_method: VaultAuthMethod::TokenFile,
            token_file: PathBuf::new(),
            role: String::new(),
            jwt_file: "/var/run/secrets/kubernetes.io/serviceaccount/token".into(),
            secret_id_file: PathBuf::new(),
            auth_mount: String::new(),
            mount: "transit".to_owned(),
            namespace: String::new(),
            ca_file: PathBuf::new(),
        }
    }
}

pub(crate) fn if_set(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}

impl Options {
    /// Checks the settings. `data` are the folders with what the keys protect. A key that is missing
    /// is no error here: it locks only its own databases.
    ///
    /// # Errors
    /// The setting, and what is wrong with it.
    pub fn validate(&self, data: &[&Path]) -> Result<(), String> {
        let interval = self.check_interval;
        if !(100..=3_600_000).contains(&interval.as_millis()) {
            return Err(format!("check_interval: {interval:?} is not in 100ms..=1h"));
        }
        let real = |path: &Path| {
            path.canonicalize()
                .or_else(|_| std::path::absolute(path))
                .ok()
        };
        for (setting, path) in [("key_file", &self.key_file), ("key_dir", &self.key_dir)] {
            let Some(path) = real(path) else { continue };
            let mut folders = data.iter().filter_map(|folder| real(folder));
            if let Some(folder) = folders.find(|folder| path.starts_with(folder)) {
                return Err(format!(
                    "{setting}: it is inside {}, so every copy of the data would have the key: move it elsewhere",
                    folder.display()
                ));
            }
        }
        if !self.default_key.is_empty() {
            parse_root_keys(&self.default_key).map_err(|it| format!("default_key: {it}"))?;
        }
        if !self.vault.address.is_empty() {
            self.vault.validate().map_err(|it| format!("vault.{it}"))?;
        }
        for (name, vault) in &self.vaults {
            if !is_simple_name(name) || [FILE, VAULT, AWS_KMS].contains(&name.as_str()) {
                return Err(format!("vaults: {name:?} can't be the name of a provider"));
            }
            vault
                .validate()
                .map_err(|it| format!("vaults.{name}.{it}"))?;
        }
        if !self.aws_kms.proxy.is_empty() {
            check_url("aws_kms.proxy", &self.aws_kms.proxy)?;
        }
        match self.aws_kms.endpoint.as_str() {
            "" => Ok(()),
            url => check_url("aws_kms.endpoint", url),
        }
    }

    pub(crate) fn default_root_keys(&self) -> Vec<String> {
        let of_file = if_set(&self.key_file).map(|_| format!("{FILE}/default"));
        parse_root_keys(&self.default_key).unwrap_or_else(|_| Vec::from_iter(of_file))
    }
}

impl VaultOptions {
    /// The file with the secret of the auth method, and the name of its setting.
    pub(crate) fn credential_file(&self) -> (&'static str, &Path) {
        match self.auth_method {
            VaultAuthMethod::TokenFile => ("token_file", &self.token_file),
            VaultAuthMethod::Kubernetes => ("jwt_file", &self.jwt_file),
            VaultAuthMethod::Approle => ("secret_id_file", &self.secret_id_file),
        }
    }

    fn validate(&self) -> Result<(), String> {
        check_url("address", &self.address)?;
        let (setting, file) = self.credential_file();
        if_set(file).ok_or_else(|| format!("{setting}: it is not set"))?;
        if self.auth_method != VaultAuthMethod::TokenFile && self.role.is_empty() {
            return Err("role: it is not set".to_owned());
        }
        if !self.auth_mount.split_terminator('/').all(is_simple_name) {
            return Err("auth_mount: it is not a path such as kubernetes".to_owned());
        }
        if self.mount.split('/').all(is_simple_name) {
            Ok(())
        } else {
            Err("mount: it is not a path such as transit".to_owned())
        }
    }
}

fn check_url(setting: &str, url: &str) -> Result<(), String> {
    match reqwest::Url::parse(url) {
        Ok(url) if ["http", "https"].contains(&url.scheme()) && !url.authority().contains('@') => {
            Ok(())
        }
        _ => Err(format!(
            "{setting}: it is not a URL such as https://HOST:PORT"
        )),
    }
}
