//! Certificates of a process: read from files at startup, and again when these change.
//!
//! Connections that are open keep the certificate with which they were opened. A new set is used
//! only if its files match, so a half-written pair does no harm.

mod files;
mod validity;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use arc_swap::ArcSwap;
use metrics::gauge;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    crypto::CryptoProvider,
    pki_types::UnixTime,
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::time::MissedTickBehavior;

use self::{
    files::{Files, Identity},
    validity::{Validity, check_host},
};
use crate::options::{Options, PeerOptions};

pub(crate) use files::read_cas;

/// Time between two checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// The ALPN protocols that a port offers: HTTP/2 for gRPC, and HTTP/1.1.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// A certificate or key file can't be used. The message never quotes the file's contents.
#[derive(Debug, thiserror::Error)]
#[error("{setting}: {}: {problem}", file.display())]
pub struct CertificateError {
    setting: &'static str,
    file: PathBuf,
    problem: String,
}

impl CertificateError {
    fn new(setting: &'static str, file: &Path, problem: impl Into<String>) -> Self {
        Self {
            setting,
            file: file.to_owned(),
            problem: problem.into(),
        }
    }
}

/// The certificate of this process for one purpose, with its key and the CAs that it trusts.
pub struct Certificates {
    /// The section of the settings, which also names the metric.
    section: &'static str,
    files: Files,
    current: ArcSwap<Loaded>,
}

struct Loaded {
    fingerprint: u64,
    certified: Arc<CertifiedKey>,
    validity: Validity,
    server: Arc<ServerConfig>,
    /// The configuration of the HTTP port, which never requests a client certificate.
    server_for_anybody: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Certificates")
            .field("section", &self.section)
            .field("files", &self.files)
            .finish_non_exhaustive()
    }
}

impl Certificates {
    /// Loads the certificates of the client-facing ports. Returns `None` if TLS is off.
    ///
    /// # Errors
    /// A file can't be read, or the files don't match.
    pub fn for_clients(options: &Options) -> Result<Option<Arc<Self>>, CertificateError> {
        let client_ca = &options.client_ca_file;
        let checks_clients = !client_ca.as_os_str().is_empty();
        let files = Files {
            cert: options.cert_file.clone(),
            key: options.key_file.clone(),
            cas: checks_clients.then(|| ("client_ca_file", client_ca.clone())),
        };
        let read = options.is_on().then(|| Self::read("tls", files));
        read.transpose()
    }

    /// Loads the certificates for calls between processes. Returns `None` if TLS is off.
    ///
    /// # Errors
    /// A file can't be read, or the files don't match.
    pub fn for_peers(options: &PeerOptions) -> Result<Option<Arc<Self>>, CertificateError> {
        let files = Files {
            cert: options.cert_file.clone(),
            key: options.key_file.clone(),
            cas: Some(("ca_file", options.ca_file.clone())),
        };
        let read = options.is_on().then(|| Self::read("peer_tls", files));
        read.transpose()
    }

    fn read(section: &'static str, files: Files) -> Result<Arc<Self>, CertificateError> {
        let loaded = Loaded::read(&files)?;
        Ok(Arc::new(Self {
            section,
            files,
            current: ArcSwap::from_pointee(loaded),
        }))
    }

    /// Checks that the certificate is valid now, and that it names `host`, if given. These problems
    /// don't keep a process from starting, but keep others from connecting to it.
    ///
    /// # Errors
    /// Why connections would be refused.
    pub fn check(&self, host: Option<&str>) -> Result<(), CertificateError> {
        let loaded = self.current.load();
        let refused = |problem| CertificateError::new("cert_file", &self.files.cert, problem);
        if let Some(problem) = loaded.validity.problem(UnixTime::now()) {
            return Err(refused(problem));
        }
        let checked = host.map(|host| check_host(&loaded.certified.cert[0], host));
        checked.transpose().map(drop).map_err(refused)
    }

    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().server)
    }

    pub(crate) fn server_for_anybody(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current.load().server_for_anybody)
    }

    pub(crate) fn client(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.load().client)
    }

    /// Polls for changed files. Never returns.
    pub async fn keep_current(self: Arc<Self>) {
        let mut looks = tokio::time::interval(RELOAD_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_problem = None;
        let mut reported = None;
        loop {
            looks.tick().await;
            let this = Arc::clone(&self);
            // Fails only while the process exits.
            let Ok(result) = tokio::task::spawn_blocking(move || this.reload()).await else {
                continue;
            };
            let problem = result.err().map(|error| error.to_string());
            if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
                tracing::warn!(
                    problem,
                    "the files in [{}] changed and can't be used: the earlier certificate stays in use",
                    self.section
                );
            }
            last_problem = problem;
            // A process may run until its certificate expires, so this is checked repeatedly.
            let validity = self.current.load().validity;
            let expiry = (validity, validity.stage(UnixTime::now()));
            if reported != Some(expiry) {
                self.report_expiry();
                reported = Some(expiry);
            }
            // Set each time, because a recorder forgets gauges that were set before it was
            // installed.
            gauge!("holdfast_tls_certificate_expiry_timestamp_seconds", "section" => self.section)
                .set(validity.until as f64);
        }
    }

    /// Reads the files, and uses them if they have changed and match each other. Returns whether
    /// the certificates were replaced.
    pub(crate) fn reload(&self) -> Result<bool, CertificateError> {
        let contents = self.files.read()?;
        if contents.fingerprint() == self.current.load().fingerprint {
            return Ok(false);
        }
        self.current
            .store(Arc::new(Loaded::build(&self.files, &contents)?));
        tracing::info!("the certificate in [{}] was replaced", self.section);
        Ok(true)
    }

    fn report_expiry(&self) {
        let validity = self.current.load().validity;
        let now = UnixTime::now();
        let file = self.files.cert.display();
        if let Some(problem) = validity.problem(now) {
            tracing::error!(%file, "{problem}: nobody who checks it can connect");
        } else if validity.ends_soon(now) {
            tracing::warn!(%file, expires = validity.last_day(), "the certificate expires soon");
        }
    }
}

impl Loaded {
    fn read(files: &Files) -> Result<Self, CertificateError> {
        Self::build(files, &files.read()?)
    }

    fn build(files: &Files, contents: &files::Contents) -> Result<Self, CertificateError> {
        let Identity {
            certified,
            cas,
            validity,
        } = files.parse(contents)?;
        let unusable = |error: rustls::Error| {
            CertificateError::new("cert_file", &files.cert, error.to_string())
        };
        let verifier = cas.as_ref().map(client_verifier).transpose();
        let verifier = verifier.map_err(|problem| {
            let (setting, file) = files.cas.as_ref().expect("it has CAs");
            CertificateError::new(setting, file, problem)
        })?;
        let server_for_anybody = server_config(&certified, None).map_err(unusable)?;
        Ok(Self {
            fingerprint: contents.fingerprint(),
            server: match verifier {
                Some(verifier) => server_config(&certified, Some(verifier)).map_err(unusable)?,
                None => Arc::clone(&server_for_anybody),
            },
            server_for_anybody,
            client: client_config(&certified, cas).map_err(unusable)?,
            certified,
            validity,
        })
    }
}

/// The cryptography of all connections.
#[expect(
    deprecated,
    reason = "rustls deprecates ring for its lack of post-quantum key exchange, but the alternative is a second, large C library"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Makes this crate's cryptography the default of the process. Call it before building an HTTP
/// client, because `reqwest` is compiled without any.
pub fn install_provider() {
    // This fails only if a provider is installed already, which then stays.
    drop(Arc::unwrap_or_clone(provider()).install_default());
}

fn client_verifier(cas: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, String> {
    WebPkiClientVerifier::builder_with_provider(Arc::clone(cas), provider())
        .build()
        .map_err(|error| error.to_string())
}

fn server_config(
    certified: &Arc<CertifiedKey>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
) -> Result<Arc<ServerConfig>, rustls::Error> {
    let builder =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let builder = match clients {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let resolver = SingleCertAndKey::from(Arc::clone(certified));
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = PROTOCOLS.map(<[u8]>::to_vec).to_vec();
    Ok(Arc::new(config))
}

fn client_config(
    certified: &Arc<CertifiedKey>,
    cas: Option<Arc<RootCertStore>>,
) -> Result<Arc<ClientConfig>, rustls::Error> {
    let roots = cas.unwrap_or_else(|| Arc::new(RootCertStore::empty()));
    let resolver = SingleCertAndKey::from(Arc::clone(certified));
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(resolver));
    config.alpn_protocols = vec![PROTOCOLS[0].to_vec()];
    Ok(Arc::new(config))
}
