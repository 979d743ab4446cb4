//! A channel whose primary is at another site.
//!
//! Its owner appends the primary's records unchanged, and applies its own log as a standby does. So
//! records stay durable here even while memory is too short to apply them. It gives no timestamps,
//! and closes none by its clock: only the primary knows which are still to come.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use holdfast_meta::topology::Topology;
use holdfast_node_api::{
    read::Guarantee,
    stream_node::{ChannelPoint, FollowedRecords},
};
use holdfast_types::{
    ChannelId, Code, CollectionId, Epoch, Failure, Lsn, ManifestVersion, Timestamp,
};
use tokio::time::{sleep, timeout};

use super::{Applied, Channel, StopReason};
use crate::{channel_state::StateAt, flush, follow::follow, standby_reads::Followed};

/// How long a read waits for the primary, and for the records that it names.
const REACH_MAX: Duration = Duration::from_secs(10);
/// Pause after the log could not be applied.
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of the primary's read points that wait for their records. Older ones are dropped.
const POINTS_MAX: usize = 1_024;

/// Gets read points from the primary site of a channel.
#[async_trait]
pub trait PrimarySite: Send + Sync {
    /// A point at or after `ts` that has every write acknowledged so far.
    ///
    /// # Errors
    /// The primary does not answer, or is no longer the primary.
    async fn point(&self, channel: ChannelId, ts: Timestamp) -> Result<ChannelPoint, Failure>;
}

/// This site's role for a channel. When it changes, the channel is reopened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SiteRole {
    pub(crate) is_home: bool,
    term: u64,
    /// The lowest epoch that this site may claim.
    pub(crate) first_epoch: Epoch,
    /// The primary's timestamps are above this.
    pub(crate) since: Timestamp,
}

impl SiteRole {
    pub(crate) fn of(topology: Option<&Topology>, channel: ChannelId) -> Self {
        let Some(topology) = topology else {
            return Self {
                is_home: true,
                term: 1,
                first_epoch: Epoch(0),
                since: Timestamp::ZERO,
            };
        };
        let group = topology.group_of(channel);
        Self {
            is_home: topology.is_home(group),
            term: group.term,
            first_epoch: topology.first_epoch(group),
            since: group.since,
        }
    }
}

/// The extra state of a channel whose primary is at another site.
pub(super) struct Following {
    /// The last durable record. Held while records are appended.
    end: tokio::sync::Mutex<Lsn>,
    /// Timestamps that are closed once the log is applied up to their positions.
    points: parking_lot::Mutex<BTreeMap<Lsn, Timestamp>>,
    /// Held by the task that applies the log.
    applying: tokio::sync::Mutex<()>,
}

impl Following {
    pub(super) fn new(end: Lsn) -> Self {
        Self {
            end: tokio::sync::Mutex::new(end),
            points: parking_lot::Mutex::default(),
            applying: tokio::sync::Mutex::default(),
        }
    }

    /// Waits until nothing more is appended or applied, after the channel was stopped.
    pub(super) async fn ended(&self) {
        drop(self.end.lock().await);
        drop(self.applying.lock().await);
    }
}

impl Channel {
    /// Whether the channel's primary is at another site.
    pub(crate) fn is_followed(&self) -> bool {
        self.following.is_some()
    }

    /// The term in which the channel was opened.
    pub(crate) fn term(&self) -> u64 {
        self.role.term
    }

    /// Whether this site's role for the channel has changed since it was opened.
    pub(crate) fn is_outdated(&self) -> bool {
        self.node.site_role(self.id) != self.role
    }

    /// Waits until [`Self::is_outdated`]. Cancel safe.
    pub(crate) async fn outdated(&self) {
        let id = self.id;
        let role = self.role;
        let catalog = &self.node.components.catalog;
        let changed = catalog.wait_for_topology(move |now| SiteRole::of(now, id) != role);
        if changed.await.is_err() {
            // The catalog has stopped, and reports that itself.
            std::future::pending::<()>().await;
        }
    }

    /// Refuses local writes unless this site is the primary.
    pub(crate) fn check_writable(&self) -> Result<(), Failure> {
        let catalog = self.node.components.catalog.snapshot();
        catalog.check_writable(self.id)?;
        if self.is_followed() {
            let problem = "this site is becoming the primary: try again";
            return Err(Failure::new(Code::NotPrimary, problem));
        }
        Ok(())
    }

    /// Appends the records that the log lacks. Returns its last record.
    ///
    /// # Cancel safety
    /// Not cancel safe: the end of the log would be unknown.
    pub(crate) async fn append_followed(&self, records: FollowedRecords) -> Result<Lsn, Failure> {
        let Some(following) = &self.following else {
            return Err(self.not_following(records.term));
        };
        let mut end = following.end.lock().await;
        if records.payloads.is_empty() && records.closed.is_none() && records.completed.is_empty() {
            return Ok(*end);
        }
        // Check under the lock, so that whoever stops following and then asks for the log's end
        // gets the final one.
        self.check_follows(records.term)?;
        let payloads = (records.first..).map(Lsn).zip(records.payloads);
        let new: Vec<_> = payloads.filter(|(lsn, _)| *lsn > *end).collect();
        if let Some((first, _)) = new.first() {
            if *first != end.next() {
                let problem = format!(
                    "the log of channel {} ends at {}, not before {first}",
                    self.id, *end
                );
                return Err(Failure::new(Code::Conflict, problem));
            }
            let has_room = self.node.components.wal.check_reserve();
            has_room.map_err(|full| self.refused(&full))?;
        }
        let mut appends = Vec::with_capacity(new.len());
        for (lsn, payload) in new {
            self.writer.ready().await;
            let (given, done) = self.writer.append(payload.clone());
            appends.push((lsn, payload, done));
            if given != lsn {
                break;
            }
        }
        let mut refusal = None;
        for (lsn, payload, done) in appends {
            match done.await {
                Ok(logged) if logged == lsn => {
                    self.archive(lsn, payload);
                    *end = lsn;
                }
                // The record took the position of an earlier one that was refused.
                Ok(logged) => {
                    let problem = format!(
                        "record {lsn} of channel {} became record {logged} here",
                        self.id
                    );
                    return Err(Failure::new(Code::SnapshotTooOld, problem));
                }
                Err(error) => refusal = refusal.or_else(|| Some(self.refused(&error))),
            }
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        if let Some(closed) = records.closed {
            self.close_at(following, Lsn(closed.lsn), Timestamp(closed.ts));
        }
        let last = *end;
        drop(end);
        for collection in records.completed {
            self.require_manifests(CollectionId(collection)).await?;
        }
        Ok(last)
    }

    fn check_follows(&self, term: u64) -> Result<(), Failure> {
        if let Some(failure) = &self.lock_sequencer().failed {
            return Err(failure.clone());
        }
        let catalog = self.node.components.catalog.snapshot();
        let follows = catalog.topology().is_some_and(|topology| {
            let group = topology.group_of(self.id);
            topology.follows(group) && group.term == term
        });
        if follows && self.role.term == term {
            Ok(())
        } else {
            Err(self.not_following(term))
        }
    }

    fn not_following(&self, term: u64) -> Failure {
        let problem = format!(
            "channel {} does not follow the primary of term {term}",
            self.id
        );
        Failure::new(Code::Conflict, problem)
    }

    /// Makes reads of a collection wait until query-nodes serve its present manifests.
    async fn require_manifests(&self, id: CollectionId) -> Result<(), Failure> {
        let components = &self.node.components;
        let Some(meta) = components.catalog.snapshot().collection(id).cloned() else {
            return Ok(());
        };
        for (shard, channel) in meta.shard_ids().zip(&meta.shards) {
            let version = components.manifests.version(shard).await?;
            if *channel == self.id && version > ManifestVersion(0) {
                let shard = self.state.shard_or_empty(shard);
                flush::learn(&components.manifests, &shard, version, &*components.clock).await?;
                shard.forget_versions_before(version);
            }
        }
        Ok(())
    }

    /// Applies the log and the manifests until the channel is stopped.
    pub(super) async fn apply_followed(self: Arc<Self>) {
        let Some(following) = &self.following else {
            return;
        };
        let _applying = following.applying.lock().await;
        let mut held = Some(StateAt::upto(Arc::clone(&self.state), self.applied().lsn));
        loop {
            let reached =
                |at: Followed| self.close_at(following, at.lsn, self.note_applied(at.lsn));
            let stop = async { drop(self.stopped().await) };
            let Err(failure) = follow(self.id, &self.node, &mut held, reached, || (), stop).await
            else {
                return;
            };
            if held.is_none() {
                let broken = self.broken.get_or_init(|| failure);
                return self.stop_writes(StopReason::Broken(broken.clone()));
            }
            tracing::warn!(channel = %self.id, error = %failure, "the primary's records can't be applied; trying again");
            sleep(PAUSE).await;
        }
    }

    /// Records that the log is applied up to here, and returns the timestamp of that record.
    fn note_applied(&self, lsn: Lsn) -> Timestamp {
        self.applied
            .send_if_modified(|applied| std::mem::replace(&mut applied.lsn, lsn) != lsn);
        crate::metrics::applied(self.id.0, lsn.0);
        self.state.last_ts()
    }

    /// Records that no record after `lsn` has the timestamp `ts` or a lower one.
    fn close_at(&self, following: &Following, lsn: Lsn, ts: Timestamp) {
        // If this site becomes the primary, its timestamps continue above `ts`.
        self.node.hlc.observe(ts);
        let mut points = following.points.lock();
        let closed = points.entry(lsn).or_default();
        *closed = ts.max(*closed);
        self.applied.send_if_modified(|applied| {
            let waiting = points.split_off(&applied.lsn.next());
            let reached = std::mem::replace(&mut *points, waiting).into_values();
            let before = applied.ts;
            applied.ts = reached.fold(before, Timestamp::max);
            applied.ts != before
        });
        if points.len() > POINTS_MAX {
            points.pop_first();
        }
    }

    /// [`Self::read_point`] of a followed channel.
    pub(super) async fn followed_point(
        self: &Arc<Self>,
        guarantee: Guarantee,
    ) -> Result<Applied, Failure> {
        match guarantee {
            Guarantee::Strong => self.wait_for_primary(None).await?,
            // The guarantee names no time, so any point will do.
            Guarantee::AtLeast(ts) if ts.unix_ms() == 0 => {}
            Guarantee::AtLeast(ts) | Guarantee::Exactly(ts) => {
                self.check_not_in_future(ts)?;
                self.reach(ts).await?;
            }
            Guarantee::Issued(ts) => {
                self.accept_issued(ts)?;
                self.reach(ts).await?;
            }
        }
        if let Guarantee::Exactly(ts) = guarantee {
            let now_ms = self.node.components.clock.unix_ms();
            self.watermark.cover(ts, now_ms).await?;
        }
        Ok(self.applied())
    }

    /// Waits until no record at or below `ts` is missing.
    pub(super) async fn reach(&self, ts: Timestamp) -> Result<(), Failure> {
        if self.applied().ts >= ts {
            Ok(())
        } else {
            self.wait_for_primary(Some(ts)).await
        }
    }

    /// Waits until everything up to `ts` is applied. With `None`, waits for all that the primary
    /// has acknowledged so far.
    async fn wait_for_primary(&self, ts: Option<Timestamp>) -> Result<(), Failure> {
        let unavailable = |why: &dyn std::fmt::Display| {
            let problem = format!(
                "this site is a standby, and the read needs writes of the primary: {why}; read with the consistency level Eventually, or at the primary"
            );
            Failure::new(Code::Unavailable, problem)
        };
        let asking = async {
            let (Some(primary), Some(following)) = (self.node.primary.get(), &self.following)
            else {
                return Err(unavailable(&"it is not connected yet"));
            };
            let point = primary.point(self.id, ts.unwrap_or_default()).await;
            let point = point.map_err(|failure| unavailable(&failure))?;
            self.until_applied(|applied| applied.lsn >= point.lsn).await;
            self.close_at(following, point.lsn, point.ts);
            Ok(())
        };
        let arrived = self.until_applied(|applied| ts.is_some_and(|ts| applied.ts >= ts));
        tokio::select! {
            asked = timeout(REACH_MAX, asking) => {
                asked.unwrap_or_else(|_| Err(unavailable(&"they have not arrived in time")))
            }
            () = arrived => Ok(()),
            () = self.outdated() => Err(unavailable(&"there is a new one")),
        }
    }

    async fn until_applied(&self, is_reached: impl Fn(&Applied) -> bool) {
        let mut applied = self.applied.subscribe();
        // This can't fail: `self` holds the sender.
        drop(applied.wait_for(is_reached).await);
    }
}
