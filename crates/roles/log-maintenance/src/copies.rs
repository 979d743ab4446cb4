//! Copies log segments to object storage or to another log-node, and repairs damaged entries on
//! this disk.

use std::sync::Arc;

use holdfast_journal::ReadError;
use holdfast_log_store::{Attempt, LogStore, LogStoreError, Upload};
use holdfast_quorum_wal::{
    registry::{Nodes, RegistryError},
    segment_repair::repair_segment,
    survey::CopyReader,
};
use holdfast_types::{ChannelId, LogSegment, Lsn};
use holdfast_wal_protocol::{
    Copies, Entry,
    maintenance::SegmentRepairOptions,
    messages::{Read, Visibility},
    meta::{SegmentDescriptor, SegmentState, TxnOutcome, mark_tiered},
};

use crate::{
    cluster_state::ClusterState,
    maintenance::{Maintenance, Memory},
    metrics,
};

/// Approximate maximum number of bytes read at once.
pub(crate) const READ_BYTES: usize = 4 << 20;
/// Approximate maximum size of a message between log-nodes.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of entries to write again when one is damaged: damage is seldom limited to one
/// entry.
const REPAIRED_MAX: usize = 256;

/// Why a segment was not uploaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    /// Object storage failed, or refused the entries.
    #[error(transparent)]
    Store(#[from] LogStoreError),
    /// This disk cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The copy on this disk is incomplete.
    #[error("the copy on this disk ends before entry {0}")]
    Short(Lsn),
}

impl UploadError {
    /// Whether other segments cannot be uploaded either.
    pub(crate) fn is_storage_failure(&self) -> bool {
        match self {
            Self::Store(LogStoreError::NotWhole(_)) | Self::Read(_) | Self::Short(_) => false,
            Self::Store(
                LogStoreError::Unavailable { .. }
                | LogStoreError::Missing { .. }
                | LogStoreError::Damaged { .. },
            ) => true,
        }
    }
}

impl Maintenance {
    /// Uploads a segment from this disk and records that in the metadata, unless another process
    /// has changed the segment's descriptor since.
    pub(crate) async fn upload(
        &self,
        memory: &mut Memory,
        log: ChannelId,
        segment: LogSegment,
        descriptor: &SegmentDescriptor,
    ) -> Result<(), UploadError> {
        let (Some(objects), Some(end)) = (&self.objects, descriptor.end()) else {
            return Ok(());
        };
        memory.attempts += 1;
        let attempt = Attempt {
            storage: self.storage,
            generation: self.generation,
            number: memory.attempts,
        };
        let mut upload = objects.upload(log, segment, descriptor, end, attempt);
        let stored = async {
            while !upload.is_complete() {
                let from = upload.next();
                let entries = self.read_whole(log, segment, from).await?;
                if entries.is_empty() {
                    return Err(UploadError::Short(from));
                }
                upload.push(entries).await?;
            }
            Ok(upload.finish().await?)
        };
        let manifest = match stored.await {
            Ok(manifest) => manifest,
            Err(error) => {
                discard(upload).await;
                return Err(error);
            }
        };
        let Some((_, txn)) = mark_tiered(log, segment, descriptor, manifest) else {
            return Ok(());
        };
        match self.registry.txn(&txn).await {
            TxnOutcome::Applied => {
                tracing::info!(%log, %segment, %end, "uploaded a log segment to object storage");
                ::metrics::counter!(metrics::UPLOADED).increment(1);
                Ok(())
            }
            TxnOutcome::Refused => {
                tracing::debug!(%log, %segment, "another log-node uploaded this log segment first");
                discard(upload).await;
                Ok(())
            }
            // The upload may have been recorded. The next pass finds out, and unused objects are
            // cleaned up.
            TxnOutcome::Unknown => Ok(()),
        }
    }

    /// Copies a segment to the log-nodes that `copies` names.
    pub(crate) async fn copy(
        &self,
        state: &ClusterState,
        log: ChannelId,
        segment: LogSegment,
        descriptor: SegmentDescriptor,
        copies: Copies,
    ) {
        let names = |copies: &Copies| {
            let names: Vec<&str> = copies.holders.iter().map(|h| &*h.node).collect();
            names.join(" ")
        };
        let from = names(&descriptor.copies);
        let to = names(&copies);
        let options = SegmentRepairOptions {
            cluster: self.cluster,
            owner: self.owner.clone(),
            log,
            segment,
            descriptor,
            copies,
            batch_bytes: BATCH_BYTES,
            resend_after: self.options.resend_after,
        };
        let connect = Arc::clone(&self.connect);
        let done = repair_segment(&self.registry, connect, state.nodes.clone(), options).await;
        if done {
            tracing::info!(%log, %segment, from, to, "a log segment has all its copies again");
            ::metrics::counter!(metrics::COPIED).increment(1);
        } else {
            tracing::warn!(
                %log, %segment, from, to,
                "cannot complete the copies of a log segment yet: will try again"
            );
        }
    }

    /// Reads entries of this disk, from `from` on. If they are damaged or the disk cannot read
    /// them, first repairs them from another copy.
    pub(crate) async fn read_whole(
        &self,
        log: ChannelId,
        segment: LogSegment,
        from: Lsn,
    ) -> Result<Vec<Entry>, ReadError> {
        let read = Read {
            log,
            segment,
            from,
            visibility: Visibility::Durable,
            bytes_max: READ_BYTES,
            wait: false,
        };
        match self.device.read(read).await {
            Err(error @ (ReadError::Damaged { .. } | ReadError::Io { .. })) => {
                ::metrics::counter!(metrics::DAMAGED).increment(1);
                tracing::error!(
                    %error,
                    "an entry on this disk is damaged or cannot be read: looking for another copy"
                );
                if self.repair_here(log, segment, from).await {
                    self.device.read(read).await
                } else {
                    Err(error)
                }
            }
            read => read,
        }
    }

    /// Repairs entries from `from` on with another copy. Returns false if no intact copy was found.
    async fn repair_here(&self, log: ChannelId, segment: LogSegment, from: Lsn) -> bool {
        // Scrubbing a disk takes long, so the location of the other copies is read again.
        let asked = async { Ok((self.registry.view(log).await?, self.registry.nodes().await?)) };
        let (view, (nodes, _)) = match asked.await {
            Ok(known) => known,
            Err::<_, RegistryError>(error) => {
                tracing::warn!(
                    %log, %segment, %error,
                    "cannot look up the other copies of a damaged entry"
                );
                return false;
            }
        };
        let Some(descriptor) = view.segments.get(&segment) else {
            return false;
        };
        let Some(end) = descriptor.end() else {
            return false;
        };
        let mut found = self
            .read_from_others(nodes, log, segment, descriptor, from)
            .await;
        if found.is_empty()
            && let Some(objects) = &self.objects
        {
            found = read_from_objects(objects, log, descriptor, from).await;
        }
        found.truncate(REPAIRED_MAX);
        let good = found.iter().zip(from.0..).take_while(|(entry, lsn)| {
            entry.lsn.0 == *lsn && entry.lsn <= end && entry.is_intact(log)
        });
        let good: Vec<Entry> = good.map(|(entry, _)| entry.clone()).collect();
        if good.is_empty() {
            tracing::error!(
                %log, %segment, %from,
                "cannot repair a damaged entry: no other copy can be read"
            );
            return false;
        }
        let count = good.len();
        match self.device.repair(log, segment, good).await {
            Ok(()) => {
                tracing::info!(
                    %log, %segment, %from, count,
                    "repaired damaged entries from another copy"
                );
                ::metrics::counter!(metrics::REPAIRED).increment(count as u64);
                true
            }
            Err(error) => {
                tracing::error!(
                    %log, %segment, %from, %error,
                    "cannot write repaired entries to this disk"
                );
                false
            }
        }
    }

    async fn read_from_others(
        &self,
        nodes: Nodes,
        log: ChannelId,
        segment: LogSegment,
        descriptor: &SegmentDescriptor,
        from: Lsn,
    ) -> Vec<Entry> {
        let connect = Arc::clone(&self.connect);
        let owner = self.owner.clone();
        let reader = CopyReader::new(connect, nodes, self.cluster, owner);
        let others = descriptor.copies.holders.iter();
        for holder in others.filter(|holder| holder.storage != self.storage) {
            match reader.entries(log, segment, from, holder).await {
                Ok(entries) if !entries.is_empty() => return entries,
                Ok(_) => {}
                Err(problem) => {
                    let node = &*holder.node;
                    tracing::info!(
                        %log, %segment, node, problem,
                        "cannot read another copy of a log segment"
                    );
                }
            }
        }
        Vec::new()
    }
}

async fn read_from_objects(
    objects: &LogStore,
    log: ChannelId,
    descriptor: &SegmentDescriptor,
    from: Lsn,
) -> Vec<Entry> {
    let SegmentState::Tiered { manifest, .. } = &descriptor.state else {
        return Vec::new();
    };
    let read = async {
        let mut stored = objects.open_segment(log, manifest).await?;
        stored.read(from).await
    };
    read.await.unwrap_or_else(|error| {
        tracing::warn!(%log, %from, %error, "cannot read an entry from object storage");
        Vec::new()
    })
}

/// Deletes the objects of an attempt that will certainly not be used.
async fn discard(upload: Upload) {
    if let Err(error) = upload.discard().await {
        tracing::debug!(%error, "cannot delete unused objects: they are cleaned up later");
    }
}
