//! The parts of a running process that administrative calls need.

use std::sync::Arc;

use holdfast_access::Gate;
use holdfast_meta::{Channels, MetaStore};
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
    /// Its metadata store.
    pub meta: Arc<dyn MetaStore>,
    /// Issues the tokens for requests to other processes.
    pub gate: Arc<Gate>,
    /// Its own work, and its catalog.
    pub reporter: Reporter,
    /// The channels that it knows.
    pub channels: Channels,
    /// Its site, among those of several regions.
    pub region: Region,
    /// Renders its metrics.
    pub metrics: Arc<dyn Fn() -> String + Send + Sync>,
}
