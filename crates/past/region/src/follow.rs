//! Follows the primary of a group, in the process with the active coordinator.
//!
//! Records and definitions come in one stream, and never wait for a manifest's objects. So what a
//! failover loses does not depend on large copies.
//!
//! | module      | responsibility                                             |
//! |-------------|------------------------------------------------------------|
//! | `receive`   | hands keys to the metadata store, and records to the logs  |
//! | `manifests` | installs a pointer once its objects and records are here   |
//! | `restored`  | keeps restored collections closed until their rows are here |
//! | `prefetch`  | copies the files of an import ahead of its record          |
//! | `waiting`   | holds a channel's records back if those files come late    |
//! | `backfill`  | copies the files and records that only the past needs      |
//! | `promoted`  | finishes that after this site has taken over               |
//! | `memory`    | asks the primary to flush when memory is short here        |
//! | `progress`  | how far it is, and whether reads are stale                 |

mod backfill;
mod manifests;
mod memory;
mod prefetch;
mod progress;
mod promoted;
mod receive;
mod restored;
mod waiting;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use async_trait::async_trait;
use holdfast_meta::{
    Catalog, MetaStore,
    topology::{Group, Phase, Topology},
};
use holdfast_node_api::stream_node::ChannelPoint;
use holdfast_proto::admin as pb;
use holdfast_runtime::Backoff;
use holdfast_sites::{Link, failure_of};
use holdfast_stream_node::PrimarySite;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use tokio::{sync::watch, task::JoinSet, time::sleep};

use self::{backfill::Backfill, manifests::Pending, progress::Progress};
use crate::{
    Region,
    copy::{Copier, client, topology},
    followed::wait_for_definitions,
};

/// Pause after the link broke; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval at which this site reports its open iterators to the primary, which keeps their rows
/// for minutes.
const PROTECT_PERIOD: Duration = Duration::from_secs(15);
/// An iterator that has not been recorded as active for this many milliseconds counts as ended.
const NOTE_MS_MAX: u64 = 120_000;

/// The term of each group that this site follows, and the address of its primary.
type Sources = BTreeMap<String, (u64, String)>;

/// Follows one group for one term.
struct Follower {
    region: Region,
    copier: Copier,
    term: u64,
    progress: watch::Sender<Progress>,
    pending: Pending,
    backfill: Backfill,
    /// Whether the full set of keys that began the last connection is stored.
    has_all_keys: AtomicBool,
}

fn sources(topology: Option<&Topology>) -> Sources {
    let mut sources = Sources::new();
    for (topology, group) in topology
        .iter()
        .flat_map(|it| it.groups.iter().map(move |group| (it, group)))
    {
        if let Some(primary) = topology
            .site(group.primary)
            .filter(|_| topology.follows(group) && !group.failover.is_reseeding)
        {
            sources.insert(group.name.clone(), (group.term, primary.address.clone()));
        }
    }
    sources
}

impl Region {
    /// Follows the groups whose primary is elsewhere, whichever they are, until the catalog stops.
    pub(crate) async fn follow_primaries(&self) {
        loop {
            let now = sources(self.catalog.snapshot().topology().map(|it| &**it));
            let mut followers = JoinSet::new();
            for (group, (term, _)) in &now {
                let link = (&self.options, &self.link);
                // Creating the copier fails only if the topology has changed again.
                if let Ok(copier) = Copier::new(group, link, &self.meta, &self.catalog, &self.store)
                {
                    followers.spawn(Arc::new(Follower::new(self, copier, *term)).run());
                }
            }
            let changed = self
                .catalog
                .wait_for_topology(|topology| sources(topology) != now);
            if changed.await.is_err() {
                return;
            }
            followers.shutdown().await;
        }
    }
}

impl Follower {
    fn new(region: &Region, copier: Copier, term: u64) -> Self {
        Self {
            region: region.clone(),
            copier,
            term,
            progress: watch::Sender::new(Progress::new()),
            pending: Pending::default(),
            backfill: Backfill::default(),
            has_all_keys: AtomicBool::new(false),
        }
    }

    async fn run(self: Arc<Self>) -> ! {
        let group = &self.copier.group;
        let primary = &self.copier.address;
        tracing::info!(group, primary, term = self.term, "following the primary");
        tokio::select! {
            never = Box::pin(self.keep_receiving()) => never,
            never = Box::pin(self.install_manifests()) => never,
            never = Box::pin(self.prefetch_imports()) => never,
            never = Box::pin(self.backfill_window()) => never,
            never = Box::pin(self.backfill_snapshots()) => never,
            never = Box::pin(self.report_progress()) => never,
            never = Box::pin(self.protect_reads()) => never,
            never = Box::pin(self.free_memory()) => never,
        }
    }

    /// Whether what the primary sends may still be stored.
    fn is_allowed(&self, topology: &Topology, group: &Group) -> bool {
        topology.follows(group) && group.term == self.term
    }

    /// Applies `change` to the stored topology, provided that this site still follows the group in
    /// this term.
    async fn update(&self, change: impl Fn(&mut Topology) + Send + Sync) -> Result<(), Failure> {
        let known = self.region.topology()?;
        let Region { catalog, meta, .. } = &self.region;
        let updating = catalog.update_topology_in(&**meta, |now| {
            let mut now = now.unwrap_or(&known).clone();
            if now
                .group(&self.copier.group)
                .is_some_and(|group| self.is_allowed(&now, group))
            {
                change(&mut now);
            }
            Ok(now)
        });
        updating.await.map(drop)
    }

    async fn keep_receiving(self: &Arc<Self>) -> ! {
        let group = &self.copier.group;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            let Err(mut failure) = self.receive().await;
            if failure.code == Code::SnapshotTooOld {
                tracing::warn!(group, error = %failure, "this site can't continue where it is, and is seeded again");
                let seeding = self.region.begin_seeding(group, self.term);
                failure = seeding.await.err().unwrap_or(failure);
            }
            let mut before = String::new();
            self.progress
                .send_modify(|progress| before = progress.broke(&failure));
            if before != failure.message {
                tracing::warn!(group, error = %failure, "this site does not follow its primary; trying again");
            }
            if before.is_empty() {
                backoff.reset();
            }
            sleep(backoff.next_pause()).await;
        }
    }

    /// Tells the primary at which timestamps iterators read here, because its merges drop rows for
    /// all sites.
    async fn protect_reads(&self) -> ! {
        loop {
            sleep(PROTECT_PERIOD).await;
            if let Err(error) = self.send_protected().await {
                tracing::debug!(%error, "the primary was not told of the iterators here");
            }
        }
    }

    async fn send_protected(&self) -> Result<(), Failure> {
        let Region {
            catalog,
            clock,
            link,
            ..
        } = &self.region;
        let mut reads = Vec::new();
        for note in catalog.protected().await? {
            let snapshot = catalog.snapshot();
            let meta = snapshot.collection(note.collection);
            if meta.is_some_and(|meta| snapshot.is_home_of(meta)) {
                continue;
            }
            if clock.unix_ms().saturating_sub(note.renewed_ms) > NOTE_MS_MAX {
                catalog.unprotect(&note).await?;
            } else {
                reads.push(pb::ProtectedRead {
                    collection: note.collection.0,
                    ts: note.ts.0,
                });
            }
        }
        if !reads.is_empty() {
            let address = &self.copier.address;
            let mut client = client(link.connect(address)?);
            let sent = client.protect(pb::ProtectRequest { reads }).await;
            sent.map_err(|status| failure_of(address, &status))?;
        }
        Ok(())
    }
}

/// Queries the primary sites on behalf of this process's stream-node.
pub struct Primaries {
    link: Arc<Link>,
    catalog: Arc<Catalog>,
    meta: Arc<dyn MetaStore>,
    /// For each group, the last term and revision of its primary that this process has waited for.
    reached: parking_lot::Mutex<BTreeMap<String, (u64, u64)>>,
}

impl Primaries {
    /// Creates a client that reaches primaries over `link`, for the site with this catalog and
    /// metadata store.
    #[must_use]
    pub fn new(link: Arc<Link>, catalog: Arc<Catalog>, meta: Arc<dyn MetaStore>) -> Self {
        Self {
            link,
            catalog,
            meta,
            reached: parking_lot::Mutex::default(),
        }
    }

    /// Waits for the primary's definitions. Dropping a partition or restoring in place changes rows
    /// without a record.
    async fn reach(&self, group: &Group, revision: u64) -> Result<(), Failure> {
        let wanted = (group.term, revision);
        let is_reached = self.reached.lock().get(&group.name) == Some(&wanted);
        if revision > 0 && !is_reached {
            Box::pin(wait_for_definitions(
                &*self.meta,
                &self.catalog,
                &group.name,
                wanted,
            ))
            .await?;
            self.reached.lock().insert(group.name.clone(), wanted);
        }
        Ok(())
    }
}

#[async_trait]
impl PrimarySite for Primaries {
    async fn point(&self, channel: ChannelId, ts: Timestamp) -> Result<ChannelPoint, Failure> {
        let topology = topology(&self.catalog)?;
        let group = topology.group_of(channel);
        let is_in_line = matches!(group.phase, Phase::Active | Phase::Held);
        let primary = topology
            .site(group.primary)
            .filter(|it| is_in_line && it.id != topology.me);
        let primary = primary.ok_or_else(|| {
            Failure::new(
                Code::Unavailable,
                "this site has lost a failover, and is not seeded again yet",
            )
        })?;
        let request = pb::PrimaryPointRequest {
            topology: topology.to_bytes(),
            channel: channel.0,
            ts: ts.0,
        };
        let mut client = client(self.link.connect(&primary.address)?);
        let point = client.point(request).await;
        let point = point
            .map_err(|status| failure_of(&primary.address, &status))?
            .into_inner();
        // Other reads ask for a time, and not for all that was acknowledged.
        if ts == Timestamp::ZERO {
            self.reach(group, point.revision).await?;
        }
        Ok(ChannelPoint {
            lsn: Lsn(point.lsn),
            ts: Timestamp(point.ts),
        })
    }
}
