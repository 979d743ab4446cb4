//! A set of certificates for trying things out: a CA for clients and servers, and a separate
//! one for the processes of a cluster.
//!
//! When it is written again into the same folder, the CAs stay and everything else is renewed. So
//! clients keep trusting the servers.

use std::{fs, path::Path};

use crate::authority::{Authority, IssueError, LOCAL_HOSTS, Use, about};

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
pub fn write_set(dir: &Path, hosts: &[String]) -> Result<(), IssueError> {
    fs::create_dir_all(dir).map_err(about(dir))?;
    let mut all: Vec<String> = LOCAL_HOSTS.map(str::to_owned).to_vec();
    all.extend(
        hosts
            .iter()
            .filter(|host| !LOCAL_HOSTS.contains(&host.as_str()))
            .cloned(),
    );
    let clients = Authority::open_or_create(dir, "ca", "Holdfast development")?;
    clients.issue(dir, "server", Use::Server, &all)?;
    clients.issue(dir, "client", Use::Client, &[])?;
    let peers = Authority::open_or_create(dir, "peer-ca", "Holdfast development, processes")?;
    peers.issue(dir, "peer", Use::Peer, &all)
}
