//! The metadata store as the state machines see it: views of logs, transactions as values, and the
//! registered log-nodes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::StreamExt;
use holdfast_meta::{
    FormatLevel, MetaError, MetaStore, Txn,
    format_level::cluster_id_in,
    keys::{CATALOG, CLUSTER_ID, log_node_level},
    store,
};
use holdfast_types::ChannelId;
use holdfast_wal_protocol::{
    StorageId,
    messages::ClusterId,
    meta::{
        BadRecord, LOST_DISK_PREFIX, LogView, LostDisk, MetaTxn, NODE_PREFIX, NodeRegistration,
        TxnOutcome, log_prefix, lost_disk_key, node_key,
    },
};
use tokio::sync::watch;

/// Time between attempts if the store does not answer.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The log-nodes and lost disks in the metadata.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Nodes {
    /// Registered log-nodes.
    pub nodes: Vec<NodeRegistration>,
    /// Disks that will not come back.
    pub lost_disks: Vec<LostDisk>,
}

impl Nodes {
    /// Applies a transaction's events if they only renew the registration of a known disk, as each
    /// log-node does every few seconds. Returns whether they were applied.
    fn renew(&mut self, events: &[store::Event]) -> bool {
        if let [
            store::Event {
                key,
                value: Some(value),
            },
        ] = events
            && key.starts_with(NODE_PREFIX)
            && let Ok(new) = NodeRegistration::decode(key, value)
            && let Some(known) = self.nodes.iter_mut().find(|known| known.node == new.node)
            && known.storage == new.storage
        {
            *known = new;
            return true;
        }
        false
    }

    /// A node's address.
    #[must_use]
    pub fn address(&self, node: &str) -> Option<&str> {
        let found = self.nodes.iter().find(|n| &*n.node == node)?;
        Some(&found.address)
    }
}

/// Why the metadata could not be read.
#[derive(Debug, thiserror::Error)]
pub enum RegistryError {
    /// The store does not answer.
    #[error("the metadata store does not answer")]
    Store(#[from] MetaError),
    /// A record is damaged.
    #[error(transparent)]
    Bad(#[from] BadRecord),
}

/// The metadata of each log.
pub type Logs = BTreeMap<ChannelId, LogView>;
/// Logs with a damaged record, and the first such record of each.
pub type Damaged = BTreeMap<ChannelId, BadRecord>;

/// The metadata of the quorum log.
#[derive(Clone)]
pub struct Registry {
    store: Arc<dyn MetaStore>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registry").finish_non_exhaustive()
    }
}

impl Registry {
    /// Creates a registry on this metadata store.
    #[must_use]
    pub fn new(store: Arc<dyn MetaStore>) -> Self {
        Self { store }
    }

    /// The underlying metadata store.
    #[must_use]
    pub fn store(&self) -> &Arc<dyn MetaStore> {
        &self.store
    }

    /// The metadata of a log.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub async fn view(&self, log: ChannelId) -> Result<LogView, RegistryError> {
        let range = self.store.range(&log_prefix(log)).await?;
        let records = range.items.iter().map(|item| (&*item.key, &item.value));
        Ok(LogView::read(log, records)?)
    }

    /// Like [`Self::view`], but waits until the store answers: a recovery does not give up after a
    /// timeout.
    ///
    /// # Errors
    /// [`BadRecord`] if a record is damaged, which an operator must fix.
    pub async fn view_until_answered(&self, log: ChannelId) -> Result<LogView, BadRecord> {
        loop {
            match self.view(log).await {
                Ok(view) => return Ok(view),
                Err(RegistryError::Bad(bad)) => return Err(bad),
                Err(RegistryError::Store(error)) => {
                    tracing::warn!(%log, %error, "the metadata store does not answer; retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Runs a transaction. If it failed in a way that may hide a success, the result is
    /// [`TxnOutcome::Unknown`].
    pub async fn txn(&self, txn: &MetaTxn) -> TxnOutcome {
        let mut wanted = Txn::new();
        for (key, value) in &txn.compares {
            wanted = wanted.expect(
                key.clone(),
                match value {
                    Some(bytes) => store::Expect::Value(bytes.clone()),
                    None => store::Expect::Absent,
                },
            );
        }
        for (key, value) in &txn.puts {
            wanted = wanted.put(key.clone(), value.clone());
        }
        for key in &txn.deletes {
            wanted = wanted.delete(key.clone());
        }
        match self.store.txn(wanted).await {
            Ok(holdfast_meta::TxnOutcome::Done { .. }) => TxnOutcome::Applied,
            Ok(holdfast_meta::TxnOutcome::Failed) => TxnOutcome::Refused,
            Err(error) => {
                // Some errors mean that nothing was written. Reading again is cheap and always
                // safe.
                tracing::warn!(
                    %error,
                    "the outcome of a log's metadata transaction is unknown; reading the \
                    metadata again"
                );
                TxnOutcome::Unknown
            }
        }
    }

    /// The metadata of all logs.
    ///
    /// # Errors
    /// [`RegistryError`], even if only one log has a damaged record.
    pub async fn logs(&self) -> Result<BTreeMap<ChannelId, LogView>, RegistryError> {
        let (logs, mut damaged) = self.readable_logs().await?;
        match damaged.pop_first() {
            Some((_, bad)) => Err(bad.into()),
            None => Ok(logs),
        }
    }

    /// Returns the metadata of all logs whose records can be read, and the first damaged record of
    /// each other log. Nothing may be assumed about the damaged logs.
    ///
    /// # Errors
    /// The store does not answer.
    pub async fn readable_logs(&self) -> Result<(Logs, Damaged), MetaError> {
        let range = self.store.range("wal/").await?;
        let mut records: BTreeMap<ChannelId, Vec<(&str, &Bytes)>> = BTreeMap::new();
        for item in &range.items {
            let number = item.key.split('/').nth(1).and_then(|n| n.parse().ok());
            if let Some(log) = number {
                let record = (item.key.as_str(), &item.value);
                records.entry(ChannelId(log)).or_default().push(record);
            }
        }
        let mut logs = Logs::new();
        let mut damaged = Damaged::new();
        for (log, records) in records {
            match LogView::read(log, records) {
                Ok(view) => drop(logs.insert(log, view)),
                Err(bad) => drop(damaged.insert(log, bad)),
            }
        }
        Ok((logs, damaged))
    }

    /// Records that a disk is lost for good, and that nothing waits any more for entries that only
    /// it had. Also removes the registration of its node, unless the node has registered with
    /// another disk since.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub async fn give_up(
        &self,
        node: &str,
        storage: StorageId,
        reason: &str,
    ) -> Result<(), RegistryError> {
        let lost_disk_key = lost_disk_key(storage);
        let node_key = node_key(node);
        let lost = LostDisk {
            storage,
            forfeit: true,
            reason: reason.into(),
        };
        loop {
            let mut txn = Txn::new().put(&lost_disk_key, lost.encode(&lost_disk_key));
            if let Some(read) = self.store.get(&node_key).await?
                && NodeRegistration::decode(&node_key, &read.value)?.storage == storage
            {
                txn = txn
                    .expect_unchanged(&node_key, Some(&read))
                    .delete(&node_key)
                    .delete(log_node_level(node));
            }
            match self.store.txn(txn).await? {
                holdfast_meta::TxnOutcome::Done { .. } => return Ok(()),
                // The node has registered again in the meantime, so start over.
                holdfast_meta::TxnOutcome::Failed => {}
            }
        }
    }

    /// The registered log-nodes and lost disks, and the revision at which they were read.
    ///
    /// # Errors
    /// [`RegistryError`].
    pub async fn nodes(&self) -> Result<(Nodes, u64), RegistryError> {
        let registered = self.store.range(NODE_PREFIX).await?;
        let lost = self.store.range(LOST_DISK_PREFIX).await?;
        let mut nodes = Nodes::default();
        for item in &registered.items {
            let node = NodeRegistration::decode(&item.key, &item.value)?;
            nodes.nodes.push(node);
        }
        for item in &lost.items {
            nodes
                .lost_disks
                .push(LostDisk::decode(&item.key, &item.value)?);
        }
        Ok((nodes, registered.revision))
    }

    /// Keeps `seen` up to date with the log-nodes in the metadata, until all its receivers are
    /// dropped.
    pub async fn follow_nodes(self, seen: watch::Sender<Nodes>) {
        while !seen.is_closed() {
            match self.nodes().await {
                Ok((nodes, revision)) => {
                    drop(seen.send(nodes));
                    self.follow_from(revision, &seen).await;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot list the log-nodes; retrying");
                    tokio::time::sleep(RETRY_AFTER).await;
                }
            }
        }
    }

    /// Updates `seen` with the changes since `revision`. Returns when the watch ends; the caller
    /// then lists the nodes again.
    async fn follow_from(&self, mut revision: u64, seen: &watch::Sender<Nodes>) {
        let watching = async {
            let registered = self.store.watch(NODE_PREFIX, revision).await?;
            let lost = self.store.watch(LOST_DISK_PREFIX, revision).await?;
            Ok::<_, MetaError>(futures::stream::select(registered, lost))
        };
        let watched = tokio::select! {
            // If there are no receivers left, a result is useless.
            biased;
            () = seen.closed() => return,
            watched = watching => watched,
        };
        let mut changes = match watched {
            Ok(changes) => changes,
            Err(error) => {
                tracing::warn!(%error, "cannot watch the list of log-nodes; retrying");
                tokio::time::sleep(RETRY_AFTER).await;
                return;
            }
        };
        loop {
            let next = tokio::select! {
                biased;
                () = seen.closed() => return,
                next = changes.next() => next,
            };
            let Some(Ok(next)) = next else { return };
            if next.revision <= revision || seen.send_if_modified(|nodes| nodes.renew(&next.events))
            {
                continue;
            }
            // Other changes are rare, and listing again is simpler than applying them.
            match self.nodes().await {
                Ok((nodes, listed_at)) => {
                    revision = listed_at;
                    drop(seen.send(nodes));
                }
                Err(_) => return,
            }
        }
    }
}

/// The cluster's identity. The first caller creates it, and gives a new store the newest format
/// level.
///
/// # Errors
/// [`RegistryError`].
pub async fn cluster_id(store: &dyn MetaStore) -> Result<ClusterId, RegistryError> {
    loop {
        if let Some(found) = store.get(CLUSTER_ID).await? {
            let id = cluster_id_in(&found.value).ok_or_else(|| BadRecord {
                key: CLUSTER_ID.to_owned(),
                problem: format!("{} bytes are not a cluster identity", found.value.len()),
            })?;
            return Ok(ClusterId(id));
        }
        let (txn, level) = if store.range(CATALOG).await?.items.is_empty() {
            (FormatLevel::for_new_store(), FormatLevel::NEWEST)
        } else {
            (
                Txn::new().expect(CLUSTER_ID, store::Expect::Absent),
                FormatLevel::of(store).await?,
            )
        };
        let txn = txn.put(CLUSTER_ID, level.cluster_id_value(rand::random()));
        // Another process may have been faster. The stored identity counts.
        match store.txn(txn).await {
            Ok(_) | Err(MetaError::OutcomeUnknown { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
