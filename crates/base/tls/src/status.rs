//! TLS for short requests to the HTTP port of a process. Something secret may be sent only by a client that checks certificates.

use std::sync::Arc;

use rustls::{
    CertificateError as InvalidCertificate, ClientConfig, DigitallySignedStruct, Error,
    SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use crate::{
    certificates::{CertificateError, provider, read_cas},
    options::{Mode, Options},
};

/// The TLS settings for requests.
#[derive(Clone, Debug)]
pub struct StatusClient {
    config: Arc<ClientConfig>,
    checks: bool,
    requires_tls: bool,
}

impl StatusClient {
    /// Accepts only processes with a certificate of a CA in `ca_file`, or all if it is not
    /// set.
    ///
    /// # Errors
    /// The file can't be used.
    pub fn new(options: &Options) -> Result<Self, CertificateError> {
        let file = &options.ca_file;
        if file.as_os_str().is_empty() {
            return Ok(Self::without_check());
        }
        let roots = read_cas("ca_file", file)?;
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has the default versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            config: Arc::new(config),
            checks: true,
            requires_tls: options.mode == Mode::Require,
        })
    }

    /// Accepts every certificate, as the probes of Kubernetes do.
    #[must_use]
    pub fn without_check() -> Self {
        let provider = provider();
        let verifier = AcceptsAll(provider.signature_verification_algorithms);
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Self {
            config: Arc::new(config),
            checks: false,
            requires_tls: false,
        }
    }

    /// Whether the client verifies certificates. If not, it must send nothing secret.
    #[must_use]
    pub fn checks(&self) -> bool {
        self.checks
    }

    /// Whether plain-text requests are forbidden: a client that verifies certificates must not
    /// accept an answer from a process that presents none.
    #[must_use]
    pub fn requires_tls(&self) -> bool {
        self.requires_tls
    }

    /// The configuration for an HTTP client.
    #[must_use]
    pub fn config(&self) -> ClientConfig {
        ClientConfig::clone(&self.config)
    }
}

/// Accepts every certificate, but checks that the server has its key.
#[derive(Debug)]
struct AcceptsAll(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AcceptsAll {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if certificate.is_empty() {
            Err(InvalidCertificate::BadEncoding.into())
        } else {
            Ok(ServerCertVerified::assertion())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}
