//! The keys and records of a group as one stream, in which a definition comes before the records
//! that need it. A standby site would otherwise take them for those of a dropped collection.

mod definitions;
mod outage;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt, StreamExt,
    future::{join_all, try_join_all},
    stream::{self, BoxStream, SelectAll},
};
use holdfast_meta::{
    keys,
    topology::{Group, Phase, is_followed},
};
use holdfast_proto::admin::{self as pb, follow_message::Body};
use holdfast_proxy::Sites;
use holdfast_sites::status_of;
use holdfast_storage::Digest;
use holdfast_stream_node::Sent;
use holdfast_types::{ChannelId, Code, Failure, Lsn, Timestamp};
use holdfast_wal::{WalEntry, WalError};
use tokio::sync::{mpsc, watch};
use tonic::Status;

use self::definitions::Watch;
use super::{Answers, not_primary};
use crate::{
    Region,
    watermark::{Watermark, lacks_records},
};

/// Time between two reports of progress.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);
/// How long keys wait for the owner of a channel to say where its log ends.
const POINT_MAX: Duration = Duration::from_secs(3);
/// A message ends once it has this many bytes.
const MESSAGE_BYTES: usize = 1 << 20;
/// Number of messages that are buffered for a slow reader.
const MESSAGES_AHEAD: usize = 2;
/// A jump in log positions above this reveals a lost log end: recovery skips more positions, and no
/// log grows by this many records.
const RECORDS_MAX: u64 = 1 << 39;

/// Consecutive records of a channel.
type Batches = BoxStream<'static, Result<pb::ReplicatedRecords, Failure>>;

struct Feed {
    region: Region,
    out: mpsc::Sender<Result<pb::FollowMessage, Status>>,
}

/// The records that the standby site lacks.
#[derive(Default)]
struct Logs {
    batches: SelectAll<Batches>,
    open: Vec<ChannelId>,
    /// The standby site's last records whose hashes could not be compared, because of a trim.
    uncompared: Vec<pb::ReplicatedEnd>,
}

impl Logs {
    /// Checks that this site has not gone back behind the caller, as far as the metadata tell.
    async fn check(
        &mut self,
        request: &pb::FollowRequest,
        watermark: &Watermark,
    ) -> Result<(), Failure> {
        for end in std::mem::take(&mut self.uncompared) {
            watermark.check_end(&end).await?;
        }
        watermark.check(request).await
    }
}

/// Starts the replication stream for a standby site's request. Its task ends when the stream is
/// dropped.
pub(super) fn start(region: Region, request: pb::FollowRequest) -> Answers<pb::FollowMessage> {
    let (out, mut messages) = mpsc::channel(MESSAGES_AHEAD);
    drop(tokio::spawn(async move {
        let feed = Feed { region, out };
        let sent = tokio::select! {
            () = feed.out.closed() => return,
            sent = Box::pin(feed.run(request)) => sent,
        };
        if let Err(failure) = sent {
            drop(feed.out.send(Err(status_of(&failure))).await);
        }
    }));
    stream::poll_fn(move |context| messages.poll_recv(context)).boxed()
}

impl Feed {
    async fn run(&self, request: pb::FollowRequest) -> Result<(), Failure> {
        let region = &self.region;
        let theirs = region.greet(&request.topology).await?;
        region.check_level(request.newest_level, "start it with the primary's release")?;
        let term = theirs.group(&request.group).map_or(0, |group| group.term);
        let primary = region.as_primary(&request.group, term).await;
        // Send the topology even before a refusal, so that the caller learns where the primary is.
        self.send(Body::Topology(region.topology()?.to_bytes()))
            .await?;
        let topology = primary?;
        let group = topology.group(&request.group);
        let group = group.filter(|group| request.is_seeding || group.term == term);
        let group = group.ok_or_else(|| not_primary(&request.group, term))?;
        let watermark = Watermark::new(region, group, theirs.me)?;
        if request.is_seeding {
            // This primary may have gone back since the site was told that it is too far behind.
            self.check_prefix(group, &request, &watermark).await?;
            let is_replaced = theirs
                .group(&group.name)
                .is_some_and(|it| it.phase == Phase::Seeding || it.failover.is_reseeding);
            let replaced = is_replaced.then(|| Sent::new(group, group.term, theirs.me));
            return self.send_seed(group, replaced).await;
        }
        let sent = if request.only_compares {
            Box::pin(self.compare(group, &request, &watermark)).await
        } else {
            Box::pin(self.send_all(group, &request, watermark.clone())).await
        };
        if sent
            .as_ref()
            .is_err_and(|failure| failure.code == Code::SnapshotTooOld)
        {
            // Check for a rollback first: on `SnapshotTooOld` the standby site is reseeded, and
            // might discard the only copy.
            self.check_prefix(group, &request, &watermark).await?;
        }
        sent
    }

    /// Checks that the caller has nothing that this site has lost, without reading a record.
    async fn check_prefix(
        &self,
        group: &Group,
        request: &pb::FollowRequest,
        watermark: &Watermark,
    ) -> Result<(), Failure> {
        let region = &self.region;
        watermark.check(request).await?;
        let channels = region.channels_of(group);
        for end in &request.after {
            let channel = ChannelId(end.channel);
            if channels.contains(&channel) {
                let ours = region.streams.point_of_channel(channel, Timestamp::ZERO);
                check_nothing_lost(ours.await?.lsn, end)?;
                watermark.check_end(end).await?;
            }
        }
        Ok(())
    }

    /// Checks that this site has all that the caller has, and sends a new revision.
    async fn compare(
        &self,
        group: &Group,
        request: &pb::FollowRequest,
        watermark: &Watermark,
    ) -> Result<(), Failure> {
        let mut logs = Logs::default();
        self.open_logs(group, &request.after, &mut logs).await?;
        logs.check(request, watermark).await?;
        self.send(Body::BaseEnd(pb::ReplicatedBaseEnd {
            revision: self.region.revision().await?,
            is_barrier: true,
            ..pb::ReplicatedBaseEnd::default()
        }))
        .await
    }

    /// Sends the full set of keys, and then everything after the caller's last records.
    async fn send_all(
        &self,
        group: &Group,
        request: &pb::FollowRequest,
        watermark: Watermark,
    ) -> Result<(), Failure> {
        let after = &request.after;
        let mut logs = Logs::default();
        // Both checks come before the base, which would drop what only the standby site still has.
        self.open_logs(group, after, &mut logs).await?;
        Box::pin(self.bridge_outage(group, request, &mut logs)).await?;
        logs.check(request, &watermark).await?;
        let revision = self.send_base().await?;
        // All rows that the import jobs just sent count lie before these points.
        let points = self.points(group, POINT_MAX).await;
        let ends: Vec<_> = points
            .into_iter()
            .map(|point| pb::ReplicatedLog {
                channel: point.channel,
                last: point.lsn,
                ..pb::ReplicatedLog::default()
            })
            .collect();
        let end = pb::ReplicatedBaseEnd {
            has_snapshots: true,
            revision,
            logs: ends,
            watermark: watermark.advance().await,
            ..pb::ReplicatedBaseEnd::default()
        };
        self.send(Body::BaseEnd(end)).await?;
        let watch = Watch::new(
            self.region.meta.watch("", revision).await?,
            revision,
            group,
            watermark,
        );
        // Close timestamps concurrently: that takes locks which must not wait for the reader.
        let (closing, closed) = watch::channel(Vec::new());
        tokio::select! {
            never = self.close_timestamps(group, &closing) => match never {},
            sent = self.send_changes(group, after, logs, watch, closed) => sent,
        }
    }

    async fn send(&self, body: Body) -> Result<(), Failure> {
        let sent = self.out.send(Ok(pb::FollowMessage {
            body: Some(body),
            ..Default::default()
        }));
        let left = |_| Failure::new(Code::Unavailable, "the standby site has left");
        sent.await.map_err(left)
    }

    /// Sends all replicated keys as of one revision, and returns that revision.
    async fn send_base(&self) -> Result<u64, Failure> {
        let listed = self.region.meta.range("").await?;
        let revision = listed.revision;
        let items = listed.items.into_iter().filter(|item| is_sent(&item.key));
        let mut all: BTreeMap<String, Bytes> = items.map(|item| (item.key, item.value)).collect();
        // A standalone server may have the channel count only in its settings.
        let count = self.region.channels.count().to_string();
        all.entry(keys::CHANNEL_COUNT.to_owned())
            .or_insert(count.into());
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (key, value) in all {
            bytes += key.len() + value.len();
            let value = Some(value);
            keys.push(pb::ReplicatedKey { key, value });
            if bytes >= MESSAGE_BYTES {
                let keys = std::mem::take(&mut keys);
                self.send(Body::Base(pb::ReplicatedKeys {
                    revision,
                    keys,
                    watermark: None,
                }))
                .await?;
                bytes = 0;
            }
        }
        self.send(Body::Base(pb::ReplicatedKeys {
            revision,
            keys,
            watermark: None,
        }))
        .await?;
        Ok(revision)
    }

    /// Sends a base, and the records that a restart from it would read. `replaced` names the site
    /// if it replaces its logs by those.
    async fn send_seed(&self, group: &Group, replaced: Option<Sent>) -> Result<(), Failure> {
        let region = &self.region;
        // The order matters: the manifests sent next then cover everything before these
        // checkpoints, and nothing beyond the log ends that are read afterwards.
        let checkpoints = region.history().present_base(None).await?;
        let mut logs = Vec::new();
        for channel in region.channels_of(group) {
            let checkpoint = checkpoints.checkpoint(channel);
            let before = match region.wal.tail(channel, checkpoint.next()).await {
                Err(WalError::Trimmed { first }) => first.0 - 1,
                tail => tail.map(|_| checkpoint.0)?,
            };
            logs.push(pb::ReplicatedLog {
                channel: channel.0,
                before,
                last: before,
                closed: 0,
            });
        }
        let revision = self.send_base().await?;
        let now = Timestamp::from_unix_ms(region.clock.unix_ms());
        for log in &mut logs {
            let point = region.streams.point_of_channel(ChannelId(log.channel), now);
            let point = point.await?;
            log.last = log.last.max(point.lsn.0);
            log.closed = point.ts.0;
        }
        if let Some(sent) = replaced {
            // Only now have all owners of these records noted their starts.
            sent.forget_starts(&*region.meta).await?;
        }
        let end = pb::ReplicatedBaseEnd {
            has_snapshots: true,
            revision,
            logs: logs.clone(),
            ..pb::ReplicatedBaseEnd::default()
        };
        self.send(Body::BaseEnd(end)).await?;
        for log in logs.into_iter().filter(|log| log.before < log.last) {
            let channel = ChannelId(log.channel);
            let records = region.records(channel, Lsn(log.before).next()).await?;
            let count = usize::try_from(log.last - log.before).unwrap_or(usize::MAX);
            let mut batches = batches(channel, records.take(count).boxed());
            while let Some(batch) = batches.next().await {
                self.send(Body::Records(batch?)).await?;
            }
        }
        Ok(())
    }

    /// Sends records, changes of keys and progress as they come, while this site is the primary.
    async fn send_changes(
        &self,
        group: &Group,
        after: &[pb::ReplicatedEnd],
        mut logs: Logs,
        mut watch: Watch,
        mut closed: watch::Receiver<Vec<pb::ReplicatedPoint>>,
    ) -> Result<(), Failure> {
        let region = &self.region;
        loop {
            let topology = region.topology()?;
            let now = topology.group(&group.name);
            if !now.is_some_and(|now| topology.is_home(now) && now.term == group.term) {
                self.send(Body::Topology(topology.to_bytes())).await?;
                return Err(not_primary(&group.name, group.term));
            }
            self.open_logs(group, after, &mut logs).await?;
            tokio::select! {
                change = watch.changes.next() => self.send_change(&mut watch, change).await?,
                Some(batch) = logs.batches.next() => {
                    let batch = batch?;
                    self.send_definitions(&mut watch, batch.channel).await?;
                    self.check_term(group)?;
                    self.send(Body::Records(batch)).await?;
                }
                Ok(()) = closed.changed() => {
                    let points = closed.borrow_and_update().clone();
                    let revision = watch.revision;
                    self.send(Body::Progress(pb::ReplicationProgress { points, revision })).await?;
                }
            }
        }
    }

    /// Refuses to pass on what a later primary has written as if it were of this term.
    fn check_term(&self, group: &Group) -> Result<(), Failure> {
        let topology = self.region.topology()?;
        if topology
            .group(&group.name)
            .is_some_and(|now| now.term == group.term)
        {
            Ok(())
        } else {
            Err(not_primary(&group.name, group.term))
        }
    }

    /// Adds the channels of the group that are not open yet.
    async fn open_logs(
        &self,
        group: &Group,
        after: &[pb::ReplicatedEnd],
        logs: &mut Logs,
    ) -> Result<(), Failure> {
        let mut opening = Vec::new();
        for channel in self.region.channels_of(group) {
            if !logs.open.contains(&channel) {
                let end = after.iter().find(|end| end.channel == channel.0);
                opening.push(self.open_log(channel, end));
                logs.open.push(channel);
            }
        }
        for (batches, uncompared) in try_join_all(opening).await? {
            logs.batches.push(batches);
            logs.uncompared.extend(uncompared);
        }
        Ok(())
    }

    /// Opens a channel's records after the standby site's last one, provided that this log has that
    /// record. Also returns `end` if its hash could not be compared.
    async fn open_log(
        &self,
        channel: ChannelId,
        end: Option<&pb::ReplicatedEnd>,
    ) -> Result<(Batches, Option<pb::ReplicatedEnd>), Failure> {
        let last = Lsn(end.map_or(0, |end| end.lsn).min(u64::MAX - 1));
        let records = match self.region.records(channel, last.next()).await {
            Err(failure) if failure.code == Code::Corrupt => {
                return Err(lacks_records(channel, &failure));
            }
            records => records?,
        };
        let mut uncompared = end.cloned();
        if let Some(end) = end.filter(|end| !end.blake3.is_empty())
            && let Some(ours) = self.region.digest_of_record(channel, last).await?
        {
            if end.blake3[..] != ours.0[..] {
                return Err(lacks_records(
                    channel,
                    &format!("record {last} is another one"),
                ));
            }
            uncompared = None;
        }
        Ok((batches(channel, records), uncompared))
    }

    /// Periodically closes the current timestamp in all channels of a group. Channels without an
    /// owner are skipped.
    async fn close_timestamps(
        &self,
        group: &Group,
        closed: &watch::Sender<Vec<pb::ReplicatedPoint>>,
    ) -> ! {
        loop {
            closed.send_replace(self.points(group, Duration::MAX).await);
            tokio::time::sleep(PROGRESS_PERIOD).await;
        }
    }

    /// Closes the present timestamp in the channels whose owners answer in time.
    async fn points(&self, group: &Group, limit: Duration) -> Vec<pb::ReplicatedPoint> {
        let region = &self.region;
        let now = Timestamp::from_unix_ms(region.clock.unix_ms());
        let mut asked = Vec::new();
        for channel in region.channels_of(group) {
            let streams = Arc::clone(&region.streams);
            asked.push(async move {
                let asking = tokio::time::timeout(limit, streams.point_of_channel(channel, now));
                let point = asking.await.ok()?.ok()?;
                Some(pb::ReplicatedPoint {
                    channel: channel.0,
                    lsn: point.lsn.0,
                    ts: point.ts.0,
                    revision: 0,
                })
            });
        }
        join_all(asked).await.into_iter().flatten().collect()
    }
}

impl Region {
    /// The hash of a record; `None` if neither the log nor the archive has it any more.
    pub(crate) async fn digest_of_record(
        &self,
        channel: ChannelId,
        lsn: Lsn,
    ) -> Result<Option<Digest>, Failure> {
        if lsn == Lsn(0) {
            return Ok(None);
        }
        let reading = async { self.records(channel, lsn).await?.next().await.transpose() };
        match reading.await {
            Ok(entry) => Ok(entry.map(|entry| Digest::of(&entry.payload))),
            Err(failure) if failure.code == Code::SnapshotTooOld => Ok(None),
            Err(failure) => Err(failure),
        }
    }
}

/// Fails if a log that ends at `ours` has lost its end since the standby site last read it.
fn check_nothing_lost(ours: Lsn, theirs: &pb::ReplicatedEnd) -> Result<(), Failure> {
    if ours.0.saturating_sub(theirs.lsn) < RECORDS_MAX {
        return Ok(());
    }
    let problem = format!(
        "the primary has lost records of channel {} that the standby site may have: fail over to it, or start it with empty data",
        theirs.channel
    );
    Err(Failure::new(Code::Corrupt, problem))
}

/// Whether a standby site gets this key. It decides itself which group a key belongs to.
fn is_sent(key: &str) -> bool {
    is_followed(key) || key == keys::LAST_CHANGE
}

/// Groups the records that are immediately available into messages of limited size.
fn batches(channel: ChannelId, records: BoxStream<'static, Result<WalEntry, Failure>>) -> Batches {
    let batches = stream::unfold(records.fuse(), move |mut records| async move {
        let mut batch = pb::ReplicatedRecords {
            channel: channel.0,
            ..pb::ReplicatedRecords::default()
        };
        let mut next = Some(records.next().await?);
        let mut bytes = 0;
        while let Some(entry) = next {
            let entry = match entry {
                Ok(entry) => entry,
                Err(failure) => return Some((Err(failure), records)),
            };
            if batch.payloads.is_empty() {
                batch.first = entry.lsn.0;
            }
            bytes += entry.payload.len();
            batch.payloads.push(entry.payload);
            next = if bytes < MESSAGE_BYTES {
                records.next().now_or_never().flatten()
            } else {
                None
            };
        }
        Some((Ok(batch), records))
    });
    batches.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_is_seeded_again_if_it_is_behind_but_not_across_lost_records() {
        let theirs = pb::ReplicatedEnd {
            lsn: 5_000,
            ..pb::ReplicatedEnd::default()
        };
        for ours in [0, 5_000, 10_000_000_000] {
            assert_eq!(check_nothing_lost(Lsn(ours), &theirs), Ok(()));
        }
        let refused = check_nothing_lost(Lsn(4_000 + 1_000_000_000_000), &theirs);
        assert_eq!(refused.unwrap_err().code, Code::Corrupt);
    }
}
