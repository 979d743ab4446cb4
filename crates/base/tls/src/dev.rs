//! A set of certificates for trying things out: a CA for clients and servers, and a separate
//! one for the processes of a cluster.
//!
//! When it is written again into the same folder, the CAs and the hosts stay, and the other
//! certificates are renewed. So clients keep trusting the servers.

use std::{fs, net::IpAddr, path::Path};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::authority::{Authority, IssueError, LOCAL_HOSTS, Use, about};

/// Writes a set of development certificates into `dir`, creating it if needed. The server and peer
/// certificates are valid for this machine, `hosts`, and the hosts of an earlier `server.pem`.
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
pub fn write_set(dir: &Path, hosts: &[String]) -> Result<(), IssueError> {
    fs::create_dir_all(dir).map_err(about(dir))?;
    let mut all: Vec<String> = LOCAL_HOSTS.map(str::to_owned).to_vec();
    let earlier = hosts_of(&dir.join("server.pem")).unwrap_or_default();
    for host in earlier.iter().chain(hosts) {
        if !all.contains(host) {
            all.push(host.clone());
        }
    }
    let clients = Authority::open_or_create(dir, "ca", "Holdfast development")?;
    clients.issue(dir, "server", Use::Server, &all)?;
    clients.issue(dir, "client", Use::Client, &[])?;
    let peers = Authority::open_or_create(dir, "peer-ca", "Holdfast development, processes")?;
    peers.issue(dir, "peer", Use::Peer, &all)
}

/// The hosts that a certificate is for, or `None` if the file has no usable certificate.
#[must_use]
pub fn hosts_of(file: &Path) -> Option<Vec<String>> {
    let der = CertificateDer::from_pem_file(file).ok()?;
    let (_, certificate) = X509Certificate::from_der(&der).ok()?;
    let names = certificate.subject_alternative_name().ok()??.value;
    Some(names.general_names.iter().filter_map(host_of).collect())
}

fn host_of(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or(v6).ok()?.to_string())
        }
        _ => None,
    }
}
