//! Reads certificates and keys from their files, and checks that they match.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::{Path, PathBuf},
    sync::Arc,
};

use rustls::{
    RootCertStore,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use x509_parser::prelude::{FromDer, X509Certificate, X509Version};

use super::{CertificateError, provider, validity::Validity};

/// The paths of a certificate, its key and its CAs.
#[derive(Clone, Debug)]
pub(super) struct Files {
    pub(super) cert: PathBuf,
    pub(super) key: PathBuf,
    /// CAs of the other side's certificates, if these are checked.
    pub(super) cas: Option<(&'static str, PathBuf)>,
}

/// The bytes of the files.
pub(super) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    cas: Option<Vec<u8>>,
}

/// The parsed contents of the certificate files.
pub(super) struct Identity {
    pub(super) certified: Arc<CertifiedKey>,
    pub(super) cas: Option<Arc<RootCertStore>>,
    pub(super) validity: Validity,
}

impl Files {
    pub(super) fn read(&self) -> Result<Contents, CertificateError> {
        let cas = self.cas.as_ref();
        Ok(Contents {
            cert: read("cert_file", &self.cert)?,
            key: read("key_file", &self.key)?,
            cas: cas.map(|(key, file)| read(key, file)).transpose()?,
        })
    }

    pub(super) fn parse(&self, contents: &Contents) -> Result<Identity, CertificateError> {
        let about_cert = |problem: String| CertificateError::new("cert_file", &self.cert, problem);
        let about_key = |problem: &str| CertificateError::new("key_file", &self.key, problem);
        let chain = certificates(&contents.cert).map_err(about_cert)?;
        let validity = Validity::of(&chain[0]).map_err(about_cert)?;
        check_version(&chain[0]).map_err(about_cert)?;
        // The parser's errors quote the file, so they are not shown.
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|_| {
            about_key(if contains(&contents.key, b"ENCRYPTED") {
                "the private key is encrypted; store it without a passphrase"
            } else {
                "has no private key in PEM"
            })
        })?;
        let certified = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| {
            match error {
                rustls::Error::InconsistentKeys(_) => about_key("does not belong to the certificate in cert_file"),
                rustls::Error::InvalidCertificate(why) => about_cert(format!("the certificate can't be used: {why}")),
                _ => about_key("the private key is of an unknown kind or damaged; RSA, ECDSA (P-256, P-384) and Ed25519 work"),
            }
        })?;
        let cas = match (&self.cas, &contents.cas) {
            (Some((key, file)), Some(pem)) => Some(cas(key, file, pem)?),
            _ => None,
        };
        Ok(Identity {
            certified: Arc::new(certified),
            cas,
            validity,
        })
    }
}

impl Contents {
    /// Hashes the contents, so that a change can be detected without keeping them.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.cert, &self.key, &self.cas).hash(&mut hasher);
        hasher.finish()
    }
}

/// Reads a file with certificates of CAs.
pub(crate) fn read_cas(
    key: &'static str,
    file: &Path,
) -> Result<Arc<RootCertStore>, CertificateError> {
    cas(key, file, &read(key, file)?)
}

fn cas(key: &'static str, file: &Path, pem: &[u8]) -> Result<Arc<RootCertStore>, CertificateError> {
    let refused = |problem: String| CertificateError::new(key, file, problem);
    let mut roots = RootCertStore::empty();
    for certificate in certificates(pem).map_err(refused)? {
        roots
            .add(certificate)
            .map_err(|error| refused(format!("is not the certificate of a CA: {error}")))?;
    }
    Ok(Arc::new(roots))
}

/// Refuses a certificate from before version 3 of X.509, which can name no hosts.
fn check_version(certificate: &CertificateDer<'_>) -> Result<(), String> {
    match X509Certificate::from_der(certificate) {
        Ok((_, parsed)) if parsed.version() != X509Version::V3 => Err(format!(
            "the certificate is X.509 version {}, and version 3 is needed: issue it with a subjectAltName, \
             for example with openssl x509 -req -extfile",
            parsed.version().0.saturating_add(1)
        )),
        _ => Ok(()),
    }
}

/// All certificates of a file, at least one.
fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    match found {
        Ok(found) if found.is_empty() => Err("has no certificate in PEM".to_owned()),
        Ok(found) => Ok(found),
        Err(_) => Err("is damaged or incomplete".to_owned()),
    }
}

fn read(key: &'static str, file: &Path) -> Result<Vec<u8>, CertificateError> {
    fs::read(file).map_err(|error| CertificateError::new(key, file, error.to_string()))
}

fn contains(bytes: &[u8], word: &[u8]) -> bool {
    bytes.windows(word.len()).any(|part| part == word)
}
