//! A certificate authority whose certificate and key are two files in a folder.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// The names under which a machine reaches itself.
pub const LOCAL_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// How long CAs are valid.
const CA_DAYS: i64 = 3650;

/// How long all other certificates are valid.
const CERTIFICATE_DAYS: i64 = 365;

/// Why a certificate was not written.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// A file can't be read or written.
    #[error("{}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// A file exists and is not what it should be.
    #[error("{} can't be used; delete it to make a new CA, which clients then have to be told", file.display())]
    Ca {
        /// The file.
        file: PathBuf,
    },
    /// A host is neither a name nor an IP address, or the like.
    #[error("cannot make a certificate for {hosts}")]
    Certificate {
        /// The hosts.
        hosts: String,
        /// The reason.
        source: rcgen::Error,
    },
}

/// What a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Use {
    /// A server that clients connect to.
    Server,
    /// A client.
    Client,
    /// A process of a cluster, which is both server and client.
    Peer,
}

impl Use {
    fn purposes(self) -> Vec<ExtendedKeyUsagePurpose> {
        let server = ExtendedKeyUsagePurpose::ServerAuth;
        let client = ExtendedKeyUsagePurpose::ClientAuth;
        match self {
            Self::Server => vec![server],
            Self::Client => vec![client],
            Self::Peer => vec![server, client],
        }
    }
}

/// Issues certificates.
pub struct Authority(Issuer<'static, KeyPair>);

impl Authority {
    /// Reads `NAME.pem` and `NAME.key` in `dir`.
    ///
    /// # Errors
    /// The authority's certificate or key is missing or damaged.
    pub fn open(dir: &Path, name: &str) -> Result<Self, IssueError> {
        let (cert_file, key_file) = files(dir, name);
        let read = |file: &Path| fs::read_to_string(file).map_err(about(file));
        let unusable = |file: &Path| IssueError::Ca {
            file: file.to_owned(),
        };
        let key = KeyPair::from_pem(&read(&key_file)?).map_err(|_| unusable(&key_file))?;
        Issuer::from_ca_cert_pem(&read(&cert_file)?, key)
            .map(Self)
            .map_err(|_| unusable(&cert_file))
    }

    /// Like [`Self::open`], but creates an authority with the common name `title` if a file is missing.
    ///
    /// # Errors
    /// A file is damaged, or can't be written.
    pub fn open_or_create(dir: &Path, name: &str, title: &str) -> Result<Self, IssueError> {
        let (cert_file, key_file) = files(dir, name);
        if cert_file.exists() && key_file.exists() {
            return Self::open(dir, name);
        }
        let failed = |source| IssueError::Certificate {
            hosts: title.to_owned(),
            source,
        };
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        describe(&mut params, title, CA_DAYS);
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.self_signed(&key).map_err(failed)?;
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&cert_file, &certificate.pem(), 0o644)?;
        Ok(Self(Issuer::new(params, key)))
    }

    /// Writes a certificate that is valid for a year into `dir`, as `NAME.pem` and `NAME.key`.
    ///
    /// # Errors
    /// A file can't be written, or a host is neither a name nor an IP address.
    pub fn issue(
        &self,
        dir: &Path,
        name: &str,
        purpose: Use,
        hosts: &[String],
    ) -> Result<(), IssueError> {
        let failed = |source| IssueError::Certificate {
            hosts: hosts.join(", "),
            source,
        };
        let mut params = CertificateParams::new(hosts).map_err(failed)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = purpose.purposes();
        params.use_authority_key_identifier_extension = true;
        describe(&mut params, &format!("holdfast {name}"), CERTIFICATE_DAYS);
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.0).map_err(failed)?;
        let (cert_file, key_file) = files(dir, name);
        write(&key_file, &key.serialize_pem(), 0o600)?;
        write(&cert_file, &certificate.pem(), 0o644)
    }
}

/// Sets the name and the time of validity, which begins an hour earlier for machines whose clocks
/// are behind.
fn describe(params: &mut CertificateParams, title: &str, days: i64) {
    let now = OffsetDateTime::now_utc();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, title);
    params.not_before = now - Duration::hours(1);
    params.not_after = now + Duration::days(days);
}

fn files(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (
        dir.join(format!("{name}.pem")),
        dir.join(format!("{name}.key")),
    )
}

fn write(file: &Path, text: &str, mode: u32) -> Result<(), IssueError> {
    replace_file(file, text.as_bytes(), mode).map_err(about(file))
}

/// Replaces a file durably and in one step. The content is never readable by more users than `mode`
/// allows, so it may be a secret.
///
/// # Errors
/// The file's folder can't be written.
pub fn replace_file(file: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let file = std::path::absolute(file)?;
    let parent = file.parent().unwrap_or(&file);
    let mut draft = tempfile::Builder::new()
        .permissions(Permissions::from_mode(mode))
        .tempfile_in(parent)?;
    draft.write_all(content)?;
    draft.as_file().sync_all()?;
    draft.persist(&file)?;
    File::open(parent)?.sync_all()
}

pub(crate) fn about(file: &Path) -> impl FnOnce(io::Error) -> IssueError {
    let file = file.to_owned();
    move |source| IssueError::File { file, source }
}
