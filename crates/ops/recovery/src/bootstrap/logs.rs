//! Rebuilds the metadata of a cluster's logs and channels from what is left of the logs.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use bytes::Bytes;
use holdfast_history::{LogContents, Replay};
use holdfast_log_store::LogStore;
use holdfast_storage::mirror::bootstrap::{LogRemains, Recovered};
use holdfast_stream_node::LostChannel;
use holdfast_types::{ChannelId, Epoch, LogSegment, Lsn, Timestamp};
use holdfast_wal_protocol::{
    Copies, CopyHolder, StorageId,
    bootstrap::{Continuation, Remains, UploadedSegment, before_first, keys},
    meta::{LostDisk, NodeState, lost_disk_key},
    place::{CopyRule, place},
};

use super::{DiskReport, archived, uploads};

/// Number of epochs that a bootstrap skips, because a disk that did not answer may know higher
/// ones.
const EPOCHS_SKIPPED: u64 = 1_024;

/// Uploaded segments of all logs.
pub(super) type Uploaded = BTreeMap<ChannelId, BTreeMap<LogSegment, UploadedSegment>>;

/// What is left of the logs of a cluster.
pub(super) struct Logs<'l> {
    pub(super) disks: &'l [DiskReport],
    /// Disks that are given up.
    pub(super) lost: &'l BTreeSet<StorageId>,
    /// Whether the disks have everything that was acknowledged and is not in the object store.
    pub(super) disks_suffice: bool,
    pub(super) objects: Option<&'l LogStore>,
    pub(super) uploaded: Uploaded,
    pub(super) channels: u32,
    pub(super) rule: CopyRule,
    pub(super) now: Timestamp,
}

/// The rebuilt metadata keys of the logs, and what is left of each log.
#[derive(Default)]
pub(super) struct LogKeys {
    pub(super) keys: Vec<(String, Bytes)>,
    pub(super) remains: BTreeMap<ChannelId, LogRemains>,
}

impl Logs<'_> {
    /// Makes the metadata of all logs and channels.
    pub(super) async fn keys(mut self, recovered: &Recovered) -> anyhow::Result<LogKeys> {
        let mut made = LogKeys::default();
        for storage in self.lost {
            let key = lost_disk_key(*storage);
            let lost = LostDisk {
                storage: *storage,
                forfeit: true,
                reason: "holdfast bootstrap".into(),
            };
            let value = lost.encode(&key);
            made.keys.push((key, value));
        }
        for id in (0..self.channels).map(ChannelId) {
            let uploaded = self.uploaded.remove(&id).unwrap_or_default();
            self.add_log(id, uploaded, recovered, &mut made).await?;
        }
        Ok(made)
    }

    async fn add_log(
        &self,
        id: ChannelId,
        uploaded: BTreeMap<LogSegment, UploadedSegment>,
        recovered: &Recovered,
        made: &mut LogKeys,
    ) -> anyhow::Result<()> {
        let covered = recovered.covered.get(&id).copied().unwrap_or_default();
        let disks = self.disks.iter();
        let mut remains = Remains {
            images: disks.filter_map(|disk| disk.image.logs.get(&id)).collect(),
            uploaded,
        };
        let stored = remains.uploaded.values().map(|segment| segment.last).max();
        let mut next = Continuation {
            epoch: Epoch(remains.epoch().max(recovered.epoch).0 + EPOCHS_SKIPPED),
            // Also the positions of segments that are left out below must not be used again.
            covered: covered.lsn.max(stored.unwrap_or_default()),
            copies: self.copies(id).context("no log-node accepts writes")?,
        };
        let is_on_disks = remains.images.iter().any(|log| !log.segments.is_empty());
        let archive = recovered.archive(id).await?;
        let archived = archive.list().await?.last();
        if !is_on_disks && !self.disks_suffice && archived > Lsn(0) {
            archived::forget_earlier_attempts(&mut remains.uploaded);
        }
        let mut contents: BTreeMap<LogSegment, LogContents> = BTreeMap::new();
        if let Some(objects) = self.objects.filter(|_| !self.disks_suffice) {
            for (number, segment) in &remains.uploaded {
                let read = uploads::read(objects, id, segment, recovered).await?;
                contents.extend(read.map(|read| (*number, read)));
            }
            let uploaded = &mut remains.uploaded;
            uploaded.retain(|number, _| contents.contains_key(number));
        }
        if !is_on_disks {
            end_at_first_gap(&mut remains, &contents, &next);
        }
        let mut view = remains.view(&next);
        let last = remains.last(&next);
        let read = self.disks.iter().filter_map(|disk| disk.last_ts.get(&id));
        let mut left = LogRemains {
            before: before_first(&view),
            last: last.unwrap_or_default(),
            last_ts: read.max().copied().unwrap_or_default(),
            // Disks that end before the manifests or the archive are old copies.
            has_end: self.disks_suffice
                && last.is_none_or(|last| last >= covered.lsn.max(archived)),
            ..LogRemains::default()
        };
        contents.retain(|number, _| view.segments.contains_key(number));
        for read in contents.into_values() {
            left.last_ts = left.last_ts.max(read.last_ts);
            left.imported.extend(read.imported);
            for (collection, ts) in read.undefined {
                left.undefined.entry(collection).or_insert(ts);
            }
        }
        let mut shared = archived.min(left.last);
        let used = next.covered.max(left.last);
        if let Some(replay) = Replay::plan(recovered, id, &archive, used).await? {
            if !left.has_end && replay.has_more_than(&left) {
                view = archived::make_log(self.objects, id, &replay, &mut next).await?;
                shared = replay.shared;
                left = replay.remains;
            } else if replay.shared <= shared {
                // Disks report only positions. The archive has their records, except for the newest.
                left.imported.extend(replay.remains.imported);
            }
        }
        recovered.continue_archive(&archive, shared).await?;
        made.keys.extend(keys(id, &view));
        let channel = LostChannel {
            id,
            epoch: next.epoch,
            before: before_first(&view),
            closed: covered.ts.max(left.last_ts),
            now: self.now,
        };
        made.keys.extend(channel.keys()?);
        made.remains.insert(id, left);
        Ok(())
    }

    /// Chooses the disks for a new, empty log segment.
    fn copies(&self, log: ChannelId) -> Option<Copies> {
        let nodes: Vec<_> = self.disks.iter().map(|disk| disk.node.clone()).collect();
        if let Ok(copies) = place(log, &nodes, &[], self.rule) {
            return Some(copies);
        }
        // The segment stays empty, and the next owner places its own by the usual rules.
        let usable = nodes
            .iter()
            .filter(|node| node.state == NodeState::ReadWrite);
        let holders: Vec<CopyHolder> = usable
            .take(self.rule.copies)
            .map(|node| CopyHolder {
                node: node.node.clone(),
                storage: node.storage,
                zone: node.zone.clone(),
            })
            .collect();
        (!holders.is_empty()).then_some(Copies {
            holders,
            quorum: 1,
            zones: 1,
        })
    }
}

/// Forgets the uploads that follow a missing segment, unless nothing before the gap is needed. A copy of
/// a bucket may lack a segment, and what follows it would be applied to a state that never existed.
fn end_at_first_gap(
    remains: &mut Remains<'_>,
    contents: &BTreeMap<LogSegment, LogContents>,
    next: &Continuation,
) {
    loop {
        let before = before_first(&remains.view(next));
        let is_cut_off = remains.uploaded.iter().any(|(number, segment)| {
            let read = contents.get(number);
            segment.last <= before && read.is_some_and(|read| read.first_needed.is_some())
        });
        let count = remains.uploaded.len();
        if is_cut_off {
            remains.uploaded.retain(|_, segment| segment.last <= before);
        }
        if remains.uploaded.len() == count {
            return;
        }
    }
}
