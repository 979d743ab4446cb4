//! What a primary tells its standby sites about its past.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_backup::snapshots::SnapshotBackups;
use holdfast_proto::admin as pb;
use holdfast_storage::{
    archive::ArchiveError,
    history::{Entry, Kind},
};
use holdfast_types::{ChannelId, Code, Coded, Failure, Lsn, Timestamp};

use crate::{Region, repair::is_in_step, terms::require_group};

/// Maximum number of history objects in one answer. A definition has up to a megabyte.
pub(super) const OBJECTS_MAX: usize = 32;
/// An answer with records ends once it has this many bytes.
const RECORDS_BYTES: usize = 4 << 20;
/// How long a standby site's request waits for an object store that is down. Its records are
/// delayed meanwhile.
const STORE_WAIT: Duration = Duration::from_secs(2);

impl Region {
    pub(crate) async fn answer_list_history(
        &self,
        request: pb::ListHistoryRequest,
    ) -> Result<pb::ListHistoryReply, Failure> {
        let theirs = self.greet(&request.topology).await?;
        let term = require_group(&theirs, &request.group)?.term;
        let topology = self.as_primary(&request.group, term).await?;
        let group = require_group(&topology, &request.group)?;
        let history = self.history();
        let now = self.clock.unix_ms();
        let listing = Box::pin(async {
            let since = history.complete_since(&topology, Timestamp::from_unix_ms(now));
            let since = since.await?.min(group.since);
            let (listing, _) = history.list_expected().await?;
            Ok::<_, Failure>(pb::ListHistoryReply {
                names: listing.entries().map(|entry| entry.name(0)).collect(),
                complete_since: since.0,
                problem: String::new(),
            })
        });
        let listed = self.store.unless_down(STORE_WAIT, listing).await;
        Ok(listed.unwrap_or_else(|failure| pb::ListHistoryReply {
            problem: failure.message,
            ..pb::ListHistoryReply::default()
        }))
    }

    pub(crate) async fn answer_read_history(
        &self,
        request: pb::ReadHistoryRequest,
    ) -> Result<pb::ReadHistoryReply, Failure> {
        self.topology()?;
        if request.names.len() > OBJECTS_MAX {
            return Err(Failure::invalid(format!("names: at most {OBJECTS_MAX}")));
        }
        let history = &self.history();
        let mut reads = Vec::new();
        for name in request.names {
            let (_, entry) = Entry::parse(&name)
                .ok_or_else(|| Failure::invalid("names: not an object of the history"))?;
            reads.push(async move {
                // A purge object is empty: its name holds all the information.
                if matches!(entry.kind, Kind::Purge(_)) {
                    return Ok(Some(pb::HistoryObject {
                        name,
                        keys: Vec::new(),
                    }));
                }
                let keys = match history.read(entry).await {
                    Err(error) if error.code() == Code::Corrupt => return Ok(None),
                    keys => keys?.into_iter(),
                };
                let listed = self.meta.get(&entry.inventory_key()).await?;
                let keys = keys.chain(listed.map(|item| (item.key, Some(item.value))));
                let keys = keys.map(|(key, value)| pb::ReplicatedKey { key, value });
                let keys = keys.collect();
                Ok::<_, Failure>(Some(pb::HistoryObject { name, keys }))
            });
        }
        let read: Vec<_> = stream::iter(reads)
            .buffered(OBJECTS_MAX)
            .try_collect()
            .await?;
        let objects = read.into_iter().flatten().collect();
        Ok(pb::ReadHistoryReply { objects })
    }

    pub(crate) async fn answer_read_archive(
        &self,
        request: pb::ReadArchiveRequest,
    ) -> Result<pb::ReplicatedRecords, Failure> {
        let channel = ChannelId(request.channel);
        let theirs = self.greet(&request.topology).await?;
        let group = theirs.group_of(channel);
        let ours = self.topology()?;
        let own = ours.group_of(channel);
        // A primary repairs its archive from a site that follows it.
        if !(own.primary == theirs.me && own.term == group.term && is_in_step(&ours, own)) {
            self.as_primary(&group.name, group.term).await?;
        }
        let archive = self.history().archive(channel).await?.for_collections([]);
        let mut reply = pb::ReplicatedRecords {
            channel: channel.0,
            first: request.first.max(1),
            ..Default::default()
        };
        let mut batches = archive.read(Lsn(reply.first));
        let mut bytes = 0;
        while bytes < RECORDS_BYTES && reply.first + reply.payloads.len() as u64 <= request.last {
            match batches.next().await {
                Some(Ok(batch)) => {
                    for record in batch.into_iter().filter(|it| it.lsn.0 <= request.last) {
                        bytes += record.payload.len();
                        reply.payloads.push(record.payload);
                    }
                }
                // Return what was read. The next call meets the error or the end again.
                Some(Err(_)) | None if bytes > 0 => break,
                Some(Err(ArchiveError::Gap { last, .. })) => {
                    reply.first = last.0.max(reply.first) + 1;
                    batches = archive.read(Lsn(reply.first));
                }
                Some(Err(error)) => return Err(error.into()),
                // The records were flushed, but are not archived yet.
                None => {
                    let first = Lsn(reply.first);
                    let last = Lsn(request.last);
                    match self.own_records(None, channel, first, last).await {
                        Err(failure) if failure.code == Code::SnapshotTooOld => {}
                        payloads => reply.payloads = payloads?,
                    }
                    break;
                }
            }
        }
        Ok(reply)
    }

    pub(crate) async fn answer_read_snapshot(
        &self,
        request: pb::ReadSnapshotRequest,
    ) -> Result<pb::ReadSnapshotReply, Failure> {
        self.topology()?;
        let backups = SnapshotBackups::new(Arc::clone(&self.store));
        let (backup, manifests) = backups.read(request.id).await?;
        Ok(pb::ReadSnapshotReply {
            document: backup.encode(),
            manifests,
        })
    }
}
