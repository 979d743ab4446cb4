//! How a shard follows the newest manifest version.

use std::{sync::Arc, time::Duration};

use holdfast_meta::CollectionMeta;
use holdfast_runtime::Backoff;
use holdfast_storage::Manifest;
use holdfast_types::{Code, Failure, ManifestVersion, Timestamp};

use crate::{
    follower::{CaughtUp, Follower},
    node::Node,
    shard::{Phase, ServedShard},
    view::View,
};

/// Pause after the first failed load.
pub(crate) const RETRY_MIN: Duration = Duration::from_millis(200);

/// Maximum number of older versions that are served after a start.
const OLDER_MAX: usize = 16;

impl Node {
    /// Serves one shard until it is released: the first view, then each new manifest version.
    pub(crate) async fn serve(self: Arc<Self>, shard: Arc<ServedShard>) {
        let mut backoff = Backoff::new(RETRY_MIN, self.options.retry_max);
        loop {
            let began = self.components.clock.monotonic();
            let outcome = tokio::select! {
                () = shard.released.cancelled() => break,
                () = self.shutdown.triggered() => break,
                outcome = self.serve_until_failure(&shard) => outcome,
            };
            // Serving worked for a while, so this is a new problem.
            if self.components.clock.monotonic().saturating_sub(began) > self.options.retry_max {
                backoff.reset();
            }
            let pause = backoff.next_pause();
            let is_locked = outcome.as_ref().is_err_and(|it| it.code == Code::Locked);
            if let Err(failure) = outcome {
                if failure.code == Code::CollectionNotFound {
                    break;
                }
                if !is_locked {
                    tracing::error!(
                        shard = %shard.id, error = %failure, retry_in = ?pause,
                        "the newest manifest version can't be served"
                    );
                }
                if shard.newest().is_none() {
                    shard.phase.send_replace(Phase::Failed(failure));
                }
            }
            tokio::select! {
                () = shard.released.cancelled() => break,
                () = self.shutdown.triggered() => break,
                () = tokio::time::sleep(pause) => {}
                () = shard.changed.notified(), if is_locked => {}
            }
        }
        if let Ok(follower) = self.follower(shard.channel).await {
            follower.detach(&shard);
        }
    }

    async fn serve_until_failure(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
    ) -> Result<(), Failure> {
        let follower = self.follower(shard.channel).await?;
        // Box the futures of rare work, because there are many shards and most only wait.
        if shard.applied.has_caught_up() {
            drop(Box::pin(self.refresh(shard)).await?);
        } else {
            Box::pin(self.reload_shard(shard, &follower)).await?;
        }
        loop {
            self.start_warm_up(shard);
            tokio::select! {
                () = shard.changed.notified() => drop(Box::pin(self.refresh(shard)).await?),
                () = shard.reload.notified() => {
                    Box::pin(self.reload_shard(shard, &follower)).await?;
                }
            }
        }
    }

    /// Opens the newest manifest version from the object store alone, then catches up with the log.
    async fn reload_shard(
        self: &Arc<Self>,
        shard: &Arc<ServedShard>,
        follower: &Arc<Follower>,
    ) -> Result<(), Failure> {
        loop {
            let arrival = follower.announce();
            let opening = self.opening.acquire().await;
            // The open segments missed deletes, and some of what the log has delivered since.
            // Everything it delivers from here on is kept. So the shard is attached after `reset`
            // and before the manifest is read.
            shard.reset();
            if let Err(locked) = self.components.store.keys().check(shard.id.collection) {
                follower.detach(shard);
                shard.warm_up.lock().release();
                return Err(locked.into());
            }
            let position = follower.attach(shard);
            let newest = self.refresh(shard).await?;
            drop(opening);
            let mut older = self.older(shard, &newest).await;
            // A version without segments needs no deletes. Those before `position` are delivered if
            // a later version has segments from before it.
            let needs_after = |view: &View| match view.entries() {
                [] => position,
                _ => view.covers().min(position),
            };
            let covers = needs_after(&newest);
            let from = older
                .iter()
                .map(|view| needs_after(view))
                .fold(covers, Ord::min);
            let caught_up = follower.catch_up(shard, from, covers, position, arrival);
            match caught_up.await? {
                CaughtUp::From(from) => {
                    older.retain(|view| needs_after(view) >= from);
                    shard.publish_older(older, self.components.clock.monotonic());
                    return Ok(());
                }
                CaughtUp::NewerManifest => {
                    tracing::info!(
                        shard = %shard.id, covers = %covers,
                        "the log was trimmed while the shard was catching up; loading its newest \
                         manifest"
                    );
                }
            }
        }
    }

    /// Versions that were replaced recently, newest first. Other nodes still serve them, so this
    /// one may be asked for them too. Versions that can't be loaded are left out.
    async fn older(&self, shard: &ServedShard, newest: &View) -> Vec<Arc<View>> {
        let linger = u64::try_from(self.options.linger.as_millis()).unwrap_or(u64::MAX);
        let since = self.components.clock.unix_ms().saturating_sub(linger);
        let mut older = Vec::new();
        let mut after: Option<Arc<Manifest>> = newest.manifest.clone();
        while let Some(manifest) = after.take()
            && manifest.created > Timestamp::from_unix_ms(since)
            && older.len() < OLDER_MAX
        {
            if let Some(previous) = &manifest.previous
                && let Ok(manifest) = self
                    .components
                    .manifests
                    .load(shard.id, previous.version)
                    .await
            {
                older.push(shard.new_view(Some(Arc::clone(&manifest)), newest.schema_version));
                after = Some(manifest);
            }
        }
        older
    }

    /// Serves the newest manifest version with the present schema: the first one at once, a later one
    /// when it is [prepared](Self::prepare).
    async fn refresh(self: &Arc<Self>, shard: &Arc<ServedShard>) -> Result<Arc<View>, Failure> {
        let meta = self.meta(shard.id.collection)?;
        let manifest = self.components.manifests.current(shard.id).await?;
        let served = shard.newest();
        let version = manifest.as_ref().map_or(ManifestVersion(0), |m| m.version);
        if let Some(view) = &served
            && view.version >= version
            && view.schema_version == meta.schema.version
        {
            if !matches!(*shard.phase.borrow(), Phase::Serving) {
                shard.phase.send_replace(Phase::Serving);
            }
            return Ok(Arc::clone(view));
        }
        let started = self.components.clock.monotonic();
        let view = shard.new_view(manifest, meta.schema.version);
        if !self.complete_deletes(shard, &view).await? {
            shard.reload.notify_one();
            return Ok(served.unwrap_or(view));
        }
        match &served {
            Some(served) => self.prepare(shard, &view, served, &meta).await?,
            None => {
                let wanted = self.claim_room(shard, &view, &meta);
                shard.warm_up.lock().is_pending = wanted.is_some_and(|w| w.policy.is_sync);
            }
        }
        let now = self.components.clock.monotonic();
        shard.publish(Arc::clone(&view), now);
        // Nodes may have joined or left while its segments were opened.
        shard.check_at(now);
        tracing::info!(
            shard = %shard.id, version = %version, segments = view.entries().len(),
            took = ?now.saturating_sub(started), "serving"
        );
        Ok(view)
    }

    /// Requests the deletes that the segments of a new view need and this shard did not need
    /// before. Returns false if the log does not have them any more.
    async fn complete_deletes(
        &self,
        shard: &Arc<ServedShard>,
        view: &View,
    ) -> Result<bool, Failure> {
        let Some(upto) = shard.lacks_deletes_of(view) else {
            return Ok(true);
        };
        let follower = self.follower(shard.channel).await?;
        follower.deliver_earlier(shard, view, upto).await
    }

    /// The view of a version, for a read that started in this generation of the shard. A version
    /// that this node has not seen yet is read from the object store, because other nodes serve it
    /// already.
    pub(crate) async fn view(
        &self,
        shard: &Arc<ServedShard>,
        generation: u64,
        version: ManifestVersion,
        meta: &CollectionMeta,
    ) -> Result<Arc<View>, Failure> {
        let now = self.components.clock.monotonic();
        if let Some(view) = shard.view(version, now) {
            return Ok(view);
        }
        if shard
            .newest()
            .is_some_and(|newest| version < newest.version)
        {
            return Err(shard.not_served(version));
        }
        let manifest = Box::pin(self.components.manifests.load(shard.id, version)).await?;
        // While this exists, the deletes that its segments need are kept.
        let view = shard.new_view(Some(Arc::clone(&manifest)), meta.schema.version);
        if !Box::pin(self.complete_deletes(shard, &view)).await? {
            return Err(shard.not_served(version));
        }
        let now = self.components.clock.monotonic();
        shard.serve_ahead(generation, manifest, meta.schema.version, now)
    }
}
