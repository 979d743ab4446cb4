//! The connections used to inspect and change a cluster.

use std::sync::Arc;

use anyhow::Context;
use holdfast_access::operator;
use holdfast_meta::MetaStore;
use holdfast_meta_etcd::EtcdStore;
use holdfast_quorum_wal::TcpConnect;
use holdfast_runtime::{Clock, SystemClock};
use holdfast_settings::Config;
use holdfast_tls::{Certificates, Connector};

use crate::http::HttpClient;

/// Connections to the metadata store of a cluster and to its processes.
#[derive(Clone)]
pub struct ClusterClient {
    /// The metadata store.
    pub store: Arc<dyn MetaStore>,
    http: HttpClient,
    pub(crate) log_nodes: TcpConnect,
}

impl ClusterClient {
    /// Connects to the etcd in the settings.
    ///
    /// # Errors
    /// etcd does not answer, or a certificate can't be read.
    pub async fn connect(config: &Config) -> anyhow::Result<Self> {
        let store = EtcdStore::connect(config.etcd.clone()).await;
        Self::new(Arc::new(store.context("etcd")?), config)
    }

    /// Uses a metadata store that is already open.
    ///
    /// # Errors
    /// A certificate can't be read.
    pub fn new(store: Arc<dyn MetaStore>, config: &Config) -> anyhow::Result<Self> {
        let peers = Certificates::for_peers(&config.peer_tls).context("peer_tls")?;
        let connector = Connector::new(peers, &config.peer_tls).map_err(anyhow::Error::msg);
        Ok(Self {
            store,
            http: HttpClient::new(&config.tls)?,
            log_nodes: TcpConnect::new(connector.context("peer_tls")?),
        })
    }

    /// A client that may read the status of processes. Its token expires after a minute, so a
    /// command that waits gets a new client for each round.
    pub(crate) async fn status_client(&self) -> anyhow::Result<HttpClient> {
        let token = operator::token(&*self.store, SystemClock::new().unix_ms()).await?;
        Ok(self.http.clone().authorized_by(token))
    }
}
