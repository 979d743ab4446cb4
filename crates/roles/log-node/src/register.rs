//! Registers the log-node's disk in the metadata, and detects old copies of a disk.
//!
//! A disk counts its starts (its generation), and the metadata remembers the count, even after
//! another disk has replaced it. If a disk comes back with a lower count, it is an old copy: it
//! lacks promises and entries, so the cluster must not rely on it. The count is always raised on
//! the disk first, so that the disk is ahead after a crash in between. [`detect_old_copy`] compares the
//! counts before the start is counted: otherwise an old copy that is started often while the
//! metadata store is unavailable would look up to date. A node may run for months, so
//! [`keep_registered`] also raises the count while it runs.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use holdfast_journal::{AppendError, Identity};
use holdfast_meta::{
    MetaError, MetaStore, Txn, TxnOutcome, Versioned, format_level::processes::LogNodeRun,
};
use holdfast_runtime::Shutdown;
use holdfast_wal_protocol::{
    StorageId, Zone,
    meta::{
        BadRecord, NODE_PREFIX, NodeRegistration, NodeState, lost_disk_key, node_key, retired_key,
    },
};

use crate::device::Device;

/// Pause between attempts to reach the metadata store.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Maximum time between two checks of the disk's free space.
const SPACE_CHECK_EVERY: Duration = Duration::from_secs(1);

/// What a node registers about itself.
#[derive(Clone, Debug)]
pub struct Registration {
    /// The node's name.
    pub node: Arc<str>,
    /// The address that the node listens on.
    pub address: Arc<str>,
    /// The node's zone.
    pub zone: Zone,
    /// Free bytes on the node's disk.
    pub free_bytes: u64,
    /// The size of the node's disk in bytes.
    pub total_bytes: u64,
}

/// Why a node cannot be registered.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RegisterError {
    /// The node's record in the metadata is damaged.
    #[error(transparent)]
    Bad(#[from] BadRecord),
    /// The same disk, or a copy of it, is registered as another node.
    #[error(
        "disk {storage} is registered as node {node}: start it under that name, or start this node \
         with an empty directory"
    )]
    Taken {
        /// The id of the disk.
        storage: StorageId,
        /// The node under which the disk is registered.
        node: Arc<str>,
    },
    /// An operator gave the disk up. Logs were then opened as if it had never held anything.
    #[error("disk {storage} was given up as lost: start this node with an empty directory")]
    GivenUp {
        /// The id of the disk.
        storage: StorageId,
    },
}

/// What the metadata has about a node and a disk.
struct Registered {
    /// The registration under the node's name, with this disk or another one.
    node: Option<(Versioned, NodeRegistration)>,
    /// The last registration of this disk, if another disk has replaced it.
    retired: Option<(Versioned, NodeRegistration)>,
}

impl Registered {
    /// The last registration of this disk.
    fn disk(&self, storage: StorageId) -> Option<&NodeRegistration> {
        let current = self.node.as_ref().filter(|(_, n)| n.storage == storage);
        let known = current.or(self.retired.as_ref())?;
        Some(&known.1)
    }
}

/// Why a registration cannot be read or changed.
#[derive(Debug, thiserror::Error)]
enum UpdateError {
    #[error(transparent)]
    Register(#[from] RegisterError),
    #[error(transparent)]
    Store(#[from] MetaError),
}

impl From<BadRecord> for UpdateError {
    fn from(bad: BadRecord) -> Self {
        Self::Register(bad.into())
    }
}

async fn read_registrations(
    store: &dyn MetaStore,
    node: &str,
    storage: StorageId,
) -> Result<Registered, UpdateError> {
    let mut known = Registered {
        node: None,
        retired: None,
    };
    for read in store.range(NODE_PREFIX).await?.items {
        let registered = NodeRegistration::decode(&read.key, &read.value)?;
        if *registered.node == *node {
            known.node = Some((read, registered));
        } else if registered.storage == storage {
            let node = registered.node;
            return Err(RegisterError::Taken { storage, node }.into());
        }
    }
    refuse_given_up(store, storage).await?;
    let key = retired_key(storage);
    if let Some(read) = store.get(&key).await? {
        let registered = NodeRegistration::decode(&key, &read.value)?;
        known.retired = Some((read, registered));
    }
    Ok(known)
}

async fn refuse_given_up(store: &dyn MetaStore, storage: StorageId) -> Result<(), UpdateError> {
    match store.get(&lost_disk_key(storage)).await? {
        Some(_) => Err(RegisterError::GivenUp { storage }.into()),
        None => Ok(()),
    }
}

/// Checks whether the disk is an old copy, by its generation before this start. If so, records that
/// in the metadata before anything is written to the disk. Waits for the metadata store.
///
/// # Errors
/// [`RegisterError`].
pub async fn detect_old_copy(
    store: &dyn MetaStore,
    node: &str,
    stored: &Identity,
) -> Result<(), RegisterError> {
    let behind = |known: &NodeRegistration| {
        let old = known.generation > stored.generation && known.state != NodeState::DataLoss;
        old.then(|| NodeRegistration {
            state: NodeState::DataLoss,
            ..known.clone()
        })
    };
    loop {
        let asked = async {
            read_registrations(store, node, stored.storage).await?;
            update(store, node, stored.storage, behind).await
        };
        match asked.await {
            Ok(TxnOutcome::Done { .. }) => return Ok(()),
            Ok(TxnOutcome::Failed) => {}
            Err(UpdateError::Register(error)) => return Err(error),
            Err(UpdateError::Store(error)) => pause(&error).await,
        }
    }
}

/// Keeps the registration of a running node up to date until the shutdown. Raises the generation,
/// first on the disk and then in the metadata, together with the free space. That happens every
/// `every`, and when the free space has changed a lot. If `failed` resolves or the raise fails, the
/// disk has failed: records that and returns.
pub async fn keep_registered(
    store: Arc<dyn MetaStore>,
    node: Arc<str>,
    device: Arc<dyn Device>,
    failed: impl Future<Output = ()> + Send,
    every: Duration,
    shutdown: Shutdown,
) {
    tokio::pin!(failed);
    loop {
        tokio::select! {
            biased;
            () = shutdown.triggered() => return,
            () = &mut failed => break,
            () = next_update(&*device, every) => {}
        }
        match device.raise_generation().await {
            Ok(()) => {}
            Err(AppendError::Closed) if shutdown.is_triggered() => return,
            Err(error) => {
                tracing::error!(%error, "cannot raise the generation of the disk: the disk failed");
                break;
            }
        }
        let identity = device.identity();
        // New segments are placed by free space, so it is updated as well.
        let space = device.space();
        let raised = |known: &NodeRegistration| {
            let lower = known.generation < identity.generation;
            let (free_bytes, total_bytes) = match &space {
                Ok(space) => (space.free, space.total),
                Err(_) => (known.free_bytes, known.total_bytes),
            };
            lower.then(|| NodeRegistration {
                generation: identity.generation,
                free_bytes,
                total_bytes,
                ..known.clone()
            })
        };
        // If this update is lost, the next one makes up for it.
        match update(&*store, &node, identity.storage, raised).await {
            Ok(TxnOutcome::Done { .. } | TxnOutcome::Failed) => {}
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot update the registration of this log-node: will try again"
                );
            }
        }
    }
    let storage = device.identity().storage;
    tokio::select! {
        biased;
        () = shutdown.triggered() => {}
        () = register_failure(&*store, &node, storage) => {}
    }
}

/// Waits for `every`, or until the free space has changed by a tenth of the disk. That changes
/// where new segments are placed. For example, a log that lacks its third copy may be waiting for
/// space on this disk.
async fn next_update(device: &dyn Device, every: Duration) {
    let until = tokio::time::Instant::now() + every;
    let before = device.space();
    while tokio::time::Instant::now() < until {
        tokio::time::sleep(every.min(SPACE_CHECK_EVERY)).await;
        if let (Ok(before), Ok(now)) = (&before, device.space())
            && now.free.abs_diff(before.free) >= (now.total / 10).max(1)
        {
            return;
        }
    }
}

/// Records that the disk is read-only, so that new segments go elsewhere and other log-nodes get
/// its copies. The next start finds out whether the disk works, and registers it again. Waits for
/// the metadata store.
async fn register_failure(store: &dyn MetaStore, node: &str, storage: StorageId) {
    // A node that is being drained is treated the same already, and must stay drained after the
    // next start.
    let fails = |known: &NodeRegistration| {
        (known.state == NodeState::ReadWrite).then(|| NodeRegistration {
            state: NodeState::ReadOnly,
            ..known.clone()
        })
    };
    loop {
        match update(store, node, storage, fails).await {
            Ok(TxnOutcome::Done { .. }) => return,
            // Another process changed it: read again.
            Ok(TxnOutcome::Failed) => {}
            Err(UpdateError::Register(error)) => {
                tracing::error!(%error, "cannot register that the disk failed");
                return;
            }
            Err(UpdateError::Store(error)) => {
                tracing::warn!(%error, "cannot register yet that the disk failed: will try again");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Changes the registration of a disk if `change` returns a new one. Reads only the records of this
/// node and disk, because a running node does this repeatedly.
async fn update(
    store: &dyn MetaStore,
    node: &str,
    storage: StorageId,
    change: impl Fn(&NodeRegistration) -> Option<NodeRegistration>,
) -> Result<TxnOutcome, UpdateError> {
    // Another disk may be registered under the node's name.
    for key in [node_key(node), retired_key(storage)] {
        let Some(read) = store.get(&key).await? else {
            continue;
        };
        let registered = NodeRegistration::decode(&key, &read.value)?;
        if registered.storage != storage {
            continue;
        }
        let Some(wanted) = change(&registered) else {
            return Ok(TxnOutcome::Done { revision: 0 });
        };
        let mut txn = Txn::new()
            .expect_unchanged(&key, Some(&read))
            .put(&key, wanted.encode(&key));
        // Only the node that runs raises the generation.
        if wanted.generation > registered.generation && key == node_key(node) {
            txn = with_level(txn, &wanted);
        }
        return Ok(store.txn(txn).await?);
    }
    refuse_given_up(store, storage).await?;
    Ok(TxnOutcome::Done { revision: 0 })
}

/// Adds a record of the format level that this release supports to `txn`. The record is valid for
/// this generation only.
fn with_level(txn: Txn, registration: &NodeRegistration) -> Txn {
    let run = LogNodeRun {
        node: &registration.node,
        storage: registration.storage.0,
        generation: registration.generation,
    };
    let (key, note) = run.note();
    txn.put(key, note)
}

/// Registers the node before it serves anyone. Returns whether its disk has lost data: because it
/// is an old copy, or because damage may have destroyed promises. Waits for the metadata store.
/// `identity` is that of this start; [`detect_old_copy`] must have been called before it.
///
/// # Errors
/// [`RegisterError`].
pub async fn register(
    store: &dyn MetaStore,
    registration: &Registration,
    identity: &Identity,
) -> Result<bool, RegisterError> {
    // What this process has tried to write. Finding one of these values means that the attempt
    // succeeded, not that an earlier process wrote it.
    let mut written_values: Vec<(Bytes, bool)> = Vec::new();
    loop {
        match try_register(store, registration, identity, &mut written_values).await {
            Ok(Some(data_loss)) => return Ok(data_loss),
            // Another process changed it: read again.
            Ok(None) => {}
            Err(UpdateError::Register(error)) => return Err(error),
            Err(UpdateError::Store(error)) => pause(&error).await,
        }
    }
}

async fn try_register(
    store: &dyn MetaStore,
    registration: &Registration,
    identity: &Identity,
    written_values: &mut Vec<(Bytes, bool)>,
) -> Result<Option<bool>, UpdateError> {
    let key = node_key(&registration.node);
    let known = read_registrations(store, &registration.node, identity.storage).await?;
    let read = known.node.as_ref().map(|(read, _)| read);
    let written = |(bytes, _): &&(Bytes, bool)| read.is_some_and(|read| read.value == *bytes);
    if let Some((_, data_loss)) = written_values.iter().find(written) {
        return Ok(Some(*data_loss));
    }
    let (wanted, data_loss) =
        new_registration(registration, identity, known.disk(identity.storage));
    let bytes = wanted.encode(&key);
    written_values.push((bytes.clone(), data_loss));
    let retired = retired_key(identity.storage);
    let mut txn = Txn::new()
        .expect_unchanged(&key, read)
        .expect_unchanged(&retired, known.retired.as_ref().map(|(read, _)| read))
        .put(&key, bytes);
    txn = with_level(txn, &wanted);
    if known.retired.is_some() {
        txn = txn.delete(&retired);
    }
    if let Some((_, other)) = &known.node
        && other.storage != identity.storage
    {
        // The replaced disk, or an old copy of it, may come back.
        let key = retired_key(other.storage);
        let bytes = other.encode(&key);
        txn = txn.put(&key, bytes);
    }
    Ok(match store.txn(txn).await? {
        TxnOutcome::Done { .. } => Some(data_loss),
        TxnOutcome::Failed => None,
    })
}

/// The node's new registration, and whether its disk has lost data.
fn new_registration(
    registration: &Registration,
    identity: &Identity,
    known: Option<&NodeRegistration>,
) -> (NodeRegistration, bool) {
    let old_copy = known.is_some_and(|known| {
        known.generation >= identity.generation || known.state == NodeState::DataLoss
    });
    let data_loss = old_copy || identity.may_lack_promises;
    if identity.may_lack_promises {
        tracing::error!(
            node = &*registration.node, storage = %identity.storage,
            "this disk was damaged and may have lost promises, so the cluster does not rely on it: \
             replace it with an empty one"
        );
    } else if old_copy {
        tracing::error!(
            node = &*registration.node, storage = %identity.storage,
            generation = identity.generation,
            "this disk is an old copy that lacks newer data, so the cluster does not rely on it: \
             replace it with an empty one"
        );
    }
    let state = match (data_loss, known.map(|known| known.state)) {
        (true, _) => NodeState::DataLoss,
        (false, Some(NodeState::Drain)) => NodeState::Drain,
        (false, _) => NodeState::ReadWrite,
    };
    let generation = identity
        .generation
        .max(known.map_or(0, |known| known.generation));
    let wanted = NodeRegistration {
        node: Arc::clone(&registration.node),
        address: Arc::clone(&registration.address),
        zone: registration.zone.clone(),
        storage: identity.storage,
        generation,
        state,
        free_bytes: registration.free_bytes,
        total_bytes: registration.total_bytes,
    };
    (wanted, data_loss)
}

async fn pause(error: &MetaError) {
    tracing::warn!(%error, "the metadata store does not answer: the log-node waits for it");
    tokio::time::sleep(RETRY_AFTER).await;
}

#[cfg(test)]
mod tests;
