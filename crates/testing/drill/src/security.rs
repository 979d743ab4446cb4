//! A secure cluster: clients log in, and all connections use TLS, except those to the bucket and
//! between the members of etcd.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};
use holdfast_tls::{Certificates, Connector, PeerOptions};
use tonic::transport::{Certificate, ClientTlsConfig};

use crate::programs::holdfast_binary;

/// The user with whom all clients log in.
pub(crate) const USER: &str = "root";
/// The password of [`USER`]. It is valid only for the drill's cluster, which only this machine
/// reaches.
pub(crate) const PASSWORD: &str = "password-of-a-drill";

/// The certificates of a cluster.
#[derive(Clone, Debug)]
pub struct Security {
    certificates: PathBuf,
}

impl Security {
    /// Generates certificates for these hosts in a new folder in `dir`.
    ///
    /// # Errors
    /// `holdfast certs dev` fails.
    pub(crate) fn prepare(dir: &Path, hosts: &[String]) -> anyhow::Result<Self> {
        let certificates = dir.join("certs");
        let made = Command::new(holdfast_binary()?)
            .args(["certs", "dev", "--host", &hosts.join(","), "--dir"])
            .arg(&certificates)
            .output()
            .context("holdfast certs dev")?;
        let said = String::from_utf8_lossy(&made.stderr);
        ensure!(made.status.success(), "holdfast certs dev: {said}");
        Ok(Self { certificates })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.certificates.join(name)
    }

    /// The CA that clients must trust.
    #[must_use]
    pub fn ca(&self) -> PathBuf {
        self.file("ca.pem")
    }

    /// Settings of all `holdfast` processes.
    pub(crate) fn settings(&self) -> Vec<(String, String)> {
        let mut settings = vec![
            ("auth.enabled".to_owned(), "true".to_owned()),
            ("auth.root_password".to_owned(), PASSWORD.to_owned()),
            // `open_metrics` lets drills read metrics before a proxy has created the first user.
            ("auth.open_metrics".to_owned(), "true".to_owned()),
        ];
        for (section, name, ca) in [
            ("tls", "server", "ca.pem"),
            ("peer_tls", "peer", "peer-ca.pem"),
            ("etcd.tls", "peer", "peer-ca.pem"),
        ] {
            for (key, file) in [
                ("cert_file", format!("{name}.pem")),
                ("key_file", format!("{name}.key")),
                ("ca_file", ca.to_owned()),
            ] {
                let file = self.file(&file).display().to_string();
                settings.push((format!("{section}.{key}"), file));
            }
        }
        settings
    }

    /// Flags with which etcd accepts only clients with a certificate.
    pub(crate) fn etcd_flags(&self) -> Vec<String> {
        let flag = |name: &str, file| format!("--{name}={}", self.file(file).display());
        vec![
            flag("cert-file", "peer.pem"),
            flag("key-file", "peer.key"),
            flag("trusted-ca-file", "peer-ca.pem"),
            "--client-cert-auth".to_owned(),
        ]
    }

    /// The certificates with which this program connects to etcd.
    pub(crate) fn etcd_client(&self) -> holdfast_meta_etcd::Tls {
        holdfast_meta_etcd::Tls {
            ca_file: Some(self.file("peer-ca.pem")),
            cert_file: Some(self.file("peer.pem")),
            key_file: Some(self.file("peer.key")),
            server_name: None,
        }
    }

    /// Opens connections to the HTTP ports of `holdfast` processes.
    pub(crate) fn http_client(&self) -> anyhow::Result<Connector> {
        self.connector("client", self.ca())
    }

    /// Opens connections to the ports between processes.
    pub(crate) fn peer(&self) -> anyhow::Result<Connector> {
        self.connector("peer", self.file("peer-ca.pem"))
    }

    fn connector(&self, name: &str, ca_file: PathBuf) -> anyhow::Result<Connector> {
        let options = PeerOptions {
            cert_file: self.file(&format!("{name}.pem")),
            key_file: self.file(&format!("{name}.key")),
            ca_file,
            ..PeerOptions::default()
        };
        let certificates = Certificates::for_peers(&options)?;
        Connector::new(certificates, &options).map_err(anyhow::Error::msg)
    }

    /// How clients connect to the public API.
    pub(crate) fn api_client(&self) -> anyhow::Result<ClientTlsConfig> {
        let ca = std::fs::read(self.ca())?;
        Ok(ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)))
    }
}
