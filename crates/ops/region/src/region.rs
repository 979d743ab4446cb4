//! The parts of a running process that replication needs.

use std::sync::Arc;

use holdfast_meta::{Catalog, MetaStore};
use holdfast_node_api::{Coordinator, StreamNode};
use holdfast_proxy::Proxy;
use holdfast_runtime::Clock;
use holdfast_sites::{Link, Options};
use holdfast_storage::{Manifests, Store};
use holdfast_wal::Wal;

/// This site, as one of its processes sees it.
#[derive(Clone)]
pub struct Region {
    /// The settings.
    pub options: Options,
    /// Connections to other sites.
    pub link: Arc<Link>,
    /// The identity of this cluster.
    pub cluster: String,
    /// The URL of this site, as far as this process knows it.
    pub address: String,
    /// The metadata store. It takes keys of groups that have another primary.
    pub meta: Arc<dyn MetaStore>,
    /// The definitions, and the topology.
    pub catalog: Arc<Catalog>,
    /// The objects.
    pub store: Arc<Store>,
    /// The manifests of all shards.
    pub manifests: Arc<Manifests>,
    /// The logs.
    pub wal: Arc<dyn Wal>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The stream-nodes, as one service.
    pub streams: Arc<dyn StreamNode>,
    /// The active coordinator.
    pub coordinator: Arc<dyn Coordinator>,
    /// Admits callers, and records their calls.
    pub proxy: Proxy,
}
