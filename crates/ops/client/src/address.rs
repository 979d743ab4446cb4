//! Where a server is, with the certificates and the login for it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use tonic::{
    metadata::{Ascii, MetadataValue},
    transport::{Certificate, ClientTlsConfig, Endpoint, Identity},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server may leave a ping unanswered.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// Where a server is, and how to log in.
#[derive(Clone, Debug)]
pub struct Address {
    /// `HOST:PORT`, with or without `http://` or `https://`, or `unix:PATH`.
    pub uri: String,
    /// File with `user:password`, an API key or a JWT.
    pub token_file: Option<PathBuf>,
    /// CAs of the server's certificate. Turns TLS on.
    pub ca_file: Option<PathBuf>,
    /// The name in the server's certificate, if it is not the host of `uri`.
    pub server_name: Option<String>,
    /// Files with a client certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The prefix of the command-line flags for this address, for error messages: `--` or
    /// `--from-`.
    pub flags: &'static str,
    /// Whether the server is Holdfast. Other servers may close a connection that sends pings.
    pub is_holdfast: bool,
}

impl Address {
    pub(crate) fn endpoint(&self) -> anyhow::Result<Endpoint> {
        let Self { uri, flags, .. } = self;
        let url = if uri.starts_with("unix:") {
            uri.clone()
        } else {
            ensure!(
                !uri.contains('@'),
                "an address cannot contain a login: put it into a file, and give {flags}token-file"
            );
            ensure!(
                !uri.ends_with(".db"),
                "{uri} is a file: serve it with milvus-lite, and give that address (docs/guides/migrating.md)"
            );
            let usual = match self.ca_file {
                Some(_) => "https",
                None => "http",
            };
            let (scheme, host) = uri.split_once("://").unwrap_or((usual, uri.as_str()));
            let scheme = if scheme == "tcp" { usual } else { scheme };
            ensure!(
                scheme == usual,
                "{uri}: use http:// without {flags}ca-file, or https:// with it. Public CAs are in a file such as /etc/ssl/certs/ca-certificates.crt"
            );
            let host = host.trim_end_matches('/');
            ensure!(
                !host.contains('/'),
                "{uri}: an address has no path; choose a database with --database"
            );
            format!("{scheme}://{host}")
        };
        let mut endpoint = Endpoint::from_shared(url)
            .with_context(|| format!("{uri:?} is not an address such as 127.0.0.1:19530"))?;
        if let Some(file) = &self.ca_file {
            let mut tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(file)?));
            if let Some(name) = &self.server_name {
                tls = tls.domain_name(name.clone());
            }
            if let Some((cert, key)) = &self.identity {
                tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
            }
            let secured = endpoint.tls_config(tls);
            endpoint = secured.with_context(|| format!("the certificates for {uri}"))?;
        }
        if self.is_holdfast {
            // A machine that loses power closes no connection, so a call would wait for ever.
            endpoint = endpoint.http2_keep_alive_interval(SILENCE_MAX / 4);
            endpoint = endpoint.keep_alive_timeout(SILENCE_MAX);
        }
        Ok(endpoint.connect_timeout(CONNECT_TIMEOUT))
    }

    /// Returns advice about TLS flags, for when the server closes the connection.
    pub(crate) fn tls_advice(&self) -> String {
        let flags = self.flags;
        match (&self.ca_file, &self.identity) {
            (None, _) => format!("set {flags}ca-file if it demands TLS"),
            (_, None) => format!(
                "set {flags}cert-file and {flags}key-file if it demands a client certificate"
            ),
            _ => format!("check that it trusts the CA of {flags}cert-file"),
        }
    }

    /// Builds the authorization header as pymilvus sends it, which every server understands.
    pub(crate) fn login(&self) -> anyhow::Result<Option<MetadataValue<Ascii>>> {
        let Some(file) = &self.token_file else {
            return Ok(None);
        };
        let mut login: MetadataValue<Ascii> = STANDARD.encode(read(file)?.trim_ascii()).parse()?;
        login.set_sensitive(true);
        Ok(Some(login))
    }

    /// Rereads the token file, because a JWT may be renewed while a command runs. Returns `None`
    /// for a pipe, which can be read only once, and while the file is being replaced.
    pub(crate) fn renewed_login(&self) -> Option<MetadataValue<Ascii>> {
        self.token_file.as_ref().filter(|file| file.is_file())?;
        self.login().ok()?.filter(|login| !login.is_empty())
    }
}

fn read(file: &Path) -> anyhow::Result<Vec<u8>> {
    std::fs::read(file).with_context(|| format!("cannot read {}", file.display()))
}
