//! How connections to log-nodes are made: over TCP, or over the network of a simulation.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use holdfast_tls::{Connector, Dialer};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::transport::{Channel, Endpoint, Error};

/// Data that may be in flight unread on one HTTP/2 stream and on one connection, in bytes.
const STREAM_WINDOW: u32 = 16 << 20;
const CONNECTION_WINDOW: u32 = 64 << 20;
/// A connection that is silent for this long gets a keep-alive request. It is closed if there is no
/// answer within the same time again.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// What a connection is used for. A record can have hundreds of megabytes, and everything sent
/// after it over the same connection has to wait. Heartbeats must not wait, or their sender would
/// be considered dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Entries, and messages that must follow them.
    Entries,
    /// Heartbeats, and requests for promises.
    Heartbeats,
}

/// Creates channels to log-nodes.
pub trait Connect: Send + Sync + fmt::Debug {
    /// Creates a channel to the node at `address` (`host:port`). It connects when it is first used,
    /// and again after a failure.
    ///
    /// # Errors
    /// The address is invalid.
    fn channel(&self, address: &str) -> Result<Channel, Error>;

    /// Returns the channel to `address` that all writers of this process share for one traffic
    /// class, because a process may write hundreds of logs. Opening a log must not wait until an
    /// old connection is known to be dead, and therefore uses its own channel.
    ///
    /// # Errors
    /// As [`Self::channel`].
    fn shared(&self, address: &str, _class: TrafficClass) -> Result<Channel, Error> {
        self.channel(address)
    }
}

/// Connects over TCP, by default without TLS. Clones have the same shared channels.
#[derive(Clone, Debug, Default)]
pub struct TcpConnect {
    connector: Connector,
    shared: Arc<Mutex<BTreeMap<(String, TrafficClass), Channel>>>,
    /// One dialer for all channels to an address, so that a new channel continues the attempt of a dropped one.
    dialers: Arc<Mutex<BTreeMap<String, Arc<Dialer>>>>,
}

impl TcpConnect {
    /// Opens connections with this connector.
    #[must_use]
    pub fn new(connector: Connector) -> Self {
        Self {
            connector,
            ..Self::default()
        }
    }
}

impl Connect for TcpConnect {
    fn channel(&self, address: &str) -> Result<Channel, Error> {
        let mut dialers = self.dialers.lock();
        let dialer = dialers.entry(address.to_owned());
        let dialer =
            dialer.or_insert_with(|| Arc::new(Dialer::new(self.connector.clone(), address.into())));
        let dialer = Arc::clone(dialer);
        let connect = tower::service_fn(move |_| {
            let dialer = Arc::clone(&dialer);
            async move { dialer.connect().await.map(TokioIo::new) }
        });
        Ok(endpoint(address)?.connect_with_connector_lazy(connect))
    }

    fn shared(&self, address: &str, class: TrafficClass) -> Result<Channel, Error> {
        let mut shared = self.shared.lock();
        let key = (address.to_owned(), class);
        if let Some(channel) = shared.get(&key) {
            return Ok(channel.clone());
        }
        let channel = self.channel(address)?;
        shared.insert(key, channel.clone());
        Ok(channel)
    }
}

/// The settings of every connection to a log-node.
///
/// # Errors
/// The address is invalid.
pub fn endpoint(address: &str) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE)
        .keep_alive_while_idle(true))
}
