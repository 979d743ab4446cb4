//! `holdfast certs`: certificates for trying out TLS.

use anyhow::{Context, ensure};
use holdfast_tls::dev;

use crate::cli::DevCertsFlags;

/// Writes a set of development certificates, and returns instructions for using them.
pub(crate) fn write_dev_set(flags: &DevCertsFlags) -> anyhow::Result<String> {
    let DevCertsFlags { dir, host } = flags;
    ensure!(!dir.as_os_str().is_empty(), "--dir: it takes a folder");
    dev::write_set(dir, host).context("no complete set of certificates was written")?;
    let dir = std::path::absolute(dir)?;
    let dir = dir.display();
    Ok(format!(
        "Certificates for trying things out are in {dir}. Settings that use them:

[tls]
cert_file = \"{dir}/server.pem\"
key_file = \"{dir}/server.key\"
ca_file = \"{dir}/ca.pem\"

Clients then need {dir}/ca.pem. In a cluster, all processes also need:

[peer_tls]
cert_file = \"{dir}/peer.pem\"
key_file = \"{dir}/peer.key\"
ca_file = \"{dir}/peer-ca.pem\"
"
    ))
}
