//! Connects the second bucket to a server.

use std::sync::Arc;

use async_trait::async_trait;
use holdfast_backup::OpenLocation;
use holdfast_coordinator::Components;
use holdfast_history::Reader;
use holdfast_meta::MetaStore;
use holdfast_node_api::{StreamNode, stream_node::PositionsRequest};
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_runtime::Shutdown;
use holdfast_storage::{
    archive::{Archive, ArchivedRecord},
    second_bucket::{Progress, SecondBucket, Server},
};
use holdfast_stores::SecondBucketConfig;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use holdfast_wal::Wal;
use object_store::ObjectStore;

/// Copies data to the second bucket, in the process with the active coordinator.
#[derive(Clone)]
pub struct Copier(Option<SecondBucket>);

impl Copier {
    /// The copier of a process with the components of this coordinator.
    pub fn new(
        config: &SecondBucketConfig,
        meta: &Arc<dyn MetaStore>,
        coordinator: &Components,
    ) -> Self {
        Self(config.is_on().then(|| SecondBucket {
            server: Arc::new(CopierContext {
                location: config.location.clone(),
                locations: Arc::clone(&coordinator.locations),
                meta: Arc::clone(meta),
                streams: Arc::clone(&coordinator.streams),
                wal: Arc::clone(&coordinator.wal),
            }),
            meta: Arc::clone(meta),
            manifests: Arc::clone(&coordinator.manifests),
            channels: coordinator.channels.clone(),
            clock: Arc::clone(&coordinator.clock),
            budget: Arc::clone(&coordinator.budget),
            retention: config.retention,
            progress: Progress::default(),
        }))
    }

    /// Shows how far the second bucket is behind, while this process writes to it.
    pub fn progress(&self) -> Progress {
        let progress = self.0.as_ref().map(|second| second.progress.clone());
        progress.unwrap_or_default()
    }

    /// Keeps the second bucket up to date until `term` ends, if there is one.
    pub fn start(&self, term: &Shutdown) {
        if let Some(second) = self.0.clone() {
            let running = async move { second.run().await };
            drop(term.spawn(term.token().run_until_cancelled_owned(running)));
        }
    }
}

struct CopierContext {
    location: String,
    locations: Arc<dyn OpenLocation>,
    meta: Arc<dyn MetaStore>,
    streams: Arc<dyn StreamNode>,
    wal: Arc<dyn Wal>,
}

#[async_trait]
impl Server for CopierContext {
    async fn connect(&self) -> Result<Arc<dyn ObjectStore>, Failure> {
        let locations = Arc::clone(&self.locations);
        let location = self.location.clone();
        // A folder may be on a network file system that hangs.
        let opened = tokio::task::spawn_blocking(move || locations.for_backups(&location)).await;
        opened.map_err(|stopped| Failure::internal(stopped.to_string()))?
    }

    fn location(&self) -> &str {
        &self.location
    }

    async fn cluster(&self) -> Result<String, Failure> {
        let id = cluster_id(&*self.meta).await;
        let id = id.map_err(|error| Failure::new(Code::Unavailable, error.to_string()))?;
        Ok(id.to_string())
    }

    async fn last_record(&self, channel: ChannelId) -> Result<Lsn, Failure> {
        let point = self.streams.point_of_channel(channel, Timestamp::ZERO);
        Ok(point.await?.lsn)
    }

    async fn archived_records(
        &self,
        channel: ChannelId,
        archive: Archive,
        from: Lsn,
    ) -> Result<Vec<ArchivedRecord>, Failure> {
        let request = PositionsRequest {
            channel: channel.0,
            collection: 0,
        };
        let archived = Lsn(self.streams.channel_positions(&request).await?.archived);
        let mut reader =
            Reader::new(&self.wal, channel, from, async { Ok(archive) }).until(archived);
        let entries = reader.next_batch().await?.into_iter().flatten();
        let records = entries.map(|entry| ArchivedRecord {
            lsn: entry.lsn,
            epoch: entry.epoch,
            payload: entry.payload,
        });
        Ok(records.collect())
    }
}
