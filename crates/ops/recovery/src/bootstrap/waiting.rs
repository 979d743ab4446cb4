//! What a process does while its cluster is bootstrapped: it waits, and a log-node reports what is
//! on its disk.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Context;
use holdfast_journal::{ExpectedIdentity, Journal};
use holdfast_meta::{MetaStore, keys::BOOTSTRAP};
use holdfast_quorum_wal::registry::cluster_id;
use holdfast_settings::{Config, ConfiguredRole};
use holdfast_storage::mirror::bootstrap::write;
use holdfast_stores::DataDir;
use holdfast_types::{ChannelId, Timestamp};
use holdfast_wal::record::Record;
use holdfast_wal_protocol::{
    Zone,
    meta::{NodeRegistration, NodeState},
};

use super::DiskReport;
use crate::MetadataProblem;

/// Polling interval while waiting for the bootstrap to finish.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Waits until the metadata are complete.
pub(crate) async fn wait_for_metadata(
    meta: &dyn MetaStore,
    config: &Config,
    data: &DataDir,
    problem: &MetadataProblem,
) -> anyhow::Result<()> {
    if meta.get(BOOTSTRAP).await.context("etcd")?.is_none() {
        return Ok(());
    }
    let text = "`holdfast bootstrap` is replacing the metadata in etcd: waiting for it to finish";
    tracing::warn!("{text}");
    problem.send_replace(Some(text.into()));
    if config.has(ConfiguredRole::LogNode) {
        let report = read_disk(meta, config, data).await?;
        write(meta, report.keys()).await.context("etcd")?;
    }
    while meta.get(BOOTSTRAP).await.context("etcd")?.is_some() {
        tokio::time::sleep(POLL_EVERY).await;
    }
    problem.send_replace(None);
    Ok(())
}

/// Reads the contents of this log-node's disk. An empty one becomes a disk of the cluster.
async fn read_disk(
    meta: &dyn MetaStore,
    config: &Config,
    data: &DataDir,
) -> anyhow::Result<DiskReport> {
    let expected = ExpectedIdentity::new(cluster_id(meta).await.context("etcd")?);
    let dir = data.journal();
    let options = config.log_node.journal.clone();
    let shown = dir.display().to_string();
    let reading = tokio::task::spawn_blocking(move || {
        let (journal, _) = Journal::open_real(&dir, &expected, &options)?;
        let read = (
            journal.identity(),
            journal.image(),
            last_timestamps(&journal),
        );
        journal.close()?;
        Ok::<_, anyhow::Error>(read)
    });
    let (identity, image, last_ts) = reading.await?.with_context(|| format!("journal {shown}"))?;
    let state = if identity.may_lack_promises {
        NodeState::DataLoss
    } else {
        NodeState::ReadWrite
    };
    let node = NodeRegistration {
        node: config.node.as_str().into(),
        // The node registers itself with its address when it resumes.
        address: Arc::from(config.log_node_address.to_string()),
        zone: Zone(config.zone.as_str().into()),
        storage: identity.storage,
        generation: identity.generation,
        state,
        free_bytes: 0,
        total_bytes: 0,
    };
    Ok(DiskReport {
        node,
        image,
        last_ts,
    })
}

/// The timestamp of the last record of each log, as far as it can be read.
fn last_timestamps(journal: &Journal) -> BTreeMap<ChannelId, Timestamp> {
    let reader = journal.reader();
    let last = journal.image().logs.into_iter().filter_map(|(log, image)| {
        let segments = image.segments.into_iter();
        let written = segments.filter(|(_, held)| held.certain >= held.first);
        let (segment, held) = written.max_by_key(|(_, held)| held.certain)?;
        let entry = reader.read(log, segment, held.certain, 1).ok()?.pop()?;
        Some((log, Record::timestamp_of(entry.payload).ok()?))
    });
    last.collect()
}
