//! What changes while collections are served: definitions, manifests and members. Each change wakes
//! the shards that it concerns, so its cost does not grow with the collections that are served.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use holdfast_meta::CatalogSnapshot;
use holdfast_storage::manifests::LoadError;
use holdfast_types::{Code, Coded, Failure};
use tokio::time::MissedTickBehavior;

use crate::{node::Node, shard::ServedShard};

/// Pause before manifests are followed again.
const PAUSE: Duration = Duration::from_secs(1);

impl Node {
    /// Notices changes until shutdown, starting with those after this catalog.
    pub(crate) async fn follow_changes(self: Arc<Self>, seen: Arc<CatalogSnapshot>) {
        let all = async {
            tokio::join!(
                self.follow_catalog(seen),
                self.follow_manifests(),
                self.follow_members(),
                self.follow_locks(),
                self.run_maintenance(),
            )
        };
        tokio::select! {
            () = self.shutdown.triggered() => {}
            _ = all => {}
        }
    }

    /// Serves exactly the collections that the catalog lists as loaded. This applies to a node in a
    /// cluster, and to the node of a standby site, whose coordinator gets no calls.
    async fn follow_catalog(self: &Arc<Self>, mut seen: Arc<CatalogSnapshot>) {
        // An error means that the catalog has stopped, which it reports itself.
        while let Ok(newer) = self
            .components
            .catalog
            .wait_for_newer(seen.revision())
            .await
        {
            for collection in newer.changed_since(&seen) {
                if self.membership.is_some() || newer.topology().is_some() {
                    self.serve_if_loaded(collection);
                }
                self.wake_if_kept_warm(collection);
                for shard in self.shards(collection).into_iter().flatten() {
                    shard.changed.notify_one();
                    self.check_assignment(&shard);
                }
            }
            if newer.resource_groups() != seen.resource_groups() {
                self.check_assignments();
            }
            seen = newer;
        }
    }

    async fn follow_manifests(&self) {
        loop {
            let followed = async {
                let mut moves = self.components.manifests.follow_moves().await?;
                // Versions may have been missed while nothing was followed.
                for shard in self.all_shards() {
                    shard.changed.notify_one();
                }
                while let Some(moved) = moves.next().await {
                    if let Some(shard) = self.shard(moved?) {
                        shard.changed.notify_one();
                    }
                }
                Ok::<_, LoadError>(())
            };
            if let Err(error) = followed.await {
                tracing::warn!(
                    error = %error.to_failure(),
                    "manifests can't be followed; newly flushed segments are not served until that \
                     works again"
                );
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Closes the shards of databases that are locked, and wakes those that are unlocked again.
    async fn follow_locks(&self) {
        let keys = self.components.store.keys();
        let mut changes = keys.locked();
        loop {
            for shard in self.all_shards() {
                let was_locked = shard.failure().is_some_and(|it| it.code == Code::Locked);
                if keys.check(shard.id.collection).is_ok() {
                    if was_locked {
                        shard.changed.notify_one();
                    }
                } else if shard.newest().is_some() || !was_locked {
                    shard.applied.lost();
                    shard.reload.notify_one();
                }
            }
            // This can't fail: `keys` holds the sender.
            changes.changed().await.unwrap_or_default();
        }
    }

    async fn follow_members(&self) {
        let Some(membership) = &self.membership else {
            return;
        };
        let mut members = membership.members.clone();
        loop {
            members.changed().await;
            self.check_assignments();
        }
    }

    fn check_assignments(&self) {
        for shard in self.all_shards() {
            self.check_assignment(&shard);
        }
    }

    fn check_assignment(&self, shard: &ServedShard) {
        shard.check_at(self.components.clock.monotonic());
    }

    /// Closes what is not needed any more, and opens what is now assigned to this node.
    async fn run_maintenance(self: &Arc<Self>) {
        let mut tick = tokio::time::interval(self.options.maintenance_interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let now = || self.components.clock.monotonic();
        let mut spares_at = now();
        loop {
            tick.tick().await;
            self.retire_idle();
            let closes_spares = self.membership.is_some() && spares_at <= now();
            if closes_spares {
                spares_at = now() + self.options.spare_linger / 8;
            }
            let unsettled = self.unsettled.take();
            let shards = if closes_spares {
                // Any shard may have a segment that was not read for a long time.
                self.all_shards()
            } else {
                unsettled
                    .into_iter()
                    .filter_map(|id| self.shard(id))
                    .collect()
            };
            for shard in shards {
                // Until the shard has caught up, it may still get older versions.
                if !shard.applied.has_caught_up() {
                    self.unsettled.add(shard.id);
                    continue;
                }
                shard.drop_expired(now(), self.options.linger);
                if let Err(failure) = self.maintain_segments(&shard, closes_spares) {
                    // The collection was dropped a moment ago, so this shard is closed soon.
                    tracing::debug!(shard = %shard.id, error = %failure, "segments were left as they are");
                }
                if !shard.is_settled() {
                    self.unsettled.add(shard.id);
                }
            }
        }
    }

    fn maintain_segments(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        closes_spares: bool,
    ) -> Result<(), Failure> {
        let now = self.components.clock.monotonic();
        if shard.take_check(now) {
            self.start_warm_up(shard);
        }
        if closes_spares {
            self.close_spares(shard)?;
        }
        Ok(())
    }
}
