//! Which collections are served.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_meta::{CatalogSnapshot, CollectionMeta, collection_not_loaded};
use holdfast_runtime::Shutdown;
use holdfast_types::{ChannelId, CollectionId, Failure, ShardId};
use parking_lot::RwLock;
use tokio::sync::{Mutex, Semaphore};

use crate::{
    assignment::{Assignment, Membership},
    follower::Follower,
    loader::Loader,
    options::Options,
    prewarm_namespace,
    replica::Replica,
    room::CacheBudget,
    service::Components,
    shard::ServedShard,
    startup::Startup,
    unsettled::Unsettled,
};

/// Minimum time between two log lines that say what reads wait for.
const LOG_EVERY: Duration = Duration::from_secs(1);

/// Maximum number of shards whose newest version is opened concurrently after a start.
const OPENING_MAX: usize = 64;

/// The collections that are loaded.
#[derive(Default)]
pub(crate) struct Collections {
    pub(crate) active: HashMap<CollectionId, Vec<Arc<ServedShard>>>,
    pub(crate) idle: HashSet<CollectionId>,
}

pub(crate) struct Node {
    pub(crate) components: Components,
    pub(crate) options: Options,
    /// This node's cluster membership. `None` if it is the only query-node.
    pub(crate) membership: Option<Membership>,
    pub(crate) loader: Loader,
    pub(crate) shutdown: Shutdown,
    pub(crate) room: CacheBudget,
    pub(crate) replica: Replica,
    pub(crate) collections: RwLock<Collections>,
    followers: Mutex<HashMap<ChannelId, Arc<Follower>>>,
    pub(crate) startup: Startup,
    pub(crate) prewarms: prewarm_namespace::Tasks,
    pub(crate) unsettled: Unsettled,
    /// Held by a shard while its first version is opened.
    pub(crate) opening: Semaphore,
    /// Held by a shard while it loads segments in advance.
    pub(crate) warming: Semaphore,
    /// Held while indexes are completed in the background.
    pub(crate) completing: Arc<Semaphore>,
    /// Held while the catalog is compared with what is served, so that an older catalog is never
    /// applied after a newer one.
    comparing: parking_lot::Mutex<()>,
    /// When a waiting read was last logged.
    last_logged: parking_lot::Mutex<Option<Duration>>,
}

impl Node {
    pub(crate) fn new(
        options: Options,
        components: Components,
        membership: Option<Membership>,
        shutdown: Shutdown,
    ) -> Self {
        let loader = Loader::new(
            Arc::clone(&components.store),
            Arc::clone(&components.pool),
            components.budget.total(),
        );
        let node = Self {
            room: CacheBudget::new(components.store.cache_bytes_max()),
            components,
            options,
            membership,
            loader,
            shutdown,
            collections: RwLock::default(),
            followers: Mutex::default(),
            replica: Replica::default(),
            startup: Startup::default(),
            prewarms: prewarm_namespace::Tasks::default(),
            unsettled: Unsettled::default(),
            opening: Semaphore::new(OPENING_MAX),
            warming: Semaphore::new(OPENING_MAX),
            completing: Arc::new(Semaphore::new(1)),
            comparing: parking_lot::Mutex::default(),
            last_logged: parking_lot::Mutex::default(),
        };
        node.begin_idle(&node.components.catalog.snapshot());
        node
    }

    /// Whether enough time has passed to log another waiting read.
    pub(crate) fn may_log_waiting(&self) -> bool {
        let now = self.components.clock.monotonic();
        let mut last_logged = self.last_logged.lock();
        let is_due = last_logged.is_none_or(|at| now.saturating_sub(at) >= LOG_EVERY);
        if is_due {
            *last_logged = Some(now);
        }
        is_due
    }

    pub(crate) fn meta(&self, collection: CollectionId) -> Result<Arc<CollectionMeta>, Failure> {
        self.components
            .catalog
            .snapshot()
            .require_collection(collection)
            .cloned()
    }

    /// The shards of a collection that is active.
    pub(crate) fn shards(
        &self,
        collection: CollectionId,
    ) -> Result<Vec<Arc<ServedShard>>, Failure> {
        self.collections
            .read()
            .active
            .get(&collection)
            .cloned()
            .ok_or_else(|| collection_not_loaded(&collection))
    }

    /// The shards that can't be served, and why.
    pub(crate) fn failed(&self) -> Vec<(ShardId, Failure)> {
        let collections = self.collections.read();
        let shards = collections.active.values().flatten();
        shards
            .filter_map(|shard| Some((shard.id, shard.failure()?)))
            .collect()
    }

    /// Starts to serve a collection, unless it is served already, or idle.
    pub(crate) fn start_serving(self: &Arc<Self>, meta: &CollectionMeta) {
        let mut collections = self.collections.write();
        if !collections.active.contains_key(&meta.id) && !collections.idle.contains(&meta.id) {
            self.activate(&mut collections, meta);
        }
    }

    pub(crate) fn activate(self: &Arc<Self>, collections: &mut Collections, meta: &CollectionMeta) {
        let budget = &self.components.budget;
        let now = self.components.clock.monotonic();
        let mut shards = Vec::with_capacity(meta.shards.len());
        for (id, &channel) in meta.shard_ids().zip(&meta.shards) {
            let shard = Arc::new(ServedShard::new(id, channel, budget, &self.unsettled));
            shard.touch(now);
            shards.push(Arc::clone(&shard));
            self.shutdown.spawn(Arc::clone(self).serve(shard));
        }
        collections.active.insert(meta.id, shards);
    }

    /// Stops serving a collection, if it is served.
    pub(crate) fn stop_serving(&self, collection: CollectionId) {
        let mut collections = self.collections.write();
        collections.idle.remove(&collection);
        let shards = collections.active.remove(&collection);
        drop(collections);
        for shard in shards.into_iter().flatten() {
            shard.released.cancel();
        }
    }

    /// Starts and stops serving collections according to the present catalog, and returns it.
    pub(crate) fn serve_loaded(self: &Arc<Self>) -> Arc<CatalogSnapshot> {
        let _comparing = self.comparing.lock();
        let snapshot = self.components.catalog.snapshot();
        let all = snapshot.collections_with_hidden();
        for meta in all.filter(|meta| meta.load.is_some()) {
            self.start_serving(meta);
        }
        let served: Vec<CollectionId> = {
            let Collections { active, idle } = &*self.collections.read();
            active.keys().chain(idle).copied().collect()
        };
        for id in served {
            if snapshot.collection(id).is_none_or(|m| m.load.is_none()) {
                self.stop_serving(id);
            }
        }
        snapshot
    }

    /// Starts or stops serving one collection according to the present catalog.
    pub(crate) fn serve_if_loaded(self: &Arc<Self>, collection: CollectionId) {
        let _comparing = self.comparing.lock();
        let snapshot = self.components.catalog.snapshot();
        match snapshot.collection(collection).filter(|m| m.load.is_some()) {
            Some(meta) => self.start_serving(meta),
            None => self.stop_serving(collection),
        }
    }

    /// How many batches of records the log of a channel has delivered; 0 while it is being opened.
    pub(crate) fn batches_delivered(&self, channel: ChannelId) -> u64 {
        let followers = self.followers.try_lock().ok();
        let follower = followers.as_ref().and_then(|all| all.get(&channel));
        follower.map_or(0, |follower| follower.batches_delivered())
    }

    /// A shard that is served or is being loaded.
    pub(crate) fn shard(&self, id: ShardId) -> Option<Arc<ServedShard>> {
        let collections = self.collections.read();
        let shards = collections.active.get(&id.collection)?;
        shards.get(id.index as usize).cloned()
    }

    /// Every shard that is served or is being loaded.
    pub(crate) fn all_shards(&self) -> Vec<Arc<ServedShard>> {
        self.collections
            .read()
            .active
            .values()
            .flatten()
            .cloned()
            .collect()
    }

    pub(crate) async fn follower(&self, channel: ChannelId) -> Result<Arc<Follower>, Failure> {
        let mut followers = self.followers.lock().await;
        if let Some(follower) = followers.get(&channel) {
            return Ok(Arc::clone(follower));
        }
        let follower = Follower::start(channel, &self.components, &self.shutdown).await?;
        followers.insert(channel, Arc::clone(&follower));
        Ok(follower)
    }

    /// Which segments of a collection this node keeps open.
    pub(crate) fn assignment(&self, meta: &CollectionMeta) -> Assignment {
        let snapshot = self.components.catalog.snapshot();
        Assignment::of(self.membership.as_ref(), snapshot.resource_groups(), meta)
    }
}
