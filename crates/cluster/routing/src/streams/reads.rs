//! Divides reads of fresh rows among replicas, owners and standbys.
//!
//! The owner chooses the read point. Every node that follows the log has the same rows at that
//! point. The read goes to a replica that has the rows, or else to the owner, or to the standby if
//! the owner is busier. If an owner does not answer, a standby also supplies the point, provided
//! that it satisfies the read's guarantee.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::{
    FutureExt,
    future::{BoxFuture, select_ok, try_join_all},
};
use holdfast_members::MemberRole;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    StreamNode,
    calls::Idempotency,
    placement::{Candidate, Placement},
    read::{Guarantee, ReadPoint, ReadView},
    stream_node::{ChannelPoint, Shards},
};
use holdfast_types::{ChannelId, Code, Failure, Timestamp};
use metrics::counter;
use tokio::time::{Instant, sleep, timeout};

use super::{StreamRouter, restrict, standbys::Side};

/// Pause between two checks whether a standby can stand in for an owner.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// An owner that takes longer than this to return a read point is treated as failed.
const POINT_WAIT: Duration = Duration::from_millis(300);
/// If a standby takes longer than this, the owner is asked as well.
const STANDBY_WAIT: Duration = Duration::from_secs(1);
/// How far closed timestamps, at or below which nothing more is written, trail the clock. The lag
/// keeps them behind the next owner's clock.
const CLOSE_LAG: Duration = Duration::from_secs(1);
/// Maximum difference between a standby's read point and the clock, unless the point is the last
/// record of the read's only channel.
const DISTANCE_MAX_MS: u64 = 5_000;

/// An answer, with the address of the standby or replica that gave it. `None` means the owner.
pub(super) type Answered<T> = (T, Option<Arc<str>>);

impl StreamRouter {
    /// Reads each shard of a view at its owner or its standby.
    pub(super) async fn read_at_stream_nodes<'c, T: Send>(
        &self,
        view: &ReadView,
        call: &(
             impl Fn(Arc<dyn StreamNode>, ReadView) -> BoxFuture<'c, Result<T, Failure>> + Send + Sync
         ),
    ) -> Result<Vec<Answered<T>>, Failure> {
        let meta = self.meta(view.collection)?;
        let meta = &*meta;
        counter!("holdfast_routing_fresh_reads_total", "at" => "stream-node").increment(1);
        let mut may_start_over = true;
        loop {
            let mut parts: BTreeMap<Option<Arc<str>>, Vec<u32>> = BTreeMap::new();
            for part in view.shards.iter() {
                let standby = meta.shards.get(part.shard as usize).and_then(|id| {
                    let candidates = || self.standbys_of(*id);
                    self.standbys.choose(*id, Instant::now(), candidates)
                });
                parts.entry(standby).or_default().push(part.shard);
            }
            let at_owners = channels_of(meta, parts.get(&None).map_or(&[], Vec::as_slice));
            let mut asked = Vec::with_capacity(parts.len());
            for (standby, shards) in parts {
                asked.push(self.read_part(meta, view, standby, shards, call));
            }
            tokio::select! {
                biased;
                answers = try_join_all(asked) => return Ok(answers?.into_iter().flatten().collect()),
                () = self.owner_replaceable(&at_owners), if may_start_over => may_start_over = false,
            }
        }
    }

    /// Reads shards at a standby, or at their owners if there is none or it does not answer.
    async fn read_part<'c, T: Send>(
        &self,
        meta: &CollectionMeta,
        view: &ReadView,
        standby: Option<Arc<str>>,
        shards: Vec<u32>,
        call: &(
             impl Fn(Arc<dyn StreamNode>, ReadView) -> BoxFuture<'c, Result<T, Failure>> + Send + Sync
         ),
    ) -> Result<Vec<Answered<T>>, Failure> {
        let channels = channels_of(meta, &shards);
        let from_owners = async {
            let _counted = self.standbys.begin_read(channels.clone(), Side::Owner);
            let ask = |node, owned: Shards| call(node, restrict(view, &owned));
            let answers =
                self.call_owners(meta.id, shards.clone(), Idempotency::NoSideEffects, ask);
            Ok::<_, Failure>(answers.await?.into_iter().map(|a| (a, None)).collect())
        };
        let Some(address) = standby else {
            return from_owners.await;
        };
        let _counted = self.standbys.begin_read(channels.clone(), Side::Standby);
        let only = Shards {
            collection: meta.id,
            only: Some(shards.as_slice().into()),
        };
        let view = ReadView {
            allows_standby: true,
            ..restrict(view, &only)
        };
        let mut from_standby = call(self.clients.stream_node(&address), view);
        let answered = |answer: T| {
            counter!("holdfast_routing_standby_reads_total").increment(1);
            Ok(vec![(answer, Some(Arc::clone(&address)))])
        };
        let is_silent = match timeout(STANDBY_WAIT, &mut from_standby).await {
            Ok(Ok(answer)) => return answered(answer),
            // If the request is at fault, the owner says so too.
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "a standby stream-node did not answer a read; asking the owner");
                false
            }
            Err(_) => true,
        };
        for id in &channels {
            self.standbys.avoid(*id, &address, Instant::now());
        }
        tokio::select! {
            answers = from_owners => answers,
            Ok(answer) = from_standby, if is_silent => answered(answer),
        }
    }

    /// Returns once the owner of one of these channels has failed, and there is a standby.
    async fn owner_replaceable(&self, channels: &[ChannelId]) {
        let is_replaceable = |id: &ChannelId| {
            self.standbys.has_owner_failed(*id, Instant::now()) && !self.standbys_of(*id).is_empty()
        };
        loop {
            sleep(CHECK_EVERY).await;
            if channels.iter().any(is_replaceable) {
                return;
            }
        }
    }

    /// Returns the addresses of a channel's likely standbys: the first two nodes in its placement
    /// order, except the owner. A node that is not the standby says so when asked.
    fn standbys_of(&self, id: ChannelId) -> Vec<Arc<str>> {
        let mut nodes = self.members.of(MemberRole::StreamNode);
        nodes.retain(|node| !node.leaving);
        let placement = Placement {
            candidates: nodes.iter().map(Candidate::from).collect(),
            copies: 2,
            placed: Arc::default(),
        };
        let owners = self.owners.now();
        let owner = owners.get(&id).map(|owner| &owner.node);
        let order = placement.order(u64::from(id.0));
        let chosen = order.into_iter().map(|at| &nodes[at]);
        let others = chosen.filter(|node| Some(&node.node) != owner);
        others.map(|node| Arc::clone(&node.address)).collect()
    }

    /// Returns a read point that satisfies `guarantee`. `closed` is an earlier result for the same
    /// shards and owners, which saves a second round of calls if nothing has changed.
    pub(super) async fn point(
        &self,
        wanted: &Shards,
        guarantee: Guarantee,
        closed: Option<&ReadPoint>,
    ) -> Result<ReadPoint, Failure> {
        match guarantee {
            // At a standby site, only the owner knows how far the primary has closed timestamps.
            Guarantee::AtLeast(ts) if !self.is_followed(wanted.collection) => {
                self.point_at_least(wanted, ts, closed).await
            }
            _ => self.point_of_owners(wanted, guarantee, closed).await,
        }
    }

    /// Asks the shards' owners for a common read point.
    async fn point_of_owners(
        &self,
        wanted: &Shards,
        guarantee: Guarantee,
        closed: Option<&ReadPoint>,
    ) -> Result<ReadPoint, Failure> {
        let mut points = self.points(wanted, guarantee).await?;
        // A second round only adds to what the owners have answered now.
        let is_leased = points.iter().all(|point| point.is_leased);
        let latest = points.iter().map(|point| point.ts).max();
        let mut ts = latest.unwrap_or(Timestamp::ZERO);
        if let Guarantee::Exactly(exactly) = guarantee {
            ts = exactly;
        } else if points.len() > 1
            && matches!(guarantee, Guarantee::AtLeast(_))
            && self.is_followed(wanted.collection)
        {
            let meta = self.meta(wanted.collection)?;
            ts = self
                .catalog
                .snapshot()
                .followed_timestamp(&meta, points.iter().map(|point| point.ts));
        } else if points.len() > 1 {
            // Brings all owners to one timestamp, so that nothing at or before it can still appear
            // anywhere.
            let is_closed = |point: &ReadPoint| {
                let is_unchanged = |closed: &ReadPoint| {
                    closed.ts == ts && point.shards.iter().all(|it| closed.shards.contains(it))
                };
                point.ts == ts
                    || matches!(guarantee, Guarantee::AtLeast(asked) if asked >= ts)
                    || closed.is_some_and(is_unchanged)
            };
            let mut behind = Vec::new();
            for point in points.extract_if(.., |point| !is_closed(point)) {
                behind.extend(point.shards.iter().map(|it| it.shard));
            }
            if !behind.is_empty() {
                let behind = Shards {
                    collection: wanted.collection,
                    only: Some(behind.into()),
                };
                points.extend(self.points(&behind, Guarantee::Issued(ts)).await?);
            }
        }
        let mut shards: Vec<_> = points.into_iter().flat_map(|point| point.shards).collect();
        shards.sort_unstable_by_key(|point| point.shard);
        Ok(ReadPoint {
            ts,
            shards,
            is_leased,
        })
    }

    async fn points(
        &self,
        wanted: &Shards,
        guarantee: Guarantee,
    ) -> Result<Vec<ReadPoint>, Failure> {
        self.call_owners_of(wanted, Idempotency::NoSideEffects, |node, shards| {
            async move { node.read_point(shards, guarantee).await }.boxed()
        })
        .await
    }

    /// Returns a read point that includes every write up to `at_least`. Asks the owners, and falls
    /// back to standbys.
    async fn point_at_least(
        &self,
        wanted: &Shards,
        at_least: Timestamp,
        closed: Option<&ReadPoint>,
    ) -> Result<ReadPoint, Failure> {
        let guarantee = Guarantee::AtLeast(at_least);
        let meta = self.meta(wanted.collection)?;
        let mut channels: BTreeMap<ChannelId, Vec<u32>> = BTreeMap::new();
        let placed = (0..).zip(&meta.shards);
        for (shard, id) in placed.filter(|(shard, _)| wanted.contains(*shard)) {
            channels.entry(*id).or_default().push(shard);
        }
        let shards_of = |(id, only): (ChannelId, Vec<u32>)| {
            let collection = meta.id;
            let only = Some(only.into());
            (id, Shards { collection, only })
        };
        let channels: Vec<(ChannelId, Shards)> = channels.into_iter().map(shards_of).collect();
        let started = Instant::now();
        // The standbys' point is that of the slowest channel. It must not hide this router's writes
        // to the other channels.
        let at_least = at_least.max(self.standbys.last_write(meta.id));
        let from_standbys = async {
            let has_failed =
                |(id, _): &(ChannelId, Shards)| self.standbys.has_owner_failed(*id, Instant::now());
            loop {
                sleep(CHECK_EVERY).await;
                if started.elapsed() < POINT_WAIT && !channels.iter().any(has_failed) {
                    continue;
                }
                let asked = self.point_of_standbys(&channels, at_least.max(meta.truncated));
                if let Ok(Some(point)) = timeout(STANDBY_WAIT, asked).await {
                    return point;
                }
            }
        };
        tokio::select! {
            biased;
            point = self.point_of_owners(wanted, guarantee, closed) => {
                channels.iter().for_each(|(id, shards)| self.close_recent(*id, shards));
                point
            }
            point = from_standbys => Ok(point),
        }
    }

    /// Returns the newest read point that is available from whichever owners or standbys answer.
    /// `None` if it is not recent enough.
    async fn point_of_standbys(
        &self,
        channels: &[(ChannelId, Shards)],
        at_least: Timestamp,
    ) -> Option<ReadPoint> {
        let mut asked = Vec::with_capacity(channels.len());
        for (id, shards) in channels {
            asked.push(self.first_applied_point(*id, shards));
        }
        let points = try_join_all(asked).await.ok()?;
        let mut ts = Timestamp::MAX;
        let mut shards = Vec::new();
        let mut is_last_record = false;
        let mut newest = Timestamp::ZERO;
        for ((id, _), (point, _)) in channels.iter().zip(&points) {
            let applied = ChannelPoint {
                lsn: point.shards.first()?.lsn,
                ts: point.ts,
            };
            let complete = self.standbys.complete_upto(*id, applied)?;
            ts = ts.min(complete);
            newest = newest.max(complete);
            is_last_record = channels.len() == 1 && point.ts > Timestamp::ZERO;
            shards.extend_from_slice(&point.shards);
        }
        // An idle channel must not hide the writes of others for long. A timestamp that is ahead of
        // the clock says nothing about its age, so the rows that have it must not be left out either.
        let now_ms = self.clock.unix_ms();
        let is_recent = is_last_record || ts.unix_ms() + DISTANCE_MAX_MS >= now_ms;
        if ts < at_least || !is_recent || newest.unix_ms() > now_ms + DISTANCE_MAX_MS {
            return None;
        }
        for ((id, _), (_, address)) in channels.iter().zip(&points) {
            self.standbys.stood_in(*id, address, Instant::now());
        }
        counter!("holdfast_routing_standby_points_total").increment(1);
        shards.sort_unstable_by_key(|point| point.shard);
        Some(ReadPoint {
            ts,
            shards,
            is_leased: false,
        })
    }

    /// Asks the nodes that have a channel's rows how far they have applied its log. Returns the
    /// first answer and its node's address.
    async fn first_applied_point(
        &self,
        id: ChannelId,
        shards: &Shards,
    ) -> Result<(ReadPoint, Arc<str>), Failure> {
        let owner = self.owner_address(id).ok();
        let mut asked = Vec::new();
        for address in owner.into_iter().chain(self.standbys_of(id)) {
            let node = self.clients.stream_node(&address);
            let shards = shards.clone();
            let point = async move {
                let point = node.applied_point(shards).await?;
                Ok::<_, Failure>((point, address))
            };
            asked.push(point.boxed());
        }
        if asked.is_empty() {
            return Err(Failure::new(Code::NotOwner, "there is no stream-node"));
        }
        Ok(select_ok(asked).await?.0)
    }

    /// Periodically asks a channel's owner to confirm that the log is complete up to a recent
    /// timestamp. A standby can't otherwise tell an idle channel from a lost connection.
    fn close_recent(&self, id: ChannelId, shards: &Shards) {
        if !self.standbys.begin_closing(id, Instant::now())
            || (self.replicas.is_none() && self.standbys_of(id).is_empty())
        {
            return;
        }
        let Ok(owner) = self.owner_address(id) else {
            return;
        };
        let ts = Timestamp::from_unix_ms(self.clock.unix_ms_ago(CLOSE_LAG));
        let node = self.clients.stream_node(&owner);
        let shards = shards.clone();
        let standbys = Arc::clone(&self.standbys);
        drop(tokio::spawn(async move {
            let point = node.read_point(shards, Guarantee::AtLeast(ts));
            // Without an answer, reads wait for the next owner.
            if let Ok(Ok(point)) = timeout(STANDBY_WAIT, point).await
                && let Some(shard) = point.shards.first()
            {
                standbys.closed(id, ChannelPoint { lsn: shard.lsn, ts });
            }
        }));
    }
}

pub(super) fn channels_of(meta: &CollectionMeta, shards: &[u32]) -> Vec<ChannelId> {
    let channels = shards.iter().filter_map(|s| meta.shards.get(*s as usize));
    channels.copied().collect()
}
