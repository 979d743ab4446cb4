//! A bootstrapped server takes the place of its source among the sites, once it is told to.

use holdfast_meta::{
    origin::Origin,
    topology::{Pairing, Topology},
};
use holdfast_sites::Options;
use holdfast_types::Failure;

use crate::{Region, Seeder, SiteStatus};

impl Seeder<'_> {
    /// Lets a bootstrapped server rejoin if `standby_of` says so. Otherwise it runs alone.
    pub(crate) async fn rejoin_if_configured(&self) -> Result<(), Failure> {
        let standby_of = &self.options.standby_of;
        let deciding = self.catalog.update_origin(|origin, topology| {
            let [me] = &mut topology.sites[..] else {
                return Ok(());
            };
            if let Some(former) = origin.topology.as_ref().filter(|_| !standby_of.is_empty()) {
                if former.site(former.me).is_some_and(|it| it.address == *standby_of) {
                    return Err(Failure::invalid(
                        "standby_of names the site that this server was bootstrapped from: a standby site of it starts with empty data",
                    ));
                }
                return rejoin(origin, topology, self.options);
            }
            if !standby_of.is_empty() {
                tracing::warn!(standby_of, "this server is isolated, or its source had no other site, so it follows no primary: a new standby site starts with empty data");
            }
            if me.address.is_empty() {
                self.address.clone_into(&mut me.address);
            }
            origin.has_run = true;
            Ok(())
        });
        Box::pin(deciding).await
    }
}

impl Region {
    /// Makes this server the site that it was bootstrapped from.
    ///
    /// # Errors
    /// The server is isolated, its source had no other site, or the metadata store fails. Also
    /// fails after rejoining if another site does not answer.
    pub async fn rejoin(&self) -> Result<SiteStatus, Failure> {
        self.store_rejoined().await?;
        let topology = self.topology()?;
        for site in &topology.sites {
            if site.id != topology.me {
                let exchanged = self.fence.exchange(&topology, site.id).await;
                exchanged.map_err(|failure| {
                    failure.within("this server has rejoined, and keeps calling a site that does not take it yet")
                })?;
            }
        }
        self.status(false).await
    }

    /// Rejoins a bootstrapped primary that is configured with its source's address, when one of the
    /// source's sites calls it there. A copy made for a rehearsal gets no such call, whatever its
    /// settings.
    pub(crate) async fn rejoin_if_called(&self, theirs: &Topology) -> Result<(), Failure> {
        if self.topology()?.sites.len() > 1 {
            return Ok(());
        }
        let Some(former) = self.catalog.origin().await?.topology else {
            return Ok(());
        };
        let is_same = |id| {
            let both = former.site(id).zip(theirs.site(id));
            both.is_some_and(|(ours, theirs)| ours.cluster == theirs.cluster)
        };
        let has_address = former
            .site(former.me)
            .is_some_and(|it| it.address == self.options.address);
        let was_primary = former.groups.iter().all(|group| former.is_home(group));
        if has_address && was_primary && is_same(former.me) && is_same(theirs.me) {
            self.store_rejoined().await?;
        }
        Ok(())
    }

    /// Gives up the former sites, because this server gets a standby of its own.
    pub(crate) async fn forget_former_sites(&self) -> Result<(), Failure> {
        let forgetting = self.catalog.update_origin(|origin, _| {
            origin.topology = None;
            Ok(())
        });
        Box::pin(forgetting).await
    }

    async fn store_rejoined(&self) -> Result<(), Failure> {
        let rejoining = self
            .catalog
            .update_origin(|origin, topology| match topology.sites.len() {
                1 => rejoin(origin, topology, &self.options),
                _ => Ok(()),
            });
        Box::pin(rejoining).await
    }
}

/// Replaces the topology of a server that stands alone by that of its source.
fn rejoin(origin: &mut Origin, alone: &mut Topology, options: &Options) -> Result<(), Failure> {
    let refused = |why: &str| {
        Failure::invalid(format!(
            "this server can't rejoin, because {why}: start a standby site with empty data instead"
        ))
    };
    if origin.is_isolated() {
        return Err(refused("it was bootstrapped with --isolated"));
    }
    let former = origin.topology.take();
    let mut former = former.ok_or_else(|| refused("it knows no former sites"))?;
    if former.groups.len() != alone.groups.len() {
        return Err(refused("it has got another group since the bootstrap"));
    }
    let me = former.me;
    for site in &mut former.sites {
        if site.id == me && !options.address.is_empty() {
            site.address.clone_from(&options.address);
        }
    }
    for (group, now) in former.groups.iter_mut().zip(&alone.groups) {
        group.failover.generation = now.failover.generation + 1;
        if !origin.has_run {
            continue;
        }
        if group.primary != me {
            // This server has acted as a primary, so fence it like a returning one: writes that
            // only it has are salvaged.
            origin.fence(group);
        } else if matches!(
            group.failover.pairing,
            Pairing::CatchingUp | Pairing::Paired
        ) {
            // The partner lacks the writes that this server acknowledged alone.
            group.failover.pairing = Pairing::Joining;
        }
    }
    *alone = former;
    Ok(())
}
