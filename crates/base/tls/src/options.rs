//! TLS settings: one section for the ports that clients use, one for calls between processes.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// TLS for clients: the public port and the HTTP port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Certificate of this server, followed by those of intermediate CAs, in PEM. Empty: no
    /// TLS for clients.
    pub cert_file: PathBuf,
    /// Private key of the certificate, in PEM and not encrypted.
    pub key_file: PathBuf,
    /// CAs of client certificates, in PEM. If set, the public port refuses clients without a
    /// certificate issued by one of them. The HTTP port never asks for one.
    pub client_ca_file: PathBuf,
    /// `require` TLS, or `allow` clients without it too, while they are switched over.
    pub mode: Mode,
    /// CAs of `cert_file`, in PEM. With them, `holdfast ctl` checks the processes that it
    /// asks for their status. Empty: it does not.
    pub ca_file: PathBuf,
}

/// Whether clients must use TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// Clients without TLS are served too.
    Allow,
    /// Only clients with TLS are answered.
    #[default]
    Require,
}

/// Mutual TLS between the processes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PeerOptions {
    /// Certificate of this process, followed by those of intermediate CAs, in PEM. Empty:
    /// no TLS between processes.
    pub cert_file: PathBuf,
    /// Private key of the certificate, in PEM and not encrypted.
    pub key_file: PathBuf,
    /// CAs of the certificates of all processes, in PEM. Anyone with a certificate issued by one of
    /// them is a member of the cluster, so use a CA that issues no others.
    pub ca_file: PathBuf,
    /// Name in the certificates of all processes. Empty: the host at which each is reached.
    pub server_name: String,
    /// `require` TLS. To switch a running cluster over, restart all processes with `allow`, then
    /// with `prefer`, then with `require`. `allow` accepts connections with and without TLS, and
    /// opens them without; `prefer` accepts both, and opens them with TLS.
    pub mode: PeerMode,
}

/// Whether the processes of a cluster use TLS for their calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerMode {
    /// Accepts connections with and without TLS, and connects without TLS.
    Allow,
    /// Accepts connections with and without TLS, and connects with TLS.
    Prefer,
    /// Accepts and makes only calls with TLS.
    #[default]
    Require,
}

impl Options {
    /// Whether clients can use TLS.
    #[must_use]
    pub fn is_on(&self) -> bool {
        is_set(&self.cert_file)
    }

    /// Checks that the settings are consistent. Does not read the files.
    ///
    /// # Errors
    /// The name of the invalid setting, and what is wrong with it.
    pub fn validate(&self) -> Result<(), String> {
        check_pair(&self.cert_file, &self.key_file)?;
        needs_certificate(self.is_on(), "client_ca_file", &self.client_ca_file)?;
        needs_certificate(self.is_on(), "ca_file", &self.ca_file)
    }
}

impl PeerOptions {
    /// Whether processes can use TLS for their calls.
    #[must_use]
    pub fn is_on(&self) -> bool {
        is_set(&self.cert_file)
    }

    /// Checks that the settings are consistent. Does not read the files.
    ///
    /// # Errors
    /// The name of the invalid setting, and what is wrong with it.
    pub fn validate(&self) -> Result<(), String> {
        check_pair(&self.cert_file, &self.key_file)?;
        needs_certificate(self.is_on(), "ca_file", &self.ca_file)?;
        if self.is_on() && !is_set(&self.ca_file) {
            return Err(
                "ca_file: is needed to check the certificates of other processes".to_owned(),
            );
        }
        Ok(())
    }
}

fn is_set(file: &Path) -> bool {
    !file.as_os_str().is_empty()
}

fn check_pair(cert: &Path, key: &Path) -> Result<(), String> {
    match (is_set(cert), is_set(key)) {
        (true, false) => Err("key_file: is needed for cert_file".to_owned()),
        (false, true) => Err("cert_file: is needed for key_file".to_owned()),
        _ => Ok(()),
    }
}

fn needs_certificate(is_on: bool, key: &str, file: &Path) -> Result<(), String> {
    if is_set(file) && !is_on {
        Err(format!("{key}: has no effect without cert_file"))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_do_not_belong_together_are_refused() {
        #[track_caller]
        fn check(toml: &str, clients: &str, peers: &str) {
            let problem = |checked: Result<(), String>| checked.err().unwrap_or_default();
            let options: Options = toml::from_str(toml).unwrap();
            let found = problem(options.validate());
            assert!(
                found.starts_with(clients) && found.is_empty() == clients.is_empty(),
                "{found}"
            );
            let options: PeerOptions = toml::from_str(toml).unwrap();
            let found = problem(options.validate());
            assert!(
                found.starts_with(peers) && found.is_empty() == peers.is_empty(),
                "{found}"
            );
        }
        check("", "", "");
        check("cert_file = \"c\"\nkey_file = \"k\"", "", "ca_file");
        check(
            "cert_file = \"c\"\nkey_file = \"k\"\nca_file = \"a\"",
            "",
            "",
        );
        check("cert_file = \"c\"", "key_file", "key_file");
        check("key_file = \"k\"", "cert_file", "cert_file");
        check("ca_file = \"a\"", "ca_file", "ca_file");
        check("mode = \"allow\"", "", "");
        assert!(toml::from_str::<Options>("mode = \"prefer\"").is_err());
    }
}
