//! The state of the cluster at one moment: the metadata, and what each log-node reports that it
//! holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use holdfast_quorum_wal::{
    Connect, Registry,
    registry::{Nodes, RegistryError},
    survey::{NodeReport, ask_node},
};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    StorageId,
    maintenance::Health,
    meta::{LogView, NodeRegistration, NodeState},
};

use crate::metrics::DAMAGED_LOGS;

/// The state at one moment.
pub(crate) struct ClusterState {
    pub(crate) nodes: Nodes,
    pub(crate) logs: BTreeMap<ChannelId, LogView>,
    reports: BTreeMap<StorageId, NodeReport>,
}

impl ClusterState {
    /// Reads the metadata, then asks all log-nodes. In this order, a log-node that lacks entries of
    /// a segment that has ended will not get them from the segment's writer any more.
    pub(crate) async fn read(
        registry: &Registry,
        connect: &Arc<dyn Connect>,
    ) -> Result<Self, RegistryError> {
        let (logs, damaged) = registry.readable_logs().await?;
        for (log, bad) in &damaged {
            tracing::error!(
                %log, problem = %bad,
                "the metadata of a log is damaged: its segments are not copied, uploaded or \
                 dropped"
            );
        }
        ::metrics::gauge!(DAMAGED_LOGS).set(damaged.len() as f64);
        let (nodes, _) = registry.nodes().await?;
        let ask = async |node: &NodeRegistration| (node.storage, ask_node(&**connect, node).await);
        let answers = join_all(nodes.nodes.iter().map(ask)).await;
        let reports = answers.into_iter().filter_map(|(storage, answer)| {
            let report = answer.ok()?;
            // Until a replaced disk is registered, another disk answers under the node's name.
            (report.status.storage == storage.0[..]).then_some((storage, report))
        });
        Ok(Self {
            reports: reports.collect(),
            nodes,
            logs,
        })
    }

    /// Derives the health of the log-nodes and their copies. `silent` records since when each disk
    /// has not answered, and persists between passes.
    pub(crate) fn health(
        &self,
        silent: &mut BTreeMap<StorageId, Duration>,
        loss_grace: Duration,
        store_down: bool,
        now: Duration,
    ) -> Health {
        let before = std::mem::take(silent);
        for node in &self.nodes.nodes {
            if !self.reports.contains_key(&node.storage) {
                let since = before.get(&node.storage).copied().unwrap_or(now);
                silent.insert(node.storage, since);
            }
        }
        Health {
            nodes: self.nodes.nodes.clone(),
            lost_disks: self.nodes.lost_disks.clone(),
            silent: silent.clone(),
            loss_grace,
            short: self.short(),
            store_down,
        }
    }

    fn short(&self) -> BTreeSet<(StorageId, ChannelId, holdfast_types::LogSegment)> {
        let mut short = BTreeSet::new();
        for (log, view) in &self.logs {
            for (segment, descriptor) in view.segments.iter().filter(|(_, d)| !d.is_settled()) {
                let Some(end) = descriptor.end() else {
                    continue;
                };
                for holder in &descriptor.copies.holders {
                    let Some(report) = self.reports.get(&holder.storage) else {
                        continue;
                    };
                    let held = report.logs.get(log).and_then(|held| {
                        let mut segments = held.segments.iter();
                        segments.find(|held| held.segment == *segment)
                    });
                    if held.is_none_or(|held| held.len_certain < end) {
                        short.insert((holder.storage, *log, *segment));
                    }
                }
            }
        }
        short
    }

    /// The number of segments that are not in object storage, and have fewer than `copies` copies
    /// on working disks.
    pub(crate) fn under_replicated(&self, health: &Health, copies: usize, now: Duration) -> usize {
        let all = self.logs.iter().flat_map(|(log, view)| {
            let unsettled = view.segments.iter().filter(|(_, d)| !d.is_settled());
            unsettled.map(move |(segment, d)| (*log, *segment, d))
        });
        all.filter(|(log, segment, d)| {
            let good = d.copies.holders.iter().filter(|holder| {
                health.is_alive(holder, now)
                    && !health.is_read_only(holder)
                    && !health.short.contains(&(holder.storage, *log, *segment))
            });
            good.count() < copies.max(d.copies.holders.len())
        })
        .count()
    }

    /// Whether this node does the work that only one node in the cluster should do. That is the
    /// first by name of those that answer.
    pub(crate) fn is_first(&self, storage: StorageId) -> bool {
        let answering = self.nodes.nodes.iter().filter(|node| {
            node.state == NodeState::ReadWrite && self.reports.contains_key(&node.storage)
        });
        let first = answering.min_by(|a, b| a.node.cmp(&b.node));
        first.is_some_and(|node| node.storage == storage)
    }
}
