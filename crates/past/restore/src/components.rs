//! The settings and the components from which the services are built.

use std::{sync::Arc, time::Duration};

use holdfast_access::Access;
use holdfast_backup::{OpenLocation, OwnBackups};
use holdfast_index::GraphBuilder;
use holdfast_meta::{Catalog, Channels};
use holdfast_node_api::{QueryNode, StreamNode};
use holdfast_runtime::{Clock, Hlc, MemoryBudget};
use holdfast_storage::{Manifests, Store};
use holdfast_wal::Wal;

use crate::{RecoveryOptions, coordinator::Coordinator, exports::Exports, pinning::Pinning};

/// How long a client waits for an object store that is down, if rows in memory have to be written to it.
pub const STORE_WAIT: Duration = Duration::from_secs(5);

/// The coordinator's settings that concern restores.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long merges keep dead rows.
    pub dead_rows_retention: Duration,
    /// How long an unreachable object stays.
    pub gc_grace: Duration,
    /// Maximum number of older moments that are open for reads.
    pub open_moments_max: usize,
    /// How often schedules are looked at.
    pub scheduling_interval: Duration,
}

/// The components of the process. Each service keeps only those that it uses.
pub struct Components {
    /// The catalog.
    pub catalog: Arc<Catalog>,
    /// The manifests of all shards.
    pub manifests: Arc<Manifests>,
    /// The object store.
    pub store: Arc<Store>,
    /// The logs, which the recovery window reads.
    pub wal: Arc<dyn Wal>,
    /// The stream-nodes, as one service.
    pub streams: Arc<dyn StreamNode>,
    /// The query-nodes, as one service.
    pub queries: Arc<dyn QueryNode>,
    /// The memory budget of this process. That of the workers is assumed to be the same.
    pub budget: Arc<MemoryBudget>,
    /// What builds graphs on the workers.
    pub graph_builder: GraphBuilder,
    /// The coordinator's hybrid logical clock, shared so that all changes of definitions have one
    /// order.
    pub hlc: Arc<Hlc>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The channels among which shards are distributed; at least one.
    pub channels: Channels,
    /// Opens backup locations.
    pub locations: Arc<dyn OpenLocation>,
    /// Users and roles, for backups.
    pub access: Arc<Access>,
    /// The version of this program.
    pub release: String,
    /// How far back collections can be restored.
    pub recovery: RecoveryOptions,
}

/// The small parts that several services use. Each service keeps only those that it needs.
pub(crate) struct Shared {
    pub(crate) coordinator: Coordinator,
    pub(crate) pinning: Arc<Pinning>,
    pub(crate) exports: Arc<Exports>,
    pub(crate) own_backups: Arc<OwnBackups>,
}
