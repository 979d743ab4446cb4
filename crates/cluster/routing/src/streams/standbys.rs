//! What a router knows about the nodes that have a channel's fresh rows: which is busier, which
//! has failed, and up to which timestamp the channel is known to be complete.
//!
//! No clock is read here: the time is an argument.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use holdfast_node_api::stream_node::ChannelPoint;
use holdfast_types::{ChannelId, CollectionId, SegmentId, ShardId, Timestamp};
use parking_lot::Mutex;
use tokio::time::Instant;

/// For this long after an owner has failed a call, reads go to the standby.
const FAILED_FOR: Duration = Duration::from_secs(1);
/// For this long after a node has failed a read as standby, it is not asked while the owner works.
const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// For this long after a replica did not have a channel's rows, it is not asked for them.
const LAGGING_FOR: Duration = Duration::from_secs(1);
/// Minimum time between two requests to close a channel's timestamps.
const CLOSE_EVERY: Duration = Duration::from_millis(500);
/// Minimum time between two reports of a collection's reads to its owners. Well below their `linger`.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long after a search the fields of its hits may be fetched.
const FETCH_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Standbys(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    channels: HashMap<ChannelId, Channel>,
    /// For each segment in which a standby found hits: the standby's address, and the time of the
    /// last hit. Each node assigns its own ids to segments in memory.
    segments: HashMap<SegmentId, (Arc<str>, Instant)>,
    /// The last write to each collection that was acknowledged through this router.
    written: HashMap<CollectionId, Timestamp>,
    /// The reads that were reported to owners since `reported_since`, as `(shard, is_search)`.
    reported: HashSet<(ShardId, bool)>,
    reported_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Channel {
    /// Reads in flight to the owner, and to the standby.
    reads: [usize; 2],
    owner_failed: Option<Instant>,
    /// The node that last supplied a point in the owner's place, and when. While it takes the
    /// channel over, it is listed as the owner and still answers only as a standby.
    stand_in: Option<(Arc<str>, Instant)>,
    avoided: HashMap<Arc<str>, Instant>,
    /// Replicas that did not have the rows, and when.
    lagging: HashMap<Arc<str>, Instant>,
    closed: ChannelPoint,
    closing: Option<Instant>,
    /// The last write that was acknowledged through this router.
    written: Timestamp,
}

/// Whether a read goes to a channel's owner or to its standby.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Owner,
    Standby,
}

/// Counts a read as in flight.
pub(super) struct InFlight<'s> {
    standbys: &'s Standbys,
    channels: Vec<ChannelId>,
    side: Side,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        for id in &self.channels {
            self.standbys
                .with(*id, |c| c.reads[self.side as usize] -= 1);
        }
    }
}

impl Standbys {
    fn with<T>(&self, id: ChannelId, with: impl FnOnce(&mut Channel) -> T) -> T {
        with(self.0.lock().channels.entry(id).or_default())
    }

    pub(super) fn begin_read(&self, channels: Vec<ChannelId>, side: Side) -> InFlight<'_> {
        for id in &channels {
            self.with(*id, |channel| channel.reads[side as usize] += 1);
        }
        InFlight {
            standbys: self,
            channels,
            side,
        }
    }

    /// The standby that should answer a read, if the owner has failed or is busier.
    pub(super) fn choose(
        &self,
        id: ChannelId,
        now: Instant,
        candidates: impl FnOnce() -> Vec<Arc<str>>,
    ) -> Option<Arc<str>> {
        let has_failed = self.has_owner_failed(id, now);
        if !has_failed && self.with(id, |channel| channel.reads[0] <= channel.reads[1]) {
            return None;
        }
        let mut candidates = candidates();
        self.with(id, |channel| {
            if let Some((address, at)) = &channel.stand_in
                && now < *at + FAILED_FOR
            {
                candidates.insert(0, Arc::clone(address));
            }
            channel.avoided.retain(|_, at| now < *at + AVOIDED_FOR);
            let usable = candidates
                .iter()
                .find(|c| !channel.avoided.contains_key(*c));
            usable
                .or(candidates.first().filter(|_| has_failed))
                .cloned()
        })
    }

    pub(super) fn owner_failed(&self, id: ChannelId, now: Instant) {
        self.with(id, |channel| channel.owner_failed = Some(now));
    }

    pub(super) fn has_owner_failed(&self, id: ChannelId, now: Instant) -> bool {
        self.with(id, |c| {
            c.owner_failed.is_some_and(|at| now < at + FAILED_FOR)
        })
    }

    pub(super) fn avoid(&self, id: ChannelId, address: &Arc<str>, now: Instant) {
        self.with(id, |c| c.avoided.insert(Arc::clone(address), now));
    }

    /// Records that this node has supplied a point while an owner did not.
    pub(super) fn stood_in(&self, id: ChannelId, address: &Arc<str>, now: Instant) {
        self.with(id, |channel| {
            channel.avoided.remove(address);
            channel.stand_in = Some((Arc::clone(address), now));
            channel.owner_failed = Some(now);
        });
    }

    pub(super) fn set_lagging(&self, channels: &[ChannelId], address: &Arc<str>, now: Instant) {
        for id in channels {
            self.with(*id, |channel| {
                channel.lagging.retain(|_, at| now < *at + LAGGING_FOR);
                channel.lagging.insert(Arc::clone(address), now);
            });
        }
    }

    pub(super) fn is_lagging(&self, id: ChannelId, address: &str, now: Instant) -> bool {
        self.with(id, |c| {
            c.lagging
                .get(address)
                .is_some_and(|at| now < *at + LAGGING_FOR)
        })
    }

    /// Whether a report of a shard's reads is due. If so, marks it as sent, so that only one
    /// caller reports.
    pub(super) fn begin_report(&self, id: ShardId, is_search: bool, now: Instant) -> bool {
        let mut state = self.0.lock();
        if state
            .reported_since
            .is_none_or(|at| now >= at + REPORT_EVERY)
        {
            state.reported.clear();
            state.reported_since = Some(now);
        }
        !state.reported.contains(&(id, true)) && state.reported.insert((id, is_search))
    }

    /// Records an acknowledged write. Now and then, collections that no longer exist are forgotten.
    pub(super) fn written(
        &self,
        id: ChannelId,
        collection: CollectionId,
        ts: Timestamp,
        exists: impl Fn(CollectionId) -> bool,
    ) {
        self.with(id, |channel| {
            channel.written = channel.written.max(ts);
            // A new owner whose clock is behind may write below what its predecessor has closed.
            if ts <= channel.closed.ts {
                channel.closed = ChannelPoint::default();
            }
        });
        let written = &mut self.0.lock().written;
        if written.len() == written.capacity() && !written.contains_key(&collection) {
            written.retain(|id, _| exists(*id));
        }
        let last = written.entry(collection).or_default();
        *last = ts.max(*last);
    }

    pub(super) fn last_write(&self, collection: CollectionId) -> Timestamp {
        self.0
            .lock()
            .written
            .get(&collection)
            .copied()
            .unwrap_or_default()
    }

    /// Whether a request to close a channel's timestamps is due. If so, marks it as sent, so that
    /// only one caller asks the owner.
    pub(super) fn begin_closing(&self, id: ChannelId, now: Instant) -> bool {
        self.with(id, |channel| {
            let is_due = channel.closing.is_none_or(|at| now >= at + CLOSE_EVERY);
            if is_due {
                channel.closing = Some(now);
            }
            is_due
        })
    }

    pub(super) fn closed(&self, id: ChannelId, point: ChannelPoint) {
        self.with(id, |channel| {
            if point.ts > channel.closed.ts {
                channel.closed = point;
            }
        });
    }

    /// Returns the timestamp up to which a node that has reached `applied` has every record. `None`
    /// if the node lacks a write that was acknowledged through this router.
    pub(super) fn complete_upto(&self, id: ChannelId, applied: ChannelPoint) -> Option<Timestamp> {
        self.with(id, |channel| {
            let closed = (applied.lsn >= channel.closed.lsn).then_some(channel.closed.ts);
            let upto = applied.ts.max(closed.unwrap_or_default());
            (upto >= channel.written).then_some(upto)
        })
    }

    /// Records that the standby at this address has found hits in these segments.
    pub(super) fn found_in(
        &self,
        segments: impl Iterator<Item = SegmentId>,
        address: &Arc<str>,
        now: Instant,
    ) {
        let known = &mut self.0.lock().segments;
        for segment in segments {
            if known.insert(segment, (Arc::clone(address), now)).is_none() {
                known.retain(|_, (_, at)| now < *at + FETCH_WITHIN);
            }
        }
    }

    /// Returns the address of the standby that found hits in `segment`, if any.
    pub(super) fn holder(&self, segment: SegmentId) -> Option<Arc<str>> {
        let state = self.0.lock();
        let (address, _) = state.segments.get(&segment)?;
        Some(Arc::clone(address))
    }
}
