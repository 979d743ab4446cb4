//! Keeps a process from changing or acknowledging what its site must not.
//!
//! | module   | responsibility                                            |
//! |----------|-----------------------------------------------------------|
//! | `leases` | renews the leases, and makes acknowledgements wait for them |
//! | `files`  | waits for the files of restores and imports to be copied  |
//! | `store`  | the metadata store behind the fence                       |
//! | `later_terms` | stops all processes, even if nothing can be stored   |

mod files;
mod later_terms;
mod leases;
mod store;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use futures::{FutureExt, future::join_all};
use holdfast_backup::OpenLocation;
use holdfast_meta::{
    Catalog, MetaError, MetaStore, keys,
    topology::{Group, Topology},
};
use holdfast_runtime::{Clock, Shutdown};
use holdfast_sites::{Link, Options};
use holdfast_storage::mirror::Position;
use holdfast_storage::timeline::Timeline;
use holdfast_types::{Code, Failure, Timestamp};
use tokio::sync::watch;

use self::later_terms::Contacts;
use crate::{
    terms::{
        for_each, group_names,
        lease::{Leases, Policy},
        log_change, no_other_site,
        peer::Compared,
        transitions,
    },
    witness::Witness,
};

/// Tracks whether this process may acknowledge writes for its site. It has no effect on a server
/// without other sites.
pub struct Fence {
    pub(crate) policy: Policy,
    throttles_imports: bool,
    /// Separate connections to other sites, so that lease requests never queue behind records.
    pub(crate) link: Arc<Link>,
    pub(crate) witness: Option<Witness>,
    pub(crate) compared: Arc<Compared>,
    meta: Arc<dyn MetaStore>,
    clock: Arc<dyn Clock>,
    /// A weak reference, because the catalog's metadata store holds this fence.
    catalog: OnceLock<Weak<Catalog>>,
    /// This process's leases, by replication group name.
    leases: watch::Sender<BTreeMap<String, Leases>>,
    contacts: Contacts,
    started: OnceLock<Started>,
}

/// What a process notes at its start, because it needs it while the metadata store is down.
#[derive(Clone, Copy)]
pub(crate) struct Started {
    /// The timeline of the metadata. Processes restart when it changes.
    pub(crate) timeline: u64,
    /// The timeline of the archive, which a seeding changes too.
    pub(crate) archive_timeline: Timeline,
    pub(crate) at: Timestamp,
}

impl Fence {
    /// A fence over this metadata store. It lets everything pass until [`Self::start`].
    ///
    /// # Errors
    /// A setting is invalid, or a file that it names can't be read.
    pub fn new(
        options: &Options,
        meta: Arc<dyn MetaStore>,
        clock: Arc<dyn Clock>,
        locations: Arc<dyn OpenLocation>,
    ) -> Result<Arc<Self>, Failure> {
        Ok(Arc::new(Self {
            policy: Policy::new(options),
            throttles_imports: options.throttle_imports,
            link: Link::new(options)?,
            witness: Witness::new(options, locations)?,
            compared: Arc::default(),
            meta,
            clock,
            catalog: OnceLock::new(),
            leases: watch::Sender::default(),
            contacts: Contacts::new(options),
            started: OnceLock::new(),
        }))
    }

    /// The metadata store without the fence.
    #[must_use]
    pub fn unfenced(&self) -> Arc<dyn MetaStore> {
        Arc::clone(&self.meta)
    }

    /// Asks whether this site was replaced while it was down, and renews the leases until shutdown.
    /// Call it before any role starts.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn start(
        self: &Arc<Self>,
        catalog: &Arc<Catalog>,
        shutdown: &Shutdown,
    ) -> Result<(), Failure> {
        self.catalog.get_or_init(|| Arc::downgrade(catalog));
        let timeline = Position::of(&*self.meta).await?.timeline;
        let at = Timestamp::from_unix_ms(self.clock.unix_ms());
        let archive_timeline = Timeline::of(&*self.meta).await?;
        self.started.get_or_init(|| Started {
            timeline,
            archive_timeline,
            at,
        });
        let known = catalog.snapshot().topology().cloned();
        if let Some(topology) = known.filter(|it| it.groups.iter().any(|group| it.is_home(group))) {
            let asking =
                async { tokio::join!(self.tell_all(&topology), self.ask_witness(&topology)) };
            Box::pin(asking).await;
            // The answers may have changed which groups there are.
            for name in group_names(&self.topology().unwrap_or(topology)) {
                Box::pin(self.store_if_superseded(catalog, &name)).await?;
            }
        }
        let fence = Arc::clone(self);
        let catalog = Arc::clone(catalog);
        let renewing = async move {
            let fence = &*fence;
            let keeping = for_each(&catalog, group_names, |name| {
                fence.keep_leases(name).boxed()
            });
            tokio::select! {
                () = keeping => {}
                () = fence.resolve_doubts() => {}
            }
        };
        drop(shutdown.spawn(shutdown.token().run_until_cancelled_owned(renewing)));
        Ok(())
    }

    /// Exchanges topologies with all sites that answer.
    pub(crate) async fn tell_all(&self, ours: &Topology) {
        let mut calls = Vec::new();
        for site in ours.sites.iter().filter(|site| site.id != ours.me) {
            calls.push(self.exchange(ours, site.id));
        }
        for outcome in join_all(calls).await {
            if let Err(error) = outcome {
                tracing::warn!(%error, "another site can't be asked for its term");
            }
        }
    }

    /// Returns the witness, or `None` if there is no other site. A copy of a server must not touch
    /// the witness of its source.
    pub(crate) fn witness_for(&self, topology: &Topology) -> Option<&Witness> {
        self.witness.as_ref().filter(|_| topology.sites.len() > 1)
    }

    /// Takes note of the terms that the witness has.
    async fn ask_witness(&self, topology: &Topology) {
        let Some(witness) = self.witness_for(topology) else {
            return;
        };
        for group in &topology.groups {
            let Ok(reading) = witness.read(topology, &group.name).await else {
                // Going on without the witness is safe: this site either needs a lease to
                // acknowledge, or has no successor.
                return;
            };
            if let Some(value) = reading.value {
                self.note_term(topology, group, (value.term, value.primary));
            }
        }
    }

    pub(crate) fn started(&self) -> Result<Started, Failure> {
        let starting = || Failure::new(Code::Unavailable, "this process is starting");
        self.started.get().copied().ok_or_else(starting)
    }

    fn catalog(&self) -> Option<Arc<Catalog>> {
        self.catalog.get()?.upgrade()
    }

    /// The topology that this process knows.
    fn topology(&self) -> Option<Arc<Topology>> {
        self.catalog()?.snapshot().topology().cloned()
    }

    /// The topology as it is stored at this moment, and its revision.
    pub(crate) async fn stored(&self) -> Result<(Topology, u64), Failure> {
        self.read_topology().await?.ok_or_else(no_other_site)
    }

    async fn read_topology(&self) -> Result<Option<(Topology, u64)>, MetaError> {
        let Some(found) = self.meta.get(keys::TOPOLOGY).await? else {
            return Ok(None);
        };
        Ok(Some((
            Topology::from_bytes(&found.value)?,
            found.mod_revision,
        )))
    }

    /// See [`crate::Region::heard`].
    pub(crate) async fn heard(&self, theirs: &Topology) -> Result<(), Failure> {
        let (Some(catalog), Some(before)) = (self.catalog(), self.topology()) else {
            return Err(no_other_site());
        };
        let next = merged(&before, theirs, self.policy)?;
        for group in &before.groups {
            if let Some(newer) = next.counterpart(group) {
                self.note_term(&before, group, newer.rank());
            }
        }
        self.note_known_term(theirs.me);
        if next == *before {
            return Ok(());
        }
        let merging = catalog
            .update_topology(|ours| merged(ours.ok_or_else(no_other_site)?, theirs, self.policy));
        let after = Box::pin(merging).await?;
        for old in &before.groups {
            match after.counterpart(old) {
                Some(new) if old.term != new.term => log_change(new),
                Some(_) => {}
                None => tracing::warn!(
                    database = old.name,
                    "a move is undone, because the site that has taken over had not heard of it"
                ),
            }
        }
        Ok(())
    }
}

/// Returns our topology, updated with whatever is newer in `theirs`.
fn merged(ours: &Topology, theirs: &Topology, policy: Policy) -> Result<Topology, Failure> {
    let is_same = |id| {
        let both = ours.site(id).zip(theirs.site(id));
        both.is_some_and(|(ours, theirs)| ours.cluster == theirs.cluster)
    };
    // A later term counts even if it comes from a site that has joined while this one was away.
    let is_later = |group: &Group| {
        theirs
            .group(&group.name)
            .is_some_and(|it| it.term > group.term)
    };
    let is_known = is_same(theirs.me) || ours.groups.iter().any(is_later);
    if theirs.me == ours.me || !is_same(ours.me) || !is_known {
        return Err(Failure::invalid(
            "the two are not sites of the same server, or one was removed: check region.address at both",
        ));
    }
    let mut next = ours.clone();
    next.learn(theirs);
    for group in &mut next.groups {
        let newer = theirs.counterpart(group);
        if let Some(new) = newer.and_then(|newer| transitions::heard(ours.me, group, newer, policy))
        {
            *group = new;
        }
    }
    // The primary of the first group decides which sites there are. Others would bring back one that
    // it has removed.
    let me = ours.me;
    let first = next.groups[0].primary;
    let list = if first == theirs.me { theirs } else { ours };
    let primaries: Vec<_> = next.groups.iter().map(|group| group.primary).collect();
    next.sites.retain(|site| {
        [me, theirs.me].contains(&site.id)
            || primaries.contains(&site.id)
            || list
                .site(site.id)
                .is_some_and(|it| it.cluster == site.cluster)
    });
    Ok(next)
}

#[cfg(test)]
mod tests {
    use holdfast_meta::topology::{Site, SiteId};

    use super::*;

    #[test]
    fn a_site_that_has_missed_a_removal_accepts_the_next_site_of_that_number() {
        let at = |me, third: &str| {
            let site = |id, cluster: &str| Site {
                id: SiteId(id),
                cluster: cluster.to_owned(),
                ..Site::default()
            };
            let mut topology = Topology::alone(site(0, "east"));
            topology.sites.extend([site(1, "west"), site(2, third)]);
            topology.me = SiteId(me);
            topology
        };
        let policy = Policy::new(&Options::default());
        let mut west = at(1, "removed");
        for caller in [0, 0, 2] {
            west = merged(&west, &at(caller, "joined"), policy).unwrap();
        }
        assert_eq!(west, at(1, "joined"));
    }
}
