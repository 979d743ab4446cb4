//! Hands the primary's keys to the metadata store, and its records to the owners of the channels.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use futures::{FutureExt, TryStreamExt, future::try_join_all};
use holdfast_meta::{catalog::recording::decode_timestamp, keys, topology::Topology};
use holdfast_node_api::stream_node::FollowedRecords;
use holdfast_proto::{
    admin::{self as pb, follow_message::Body},
    internal::node::ChannelPoint,
};
use holdfast_storage::{imported, replica};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, Lsn};
use tokio::task::JoinSet;

use super::{
    Follower,
    waiting::{Step, Waiting},
};
use crate::{
    copy::{Keys, Messages, is_definition},
    imports::Ends,
    past::OwnSnapshots,
};

/// Records that have arrived are appended together, up to about this many bytes.
const BATCH_BYTES: usize = 4 << 20;

/// What has arrived for the channels, and is not appended yet.
#[derive(Default)]
struct Batch {
    channels: BTreeMap<u32, FollowedRecords>,
    bytes: usize,
}

enum Event {
    Message(Body),
    /// The import files that the given channel was waiting for have been copied.
    Copied(u32),
}

async fn next_event(
    messages: &mut Messages,
    copies: &mut JoinSet<Result<u32, Failure>>,
    is_full: bool,
) -> Result<Event, Failure> {
    tokio::select! {
        biased;
        Some(copied) = copies.join_next() => {
            copied.map_err(|ended| Failure::internal(ended.to_string()))?.map(Event::Copied)
        }
        // Records wait only while a copy runs.
        body = messages.try_next(), if !is_full => {
            let stopping = || Failure::new(Code::Unavailable, "the primary is stopping");
            body?.map(Event::Message).ok_or_else(stopping)
        }
    }
}

impl Follower {
    /// Connects to the primary, and follows it until that fails.
    pub(super) async fn receive(self: &Arc<Self>) -> Result<!, Failure> {
        let after = self.log_ends().await?;
        let mut followed = self
            .region
            .followed(&self.copier.group)
            .await?
            .unwrap_or_default();
        self.progress
            .borrow()
            .update_definitions(self.term, &mut followed);
        let mut messages = self
            .copier
            .messages(followed.request(self.term, after))
            .await?;
        let mut base = Keys::new();
        let mut batch = Batch::default();
        let mut waiting = Waiting::default();
        let mut copies = JoinSet::new();
        loop {
            let mut next = Box::pin(next_event(&mut messages, &mut copies, waiting.is_full()));
            let event = match (&mut next).now_or_never() {
                Some(Ok(event)) => event,
                arrived => {
                    self.append(&mut batch).await?;
                    match arrived {
                        Some(arrived) => arrived?,
                        None => (&mut next).await?,
                    }
                }
            };
            drop(next);
            let steps = match event {
                Event::Copied(channel) => waiting.copied(channel),
                Event::Message(body) => {
                    let records = self.take_message(body, &mut base, &mut batch).await?;
                    records.map(|it| waiting.add(it)).unwrap_or_default()
                }
            };
            for step in steps {
                match step {
                    Step::Append {
                        channel,
                        lsn,
                        payload,
                    } => {
                        self.add_record(&mut batch, channel, lsn, payload).await?;
                    }
                    Step::Copy { channel, payload } => {
                        let follower = Arc::clone(self);
                        let files = imported::objects(&payload)?;
                        copies.spawn(async move {
                            let missing = &follower.pending.missing;
                            follower
                                .copier
                                .copy_urgently(&files, missing)
                                .await
                                .map(|()| channel)
                        });
                    }
                }
            }
            self.progress.send_if_modified(|progress| {
                progress.set_waiting(waiting.channels());
                // Don't notify: the next periodic report includes the change.
                false
            });
        }
    }

    /// Stores the content of a message from the primary. Records are returned instead.
    async fn take_message(
        &self,
        body: Body,
        base: &mut Keys,
        batch: &mut Batch,
    ) -> Result<Option<pb::ReplicatedRecords>, Failure> {
        match body {
            Body::Topology(theirs) => {
                self.append(batch).await?;
                let theirs = Topology::from_bytes(&theirs)?;
                self.region.heard(&theirs).await?;
                self.inherit_losses(&theirs).await?;
            }
            Body::Base(part) => self.copier.select(part.keys, base)?,
            Body::BaseEnd(end) => {
                self.append(batch).await?;
                let is_redefined = self.store_base(std::mem::take(base), &end).await?;
                let watermark = end.watermark.filter(|_| is_redefined);
                self.progress
                    .send_modify(|progress| progress.stored(end.revision, watermark));
            }
            Body::Change(change) => {
                // Append earlier records first: they may belong to a collection that this message
                // drops.
                self.append(batch).await?;
                let mut changes = Keys::new();
                self.copier.select(change.keys, &mut changes)?;
                let _in_turn = self.pending.storing.lock().await;
                let ends = self.progress.borrow().reported_ends();
                self.store_changes(changes, &ends).await?;
                self.progress
                    .send_modify(|progress| progress.stored(change.revision, change.watermark));
            }
            Body::Records(records) => return Ok(Some(records)),
            Body::Progress(report) => {
                for point in &report.points {
                    let lsn = point.lsn;
                    let ts = point.ts;
                    self.entry(batch, point.channel).closed = Some(ChannelPoint { lsn, ts });
                }
                self.progress
                    .send_modify(|progress| progress.reported(&report));
            }
        }
        Ok(None)
    }

    /// The last record of each channel here.
    async fn log_ends(&self) -> Result<Vec<pb::ReplicatedEnd>, Failure> {
        let topology = self.region.topology()?;
        let group = topology.group(&self.copier.group);
        let followed = self.region.followed(&self.copier.group).await?;
        let ts = followed.unwrap_or_default().closed.0;
        let mut ends = Vec::new();
        let mut batch = Batch::default();
        for channel in group
            .map(|it| self.region.channels_of(it))
            .unwrap_or_default()
        {
            let end = self.region.last_record(channel).await?;
            // An owner that has just started knows only the timestamp of its last record.
            self.entry(&mut batch, channel.0).closed = Some(ChannelPoint { lsn: end.lsn, ts });
            ends.push(end);
        }
        self.append(&mut batch).await?;
        Ok(ends)
    }

    fn entry<'b>(&self, batch: &'b mut Batch, channel: u32) -> &'b mut FollowedRecords {
        batch
            .channels
            .entry(channel)
            .or_insert_with(|| FollowedRecords {
                channel,
                term: self.term,
                ..FollowedRecords::default()
            })
    }

    async fn add_record(
        &self,
        batch: &mut Batch,
        channel: u32,
        lsn: u64,
        payload: Bytes,
    ) -> Result<(), Failure> {
        if batch.bytes + payload.len() > BATCH_BYTES {
            self.append(batch).await?;
        }
        batch.bytes += payload.len();
        let entry = self.entry(batch, channel);
        if entry.payloads.is_empty() {
            entry.first = lsn;
        }
        let is_next = entry.first.checked_add(entry.payloads.len() as u64) == Some(lsn);
        if !is_next || payload.is_empty() {
            let problem = format!("the primary has sent invalid records for channel {channel}");
            return Err(Failure::new(Code::Corrupt, problem));
        }
        entry.payloads.push(payload);
        Ok(())
    }

    /// Makes the records of a batch durable, in all channels at once.
    async fn append(&self, batch: &mut Batch) -> Result<(), Failure> {
        let mut appends = Vec::new();
        for records in std::mem::take(batch).channels.into_values() {
            appends.push(async move {
                let end = self.region.streams.append_followed(&records).await?;
                let bytes = records.payloads.iter().map(|it| it.len() as u64).sum();
                let channel = ChannelId(records.channel);
                self.progress
                    .send_modify(|it| it.appended(channel, Lsn(end.lsn), bytes));
                Ok::<_, Failure>(())
            });
        }
        try_join_all(appends).await.map(drop)
    }

    /// Stores the full set of the primary's keys that begins a stream. Returns whether a definition
    /// has changed.
    async fn store_base(
        &self,
        mut base: Keys,
        end: &pb::ReplicatedBaseEnd,
    ) -> Result<bool, Failure> {
        let region = &self.region;
        let group = &self.copier.group;
        let _in_turn = self.pending.storing.lock().await;
        self.has_all_keys.store(false, Ordering::Relaxed);
        let closed = region.followed(group).await?.unwrap_or_default().closed;
        Box::pin(self.copier.copy_missed_history(&base, closed)).await?;
        let snapshots = OwnSnapshots {
            meta: &*region.meta,
            topology: &*region.topology()?,
            group,
            are_sent: end.has_snapshots,
        };
        Box::pin(snapshots.keep(&mut base, &region.store, false)).await?;
        // The same last change can come with new definitions, if it is one of another group.
        let dated = base
            .get(keys::LAST_CHANGE)
            .cloned()
            .filter(|_| snapshots.topology.groups.len() > 1);
        let mut changes = self.copier.difference(base).await?;
        changes.extend(dated.map(|value| (keys::LAST_CHANGE.to_owned(), value)));
        self.pending
            .retain(|key| changes.get(key).is_some_and(Option::is_some));
        let is_redefined = changes.keys().any(|key| is_definition(key));
        let ends: Ends = end
            .logs
            .iter()
            .map(|log| (ChannelId(log.channel), Lsn(log.last)))
            .collect();
        self.store_changes(changes, &ends).await?;
        self.has_all_keys.store(true, Ordering::Relaxed);
        self.backfill.window.request();
        self.backfill.snapshots.request();
        Ok(is_redefined)
    }

    /// Stores changed keys, except new manifest pointers, which wait for their objects. `ends` are
    /// the ends of the primary's logs after the import jobs among the changes were saved.
    async fn store_changes(&self, mut changes: Keys, ends: &Ends) -> Result<(), Failure> {
        let group = &self.copier.group;
        let ours = Ends::from_iter(self.progress.borrow().ends());
        Box::pin(self.region.note_arriving(group, &changes, &ours, ends)).await?;
        let mut now = Keys::new();
        while let Some((key, value)) = changes.pop_first() {
            match value {
                Some(value) if key.starts_with(keys::MANIFESTS) => {
                    let (shard, object) = replica::pointer(&key, &value)?;
                    self.pending.add(shard, object, value);
                }
                value => {
                    if key.starts_with(keys::MANIFESTS) {
                        self.pending.retain(|waiting| waiting != key);
                    }
                    now.insert(key, value);
                }
            }
        }
        let restored = self.newly_restored(&now)?;
        self.note_restored(&restored, &now).await?;
        self.mark_incomplete(&restored).await?;
        let has_snapshots = now.keys().any(|key| key.starts_with(keys::SNAPSHOTS));
        self.copier
            .store_keys(now, &|topology, group| self.is_allowed(topology, group))
            .await?;
        if has_snapshots {
            self.backfill.snapshots.request();
        }
        // Collections may have become complete, or got their definitions.
        self.pending.changed.notify_one();
        Ok(())
    }

    /// Gives restored collections a base of their own, as their primary does: no log has their first
    /// rows.
    async fn note_restored(&self, new: &[CollectionId], changes: &Keys) -> Result<(), Failure> {
        let ts = decode_timestamp(changes.get(keys::LAST_CHANGE).and_then(Option::as_ref))?;
        if ts.0 <= self.copier.history_copied.load(Ordering::Relaxed) {
            return Ok(());
        }
        let history = self.region.history();
        for id in new {
            let base = history.present_base(Some(*id)).await?;
            let base = base.with_pointers(self.pending.pointers_of(*id))?;
            if !base.manifests().is_empty() {
                history.write_base(ts, Some(*id), &base).await?;
                // Backfill the base's manifests, which may be replaced or dropped before they are
                // installed.
                self.backfill.window.request();
            }
        }
        Ok(())
    }
}
