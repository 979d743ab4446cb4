//! Connects the second bucket to a server.

use std::{path::Path, sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_backup::OpenLocation;
use holdfast_coordinator::Components;
use holdfast_history::Reader;
use holdfast_meta::MetaStore;
use holdfast_node_api::{StreamNode, stream_node::PositionsRequest};
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_restore::locations::{SecondFolder, is_missing};
use holdfast_runtime::Shutdown;
use holdfast_storage::{
    Store,
    archive::{Archive, ArchivedRecord},
    second_bucket::{self, Progress, RENEW_COMMAND, SecondBucket, Server},
};
use holdfast_stores::SecondBucketConfig;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use holdfast_wal::Wal;
use object_store::{ObjectStore, ObjectStoreExt};
use tokio::{sync::Notify, time::sleep};

/// The object that names the cluster of a store.
const OWNER: &str = "cluster";
/// How often a new folder is checked for the copier's claim.
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Copies data to the second bucket, in the process with the active coordinator.
#[derive(Clone)]
pub struct Copier(Option<(SecondBucket, Arc<CopierContext>)>);

impl Copier {
    /// The copier of a process with the components of this coordinator.
    pub fn new(
        config: &SecondBucketConfig,
        meta: &Arc<dyn MetaStore>,
        coordinator: &Components,
    ) -> Self {
        if !config.is_on() {
            return Self(None);
        }
        let context = Arc::new(CopierContext {
            location: config.location.clone(),
            locations: Arc::clone(&coordinator.locations),
            meta: Arc::clone(meta),
            streams: Arc::clone(&coordinator.streams),
            wal: Arc::clone(&coordinator.wal),
            new_folder: Notify::new(),
        });
        let second = SecondBucket {
            server: Arc::clone(&context) as Arc<dyn Server>,
            meta: Arc::clone(meta),
            manifests: Arc::clone(&coordinator.manifests),
            channels: coordinator.channels.clone(),
            clock: Arc::clone(&coordinator.clock),
            budget: Arc::clone(&coordinator.budget),
            retention: config.retention,
            progress: Progress::new(&config.location),
        };
        Self(Some((second, context)))
    }

    /// Shows how far the second bucket is behind, while this process writes to it.
    pub fn progress(&self) -> Progress {
        let progress = self.0.as_ref().map(|(second, _)| second.progress.clone());
        progress.unwrap_or_default()
    }

    /// Keeps the second bucket up to date until `term` ends, if there is one.
    pub fn start(&self, term: &Shutdown) {
        if let Some((second, context)) = self.0.clone() {
            let running = async move {
                tokio::select! {
                    biased;
                    never = second.run() => never,
                    never = context.remember_folder() => never,
                }
            };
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
    /// Notified when the copier has opened a folder that the metadata don't remember.
    new_folder: Notify,
}

impl CopierContext {
    /// Opens the location, and creates it if it is a new folder.
    async fn create(&self) -> Result<Arc<dyn ObjectStore>, Failure> {
        let locations = Arc::clone(&self.locations);
        let location = self.location.clone();
        // A folder may be on a network file system that hangs.
        let opened = tokio::task::spawn_blocking(move || locations.for_backups(&location)).await;
        opened.map_err(|stopped| Failure::internal(stopped.to_string()))?
    }

    /// Opens the folder if it has a copy. Creates nothing.
    async fn open_copy(&self) -> Result<Option<Arc<dyn ObjectStore>>, Failure> {
        let locations = Arc::clone(&self.locations);
        let location = self.location.clone();
        let open = move || (!is_missing(&location)).then(|| locations.existing(&location));
        let opened = tokio::task::spawn_blocking(open).await;
        let opened = opened.map_err(|stopped| Failure::internal(stopped.to_string()))?;
        let Some(objects) = opened.transpose()? else {
            return Ok(None);
        };
        let store = Store::without_cache(Arc::clone(&objects));
        // The owner object also stays when a bootstrap makes the copy the store of a server.
        let has_copy = second_bucket::location(&store).await?.is_some()
            || objects.head(&OWNER.into()).await.is_ok();
        Ok(has_copy.then_some(objects))
    }

    /// Remembers a new folder as soon as the copier has claimed it.
    async fn remember_folder(&self) -> ! {
        loop {
            self.new_folder.notified().await;
            // The copier meets the same failures, and reports them.
            while !matches!(self.open_copy().await, Ok(Some(_)))
                || SecondFolder::remember(&*self.meta, &self.location)
                    .await
                    .is_err()
            {
                sleep(CLAIM_POLL_INTERVAL).await;
            }
        }
    }
}

#[async_trait]
impl Server for CopierContext {
    async fn connect(&self) -> Result<Arc<dyn ObjectStore>, Failure> {
        if !Path::new(&self.location).is_absolute() {
            return self.create().await;
        }
        let used = SecondFolder::read(&*self.meta).await?;
        let Some(used) = used.filter(|it| it.is_at(&self.location)) else {
            let objects = self.create().await?;
            self.new_folder.notify_one();
            return Ok(objects);
        };
        let Some(objects) = self.open_copy().await? else {
            used.note_vanished(&*self.meta).await?;
            return Err(Failure::invalid(format!(
                "the copy in {} has vanished: mount the disk that has it. If it is gone for good, begin a new one \
                 with: {RENEW_COMMAND}",
                self.location
            )));
        };
        if used.has_vanished {
            SecondFolder::remember(&*self.meta, &self.location).await?;
        }
        Ok(objects)
    }

    fn location(&self) -> &str {
        &self.location
    }

    async fn volatile_place(&self) -> Option<&'static str> {
        let locations = Arc::clone(&self.locations);
        let location = self.location.clone();
        let found = tokio::task::spawn_blocking(move || locations.volatile_place(&location)).await;
        found.ok().flatten()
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
