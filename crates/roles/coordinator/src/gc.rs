//! The loop that deletes unreachable objects.

use std::sync::Arc;

use holdfast_runtime::Shutdown;
use holdfast_storage::{
    Manifests,
    gc::{Collector, Now, Pins, Policy},
};
use holdfast_types::Failure;

use crate::{CoordinatorService, Options};

/// The collector of a coordinator.
pub(crate) fn collector(options: &Options, manifests: Arc<Manifests>, pins: Pins) -> Collector {
    let policy = Policy {
        grace: options.gc_grace,
        version_age_max: options.gc_grace,
        ..Policy::default()
    };
    Collector::new(manifests, pins, policy)
}

impl CoordinatorService {
    /// Deletes unreachable objects periodically, until `shutdown`.
    pub(crate) async fn delete_unreachable_objects(&self, shutdown: &Shutdown) {
        while !shutdown.triggered_within(self.options.gc_period).await {
            tokio::select! {
                () = shutdown.triggered() => return,
                collected = Box::pin(self.collect_garbage()) => if let Err(failure) = collected {
                    tracing::warn!(
                        error = %failure,
                        "unreachable objects could not be deleted; it is tried again"
                    );
                }
            }
        }
    }

    /// Looks for unreachable objects once, and deletes those that have waited long enough.
    ///
    /// # Errors
    /// A store is unreachable, or it is unknown what is needed. The next pass continues.
    pub async fn collect_garbage(&self) -> Result<(), Failure> {
        let topology = self.parts.catalog.snapshot().topology().cloned();
        if topology.is_some_and(|it| it.is_reseeding()) {
            return Ok(());
        }
        let mut collector = self.collector.lock().await;
        collector.keep_for(self.restore.pin_needed_objects().await?);
        // Neither a clock step nor a machine whose clock is behind makes an object older.
        let (clock, grace) = (&self.parts.clock, self.options.gc_grace);
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        let unix_ms = clock.unix_ms_ago(grace).saturating_add(grace_ms);
        let now = Now {
            unix_ms: unix_ms.min(clock.machine_ms()),
            monotonic: clock.monotonic(),
        };
        let report = collector.run_once(now).await?;
        tracing::debug!(?report, "looked for unreachable objects");
        Ok(())
    }
}
