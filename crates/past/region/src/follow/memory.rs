//! Asks the primary to flush when its unflushed rows do not fit into memory here.
//!
//! Only the primary's manifests free that memory. A primary with more memory has no reason to flush
//! soon, and until it does, reads at this site can't advance.

use std::{collections::BTreeMap, time::Duration};

use holdfast_proto::milvus::milvus::{FlushRequest, milvus_service_client::MilvusServiceClient};
use holdfast_sites::failure_of;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};

use super::Follower;

/// A channel that applies none of its records for this long is taken to wait for memory.
const STALL: Duration = Duration::from_secs(2);
/// Minimum size of the unflushed rows for which a flush is requested. Less is not worth a segment.
const FLUSH_BYTES_MIN: u64 = 1 << 20;

impl Follower {
    pub(super) async fn free_memory(&self) -> ! {
        let mut before = BTreeMap::new();
        loop {
            tokio::time::sleep(STALL).await;
            let behind = self.behind().await;
            let is_stalled = behind.iter().any(|(id, lsn)| before.get(id) == Some(lsn));
            before = behind;
            // A manifest that is on its way frees memory too.
            if is_stalled
                && self.pending.count() == 0
                && let Err(error) = self.flush_largest().await
            {
                tracing::debug!(%error, "the primary could not be asked to flush");
            }
        }
    }

    /// Returns the applied position of each channel whose log has unapplied records.
    async fn behind(&self) -> BTreeMap<ChannelId, Lsn> {
        let ends = self.progress.borrow().ends();
        let mut behind = BTreeMap::new();
        for (channel, end) in ends {
            let applied = self
                .region
                .streams
                .point_of_channel(channel, Timestamp::ZERO);
            if let Some(applied) = applied.await.ok().filter(|it| it.lsn < end) {
                behind.insert(channel, applied.lsn);
            }
        }
        behind
    }

    /// Has the primary flush the collection of the group that takes the most memory here.
    async fn flush_largest(&self) -> Result<(), Failure> {
        let region = &self.region;
        let address = &self.copier.address;
        let snapshot = region.catalog.snapshot();
        let topology = region.topology()?;
        let mut collections: Vec<_> = snapshot.collections().cloned().collect();
        collections.retain(|meta| {
            let mut channels = meta.shards.iter();
            channels.all(|id| topology.group_of(*id).name == self.copier.group)
        });
        let mut largest = None;
        let mut most = FLUSH_BYTES_MIN;
        for meta in collections {
            let fresh = match region.streams.fresh_segments(meta.id.into()).await {
                Err(failure) if failure.code == Code::Locked => continue,
                fresh => fresh?,
            };
            let bytes = fresh.iter().map(|segment| segment.bytes).sum();
            if bytes >= most {
                largest = Some(meta);
                most = bytes;
            }
        }
        let Some(meta) = largest else {
            return Ok(());
        };
        let Some(database) = snapshot.database_by_id(meta.database) else {
            return Ok(());
        };
        tracing::info!(collection = %meta.id, bytes = most, "memory is short: the primary is asked to flush");
        let request = FlushRequest {
            db_name: database.name.clone(),
            collection_names: vec![meta.name.clone()],
            ..FlushRequest::default()
        };
        let mut client = MilvusServiceClient::new(region.link.connect(address)?);
        let answer = client.flush(request).await;
        let answer = answer.map_err(|status| failure_of(address, &status))?;
        match answer.into_inner().status.filter(|status| status.code != 0) {
            Some(refusal) => Err(Failure::new(Code::Unavailable, refusal.reason)),
            None => Ok(()),
        }
    }
}
