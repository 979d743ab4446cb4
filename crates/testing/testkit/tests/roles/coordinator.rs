//! A coordinator beside the roles of a rig.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::{sync::Arc, time::Duration};

use holdfast_backup::testing::Folders;
use holdfast_coordinator::{Components, CoordinatorService, Options, RecoveryOptions};
use holdfast_runtime::{Clock, Shutdown};
use holdfast_testkit::{Fleet, Rig};
use holdfast_types::{ChannelId, Epoch};
use holdfast_worker::WorkerService;

/// A coordinator that runs until it is stopped.
pub(crate) struct Running {
    pub(crate) service: Arc<CoordinatorService>,
    shutdown: Shutdown,
}

impl Running {
    pub(crate) async fn start(options: Options, components: Components) -> Self {
        let service = CoordinatorService::open(options, components).await.unwrap();
        let shutdown = Shutdown::new();
        drop(shutdown.spawn(Arc::clone(&service).run(shutdown.clone())));
        Self { service, shutdown }
    }

    pub(crate) async fn stop(self) {
        self.shutdown.trigger();
        assert!(self.shutdown.drained(Duration::from_secs(20)).await);
    }
}

/// Returns the components of a coordinator with its own worker, and with this recovery window.
pub(crate) async fn components(rig: &Rig, clock: Arc<dyn Clock>, window: Duration) -> Components {
    let worker = holdfast_worker::Components {
        catalog: Arc::clone(&rig.catalog),
        store: Arc::clone(rig.manifests.store()),
        manifests: Arc::clone(&rig.manifests),
        clock: Arc::clone(&clock),
        pool: Arc::clone(&rig.pool),
        budget: Arc::clone(&rig.budget),
        epoch: Epoch(u64::MAX),
    };
    let worker = WorkerService::new(holdfast_worker::Options::default(), worker);
    let access = holdfast_access::Access::open(Arc::clone(&rig.meta) as _).await;
    let channels = (0..rig.settings.channels).map(ChannelId).collect();
    Components {
        wal: Arc::clone(&rig.wal) as _,
        catalog: Arc::clone(&rig.catalog),
        manifests: Arc::clone(&rig.manifests),
        store: Arc::clone(rig.manifests.store()),
        streams: Arc::new(Fleet::new(rig.fleet.nodes().to_vec(), channels)),
        queries: Arc::clone(&rig.queries) as _,
        worker: Arc::new(worker),
        clock,
        budget: Arc::clone(&rig.budget),
        graph_builder: Default::default(),
        workers: Arc::new(|| 1),
        channels: holdfast_meta::Channels::fixed(rig.settings.channels),
        locations: Arc::new(Folders),
        access: access.unwrap(),
        release: "test".to_owned(),
        recovery: RecoveryOptions {
            window,
            ..Default::default()
        },
    }
}
