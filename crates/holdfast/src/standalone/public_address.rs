//! Where a standalone server accepts its clients: on a port or a Unix socket.

use std::{
    fmt, fs, io,
    net::SocketAddr,
    os::unix::{fs::FileTypeExt, net::UnixStream},
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use holdfast_settings::Config;
use holdfast_tls::{Acceptor, Listener};
use tokio::net::UnixListener;

use super::bind;

/// Maximum length of the path of a socket on Linux.
const PATH_BYTES_MAX: usize = 107;

/// An address that this process listens on. Dropping it removes the file of a Unix socket.
#[derive(Debug)]
pub(super) enum PublicAddress {
    Port(SocketAddr),
    Socket(PathBuf),
}

impl PublicAddress {
    /// Listens where the settings say.
    pub(super) async fn listen(
        config: &Config,
        acceptor: Acceptor,
    ) -> anyhow::Result<(Self, Listener)> {
        let Some(path) = config.socket() else {
            let port = bind(config.grpc_address, "grpc_address").await?;
            let address = Self::Port(port.local_addr()?);
            return Ok((address, Listener::new(port, acceptor)));
        };
        let socket = bind_socket(path)
            .with_context(|| format!("grpc_socket: cannot listen on {}", path.display()))?;
        // gRPC's C library sends the path as the authority, with `%2F` for each slash. HTTP/2 servers
        // accept that only before an `@`, where it counts as a user name.
        let name = path.file_name().unwrap_or_default();
        if !name.as_encoded_bytes().contains(&b'@') {
            tracing::warn!(
                "grpc_socket: pymilvus can connect only if the file name has an @, such as grpc@localhost"
            );
        }
        Ok((Self::Socket(path.to_owned()), Listener::unix(socket)))
    }

    /// Returns the TCP address, or `None` for a Unix socket.
    pub(super) fn port(&self) -> Option<SocketAddr> {
        match self {
            Self::Port(address) => Some(*address),
            Self::Socket(_) => None,
        }
    }
}

impl fmt::Display for PublicAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Port(address) => address.fmt(f),
            Self::Socket(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

impl Drop for PublicAddress {
    fn drop(&mut self) {
        if let Self::Socket(path) = self {
            // If this fails, the next start removes the file.
            drop(remove_abandoned(path));
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "simulated servers use ports")]
fn bind_socket(path: &Path) -> anyhow::Result<UnixListener> {
    let bytes = path.as_os_str().len();
    ensure!(
        bytes <= PATH_BYTES_MAX,
        "the path has {bytes} bytes, and the maximum is {PATH_BYTES_MAX}: choose a shorter one"
    );
    remove_abandoned(path)?;
    Ok(UnixListener::bind(path)?)
}

/// Removes a socket that nobody listens on. Any other file at the path stays, and is an error.
#[expect(clippy::disallowed_methods, reason = "simulated servers use ports")]
fn remove_abandoned(path: &Path) -> anyhow::Result<()> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    ensure!(
        found.file_type().is_socket(),
        "this file is not a socket: choose another path"
    );
    match UnixStream::connect(path) {
        Ok(_) => bail!("another server uses it: stop that one, or choose another path"),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Ok(fs::remove_file(path)?)
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_an_abandoned_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let refusal = |path: &Path| bind_socket(path).unwrap_err().to_string();
        let path = dir.path().join("socket");
        let first = bind_socket(&path).unwrap();
        assert!(refusal(&path).contains("another server uses it"));
        drop(first);
        bind_socket(&path).unwrap();

        let file = dir.path().join("file");
        fs::write(&file, "data").unwrap();
        assert!(refusal(&file).contains("not a socket"));
        assert_eq!(fs::read(&file).unwrap(), b"data");
        assert!(refusal(&dir.path().join("x".repeat(108))).contains("the maximum is 107"));
    }
}
