//! Connections to other processes of the cluster.

use std::{io, sync::Arc};

use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    certificates::Certificates,
    connection::Connection,
    options::{PeerMode, PeerOptions},
};

/// Opens connections to other processes. The default uses no TLS.
#[derive(Clone, Debug, Default)]
pub struct Connector(Option<Arc<TlsPeers>>);

#[derive(Debug)]
struct TlsPeers {
    certificates: Arc<Certificates>,
    /// The name in the certificates of all processes, if it is not the host of their addresses.
    name: Option<ServerName<'static>>,
}

impl Connector {
    /// Uses TLS if there are certificates and the mode is not `allow`.
    ///
    /// # Errors
    /// If `server_name` is not a valid name.
    pub fn new(
        certificates: Option<Arc<Certificates>>,
        options: &PeerOptions,
    ) -> Result<Self, String> {
        let name = &options.server_name;
        let given = (!name.is_empty()).then(|| {
            ServerName::try_from(name.clone())
                .map_err(|_| format!("server_name: {name:?} is neither a name nor an IP address"))
        });
        let name = given.transpose()?;
        let certificates = certificates.filter(|_| options.mode != PeerMode::Allow);
        Ok(Self(certificates.map(|certificates| {
            Arc::new(TlsPeers { certificates, name })
        })))
    }

    /// Connects to `host:port`.
    ///
    /// # Errors
    /// There is no connection, or the other side's certificate is not accepted.
    pub async fn connect(&self, address: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let Some(TlsPeers { certificates, name }) = self.0.as_deref() else {
            return Ok(Connection::plain(stream));
        };
        let name = match name {
            Some(name) => name.clone(),
            None => host_name(address)?,
        };
        let connecting = TlsConnector::from(certificates.client()).connect(name, stream);
        let connected = connecting.await.map_err(|error| {
            io::Error::new(error.kind(), format!("TLS with {address}: {error}"))
        })?;
        Ok(Connection::tls(connected))
    }
}

/// The host of `host:port`. An IPv6 address has brackets there.
pub(crate) fn host_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned())
        .map_err(|_| io::Error::other(format!("{host:?} is neither a name nor an IP address")))
}
