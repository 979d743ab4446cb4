//! Makes this site a copy of its primary: at the first start, after it fell too far behind, and after
//! it lost a failover.
//!
//! The copy is first **staged** beside what the site has, and then **installed** before its roles
//! start. Only the first step needs the primary, and only the second discards anything. So a site
//! that has a state always has one with which it can take over. Both steps can be repeated after a
//! break at any point, and objects that are here are not sent again.
//!
//! | module    | responsibility                                    |
//! |-----------|---------------------------------------------------|
//! | `stage`   | copies keys, records and files into the store     |
//! | `install` | replaces the logs and keys of this site by those  |
//! | `reseed`  | stages while the roles run, and then stops them   |

mod install;
mod reseed;
mod stage;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use holdfast_meta::{
    Catalog, DEFAULT_DATABASE, FormatLevel, MetaStore, Sessions, campaign, keys,
    topology::{Freshness, Group, Phase, SiteId, Topology},
};
use holdfast_proto::admin as pb;
use holdfast_runtime::Backoff;
use holdfast_sites::{Link, Options, failure_of};
use holdfast_storage::{Store, staging::Staging};
use holdfast_types::{Code, Failure};
use holdfast_wal::Wal;
use tokio::time::sleep;

pub(crate) use self::stage::Base;
use self::stage::{Seed, is_damage, stage};
use crate::{
    copy::{Copier, client, topology},
    elected::while_elected,
    upgrade::sent_level,
};

/// Pauses after failures.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));
/// Time between two reports of progress.
const REPORT_PERIOD: Duration = Duration::from_millis(250);
/// Number of shards that are copied concurrently.
const SHARDS: usize = 16;
/// The election key held by the one process that seeds a cluster.
const SEEDING: &str = "coordinator/seeding";
const SESSION_TTL: Duration = Duration::from_secs(15);

/// Seeds a site, using the stores of a process whose roles have not started.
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
    /// The unfenced metadata store, which accepts keys of groups whose primary is another site.
    pub meta: &'p Arc<dyn MetaStore>,
    /// The metadata store's sessions, if other processes share the store.
    pub sessions: Option<Arc<dyn Sessions>>,
    /// The definitions, and the topology.
    pub catalog: &'p Arc<Catalog>,
    /// The object store.
    pub store: &'p Arc<Store>,
    /// The write-ahead logs of the channels.
    pub wal: &'p dyn Wal,
    /// A callback that receives what this process is waiting for.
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

impl Seeder<'_> {
    /// Seeds this site if necessary, and returns once the roles may start. Waits for the primary
    /// without a timeout.
    ///
    /// # Errors
    /// A server that has data is to become a standby, or the metadata store fails.
    pub async fn run(&self) -> Result<(), Failure> {
        self.rejoin_if_configured().await?;
        self.note_start().await?;
        let mut retries = RETRIES;
        while self.is_due() {
            self.check_empty()?;
            if let Err(failure) = Box::pin(self.seed_alone()).await {
                tracing::warn!(error = %failure, "seeding from the primary failed; it is resumed");
                (self.report)(failure.message);
                retries.wait().await;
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
                "standby_of: this server has collections or databases of its own, which a standby site would lose: start it with empty data, or remove the setting",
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
            // After the first term, `standby_of` may name a site that is no longer the primary.
            let is_new = now.sites.iter().all(|site| site.address != *standby_of);
            let has_moved = is_new && now.groups[0].term == 1;
            let me = now.me;
            let primary = now.groups[0].primary;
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

    /// Runs the next seeding step, while no other process of this site is active.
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
            let meta = while_elected(self.meta, SEEDING, node);
            let elected = Seeder {
                meta: &meta,
                sessions: self.sessions.clone(),
                ..*self
            };
            elected.step().await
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
        self.seed(group).await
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
            format_level: self.catalog.snapshot().format_level().number(),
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
        // This site may become the primary of one that runs the older release.
        let level = FormatLevel::from_number(sent_level(reply.format_level))?;
        self.catalog.adopt_format_level(level).await?;
        if !reply.defers_erasure {
            self.catalog.stop_deferring_erasure().await?;
        }
        self.catalog.skip_ids_of_primary(reply.next_id).await?;
        self.catalog
            .update_topology_in(&**self.meta, |_| Ok(ours.clone()))
            .await?;
        // Ids that this process has taken before are not of this site's stripe.
        self.catalog.discard_ids();
        tracing::info!(
            primary,
            site = reply.site,
            "this site has joined its primary"
        );
        Ok(())
    }

    async fn seed(&self, group: &Group) -> Result<(), Failure> {
        let link = (self.options, self.link);
        let copier = Copier::new(&group.name, link, self.meta, self.catalog, self.store)?;
        let staging = Staging::new(self.store, &group.name);
        let seeded = async {
            let seed = match Seed::load(&staging).await? {
                Some(seed) if seed.base.is_of(group) => seed,
                Some(_) | None => {
                    let missing = AtomicU64::new(0);
                    tokio::select! {
                        never = self.report_missing(&copier, &missing) => match never {},
                        staged = Box::pin(stage(&copier, pb::FollowRequest::default(), &missing)) => staged?,
                    }
                }
            };
            (self.report)("installing the copy of the primary".to_owned());
            let shards = seed.manifests.len();
            Box::pin(self.install(&copier, seed)).await?;
            tracing::info!(group = group.name, shards, "seeded");
            Ok::<_, Failure>(())
        };
        let seeded = seeded.await;
        // After any other failure the next attempt needs no primary.
        if seeded.as_ref().err().is_none_or(is_damage) {
            staging.clear().await?;
        }
        seeded
    }

    async fn report_missing(&self, copier: &Copier, missing: &AtomicU64) -> ! {
        loop {
            (self.report)(copying(copier, missing.load(Ordering::Relaxed)));
            sleep(REPORT_PERIOD).await;
        }
    }
}

/// Formats a progress message for the seeding.
fn copying(copier: &Copier, missing_bytes: u64) -> String {
    let address = &copier.address;
    let megabytes = missing_bytes.div_ceil(1_000_000);
    format!("copying files from {address}, at least {megabytes} MB more")
}
