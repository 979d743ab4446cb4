//! Makes one connection to a member: dials, logs in, and checks the member's version, cluster and history.
//!
//! A connection is never re-established. The library would do that automatically, but the server
//! that answers then may be another etcd, or an outdated one. So a new connection is a new client,
//! and [`crate::history`] checks it before it is used.

use std::{
    io,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use etcd_client::{Channel, Client, ConnectOptions, Error, ResponseHeader};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};
use tonic::{codegen::http::Uri, transport::Endpoint};

use crate::{
    Options,
    certificates::Certificates,
    fault::Fault,
    history::{ChangeStatus, History},
    keyspace::Keyspace,
};

/// What the connections to all members share.
#[derive(Debug)]
pub(crate) struct Connector {
    pub(crate) options: Options,
    pub(crate) certificates: Certificates,
    pub(crate) history: History,
    /// Id of the etcd cluster that all members must belong to: that of the first member reached, 0
    /// before. After a restore the id may differ although the history is the same.
    cluster: AtomicU64,
}

impl Connector {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            certificates: Certificates::new(options.tls.clone()),
            history: History::new(Keyspace::new(options.prefix.clone())),
            cluster: AtomicU64::new(0),
            options,
        }
    }

    /// Connects and logs in. Checks that the member belongs to this cluster, is not too old, and
    /// has the history that this process knows. Each of these steps may take `patience`.
    pub(crate) async fn connect(
        &self,
        endpoint: &Endpoint,
        patience: Duration,
    ) -> Result<Client, Fault> {
        let late = |_| Fault::Silent("took too long to connect".to_owned());
        let made = AtomicBool::new(false);
        let dial = tower::service_fn(move |address: Uri| {
            let again = made.swap(true, Ordering::Relaxed);
            async move {
                if again {
                    Err(io::Error::other("the connection has ended"))
                } else {
                    dial(&address).await
                }
            }
        });
        let endpoint = self.certificates.apply(endpoint).await;
        let endpoint = endpoint.map_err(|e| Fault::NotApplied(e.to_string()))?;
        let channel = timeout(patience, endpoint.connect_with_connector(dial)).await;
        let channel = channel.map_err(late)?;
        let channel = channel.map_err(|e| Fault::from(&Error::TransportError(e)))?;
        let mut options = ConnectOptions::new()
            .with_require_leader(true)
            .with_auto_token_refresh(true);
        if let (Some(user), Some(password)) = (&self.options.username, &self.options.password) {
            options = options.with_user(user, password.reveal());
        }
        let logging_in = Client::from_channel(Channel::Tonic(channel), Some(options));
        let client = timeout(patience, logging_in).await.map_err(late)?;
        let mut client = client.map_err(|e| Fault::from(&e))?;
        let cluster = timeout(patience, self.cluster_of(&mut client)).await;
        let cluster = cluster.map_err(late)??;
        let past = timeout(patience, self.history.check(&client)).await;
        let past = past.map_err(late)??;
        let first = self.cluster.load(Ordering::Relaxed);
        if first != 0 && first != cluster && past != Some(ChangeStatus::Present) {
            return Err(Fault::NotApplied(format!(
                "it belongs to another etcd cluster ({cluster:x}) than the first member reached ({first:x})"
            )));
        }
        self.cluster.store(cluster, Ordering::Relaxed);
        Ok(client)
    }

    /// Checks the member's version, and returns the id of its cluster.
    async fn cluster_of(&self, client: &mut Client) -> Result<u64, Fault> {
        match client.status().await {
            Ok(status) => {
                check_version(status.version())?;
                Ok(cluster_id(status.header()))
            }
            Err(error) => match Fault::from(&error) {
                // Some versions from 3.5.28 on report their status to root only. But every answer
                // contains the id of the cluster.
                Fault::Denied(_) => self.history.cluster(client).await,
                fault => Err(fault),
            },
        }
    }
}

async fn dial(address: &Uri) -> io::Result<TokioIo<TcpStream>> {
    let host = address.host().unwrap_or_default();
    let port = match (address.port_u16(), address.scheme_str()) {
        (Some(port), _) => port,
        (None, Some("https")) => 443,
        (None, _) => 80,
    };
    // An IPv6 host keeps its brackets, which are expected here too.
    let stream = TcpStream::connect(format!("{host}:{port}")).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}

/// The id of the cluster that gave an answer.
pub(crate) fn cluster_id(header: Option<&ResponseHeader>) -> u64 {
    header.map_or(0, ResponseHeader::cluster_id)
}

/// Needs version 3.4, the first one in which a watch can be asked for its progress.
fn check_version(version: &str) -> Result<(), Fault> {
    let mut parts = version.split('.').map(str::parse::<u32>);
    match (parts.next(), parts.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= (3, 4) => Ok(()),
        _ => Err(Fault::Refused(format!(
            "etcd {version} is too old, 3.4 or later is needed"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_before_3_4_are_refused() {
        for fine in ["3.4.23", "3.6.0-rc.1", "4.0.0"] {
            check_version(fine).unwrap();
        }
        for old in ["3.3.27", "2.3.8", "", "x.y"] {
            assert!(check_version(old).is_err(), "{old}");
        }
    }
}
