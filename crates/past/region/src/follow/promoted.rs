//! A site that has taken over before it had the past copies the rest from the other sites: from
//! another standby, or from its former primary when that is back.

use std::{sync::atomic::Ordering, time::Duration};

use futures::{FutureExt, future::join_all};
use holdfast_meta::topology::{Group, Site, Topology};
use holdfast_runtime::Backoff;
use holdfast_types::Failure;

use super::Follower;
use crate::{
    Region,
    copy::Copier,
    terms::{for_each, group_names, known_group},
};

/// Pauses while a site does not answer. Each attempt lists the history.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));

impl Region {
    /// Completes the past of each group that this site is the primary of, until the catalog stops.
    pub(crate) async fn complete_pasts(&self) {
        for_each(&self.catalog, group_names, |name| {
            self.complete_past(name).boxed()
        })
        .await;
    }

    async fn complete_past(&self, name: String) {
        let state = |it: &Topology| {
            let group = it.group(&name).filter(|group| it.is_home(group));
            group.map(|group| (group.term, it.sites.clone()))
        };
        while let Ok((topology, group)) = known_group(&self.catalog, &name) {
            let before = state(&topology);
            let working = async {
                let mut retries = RETRIES;
                while before.is_some()
                    && let Err(error) = Box::pin(self.copy_past(&topology, &group)).await
                {
                    // `status` says what is lacking.
                    tracing::debug!(group = name, %error, "the past can't be copied from all other sites yet");
                    retries.wait().await;
                }
                std::future::pending::<!>().await
            };
            let changed = self
                .catalog
                .wait_for_topology(|now| now.and_then(state) != before);
            tokio::select! {
                never = working => match never {},
                changed = changed => if changed.is_err() { return },
            }
        }
    }

    /// Copies the missing recovery window and snapshots of a group from the other sites. Each is
    /// asked only for what is lacking, so an unreachable site matters only until another has
    /// provided everything.
    async fn copy_past(&self, topology: &Topology, group: &Group) -> Result<(), Failure> {
        let mut followed = self.followed(&group.name).await?.unwrap_or_default();
        if !followed.lacks_window && !followed.lacks_snapshots {
            return Ok(());
        }
        let mut copies = Vec::new();
        for site in topology.sites.iter().filter(|site| site.id != topology.me) {
            copies.push(self.copy_past_from(site, group));
        }
        join_all(copies)
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        followed.lacks_window = false;
        followed.lacks_snapshots = false;
        followed.store(&*self.meta, &group.name).await
    }

    async fn copy_past_from(&self, site: &Site, group: &Group) -> Result<(), Failure> {
        let link = (&self.options, &self.link);
        let copier = Copier::from_site(
            site,
            &group.name,
            link,
            &self.meta,
            &self.catalog,
            &self.store,
        );
        let follower = Follower::new(self, copier, group.term);
        follower.has_all_keys.store(true, Ordering::Relaxed);
        Box::pin(follower.backfill_once()).await
    }
}
