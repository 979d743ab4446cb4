//! Checks whether a disk can be destroyed: every record that is still needed must have an intact
//! copy elsewhere.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_meta::MetaStore;
use holdfast_quorum_wal::{
    Registry, TcpConnect,
    survey::{NodeReport, ask_node},
};
use holdfast_types::{ChannelId, LogSegment};
use holdfast_wal_protocol::{CopyHolder, meta::SegmentDescriptor};

/// Copies that are missing or incomplete, by log. Only segments that are not in object storage are
/// checked. Copies on the disk of node `except` are ignored.
///
/// # Errors
/// The metadata cannot be read.
pub async fn missing_copies(
    connect: &TcpConnect,
    meta: &Arc<dyn MetaStore>,
    except: Option<&str>,
) -> anyhow::Result<BTreeMap<ChannelId, Vec<String>>> {
    let registry = Registry::new(Arc::clone(meta));
    // Logs are read before the nodes: segments that were sealed by then are complete on the nodes,
    // or never will be.
    let logs = registry.logs().await?;
    let (nodes, _) = registry.nodes().await?;
    let mut reports = BTreeMap::new();
    for node in &nodes.nodes {
        if let Ok(report) = ask_node(connect, node).await {
            reports.insert(Arc::clone(&node.node), report);
        }
    }
    let mut found: BTreeMap<ChannelId, Vec<String>> = BTreeMap::new();
    for (log, view) in logs {
        let unstored = view.segments.iter();
        for (segment, descriptor) in unstored.filter(|(_, d)| !d.is_settled()) {
            for holder in &descriptor.copies.holders {
                let report = reports.get(&holder.node);
                let spared = except == Some(&*holder.node);
                if !spared && !is_whole(report, log, *segment, descriptor, holder) {
                    let text = format!("segment {segment} on {}", holder.node);
                    found.entry(log).or_default().push(text);
                }
            }
        }
    }
    Ok(found)
}

/// Logs whose open segment has a copy on a disk that no longer belongs to any node. Their writers
/// will soon start a new segment.
///
/// # Errors
/// The metadata cannot be read.
pub async fn logs_on_lost_disks(meta: &Arc<dyn MetaStore>) -> anyhow::Result<Vec<ChannelId>> {
    let registry = Registry::new(Arc::clone(meta));
    let (nodes, _) = registry.nodes().await?;
    let lost = |h: &CopyHolder| nodes.nodes.iter().all(|node| node.storage != h.storage);
    let mut found = Vec::new();
    for (log, view) in registry.logs().await? {
        let newest = view.last().filter(|(_, d)| d.end().is_none());
        if newest.is_some_and(|(_, d)| d.copies.holders.iter().any(lost)) {
            found.push(log);
        }
    }
    Ok(found)
}

fn is_whole(
    report: Option<&NodeReport>,
    log: ChannelId,
    segment: LogSegment,
    descriptor: &SegmentDescriptor,
    holder: &CopyHolder,
) -> bool {
    let Some(report) = report.filter(|r| r.status.storage == holder.storage.0[..]) else {
        return false;
    };
    let held = report.logs.get(&log);
    let held = held.and_then(|log| log.segments.iter().find(|s| s.segment == segment));
    match (held, descriptor.end()) {
        (Some(held), Some(end)) => held.len_certain >= end,
        // An open segment's acknowledged records are on two of its holders, and one of those stays.
        (Some(_), None) => true,
        (None, _) => false,
    }
}
