//! One member of etcd or its mock, for the tests that both must pass.

use std::time::Duration;

use etcd_client::Client;
use holdfast_meta_etcd::{Options, testing::EtcdCluster};
use holdfast_mock_etcd::{Faults, MockEtcd, Snapshot};
use tempfile::TempDir;
use tokio::net::TcpListener;

pub(crate) enum Etcd {
    Real(EtcdCluster),
    /// The mock and its endpoint.
    Mock(MockEtcd, String),
}

pub(crate) enum Data {
    Real(TempDir),
    Mock(Snapshot),
}

impl Etcd {
    pub(crate) async fn real() -> Self {
        Self::Real(EtcdCluster::start(1).await)
    }

    pub(crate) async fn mock() -> Self {
        let mock = MockEtcd::new();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(mock.clone().serve(listener));
        Self::Mock(mock, endpoint)
    }

    pub(crate) fn options(&self, name: &str) -> Options {
        match self {
            Self::Real(cluster) => cluster.options(name),
            Self::Mock(_, endpoint) => Options {
                endpoints: vec![endpoint.clone()],
                prefix: format!("/holdfast/{name}/"),
                operation_timeout: Duration::from_secs(20),
                ..Options::default()
            },
        }
    }

    pub(crate) async fn client(&self) -> Client {
        Client::connect(self.options("").endpoints, None)
            .await
            .unwrap()
    }

    /// Compacts all history. Returns the revision.
    pub(crate) async fn compact(&self) -> u64 {
        match self {
            Self::Real(cluster) => cluster.compact().await,
            Self::Mock(mock, _) => {
                mock.compact();
                mock.revision().unsigned_abs()
            }
        }
    }

    pub(crate) async fn set_unavailable(&mut self, unavailable: bool) {
        match self {
            Self::Real(cluster) if unavailable => cluster.kill(0),
            Self::Real(cluster) => cluster.restart(0).await,
            Self::Mock(mock, _) => mock.set_faults(Faults {
                unavailable,
                ..Faults::default()
            }),
        }
    }

    pub(crate) async fn copy_data(&mut self) -> Data {
        match self {
            Self::Real(cluster) => Data::Real(cluster.copy_data().await),
            Self::Mock(mock, _) => Data::Mock(mock.snapshot()),
        }
    }

    /// Restarts with other data. Returns the data that it had.
    pub(crate) async fn exchange_data(&mut self, data: &Data) -> Data {
        match (self, data) {
            (Self::Real(cluster), Data::Real(data)) => {
                Data::Real(cluster.exchange_data(data).await)
            }
            (Self::Mock(mock, _), Data::Mock(data)) => {
                let had = mock.snapshot();
                mock.restore(data);
                Data::Mock(had)
            }
            _ => panic!("the data are of another kind of server"),
        }
    }
}
