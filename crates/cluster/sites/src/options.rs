//! The settings of a site.

use std::{path::PathBuf, time::Duration};

use holdfast_runtime::Reloadable;
use serde::{Deserialize, Serialize};

/// Settings of a server with several regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Makes an empty server a standby of the one at this URL, such as `https://primary:19530`. Once
    /// it has joined, `holdfast region` decides which site is the primary.
    pub standby_of: String,
    /// Name of this site. Empty: `site-1` for the first primary, then `site-2` and so on.
    pub name: String,
    /// Where clients and other sites reach this one. Empty: `grpc_advertised`, or the address that
    /// it listens on.
    pub address: String,
    /// File with `user:password` or an API key of a user with the role `admin`, for calls to other
    /// sites. Every site needs one if clients must log in. It can be changed without a restart.
    pub token_file: PathBuf,
    /// CAs of the other sites' certificates, in PEM. Needed for `https://`.
    pub ca_file: PathBuf,
    /// Client certificate in PEM, for sites that have `tls.client_ca_file`.
    pub cert_file: PathBuf,
    /// Its private key, in PEM and not encrypted.
    pub key_file: PathBuf,
    /// Maximum bytes per second that this site reads from a primary. Records go before files. 0: no
    /// limit.
    pub bandwidth_max: Reloadable<u64>,
    /// Whether a large import waits while standby sites copy its files, so that it does not hold up
    /// other writes there. In synchronous mode it always does.
    pub throttle_imports: bool,
    /// Whether a primary acknowledges only what a standby site has too: `off`, `fall_back` (unless
    /// the standby site is away) or `wait` (changes fail while it is away).
    pub synchronous: Synchronous,
    /// Turns on automatic failover. A place at a third site, the same for all sites:
    /// `etcd://host:2379,host:2379/prefix` (`etcds://` with `ca_file`), or a bucket or a shared folder,
    /// written like the location of a backup.
    pub witness: String,
    /// Another site counts as away after this long without an answer. An automatic failover takes
    /// three and a half times as long. 200ms to 10min.
    #[serde(with = "humantime_serde")]
    pub peer_timeout: Duration,
}

/// Whether acknowledgements wait for a standby site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Synchronous {
    /// They don't.
    #[default]
    Off,
    /// They do, except while it is away.
    FallBack,
    /// They do, and changes fail while it is away.
    Wait,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            standby_of: String::new(),
            name: String::new(),
            address: String::new(),
            token_file: PathBuf::new(),
            ca_file: PathBuf::new(),
            cert_file: PathBuf::new(),
            key_file: PathBuf::new(),
            bandwidth_max: Reloadable::from(0),
            throttle_imports: true,
            synchronous: Synchronous::Off,
            witness: String::new(),
            peer_timeout: Duration::from_secs(2),
        }
    }
}

impl Options {
    /// Checks the settings. Does not read the files.
    ///
    /// # Errors
    /// The key and what is wrong with it.
    pub fn validate(&self) -> Result<(), String> {
        for (key, url) in [("standby_of", &self.standby_of), ("address", &self.address)] {
            if !url.is_empty() {
                crate::link::endpoint(url).map_err(|problem| format!("{key}: {problem}"))?;
            }
        }
        let is_set = |file: &PathBuf| !file.as_os_str().is_empty();
        if self.standby_of.starts_with("https://") && !is_set(&self.ca_file) {
            return Err("ca_file: is needed for a standby_of with https://".to_owned());
        }
        if is_set(&self.cert_file) != is_set(&self.key_file) {
            return Err("cert_file and key_file need each other".to_owned());
        }
        if !(Duration::from_millis(200)..=Duration::from_secs(600)).contains(&self.peer_timeout) {
            let timeout = self.peer_timeout;
            return Err(format!("peer_timeout: {timeout:?} is not in 200ms..=10min"));
        }
        if self.synchronous == Synchronous::Wait && !self.witness.is_empty() {
            return Err(
                "witness: a site that has taken over has no standby site to wait for: set synchronous to \"fall_back\", or do \
                 without a witness"
                    .to_owned(),
            );
        }
        let ordinary = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if self.name.len() > 64 || !self.name.chars().all(ordinary) {
            let name = &self.name;
            return Err(format!(
                "name: {name:?} is not up to 64 letters, digits, '-', '_' or '.'"
            ));
        }
        Ok(())
    }
}
