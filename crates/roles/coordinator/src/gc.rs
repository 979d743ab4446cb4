//! The loop that deletes unreachable objects.

use std::sync::Arc;

use holdfast_runtime::Shutdown;
use holdfast_storage::gc::{Collector, Now, Policy};
use holdfast_types::Coded;

use crate::CoordinatorService;

impl CoordinatorService {
    /// Deletes unreachable objects periodically, until `shutdown`.
    pub(crate) async fn delete_unreachable_objects(&self, shutdown: &Shutdown) {
        let policy = Policy {
            grace: self.options.gc_grace,
            version_age_max: self.options.gc_grace,
            ..Policy::default()
        };
        let manifests = Arc::clone(&self.parts.manifests);
        let mut collector = Collector::new(manifests, self.pins.clone(), policy);
        while !shutdown.triggered_within(self.options.gc_period).await {
            if let Err(failure) = self.remove_dropped_snapshots().await {
                tracing::warn!(error = %failure, "dropped snapshots could not be removed; it is tried again");
            }
            // Without knowing what backups need, nothing may be deleted.
            if let Err(failure) = self.own_backups.keep().await {
                tracing::error!(error = %failure, "it is unknown what the backups in the server's own store need, so no unreachable objects are deleted; delete the backup if it is damaged");
                continue;
            }
            // Neither a step of the time nor a machine whose clock is behind makes an object older.
            let (clock, grace) = (&self.parts.clock, self.options.gc_grace);
            let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
            let unix_ms = clock.unix_ms_ago(grace).saturating_add(grace_ms);
            let now = Now {
                unix_ms: unix_ms.min(clock.machine_ms()),
                monotonic: clock.monotonic(),
            };
            tokio::select! {
                () = shutdown.triggered() => return,
                report = collector.run_once(now) => match report {
                    Ok(report) => tracing::debug!(?report, "looked for unreachable objects"),
                    Err(e) => tracing::warn!(
                        error = %e.to_failure(),
                        "unreachable objects could not be deleted; it is tried again"
                    ),
                }
            }
        }
    }
}
