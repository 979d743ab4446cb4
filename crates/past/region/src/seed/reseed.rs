//! Seeds a site again. Its roles keep running while the copy is staged, so it can take over with what
//! it has if the primary is lost meanwhile.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use futures::FutureExt;
use holdfast_meta::topology::{Freshness, Group, Phase, Topology};
use holdfast_proto::admin as pb;
use holdfast_storage::staging::Staging;
use holdfast_types::{Code, Failure};
use tokio::time::sleep;

use super::{RETRIES, copying, stage};
use crate::{
    Followed, Region,
    copy::Copier,
    terms::{
        for_each, group_names, known_group, no_other_site, store,
        transitions::{changed, salvaged},
    },
};

/// Time between two stored reports of progress.
const REPORT_PERIOD: Duration = Duration::from_secs(1);

/// Whether a new seed must be staged for a group. False while the group is held, as during a
/// takeover.
fn is_due(group: &Group) -> bool {
    group.failover.is_reseeding && group.phase != Phase::Held
}

impl Region {
    /// Has this site seeded again by the primary of a term, unless that term has ended. What only this
    /// site has must be salvaged.
    pub(crate) async fn begin_seeding(&self, name: &str, term: u64) -> Result<(), Failure> {
        let beginning = self.catalog.update_topology_in(&*self.meta, |topology| {
            let mut topology = topology.ok_or_else(no_other_site)?.clone();
            if let Some(group) = topology.group_mut(name)
                && group.term == term
                && matches!(group.phase, Phase::Active | Phase::Fenced)
                && !group.failover.is_reseeding
            {
                *group = changed(group, |next| next.failover.is_reseeding = true);
                if group.freshness == Freshness::Current {
                    group.freshness = Freshness::Stale;
                }
            }
            Ok(topology)
        });
        Box::pin(beginning).await.map(drop)
    }

    /// Seeds each group again when that is due, until the catalog stops.
    pub(crate) async fn reseed_groups(&self) {
        for_each(&self.catalog, group_names, |name| self.reseed(name).boxed()).await;
    }

    async fn reseed(&self, name: String) {
        let state = |group: &Group| (is_due(group), group.term, group.primary);
        while let Ok((_, group)) = known_group(&self.catalog, &name) {
            let working = async {
                let mut retries = RETRIES;
                while let Err(error) = Box::pin(self.stage_or_clear(&group)).await {
                    tracing::warn!(group = name, %error, "seeding from the primary failed; it is resumed");
                    if is_due(&group) {
                        self.report_seeding(&name, &error.message, None).await;
                    }
                    retries.wait().await;
                }
                std::future::pending::<!>().await
            };
            let has_changed = |now: Option<&Topology>| {
                now.and_then(|it| it.group(&name)).map(state) != Some(state(&group))
            };
            tokio::select! {
                never = working => match never {},
                changed = self.catalog.wait_for_topology(has_changed) => if changed.is_err() { return },
            }
        }
    }

    /// If reseeding is due, stages a seed and makes the roles stop. Otherwise deletes any abandoned
    /// staged seed.
    async fn stage_or_clear(&self, group: &Group) -> Result<(), Failure> {
        let name = &group.name;
        if group.phase == Phase::Seeding {
            return Ok(());
        }
        if !is_due(group) {
            return Ok(Staging::new(&self.store, name).clear().await?);
        }
        let link = (&self.options, &self.link);
        let copier = Copier::new(name, link, &self.meta, &self.catalog, &self.store)?;
        // A fenced site has salvaged what the primary lacks.
        let has = if group.phase == Phase::Fenced {
            pb::FollowRequest::default()
        } else {
            let after = Box::pin(self.last_records_here(group)).await?;
            let followed = self.followed(name).await?.unwrap_or_default();
            followed.request(group.term, after)
        };
        let missing = AtomicU64::new(0);
        let seed = tokio::select! {
            never = self.report_staging(&copier, &missing) => match never {},
            staged = Box::pin(stage(&copier, has, &missing)) => staged?,
        };
        let (_, now) = known_group(&self.catalog, name)?;
        if !is_due(&now) || !seed.base.is_of(&now) {
            return Err(Failure::new(Code::Conflict, "the primary has changed"));
        }
        store(&self.catalog, &now, salvaged(&now)).await.map(drop)
    }

    async fn report_staging(&self, copier: &Copier, missing: &AtomicU64) -> ! {
        loop {
            sleep(REPORT_PERIOD).await;
            let bytes = missing.load(Ordering::Relaxed);
            self.report_seeding(&copier.group, &copying(copier, bytes), Some(bytes))
                .await;
        }
    }

    /// Stores the seeding progress that `status` shows, because no follower runs meanwhile.
    async fn report_seeding(&self, name: &str, what: &str, missing_bytes: Option<u64>) {
        let storing = async {
            let before = self.followed(name).await?.unwrap_or_default();
            let now = Followed {
                problem: format!("it is being seeded again: {what}"),
                pending_bytes: missing_bytes.unwrap_or(before.pending_bytes),
                is_connected: false,
                ..before
            };
            now.store(&*self.meta, name).await
        };
        if let Err(error) = storing.await {
            tracing::debug!(%error, "the progress of seeding can't be stored");
        }
    }
}
