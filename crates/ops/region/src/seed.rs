//! Makes this site a copy of its primary, before its roles start: at the first start, after it fell
//! too far behind, and after it lost a failover.
//!
//! It can be repeated after a break at any point. Objects that are here are not sent again.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_meta::{
    Catalog, DEFAULT_DATABASE, MetaStore, Sessions, Txn, campaign, claim_from, keys,
    topology::{Freshness, Group, Phase, SiteId, Topology},
};
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_runtime::Backoff;
use holdfast_sites::{Link, Options, failure_of};
use holdfast_storage::{
    ObjectPath, Store,
    archive::{Archive, ArchivedRecord},
    history::History,
    replica,
};
use holdfast_stream_node::{LostChannel, append_records};
use holdfast_types::{ChannelId, Code, CollectionId, Epoch, Failure, Lsn, Timestamp};
use holdfast_wal::{Wal, WalWriter};
use tokio::time::sleep;

use crate::{
    Followed, Region,
    copy::{Copier, Fetched, Keys, Messages, client, topology},
    terms::{known_group, machine::HOLD_MAX},
};

/// Pause after the first failure; it doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// Time between two reports of progress.
const REPORT_PERIOD: Duration = Duration::from_millis(250);
/// Shards that are copied concurrently.
const SHARDS: usize = 16;
/// Key that the one process of a cluster holds that seeds it.
const SEEDING: &str = "coordinator/seeding";
const SESSION_TTL: Duration = Duration::from_secs(15);

/// The stores of a process whose roles have not started.
pub struct Seeder<'p> {
    /// The settings.
    pub options: &'p Options,
    /// Connections to other sites.
    pub link: &'p Arc<Link>,
    /// The identity of this cluster.
    pub cluster: &'p str,
    /// The URL of this site; empty if this process does not know it.
    pub address: &'p str,
    /// The name of this process.
    pub node: &'p str,
    /// The metadata store. It takes keys of groups that have another primary.
    pub meta: &'p Arc<dyn MetaStore>,
    /// The same store, if other processes use it too.
    pub sessions: Option<Arc<dyn Sessions>>,
    /// The definitions, and the topology.
    pub catalog: &'p Arc<Catalog>,
    /// The objects.
    pub store: &'p Arc<Store>,
    /// The logs.
    pub wal: &'p dyn Wal,
    /// Is told what this process is waiting for.
    pub report: &'p (dyn Fn(String) + Sync),
}

/// The error with which a process ends in order to start again, because its site has to be seeded.
#[derive(Debug)]
pub struct MustSeed;

impl std::fmt::Display for MustSeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("this site has to be seeded from its primary, which takes a restart")
    }
}

impl std::error::Error for MustSeed {}

/// Resolves when the roles of this process must stop, so that its site can be seeded. Cancel safe.
pub async fn until_seeding(catalog: &Catalog) -> MustSeed {
    let seeding = catalog.wait_for_topology(|now| now.is_some_and(|it| seeding(it).is_some()));
    if seeding.await.is_err() {
        // The catalog has stopped, and reports that itself.
        std::future::pending::<()>().await;
    }
    MustSeed
}

fn seeding(topology: &Topology) -> Option<&Group> {
    let mut groups = topology.groups.iter();
    groups.find(|group| group.phase == Phase::Seeding)
}

impl Region {
    /// Checks that this site can stop its roles to be seeded for a group. If it is the primary of
    /// others, two sites might each wait for the other to start. So the one with the lower number goes
    /// first, and the other once that has caught up.
    pub(crate) async fn check_may_seed(&self, name: &str) -> Result<(), Failure> {
        let (topology, group) = known_group(&self.catalog, name)?;
        let asking = async {
            for home in &topology.groups {
                if !topology.is_home(home) {
                    continue;
                }
                self.fence.exchange(&topology, group.primary).await?;
                if group.primary < topology.me {
                    let peer = self.fence.peer(&topology, group.primary)?;
                    let wanted = self.everything(home).await?;
                    peer.confirm(home, &wanted, HOLD_MAX).await?;
                }
            }
            Ok::<_, Failure>(())
        };
        let asked = Box::pin(asking).await;
        asked.map_err(|failure| {
            failure.within("this site has to be seeded, and waits for the primary")
        })
    }
}

impl Seeder<'_> {
    /// Returns once the roles may start. It waits for the primary for as long as that takes.
    ///
    /// # Errors
    /// A server that has data is to become a standby, or the metadata store fails.
    pub async fn run(&self) -> Result<(), Failure> {
        self.rejoin_if_configured().await?;
        self.note_start().await?;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while self.is_due() {
            self.check_empty()?;
            if let Err(failure) = Box::pin(self.seed_alone()).await {
                let pause = backoff.next_pause();
                tracing::warn!(error = %failure, again_in = ?pause, "seeding from the primary failed; it is resumed");
                (self.report)(failure.message);
                sleep(pause).await;
            }
        }
        Ok(())
    }

    fn is_due(&self) -> bool {
        match self.catalog.snapshot().topology() {
            Some(topology) => seeding(topology).is_some(),
            None => !self.options.standby_of.is_empty(),
        }
    }

    fn check_empty(&self) -> Result<(), Failure> {
        let snapshot = self.catalog.snapshot();
        let has_data = snapshot.collections_count() > 0
            || snapshot.databases().any(|it| it.name != DEFAULT_DATABASE);
        if snapshot.topology().is_none() && has_data {
            return Err(Failure::invalid(
                "standby_of: this server has collections or databases of its own, which a standby would lose: start it with empty data, or remove the setting",
            ));
        }
        Ok(())
    }

    /// Stores addresses that the settings have changed. A standalone server is also not ready until
    /// it has caught up again.
    async fn note_start(&self) -> Result<(), Failure> {
        let Ok(known) = topology(self.catalog) else {
            return Ok(());
        };
        let Options {
            standby_of,
            address,
            ..
        } = self.options;
        let updating = self.catalog.update_topology(|now| {
            let mut now = now.unwrap_or(&known).clone();
            // After the first term it may name a site that is no longer the primary.
            let is_new = now.sites.iter().all(|site| site.address != *standby_of);
            let has_moved = is_new && now.groups[0].term == 1;
            let (me, primary) = (now.me, now.groups[0].primary);
            for site in &mut now.sites {
                if site.id == me && !address.is_empty() {
                    site.address.clone_from(address);
                } else if site.id != me && site.id == primary && has_moved && !standby_of.is_empty()
                {
                    site.address.clone_from(standby_of);
                }
            }
            for group in &mut now.groups {
                if self.sessions.is_none() && group.primary != me {
                    group.freshness = Freshness::Starting;
                }
            }
            Ok(now)
        });
        updating.await.map(drop)
    }

    /// Does the next step, while no other process of this site does anything.
    async fn seed_alone(&self) -> Result<(), Failure> {
        let Some(sessions) = &self.sessions else {
            return self.step().await;
        };
        if self.catalog.snapshot().topology().is_none() && self.address.is_empty() {
            return self
                .wait_for_others("a proxy joins the primary, unless region.address is set")
                .await;
        }
        (self.report)("another process seeds this site".to_owned());
        let session = Arc::clone(sessions).open_session(SESSION_TTL).await?;
        let seeded = async {
            let node = bytes::Bytes::from(self.node.to_owned());
            campaign(&**self.meta, &*session, SEEDING, &node).await?;
            // The last holder may have finished a moment ago.
            if let Some(stored) = self.meta.get(keys::TOPOLOGY).await? {
                self.catalog.wait_for_revision(stored.mod_revision).await?;
            }
            self.step().await
        };
        let seeded = tokio::select! {
            seeded = seeded => seeded,
            () = session.ended() => Err(Failure::new(Code::Unavailable, "the session in etcd has ended")),
        };
        session.close().await?;
        seeded
    }

    async fn wait_for_others(&self, what: &str) -> Result<(), Failure> {
        (self.report)(what.to_owned());
        sleep(REPORT_PERIOD).await;
        Ok(())
    }

    async fn step(&self) -> Result<(), Failure> {
        let Ok(topology) = topology(self.catalog) else {
            return self.join().await;
        };
        let Some(group) = seeding(&topology) else {
            return Ok(());
        };
        if !self.meta.range(keys::MEMBERS).await?.items.is_empty() {
            return self
                .wait_for_others("other processes of this site have to restart first")
                .await;
        }
        self.seed(&group.name).await
    }

    /// Has the primary add this site, and stores the topology.
    async fn join(&self) -> Result<(), Failure> {
        let primary = &self.options.standby_of;
        (self.report)(format!("joining {primary}"));
        let request = pb::JoinRequest {
            name: self.options.name.clone(),
            cluster: self.cluster.to_owned(),
            address: self.address.to_owned(),
            primary_address: primary.clone(),
        };
        let mut client = client(self.link.connect(primary)?);
        let reply = client.join(request).await;
        let reply = reply
            .map_err(|status| failure_of(primary, &status))?
            .into_inner();
        let theirs = Topology::from_bytes(&reply.topology)?;
        let mut ours = Topology {
            me: SiteId(reply.site),
            ..Topology::default()
        };
        ours.learn(&theirs);
        for site in ours.sites.iter_mut().filter(|site| site.id == theirs.me) {
            site.address.clone_from(primary);
        }
        for group in &mut ours.groups {
            group.phase = Phase::Seeding;
        }
        self.catalog.skip_ids_of_primary(reply.next_id).await?;
        self.catalog.update_topology(|_| Ok(ours.clone())).await?;
        // Ids that this process has taken before are not of this site's stripe.
        self.catalog.discard_ids();
        tracing::info!(
            primary,
            site = reply.site,
            "this site has joined its primary"
        );
        Ok(())
    }

    async fn seed(&self, group: &str) -> Result<(), Failure> {
        let copier = Copier::new(
            group,
            (self.options, self.link),
            self.meta,
            self.catalog,
            self.store,
        )?;
        let address = &copier.address;
        tracing::info!(group, primary = address, "seeding");
        (self.report)(format!("reading the log of {address}"));
        let mut messages = copier.messages(Vec::new(), true).await?;
        let (mut base, end) = self.read_base(&copier, &mut messages).await?;
        // Only now that the primary has answered is anything discarded.
        History::new(Arc::clone(&copier.manifests))
            .delete_all()
            .await?;
        self.copy_logs(&copier, &end.logs, messages).await?;

        let missing = AtomicU64::new(0);
        let manifests = tokio::select! {
            never = self.report_missing(address, &missing) => match never {},
            copied = copy_shards(&copier, &base, &missing) => copied?,
        };
        let collections = base.keys().filter_map(|key| keys::collection_id(key));
        let mut newest: BTreeMap<CollectionId, Vec<ObjectPath>> =
            collections.map(|id| (id, Vec::new())).collect();
        for Fetched {
            object, manifest, ..
        } in &manifests
        {
            let paths = newest.entry(manifest.shard.collection).or_default();
            paths.push(object.path.clone());
        }
        self.store.discard_diverged(&newest).await?;
        let mut puts = Vec::new();
        for Fetched {
            object,
            manifest,
            bytes,
        } in &manifests
        {
            puts.push(self.store.receive_manifest(object, manifest, bytes.clone()));
        }
        stream::iter(puts)
            .buffer_unordered(SHARDS)
            .try_collect::<()>()
            .await?;
        // The history begins after these definitions.
        base.remove(keys::LAST_CHANGE);
        let changes = copier.difference(base).await?;
        copier
            .store_keys(changes, &|_, group| group.phase == Phase::Seeding)
            .await?;
        let defined = |id: &CollectionId| newest.contains_key(id);
        self.finish(group, defined).await?;
        tracing::info!(group, shards = manifests.len(), "seeded");
        Ok(())
    }

    async fn read_base(
        &self,
        copier: &Copier,
        messages: &mut Messages,
    ) -> Result<(Keys, pb::ReplicatedBaseEnd), Failure> {
        let mut base = Keys::new();
        loop {
            match messages.try_next().await?.ok_or_else(ended)? {
                Body::Topology(theirs) => {
                    self.adopt(&copier.group, &Topology::from_bytes(&theirs)?)
                        .await?;
                }
                Body::Base(part) => copier.select(part.keys, &mut base)?,
                Body::BaseEnd(end) => return Ok((base, end)),
                Body::Change(_) | Body::Records(_) | Body::Progress(_) => return Err(ended()),
            }
        }
    }

    /// Takes the term of another site, unless it is an earlier one. There is nothing here to lose.
    async fn adopt(&self, name: &str, theirs: &Topology) -> Result<(), Failure> {
        let known = topology(self.catalog)?;
        let adopting = self.catalog.update_topology(|now| {
            let mut now = now.unwrap_or(&known).clone();
            now.learn(theirs);
            let me = now.me;
            if let Some((ours, theirs)) = now.group_mut(name).zip(theirs.group(name))
                && theirs.term >= ours.term
                && theirs.primary != me
            {
                (ours.primary, ours.term, ours.since) = (theirs.primary, theirs.term, theirs.since);
                ours.forks.clone_from(&theirs.forks);
            }
            Ok(now)
        });
        adopting.await.map(drop)
    }

    /// Replaces the logs of the group's channels by the records that complete the base.
    async fn copy_logs(
        &self,
        copier: &Copier,
        logs: &[pb::ReplicatedLog],
        mut messages: Messages,
    ) -> Result<(), Failure> {
        let mut writers: BTreeMap<u32, (Box<dyn WalWriter>, u64)> = BTreeMap::new();
        for log in logs {
            let writer = self.reset_log(log).await?;
            writers.insert(log.channel, (writer, log.before));
        }
        while let Some(body) = messages.try_next().await? {
            let Body::Records(records) = body else {
                return Err(ended());
            };
            let (writer, last) = writers.get_mut(&records.channel).ok_or_else(ended)?;
            let mut batch = Vec::new();
            for (lsn, payload) in (records.first..).zip(records.payloads) {
                match copier.copy_imported(&payload).await {
                    // They are gone only if a manifest covers the record.
                    Err(failure) if failure.code == Code::SnapshotTooOld => {}
                    copied => copied?,
                }
                batch.push(ArchivedRecord {
                    lsn: Lsn(lsn),
                    epoch: Epoch(0),
                    payload,
                });
                *last = lsn;
            }
            append_records(&**writer, stream::iter([Ok(batch)])).await?;
        }
        let is_complete = |log: &pb::ReplicatedLog| writers[&log.channel].1 == log.last;
        match logs.iter().all(is_complete) {
            true => Ok(()),
            false => Err(ended()),
        }
    }

    /// Discards the log and the archive of a channel. Its next record is the first of `log`.
    async fn reset_log(&self, log: &pb::ReplicatedLog) -> Result<Box<dyn WalWriter>, Failure> {
        let (id, before) = (ChannelId(log.channel), Lsn(log.before));
        let topology = topology(self.catalog)?;
        let lowest = topology.first_epoch(topology.group_of(id));
        let key = keys::channel_epoch(id);
        let epoch = claim_from(&**self.meta, &key, "seeding", lowest)
            .await?
            .epoch;
        let now = Timestamp(log.closed);
        let start = LostChannel {
            id,
            epoch,
            before,
            now,
        }
        .keys()?
        .into_iter();
        let start = start.fold(Txn::new(), |txn, (key, value)| txn.put(key, value));
        self.meta.txn(start).await.map(drop)?;
        Archive::delete_all(self.store, id).await?;
        Ok(self.wal.reset(id, epoch, before).await?)
    }

    async fn report_missing(&self, address: &str, missing: &AtomicU64) -> Infallible {
        loop {
            let megabytes = missing.load(Ordering::Relaxed).div_ceil(1_000_000);
            (self.report)(format!(
                "copying files from {address}, at least {megabytes} MB more"
            ));
            sleep(REPORT_PERIOD).await;
        }
    }

    /// Lets the roles start. `is_complete` tells the collections that have all their files.
    async fn finish(
        &self,
        name: &str,
        is_complete: impl Fn(&CollectionId) -> bool + Send + Sync,
    ) -> Result<(), Failure> {
        self.meta
            .txn(Txn::new().delete(Followed::key(name)))
            .await
            .map(drop)?;
        let known = topology(self.catalog)?;
        let finishing = self.catalog.update_topology(|now| {
            let mut now = now.unwrap_or(&known).clone();
            now.incomplete.retain(|id| !is_complete(id));
            if let Some(group) = now.group_mut(name) {
                (group.phase, group.freshness) = (Phase::Active, Freshness::Starting);
            }
            Ok(now)
        });
        finishing.await.map(drop)
    }
}

/// Copies the objects of all manifests of a base, and returns those.
async fn copy_shards(
    copier: &Copier,
    base: &Keys,
    missing: &AtomicU64,
) -> Result<Vec<Fetched>, Failure> {
    let mut copies = Vec::new();
    for (key, value) in base {
        if let Some(value) = value.as_ref().filter(|_| key.starts_with(keys::MANIFESTS)) {
            let (_, object) = replica::pointer(key, value)?;
            copies.push(async move {
                let fetched = copier.fetch_manifest(&object).await?;
                copier.copy_objects(&fetched.manifest, missing).await?;
                Ok::<_, Failure>(fetched)
            });
        }
    }
    stream::iter(copies)
        .buffer_unordered(SHARDS)
        .try_collect()
        .await
}

fn ended() -> Failure {
    Failure::new(Code::Unavailable, "the primary has not sent everything")
}
