//! What a flush does for a locked shard: it [parks](holdfast_storage::parked) the records. The
//! checkpoint then advances and the log is trimmed as after any flush.

use std::sync::Arc;

use holdfast_runtime::Shutdown;
use holdfast_storage::{NextManifest, Uncommitted, archive::ArchivedRecord, parked};
use holdfast_types::{Code, Failure, Lsn, Timestamp};

use super::Flusher;
use crate::{
    channel_state::{ShardRecords, Unlocker},
    shard::Shard,
};

impl Flusher {
    /// Parks the shard's records that only the log has. The caller holds [`Shard::flushing`].
    pub(super) async fn park(&self, shard: &Shard) -> Result<(), Failure> {
        if shard.first_in_log().is_none() {
            return Ok(());
        }
        let channel = &self.channel;
        let before = shard.stored_upto();
        let last = shard.last_lsn();
        let mut logged = ShardRecords::open(&channel.state, shard, last).await?;
        let attempt = Uncommitted::new(self.store());
        let mut entries = Vec::new();
        while entries.is_empty() || !logged.is_done() {
            let mut records = Vec::new();
            for entry in logged.next_batch().await? {
                records.push(ArchivedRecord {
                    lsn: entry.lsn,
                    epoch: entry.epoch,
                    payload: entry.payload,
                });
            }
            let upto = match records.last() {
                Some(record) if !logged.is_done() => record.lsn,
                _ => last,
            };
            let writer = (shard.id, channel.epoch, channel.next_attempt());
            let entry = parked::write(self.store(), writer, &records, upto).await?;
            attempt.add(&entry.object);
            entries.push(entry);
        }
        let created = Timestamp::from_unix_ms(self.clock().unix_ms());
        let is_owner = channel.claim.unchanged();
        let commit = self
            .manifests()
            .update_while(&is_owner, shard.id, |current| {
                if current.map_or(Lsn(0), holdfast_storage::Manifest::last_lsn) != before {
                    let problem = "an earlier flush was committed while records were parked";
                    return Err(Failure::new(Code::Conflict, problem));
                }
                let mut next =
                    current.map_or_else(|| NextManifest::empty(created), |m| m.next(created));
                next.epoch = channel.epoch;
                next.parked.extend_from_slice(&entries);
                Ok(Some(next))
            });
        let committing = attempt.commit(self.manifests(), shard.id, Box::pin(commit));
        if let Some(manifest) = committing.await? {
            self.learn(shard, manifest.version).await?;
        }
        self.checkpoint().await;
        tracing::info!(shard = %shard.id, upto = %last, "parked the records of a locked shard");
        Ok(())
    }

    /// Unlocks the shards whose keys are available, until shutdown.
    pub(crate) async fn run_unlocking(self: Arc<Self>, shutdown: Shutdown) {
        let channel = &self.channel;
        let mut unlocker = Unlocker::default();
        // A followed channel unlocks its shards between records instead.
        while !channel.is_followed() {
            tokio::select! {
                biased;
                () = shutdown.triggered() => return,
                () = unlocker.run(&channel.state, channel.applied().lsn) => {}
            }
            if shutdown
                .triggered_within(channel.node.options.maintenance_interval)
                .await
            {
                return;
            }
        }
    }
}
