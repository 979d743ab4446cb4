//! The parts of a running process that administrative calls need.

use std::sync::Arc;

use holdfast_access::Gate;
use holdfast_meta::{Channels, MetaStore};
use holdfast_meta_etcd::EtcdStore;
use holdfast_proxy::Proxy;
use holdfast_region::Region;
use holdfast_settings::Config;

use crate::report::Reporter;

/// The parts of a running process that calls of administrators need.
#[derive(Clone)]
pub struct AdminService {
    /// Admits callers, and records their calls.
    pub proxy: Proxy,
    /// The settings of this process.
    pub config: Arc<Config>,
    /// The metadata store.
    pub meta: Arc<dyn MetaStore>,
    /// Direct access to etcd, for the health of its members. `None` for a standalone server.
    pub etcd: Option<Arc<EtcdStore>>,
    /// Issues the tokens for requests to other processes.
    pub gate: Arc<Gate>,
    /// Reports the work of this process, and holds its catalog.
    pub reporter: Reporter,
    /// The channels that this process knows.
    pub channels: Channels,
    /// This process's site in a multi-region deployment.
    pub region: Region,
    /// Renders the metrics of this process.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}
