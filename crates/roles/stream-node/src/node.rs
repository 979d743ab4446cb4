//! What the channels of a node share.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use holdfast_crypto::Keys;
use holdfast_meta::{Catalog, MetaStore, keys};
use holdfast_runtime::{Clock, Hlc};
use holdfast_storage::Store;
use holdfast_types::{ChannelId, Code, Failure, SegmentId};
use parking_lot::Mutex;

use crate::{
    channel::{PrimarySite, SiteRole},
    guard::WriteGuard,
    options::Options,
    service::Components,
};

/// What the channels of a node share.
pub(crate) struct Node {
    /// The name of this process in the channels' epochs.
    pub(crate) owner: String,
    pub(crate) options: Options,
    pub(crate) components: Components,
    /// The hybrid logical clock. All channels share it, so that a timestamp issued on one is above
    /// every read of another.
    pub(crate) hlc: Hlc,
    pub(crate) segment_ids: Arc<SegmentIds>,
    pub(crate) store_probe: Arc<StoreProbe>,
    /// Provides the primary site's read points for the channels that this site follows.
    pub(crate) primary: OnceLock<Arc<dyn PrimarySite>>,
    pub(crate) guard: OnceLock<Arc<dyn WriteGuard>>,
}

impl Node {
    pub(crate) fn new(owner: &str, options: &Options, components: &Components) -> Arc<Self> {
        Arc::new(Self {
            owner: owner.to_owned(),
            options: options.clone(),
            hlc: Hlc::new(Arc::clone(&components.clock)),
            segment_ids: Arc::new(SegmentIds {
                catalog: Arc::clone(&components.catalog),
                free: Mutex::default(),
                requesting: tokio::sync::Mutex::default(),
                is_refilling: AtomicBool::new(false),
            }),
            store_probe: Arc::new(StoreProbe {
                store: Arc::clone(&components.store),
                meta: Arc::clone(&components.meta),
                clock: Arc::clone(&components.clock),
                answered: Mutex::default(),
                is_probing: AtomicBool::new(false),
            }),
            primary: OnceLock::new(),
            guard: OnceLock::new(),
            components: components.clone(),
        })
    }

    /// The keys of encrypted databases.
    pub(crate) fn keys(&self) -> &Keys {
        self.components.store.keys()
    }

    /// This site's current role for a channel.
    pub(crate) fn site_role(&self, channel: ChannelId) -> SiteRole {
        let catalog = self.components.catalog.snapshot();
        SiteRole::of(catalog.topology().map(|topology| &**topology), channel)
    }
}

/// Checks whether the object store and the manifest pointers are readable. While either is not,
/// flushed rows stay in memory, because query-nodes may not have opened them yet.
pub(crate) struct StoreProbe {
    store: Arc<Store>,
    meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    /// When the store last answered.
    answered: Mutex<Option<Duration>>,
    is_probing: AtomicBool,
}

impl StoreProbe {
    /// How long a successful probe stays valid.
    const FRESH: Duration = Duration::from_secs(2);
    /// How long to wait for an answer.
    const WAIT_MAX: Duration = Duration::from_secs(2);

    /// Whether the store answered recently. If that is not known, this starts a request, and a
    /// later call gets its result.
    pub(crate) fn is_reachable(self: &Arc<Self>) -> bool {
        let now = self.clock.monotonic();
        let answered = *self.answered.lock();
        if answered.is_some_and(|at| now.saturating_sub(at) < Self::FRESH) {
            return true;
        }
        if !self.is_probing.swap(true, Ordering::Relaxed) {
            let store_probe = Arc::clone(self);
            drop(tokio::spawn(async move {
                let both = async {
                    // Any key will do.
                    let pointers = store_probe.meta.get(keys::NEXT_ID);
                    let (objects, pointers) =
                        tokio::join!(store_probe.store.check_answers(), pointers);
                    objects.is_ok() && pointers.is_ok()
                };
                if tokio::time::timeout(Self::WAIT_MAX, both).await == Ok(true) {
                    *store_probe.answered.lock() = Some(store_probe.clock.monotonic());
                }
                store_probe.is_probing.store(false, Ordering::Relaxed);
            }));
        }
        false
    }
}

/// Ids for new segments. They are taken from the catalog in blocks and well before they are needed,
/// so that a write does not wait for the metadata store.
pub(crate) struct SegmentIds {
    catalog: Arc<Catalog>,
    free: Mutex<Vec<SegmentId>>,
    /// Held during a request to the catalog.
    requesting: tokio::sync::Mutex<()>,
    /// A refill is about to start or running.
    is_refilling: AtomicBool,
}

impl SegmentIds {
    /// Number of ids per request.
    const BLOCK: u32 = 512;
    /// A refill starts when fewer than this are left.
    const LOW: usize = 256;
    /// Pause before the catalog is asked again while a write waits.
    const AGAIN: Duration = Duration::from_millis(200);

    /// Returns `wanted` ids that are unique in the cluster.
    ///
    /// # Errors
    /// Too few are left, and the metadata store is unavailable.
    pub(crate) async fn take(self: &Arc<Self>, wanted: usize) -> Result<Vec<SegmentId>, Failure> {
        if wanted == 0 {
            return Ok(Vec::new());
        }
        loop {
            {
                let mut free = self.free.lock();
                if let Some(kept) = free.len().checked_sub(wanted) {
                    let taken = free.split_off(kept);
                    if kept < Self::LOW && !self.is_refilling.swap(true, Ordering::Relaxed) {
                        let ids = Arc::clone(self);
                        drop(tokio::spawn(async move { ids.refill().await }));
                    }
                    return Ok(taken);
                }
            }
            self.more(wanted).await?;
        }
    }

    /// Like [`Self::take`], but waits while the metadata store is unavailable: for a record that is
    /// already in the log.
    ///
    /// # Errors
    /// Any other failure of the metadata store.
    pub(crate) async fn take_waiting(
        self: &Arc<Self>,
        wanted: usize,
    ) -> Result<Vec<SegmentId>, Failure> {
        loop {
            match self.take(wanted).await {
                Err(error) if matches!(error.code, Code::Unavailable | Code::OutcomeUnknown) => {
                    tracing::warn!(
                        %error, wanted,
                        "a write waits for the metadata store, which has to supply ids for its \
                         new segments; trying again"
                    );
                    tokio::time::sleep(Self::AGAIN).await;
                }
                taken => return taken,
            }
        }
    }

    /// Returns ids that were not needed.
    pub(crate) fn give_back(&self, unused: Vec<SegmentId>) {
        self.free.lock().extend(unused);
    }

    async fn refill(&self) {
        if let Err(error) = self.more(Self::LOW).await {
            tracing::warn!(
                %error, left = self.free.lock().len(),
                "could not get more segment ids from the metadata store; writes wait once none \
                 are left"
            );
        }
        self.is_refilling.store(false, Ordering::Relaxed);
    }

    /// Gets more ids from the catalog, unless `wanted` are free by then.
    async fn more(&self, wanted: usize) -> Result<(), Failure> {
        let _one_at_a_time = self.requesting.lock().await;
        if self.free.lock().len() >= wanted {
            return Ok(());
        }
        let first = self.catalog.allocate_ids(Self::BLOCK).await?;
        let ids = (first..first + i64::from(Self::BLOCK)).rev();
        self.free.lock().extend(ids.map(SegmentId));
        Ok(())
    }
}
