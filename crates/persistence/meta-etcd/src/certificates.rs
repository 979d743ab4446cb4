//! Certificates of the connections to etcd. They are read again for each new connection, so that
//! replaced files need no restart.

use std::{fs, path::Path, sync::PoisonError};

use holdfast_meta::MetaError;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

use crate::Tls;

/// The certificates of this client, and the CA of the members.
#[derive(Debug)]
pub(crate) struct Certificates {
    options: Tls,
    state: std::sync::Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The configuration from the last set of files that was usable.
    usable: Option<ClientTlsConfig>,
    /// Why the files can't be used now, so that it is logged once.
    problem: Option<String>,
}

impl Certificates {
    pub(crate) fn new(options: Tls) -> Self {
        let state = std::sync::Mutex::default();
        Self { options, state }
    }

    /// Sets up TLS for a new connection, if it is configured. If the files can't be used, the
    /// previous ones are kept.
    ///
    /// # Errors
    /// Fails if the files can't be used and there is no previous configuration.
    pub(crate) async fn apply(&self, endpoint: &Endpoint) -> Result<Endpoint, MetaError> {
        let options = self.options.clone();
        let reading = tokio::task::spawn_blocking(move || read_all(&options));
        let read = reading.await.map_err(|e| refused(&e.to_string()))?;
        let applied = read.and_then(|read| {
            let Some(config) = read else {
                return Ok((endpoint.clone(), None));
            };
            let applied = endpoint.clone().tls_config(config.clone());
            let applied = applied.map_err(|e| refused(&chain(&e)))?;
            Ok((applied, Some(config)))
        });
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let error = match applied {
            Ok((applied, config)) => {
                *state = State {
                    usable: config,
                    problem: None,
                };
                return Ok(applied);
            }
            Err(error) => error,
        };
        let Some(usable) = state.usable.clone() else {
            return Err(error);
        };
        let problem = error.to_string();
        if state.problem.as_ref() != Some(&problem) {
            tracing::warn!(
                problem,
                "the certificates for etcd changed and can't be used: the earlier ones stay in use"
            );
            state.problem = Some(problem);
        }
        let applied = endpoint.clone().tls_config(usable);
        applied.map_err(|e| refused(&chain(&e)))
    }
}

/// Reads the certificates from their files. `None` if there is no TLS.
fn read_all(tls: &Tls) -> Result<Option<ClientTlsConfig>, MetaError> {
    let Some(ca) = &tls.ca_file else {
        return Ok(None);
    };
    let mut config =
        ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read("ca_file", ca)?));
    if let (Some(cert), Some(key)) = (&tls.cert_file, &tls.key_file) {
        config = config.identity(Identity::from_pem(
            read("cert_file", cert)?,
            read("key_file", key)?,
        ));
    }
    if let Some(name) = &tls.server_name {
        config = config.domain_name(name);
    }
    Ok(Some(config))
}

fn read(key: &str, path: &Path) -> Result<Vec<u8>, MetaError> {
    fs::read(path).map_err(|e| refused(&format!("{key}: {}: {e}", path.display())))
}

fn refused(problem: &str) -> MetaError {
    MetaError::Refused(format!("tls.{problem}"))
}

/// An error with its causes: tonic's own text says only that there was a transport error.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = "cert_file, key_file or ca_file".to_owned();
    let mut cause = error.source();
    while let Some(error) = cause {
        text += &format!(": {error}");
        cause = error.source();
    }
    // tonic does not give the error of rustls a type.
    if text.contains("UnsupportedCertVersion") {
        text += ": the certificate in cert_file must be X.509 version 3; issue it with extensions";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_that_can_not_be_used_are_named() {
        let dir = tempfile::tempdir().unwrap();
        let ca = dir.path().join("ca.pem");
        let certificates = Certificates::new(Tls {
            ca_file: Some(ca.clone()),
            ..Tls::default()
        });
        let endpoint = Endpoint::from_static("https://a:1");
        let missing = certificates.apply(&endpoint).await.unwrap_err();
        assert!(missing.to_string().contains("tls.ca_file: "), "{missing}");
    }

    #[tokio::test]
    async fn half_of_a_new_pair_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        holdfast_tls::dev::write_set(dir.path(), &[]).unwrap();
        let file = |name: &str| Some(dir.path().join(name));
        let certificates = Certificates::new(Tls {
            ca_file: file("peer-ca.pem"),
            cert_file: file("peer.pem"),
            key_file: file("peer.key"),
            server_name: None,
        });
        let endpoint = Endpoint::from_static("https://a:1");
        let problem = || certificates.state.lock().unwrap().problem.clone();
        certificates.apply(&endpoint).await.unwrap();
        assert_eq!(problem(), None);
        fs::copy(dir.path().join("client.key"), dir.path().join("peer.key")).unwrap();
        certificates.apply(&endpoint).await.unwrap();
        assert!(problem().is_some());
        holdfast_tls::dev::write_set(dir.path(), &[]).unwrap();
        certificates.apply(&endpoint).await.unwrap();
        assert_eq!(problem(), None);
    }
}
