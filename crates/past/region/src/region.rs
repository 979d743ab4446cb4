//! The parts of a running process that replication needs.

use std::{sync::Arc, time::Duration};

use holdfast_members::{ActiveCoordinator, active::COORDINATOR};
use holdfast_meta::{
    Catalog, Channels, MetaStore,
    topology::{Freshness, Group, Topology},
};
use holdfast_node_api::{Coordinator, StreamNode, stream_node::FollowedRecords};
use holdfast_proxy::Proxy;
use holdfast_runtime::{Clock, Shutdown};
use holdfast_sites::{Link, Options};
use holdfast_storage::{Manifests, Store, history::History};
use holdfast_types::{ChannelId, Failure, Lsn};
use holdfast_wal::Wal;

use crate::{Fence, elected::while_elected};

/// This site, as one of its processes sees it.
#[derive(Clone)]
pub struct Region {
    /// The settings.
    pub options: Options,
    /// Connections to other sites.
    pub link: Arc<Link>,
    /// Decides what this process may change and acknowledge.
    pub fence: Arc<Fence>,
    /// The identity of this cluster.
    pub cluster: String,
    /// The URL of this site, as far as this process knows it.
    pub address: String,
    /// The unfenced metadata store, which accepts keys of groups whose primary is another site.
    pub meta: Arc<dyn MetaStore>,
    /// The definitions, and the topology.
    pub catalog: Arc<Catalog>,
    /// All channels.
    pub channels: Channels,
    /// The object store.
    pub store: Arc<Store>,
    /// The manifests of all shards.
    pub manifests: Arc<Manifests>,
    /// The write-ahead logs of the channels.
    pub wal: Arc<dyn Wal>,
    /// Whether the logs are archived.
    pub has_archive: bool,
    /// The length of the recovery window.
    pub window: Duration,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The stream-nodes, as one service.
    pub streams: Arc<dyn StreamNode>,
    /// The active coordinator.
    pub coordinator: Arc<dyn Coordinator>,
    /// This process in the election of the coordinator, if there is one.
    pub candidate: Option<ActiveCoordinator>,
    /// Admits callers, and records their calls.
    pub proxy: Proxy,
    /// Ends the streams that this process serves.
    pub shutdown: Shutdown,
}

impl Region {
    /// Starts the replication tasks that run beside the active coordinator, until `term` ends.
    pub fn start(&self, term: &Shutdown) {
        let mut elected = self.clone();
        if let Some(me) = &self.candidate {
            elected.meta = while_elected(&self.meta, COORDINATOR, me.value());
        }
        let region = elected.clone();
        let following = async move { region.follow_primaries().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(following)));
        let region = self.clone();
        let driving = async move { region.drive_terms().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(driving)));
        let region = elected.clone();
        let seeding = async move { region.reseed_groups().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(seeding)));
        let region = elected.clone();
        let tidying = async move { region.tidy_manifests().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(tidying)));
        let region = self.clone();
        let copying = async move { region.follow_models().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(copying)));
        let completing = async move { elected.complete_pasts().await };
        drop(term.spawn(term.token().run_until_cancelled_owned(completing)));
        drop(term.spawn(self.clone().report(term.clone())));
    }

    /// The topology of this site.
    ///
    /// # Errors
    /// `InvalidArgument` if this server has no other site.
    pub fn topology(&self) -> Result<Arc<Topology>, Failure> {
        crate::copy::topology(&self.catalog)
    }

    /// The channels of a group.
    #[must_use]
    pub fn channels_of(&self, group: &Group) -> Vec<ChannelId> {
        let topology = self.catalog.snapshot().topology().cloned();
        let channels = topology.map(|it| it.channels_of(group, self.channels.count()));
        channels.unwrap_or_default()
    }

    /// The last durable record of a channel that this site follows.
    ///
    /// # Errors
    /// `Conflict` if this site is its primary, or its owner does not answer.
    pub async fn log_end(&self, channel: ChannelId) -> Result<Lsn, Failure> {
        let nothing = FollowedRecords {
            channel: channel.0,
            ..FollowedRecords::default()
        };
        Ok(Lsn(self.streams.append_followed(&nothing).await?.lsn))
    }

    /// Why this site is not ready to answer.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        self.groups_with(Freshness::Starting, "has not caught up with")
    }

    /// What does not work although this site answers.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.groups_with(
            Freshness::Stale,
            "answers with old rows, because it does not follow",
        );
        if let Ok(topology) = self.topology() {
            let mut own = topology
                .groups
                .iter()
                .filter(|it| it.primary == topology.me);
            warnings.extend(
                own.find_map(|it| self.fence.why_stopped(it))
                    .map(str::to_owned),
            );
        }
        warnings
    }

    fn groups_with(&self, freshness: Freshness, what: &str) -> Vec<String> {
        let Ok(topology) = self.topology() else {
            return Vec::new();
        };
        let groups = topology.groups.iter();
        let groups = groups.filter(|group| group.freshness == freshness && topology.follows(group));
        let primaries = groups.filter_map(|group| topology.site(group.primary));
        primaries
            .map(|it| format!("this site {what} its primary, {}", it.name))
            .collect()
    }

    pub(crate) fn history(&self) -> History {
        History::new(Arc::clone(&self.manifests))
    }
}
