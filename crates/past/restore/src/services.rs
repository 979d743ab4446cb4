//! Builds the four services, and runs their loops.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use holdfast_backup::OwnBackups;
use holdfast_jobs::Executor;
use holdfast_runtime::Shutdown;
use holdfast_types::Failure;

use crate::{
    Backups, Collections, Components, LostNames, Options, Snapshots, Space, Window,
    components::Shared, coordinator::Coordinator, encryption::Encryption, exports::Exports,
    pinning::Pinning, scrub::Scrub,
};

/// The services that run beside one coordinator. None of them can reach this value.
pub struct Services {
    /// Makes backups, and restores from them and from the window.
    pub backups: Arc<Backups>,
    /// Finds and repairs damage.
    pub scrub: Arc<Scrub>,
    /// Frees space in the store.
    pub space: Arc<Space>,
    /// Keeps the history.
    pub window: Arc<Window>,
    /// Moves snapshots from one collection to another.
    pub snapshots: Arc<Snapshots>,
    /// Tells the owners of channels about names that have moved.
    pub lost_names: LostNames,
    encryption: Arc<Encryption>,
}

impl Services {
    /// Creates the services. From then on, the window records each change of the catalog.
    pub fn new(options: &Options, parts: &Components, coordinator: Weak<dyn Collections>) -> Self {
        let pinning = Arc::<Pinning>::default();
        let own_backups = OwnBackups::new(Arc::clone(&parts.store), pinning.pins.clone());
        let shared = &Shared {
            coordinator: Coordinator(coordinator),
            exports: Arc::new(Exports::new(parts, &pinning)),
            own_backups: Arc::new(own_backups),
            pinning,
        };

        let window = Arc::new(Window::new(options, parts, shared));
        let snapshots = Arc::new(Snapshots::new(parts, shared, &window));
        let space = Arc::new(Space::new(options, parts, shared, &window, &snapshots));
        let scrub = Arc::new(Scrub::new(parts, shared, &window, &space));
        let backups = Arc::new(Backups::new(
            options, parts, shared, &window, &snapshots, &scrub,
        ));
        let encryption = Arc::new(Encryption::new(parts, shared, &backups));

        let recorder = Arc::downgrade(&window);
        parts.catalog.set_recorder(recorder);
        Self {
            backups,
            scrub,
            space,
            window,
            snapshots,
            lost_names: LostNames::new(parts),
            encryption,
        }
    }

    /// Keeps the recovery window and serves reads of the past, until `shutdown`.
    pub fn run<'a>(&'a self, shutdown: &'a Shutdown) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let stop = shutdown.token();
            tokio::join!(
                self.window.write_bases(shutdown),
                stop.run_until_cancelled(self.backups.serve_moments()),
                stop.run_until_cancelled(self.window.watch_times()),
                stop.run_until_cancelled(self.window.expire_followers()),
            );
        })
    }

    /// The executors of the jobs about backups and encryption.
    #[must_use]
    pub fn executors(&self) -> [Arc<dyn Executor>; 2] {
        [
            Arc::clone(&self.backups) as Arc<dyn Executor>,
            Arc::clone(&self.encryption) as Arc<dyn Executor>,
        ]
    }

    /// Looks for unreachable objects once, and deletes those that have waited long enough.
    ///
    /// # Errors
    /// A store is unreachable, or it is unknown what is needed. The next pass continues.
    pub async fn collect_garbage(&self) -> Result<(), Failure> {
        self.space.collect_garbage(&*self.scrub).await
    }
}
