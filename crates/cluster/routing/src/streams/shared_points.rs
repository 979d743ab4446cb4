//! Lets many reads share one read point, so that the load on owners and log-nodes does not grow
//! with the read rate.
//!
//! A point includes every write that was acknowledged before the point was requested. So a read sees
//! all writes if it shares a request that is sent after the read began, without relying on a clock.
//! A bounded read also shares the last request while its point is [leased](ReadPoint::is_leased).
//! A read that takes any state reuses a recent point, unless this process has written since.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use holdfast_members::Owner;
use holdfast_meta::topology::Topology;
use holdfast_node_api::{
    StreamNode,
    calls::Idempotency,
    read::{Guarantee, READ_LEASE, ReadPoint},
    stream_node::ChannelPoint,
};
use holdfast_types::{ChannelId, CollectionId, Failure, Timestamp};
use metrics::counter;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::Instrument;

use super::StreamRouter;

/// How long a read point is reused, counted from its request. `Eventually` is promised 200 ms.
const AGE_MAX: Duration = Duration::from_millis(190);
/// A read that uses a point older than this requests the next point in the background, so that no
/// read has to wait.
const REFRESH_AFTER: Duration = Duration::from_millis(150);
/// Maximum time that reads wait for an earlier point request, in order to share the next
/// request.
const GATHER_MAX: Duration = Duration::from_millis(20);
/// When neither owners nor standbys have answered for this long, reads use the last point if their
/// consistency level allows it.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// Maximum age of the fallback point for a read with bounded staleness. Timestamps alone can't
/// bound the age, because they may be ahead of the clock.
const STALE_MAX: Duration = Duration::from_millis(4_500);
/// The points of a collection that is not read are forgotten after one or two of these periods.
const SWEEP_EVERY: Duration = Duration::from_secs(600);

type Answer = Shared<BoxFuture<'static, Result<ReadPoint, Failure>>>;

/// The recent requests for read points, by collection.
#[derive(Default)]
pub(super) struct SharedPoints(Mutex<State>);

#[derive(Default)]
struct State {
    collections: HashMap<CollectionId, Requests>,
    swept: Option<Instant>,
}

/// One collection's requests for read points. They are dropped when its definition, the site
/// topology or an owner changes.
struct Requests {
    revision: u64,
    topology: Option<Arc<Topology>>,
    owners: Arc<BTreeMap<ChannelId, Owner>>,
    last_read: Instant,
    /// The latest request for strong reads.
    strong: Option<GatheredRequest>,
    /// The latest request for what the owners have applied.
    applied: Option<GatheredRequest>,
    /// The newest answer to such a request. Reads do not go back behind it in an outage.
    newest_applied: Option<ReadPoint>,
    /// The requests for weaker reads since this process's last write, oldest first.
    recent: Vec<Request>,
    /// The highest timestamp that a strong read has seen. Later reads never use an earlier
    /// timestamp.
    seen: Timestamp,
}

/// A request that reads join until it is sent, and while its point is leased.
struct GatheredRequest {
    answer: Answer,
    sent: Arc<OnceLock<Instant>>,
}

impl GatheredRequest {
    /// Whether the request's point has every write that was acknowledged before `now`.
    fn serves_read_at(&self, now: Instant) -> bool {
        self.sent.get().is_none_or(|sent| {
            let point = self.answer.peek().and_then(|it| it.as_ref().ok());
            point.is_some_and(|it| it.is_leased) && now - *sent < READ_LEASE
        })
    }
}

/// A point that satisfies a guarantee, and how it was obtained.
enum RecentPoint {
    /// The point was requested before the read began, so owners may have later writes.
    Reused(ReadPoint),
    /// The point was requested for the read, or no node answers that could have a later one.
    Latest(ReadPoint),
}

#[derive(Clone)]
struct Request {
    at_least: Timestamp,
    began: Instant,
    answer: Answer,
}

impl Request {
    fn point(&self) -> Option<&ReadPoint> {
        self.answer.peek()?.as_ref().ok()
    }

    fn is_pending(&self) -> bool {
        self.answer.peek().is_none()
    }

    /// Whether this request was checked enough to serve a read of `at_least`. A read with a
    /// wall-clock bound needs a request with such a bound, because only then does an owner verify
    /// that it has not been replaced.
    fn is_checked_for(&self, at_least: Timestamp) -> bool {
        names_a_time(self.at_least) || !names_a_time(at_least)
    }
}

fn names_a_time(ts: Timestamp) -> bool {
    ts.unix_ms() > 0
}

impl Requests {
    /// `point`, or else the newest point that owners have applied, if that is later.
    fn newer_of(&self, point: ReadPoint) -> ReadPoint {
        let newer = self.newest_applied.as_ref().filter(|it| it.ts > point.ts);
        newer.map_or(point, ReadPoint::clone)
    }

    /// The newest answered request whose point has every write up to `at_least`.
    fn answered(&self, at_least: Timestamp) -> Option<&Request> {
        self.recent.iter().rfind(|request| {
            request.is_checked_for(at_least)
                && request.point().is_some_and(|point| {
                    point.ts >= self.seen && point.ts.max(request.at_least) >= at_least
                })
        })
    }

    /// The answer of a recent request for `at_least` that is still under way.
    fn pending(&self, at_least: Timestamp, now: Instant) -> Option<Answer> {
        let mut requests = self.recent.iter();
        let same = requests.rfind(|it| it.is_pending() && it.at_least == at_least)?;
        (now - same.began < AGE_MAX).then(|| same.answer.clone())
    }

    /// Keeps only the pending requests, the latest answered request with a wall-clock bound, and
    /// the latest without one.
    fn prune(&mut self) {
        let mut is_kept = [false; 2];
        self.recent.reverse();
        self.recent.retain(|request| {
            let is_kept = &mut is_kept[usize::from(names_a_time(request.at_least))];
            request.is_pending() || (request.point().is_some() && !std::mem::replace(is_kept, true))
        });
        self.recent.reverse();
    }
}

impl SharedPoints {
    /// Discards a collection's read points, including pending requests, so that no later read uses
    /// them.
    pub(super) fn forget(&self, collection: CollectionId) {
        if let Some(requests) = self.0.lock().collections.get_mut(&collection) {
            requests.recent.clear();
            requests.newest_applied = None;
            requests.applied.take_if(|it| it.answer.peek().is_some());
        }
    }
}

impl StreamRouter {
    /// A point of all shards that satisfies `guarantee`. If that names a time, the point also has
    /// every later write, as long as the owners answer.
    pub(super) async fn shared_point(
        self: &Arc<Self>,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Result<ReadPoint, Failure> {
        match guarantee {
            Guarantee::Strong => {
                let point = self.gathered_request(collection, guarantee).await?;
                // At a standby site, weaker reads use the timestamp of the slowest channel.
                if self.is_followed(collection) {
                    self.shared_points.forget(collection);
                } else {
                    self.with_requests(collection, |it, _| it.seen = it.seen.max(point.ts));
                }
                Ok(point)
            }
            Guarantee::AtLeast(ts) => match self.recent_point(collection, ts).await? {
                RecentPoint::Reused(point) if names_a_time(ts) => {
                    self.caught_up(collection, point).await
                }
                RecentPoint::Reused(point) | RecentPoint::Latest(point) => {
                    Ok(self.with_requests(collection, |it, _| it.newer_of(point)))
                }
            },
            Guarantee::Issued(_) | Guarantee::Exactly(_) => {
                self.read_point(collection.into(), guarantee).await
            }
        }
    }

    /// Advances a recent point to what the owners have applied by now. The recent point has shown that
    /// they are still the owners, so they need not ask the log-nodes again. In an outage it serves as
    /// it is.
    async fn caught_up(
        self: &Arc<Self>,
        collection: CollectionId,
        recent: ReadPoint,
    ) -> Result<ReadPoint, Failure> {
        let answer = self.gathered_request(collection, Guarantee::LEASED);
        let applied = match timeout(OVERDUE_AFTER, answer).await {
            Ok(Ok(applied)) => Some(applied).filter(|it| it.ts >= recent.ts),
            Ok(Err(failure)) if !Idempotency::NoSideEffects.allows_retry(&failure) => {
                return Err(failure);
            }
            Ok(Err(_)) | Err(_) => {
                counter!("holdfast_routing_stale_points_total").increment(1);
                None
            }
        };
        Ok(self.with_requests(collection, |requests, _| {
            let point = requests.newer_of(applied.unwrap_or(recent));
            requests.newest_applied = Some(point.clone());
            point
        }))
    }

    /// Joins the latest request if it has not been sent yet or is leased, or else starts a new request.
    /// `guarantee` is `Strong` or [`Guarantee::LEASED`].
    fn gathered_request(
        self: &Arc<Self>,
        collection: CollectionId,
        guarantee: Guarantee,
    ) -> Answer {
        self.with_requests(collection, |requests, now| {
            let latest = match guarantee {
                Guarantee::Strong => &mut requests.strong,
                _ => &mut requests.applied,
            };
            if let Some(latest) = latest.as_ref().filter(|it| it.serves_read_at(now)) {
                return latest.answer.clone();
            }
            let sent = Arc::new(OnceLock::new());
            let router = Arc::clone(self);
            let request =
                router.send_after(latest.take(), collection, guarantee, Arc::clone(&sent));
            let answer = start(request.boxed());
            *latest = Some(GatheredRequest {
                answer: answer.clone(),
                sent,
            });
            answer
        })
    }

    /// Requests a point once the `earlier` request is answered, and notes in `sent` when. If the earlier
    /// point is leased, it serves instead.
    async fn send_after(
        self: Arc<Self>,
        earlier: Option<GatheredRequest>,
        collection: CollectionId,
        guarantee: Guarantee,
        sent: Arc<OnceLock<Instant>>,
    ) -> Result<ReadPoint, Failure> {
        let mut closed = None;
        if let Some(earlier) = earlier {
            let answer = timeout(GATHER_MAX, earlier.answer.clone()).await;
            closed = answer.ok().and_then(Result::ok);
            // The lock keeps reads from joining this request between the check and setting `sent`.
            let _state = self.shared_points.0.lock();
            if let (Some(point), Some(at)) = (&closed, earlier.sent.get())
                && earlier.serves_read_at(Instant::now())
            {
                sent.get_or_init(|| *at);
                return Ok(point.clone());
            }
        }
        sent.get_or_init(Instant::now);
        self.point(&collection.into(), guarantee, closed.as_ref())
            .await
    }

    async fn recent_point(
        self: &Arc<Self>,
        collection: CollectionId,
        at_least: Timestamp,
    ) -> Result<RecentPoint, Failure> {
        let (answer, is_reused, overdue) = self.with_requests(collection, |requests, now| {
            let known = requests
                .answered(at_least)
                .filter(|it| now - it.began < AGE_MAX)
                .cloned();
            if let Some(known) = known.as_ref().filter(|it| now - it.began < REFRESH_AFTER) {
                return (known.answer.clone(), true, now);
            }
            let pending = requests.pending(at_least, now);
            let is_reused = known.is_some() || pending.is_some();
            let next =
                pending.unwrap_or_else(|| self.new_request(requests, collection, at_least, now));
            // A request for a later time may be slow for a reason that does not concern this read.
            let oldest = requests
                .recent
                .iter()
                .find(|it| it.is_pending() && it.at_least <= at_least);
            let overdue = oldest.map_or(now, |it| it.began) + OVERDUE_AFTER;
            (known.map_or(next, |known| known.answer), is_reused, overdue)
        });
        let obtained = if is_reused {
            RecentPoint::Reused
        } else {
            RecentPoint::Latest
        };
        if let Some(point) = answer.peek() {
            return point.clone().map(obtained);
        }
        if let Ok(point) = timeout_at(overdue, answer.clone()).await {
            return point.map(obtained);
        }
        match self.last_point(collection, at_least) {
            Some(point) => {
                counter!("holdfast_routing_stale_points_total").increment(1);
                Ok(RecentPoint::Latest(point))
            }
            None => answer.await.map(obtained),
        }
    }

    /// Starts a request for a read point that later reads may reuse.
    fn new_request(
        self: &Arc<Self>,
        requests: &mut Requests,
        collection: CollectionId,
        at_least: Timestamp,
        now: Instant,
    ) -> Answer {
        let router = Arc::clone(self);
        let guarantee = Guarantee::AtLeast(at_least);
        let answer =
            start(async move { router.read_point(collection.into(), guarantee).await }.boxed());
        requests.prune();
        requests.recent.push(Request {
            at_least,
            began: now,
            answer: answer.clone(),
        });
        answer
    }

    /// The last point, if it is known to have every write up to `at_least`.
    fn last_point(&self, collection: CollectionId, at_least: Timestamp) -> Option<ReadPoint> {
        let last = self.with_requests(collection, |requests, _| {
            let mut usable = requests
                .recent
                .iter()
                .filter(|it| it.is_checked_for(at_least));
            usable
                .rfind(|it| it.point().is_some_and(|point| point.ts >= requests.seen))
                .cloned()
        })?;
        let point = last.point()?;
        let meta = self.meta(collection).ok()?;
        let ts = point.ts.max(last.at_least);
        let is_complete = point.shards.iter().zip(&meta.shards).all(|(shard, id)| {
            let applied = ChannelPoint { lsn: shard.lsn, ts };
            self.standbys.complete_upto(*id, applied).unwrap_or(ts) >= at_least
        });
        let is_usable =
            !names_a_time(at_least) || (is_complete && last.began.elapsed() < STALE_MAX);
        is_usable.then(|| point.clone())
    }

    fn with_requests<T>(
        &self,
        collection: CollectionId,
        with: impl FnOnce(&mut Requests, Instant) -> T,
    ) -> T {
        let now = Instant::now();
        let mut state = self.shared_points.0.lock();
        if state.swept.is_none_or(|at| now - at >= SWEEP_EVERY) {
            state.swept = Some(now);
            state
                .collections
                .retain(|_, it| now - it.last_read < SWEEP_EVERY);
        }
        let revision = self.catalog.last_change_revision_of(collection);
        let topology = self.catalog.snapshot().topology().cloned();
        let owners = self.owners.now();
        let none = || Requests {
            revision,
            topology: topology.clone(),
            owners: Arc::clone(&owners),
            last_read: now,
            strong: None,
            applied: None,
            newest_applied: None,
            recent: Vec::new(),
            seen: Timestamp::ZERO,
        };
        let requests = state.collections.entry(collection).or_insert_with(none);
        let is_current = requests.revision == revision
            && requests.topology.as_ref().map(Arc::as_ptr) == topology.as_ref().map(Arc::as_ptr)
            && Arc::ptr_eq(&requests.owners, &owners);
        if !is_current {
            *requests = none();
        }
        requests.last_read = now;
        with(requests, now)
    }
}

/// Runs a request in a task of its own, because the read that began it may be cancelled.
fn start(request: BoxFuture<'static, Result<ReadPoint, Failure>>) -> Answer {
    counter!("holdfast_routing_point_requests_total").increment(1);
    let answer = request.in_current_span().boxed().shared();
    drop(tokio::spawn(answer.clone()));
    answer
}
