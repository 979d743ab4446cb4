//! A set of certificates for trying things out: a CA for clients and servers, and a separate
//! one for the processes of a cluster.
//!
//! When it is written again into the same folder, the CAs stay and everything else is renewed. So
//! clients keep trusting the servers.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

/// How long CAs are valid.
const CA_DAYS: i64 = 3650;
/// How long all other certificates are valid.
const CERTIFICATE_DAYS: i64 = 365;
/// Hosts that every server certificate has.
const LOCAL: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// Why development certificates could not be written.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    /// A file can't be read or written.
    #[error("{}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The system's reason.
        source: io::Error,
    },
    /// An existing CA file is invalid.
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
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Server,
    Client,
    /// A cluster process, which acts as both server and client.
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

/// Writes a set of development certificates into `dir`, creating it if needed. The server and peer
/// certificates are valid for this machine and `hosts`.
///
/// | file                      | what it is                                              |
/// |---------------------------|---------------------------------------------------------|
/// | `ca.pem`                  | the CA of the next two                           |
/// | `server.pem`, `.key`      | for servers                                             |
/// | `client.pem`, `.key`      | for clients                                             |
/// | `peer-ca.pem`             | the CA of the processes of a cluster             |
/// | `peer.pem`, `.key`        | for these processes                                     |
/// | `ca.key`, `peer-ca.key`   | keys of the CAs, with which they are used again |
///
/// # Errors
/// A file can't be written, or a host is neither a name nor an IP address.
pub fn write_set(dir: &Path, hosts: &[String]) -> Result<(), DevError> {
    fs::create_dir_all(dir).map_err(about(dir))?;
    let mut all: Vec<String> = LOCAL.map(str::to_owned).to_vec();
    all.extend(
        hosts
            .iter()
            .filter(|host| !LOCAL.contains(&host.as_str()))
            .cloned(),
    );
    let clients = ca(dir, "ca", "Holdfast development")?;
    issue(dir, "server", &clients, Use::Server, &all)?;
    issue(dir, "client", &clients, Use::Client, &[])?;
    let peers = ca(dir, "peer-ca", "Holdfast development, processes")?;
    issue(dir, "peer", &peers, Use::Peer, &all)
}

type Ca = Issuer<'static, KeyPair>;

/// Loads the CA from its files, or creates it if they don't exist.
fn ca(dir: &Path, name: &str, title: &str) -> Result<Ca, DevError> {
    let (cert_file, key_file) = files(dir, name);
    if cert_file.exists() && key_file.exists() {
        let read = |file: &Path| fs::read_to_string(file).map_err(about(file));
        let unusable = |file: &Path| DevError::Ca {
            file: file.to_owned(),
        };
        let key = KeyPair::from_pem(&read(&key_file)?).map_err(|_| unusable(&key_file))?;
        let issuer = Issuer::from_ca_cert_pem(&read(&cert_file)?, key);
        return issuer.map_err(|_| unusable(&cert_file));
    }
    let failed = |source| DevError::Certificate {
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
    Ok(Issuer::new(params, key))
}

/// Writes a certificate with its key.
fn issue(dir: &Path, name: &str, ca: &Ca, purpose: Use, hosts: &[String]) -> Result<(), DevError> {
    let failed = |source| DevError::Certificate {
        hosts: hosts.join(", "),
        source,
    };
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = purpose.purposes();
    params.use_authority_key_identifier_extension = true;
    describe(&mut params, &format!("holdfast {name}"), CERTIFICATE_DAYS);
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = params.signed_by(&key, ca).map_err(failed)?;
    let (cert_file, key_file) = files(dir, name);
    write(&key_file, &key.serialize_pem(), 0o600)?;
    write(&cert_file, &certificate.pem(), 0o644)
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

/// Replaces the file in one step, so that nobody reads half of it.
fn write(file: &Path, text: &str, mode: u32) -> Result<(), DevError> {
    let unfinished = file.with_extension("tmp");
    let writing = || {
        // A leftover temporary file may be readable by others, so it is not reused.
        match fs::remove_file(&unfinished) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut options = OpenOptions::new();
        let mut out = options
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&unfinished)?;
        out.write_all(text.as_bytes())?;
        out.sync_all()?;
        fs::rename(&unfinished, file)
    };
    writing().map_err(about(file))
}

fn about(file: &Path) -> impl FnOnce(io::Error) -> DevError {
    let file = file.to_owned();
    move |source| DevError::File { file, source }
}
