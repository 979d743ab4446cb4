//! How this process accepts and opens connections: with or without TLS, as the settings say.

use std::sync::Arc;

use anyhow::Context;
use holdfast_runtime::Shutdown;
use holdfast_settings::Config;
use holdfast_tls::{Acceptor, Certificates, Connector};

/// The ports of this process and its connections to others.
pub struct Transport {
    /// Accepts connections on the public port.
    pub public: Acceptor,
    /// Accepts connections on the HTTP port.
    pub http: Acceptor,
    /// Accepts connections on the ports that other processes call.
    pub peers: Acceptor,
    /// Opens connections to other processes.
    pub connector: Connector,
    certificates: Vec<Arc<Certificates>>,
}

impl Transport {
    /// Reads the certificates. A standalone server has no peers.
    ///
    /// # Errors
    /// A certificate or key cannot be read or used.
    pub fn open(config: &Config) -> anyhow::Result<Self> {
        let Config { tls, peer_tls, .. } = config;
        let clients = Certificates::for_clients(tls).context("tls")?;
        let peers = Certificates::for_peers(peer_tls).context("peer_tls")?;
        let connector = Connector::new(peers.clone(), peer_tls).map_err(anyhow::Error::msg);
        let connector = connector.context("peer_tls")?;
        config.check_peer_certificate()?;
        // Clients may use another name than the advertised one, so this does not stop the start.
        if let Err(error) = config.check_public_certificate() {
            tracing::warn!("{error:#}");
        }
        Ok(Self {
            public: Acceptor::public(clients.clone(), tls.mode),
            http: Acceptor::http(clients.clone(), tls.mode),
            peers: Acceptor::peers(peers.clone(), peer_tls.mode),
            connector,
            certificates: clients.into_iter().chain(peers).collect(),
        })
    }

    /// Reads changed certificates until shutdown.
    pub fn keep_current(&self, shutdown: &Shutdown) {
        for certificates in &self.certificates {
            let certificates = Arc::clone(certificates);
            let reading = async move { certificates.keep_current().await };
            drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(reading)));
        }
    }
}
