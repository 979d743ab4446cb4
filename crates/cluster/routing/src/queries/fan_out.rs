//! One request to the query-nodes: each part goes to its node, and to others when that node fails
//! or is late.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use futures::{
    FutureExt,
    future::{BoxFuture, try_join_all},
};
use holdfast_members::Member;
use holdfast_node_api::{
    QueryNode,
    placement::{Candidate, Placement, SegmentFilter},
};
use holdfast_types::{Code, Failure};
use metrics::counter;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{
    RouterState,
    division::{Division, Excluded},
};

pub(super) type Call<'c, T> = &'c (
        dyn Fn(
    Arc<dyn QueryNode>,
    &Member,
    SegmentFilter,
) -> Option<BoxFuture<'static, Result<T, Failure>>>
            + Send
            + Sync
    );

/// One request to the query-nodes.
pub(super) struct FanOut<'c, T> {
    pub(super) router: &'c RouterState,
    /// All nodes, including those that are not ready or about to leave.
    pub(super) nodes: &'c [Member],
    pub(super) call: Call<'c, T>,
    pub(super) excluded: Mutex<Excluded>,
    /// Remaining budget of calls, which bounds the request however many nodes fail.
    pub(super) calls_left: AtomicUsize,
}

impl<T: Send> FanOut<'_, T> {
    /// Divides the segments among nodes, and decides which nodes are not asked.
    pub(super) fn divide(
        &self,
        mut placement: Placement,
        turn: u32,
        cold: &[Arc<str>],
    ) -> Division {
        let now = Instant::now();
        let all_nodes = self.nodes.iter().map(Candidate::from).collect();
        let is_known = |candidate: &&Candidate| self.member(&candidate.node).is_some();
        let mut excluded = Excluded::default();
        {
            let mut health = self.router.health.lock();
            for candidate in &*placement.candidates {
                if !is_known(&candidate) {
                    excluded.failed.insert(Arc::clone(&candidate.node));
                } else if cold.contains(&candidate.node)
                    || !health
                        .entry(Arc::clone(&candidate.node))
                        .or_default()
                        .may_be_asked(now)
                {
                    excluded.avoided.insert(Arc::clone(&candidate.node));
                }
            }
        }
        let excluded_count = excluded.failed.len() + excluded.avoided.len();
        if excluded_count == placement.candidates.len() {
            // If every node would be avoided, all are asked: there is nothing to lose.
            excluded.avoided.clear();
        } else if excluded_count > 2 {
            // The segments of each excluded node are divided separately, which is only worth it for
            // a few nodes.
            let left = placement.candidates.iter();
            placement.candidates = left
                .filter(|candidate| {
                    !excluded.failed.contains(&candidate.node)
                        && !excluded.avoided.contains(&candidate.node)
                })
                .cloned()
                .collect();
        }
        *self.excluded.lock() = excluded;
        Division::new(placement, turn, all_nodes)
    }

    /// Asks each node of a division for its share, and collects the answers.
    pub(super) fn ask_all(&self, division: Division) -> BoxFuture<'_, Result<Vec<T>, Failure>> {
        async move {
            let shares = division.shares().into_iter();
            let answers =
                shares.map(|(node, segment_filter)| self.ask_one(&division, node, segment_filter));
            if answers.len() == 0 {
                return Err(Failure::new(
                    Code::Unavailable,
                    "no query node serves the collection",
                ));
            }
            let answers = try_join_all(answers).await?;
            Ok(answers.into_iter().flatten().collect())
        }
        .boxed()
    }

    /// Asks `node` for its share of the segments, and falls back to other nodes if it fails or is
    /// late.
    async fn ask_one(
        &self,
        division: &Division,
        node: Arc<str>,
        segment_filter: SegmentFilter,
    ) -> Result<Vec<T>, Failure> {
        let rest = |node, was_asked| division.reassign(node, was_asked, &self.excluded.lock());
        let is_skipped = division.skips(&node, &self.excluded.lock());
        if is_skipped && let Some(rest) = rest(&node, false) {
            return self.ask_all(rest).await;
        }
        let Some(member) = self.member(&node) else {
            return Err(self.unserved(&node));
        };
        let service = self.router.clients.query_node(&member.address);
        let Some(call) = (self.call)(service, member, segment_filter) else {
            return Ok(Vec::new());
        };
        let spent = self
            .calls_left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                left.checked_sub(1)
            });
        if spent.is_err() {
            return Err(Failure::new(
                Code::Unavailable,
                "too many query nodes do not answer",
            ));
        }
        self.router.hedge_budget.lock().earn();
        let counted = InFlight::begin(self.router, &member.node);
        let mut call = std::pin::pin!(async move {
            let _counted = counted;
            call.await
        });
        let began = Instant::now();
        let (hedge_after, timeout_after) = {
            let health = self.router.health.lock();
            let health = health.get(&node).copied().unwrap_or_default();
            (health.hedge_after(), health.timeout())
        };
        let mut answer = timeout(hedge_after, &mut call).await.ok();
        if answer.is_none() && !self.router.hedge_budget.lock().spend() {
            answer = timeout(timeout_after.saturating_sub(hedge_after), &mut call)
                .await
                .ok();
        }
        let failure = match answer {
            Some(answer) => match self.check_answer(&node, began, answer) {
                Ok(answer) => return answer.map(|answer| vec![answer]),
                Err(failure) => failure,
            },
            // The node is late. Others are asked as well, and the first answer counts.
            None => match rest(&node, true) {
                None => match self.check_answer(&node, began, call.await) {
                    Ok(answer) => return answer.map(|answer| vec![answer]),
                    Err(failure) => return Err(failure),
                },
                Some(rest) => {
                    counter!("holdfast_routing_retried_reads_total", "why" => "late").increment(1);
                    let mut others = self.ask_all(rest);
                    tokio::select! {
                        answer = &mut call => match self.check_answer(&node, began, answer) {
                            Ok(answer) => return answer.map(|answer| vec![answer]),
                            Err(failure) => return others.await.map_err(|_| failure),
                        },
                        answers = &mut others => match answers {
                            Ok(answers) => {
                                self.router.with_health(&node, |health, now| health.was_late(now - began, now));
                                return Ok(answers);
                            }
                            Err(_) => match self.check_answer(&node, began, call.await) {
                                Ok(answer) => return answer.map(|answer| vec![answer]),
                                Err(failure) => return Err(failure),
                            },
                        },
                    }
                }
            },
        };
        match rest(&node, true) {
            Some(rest) => {
                counter!("holdfast_routing_retried_reads_total", "why" => "failed").increment(1);
                tracing::debug!(%node, error = %failure, "a query-node failed; asking others for its segments");
                self.ask_all(rest).await
            }
            None => Err(failure),
        }
    }

    /// Classifies a node's answer. The outer `Ok` holds a final result, successful or not. The
    /// outer `Err` holds a failure after which other nodes should be asked.
    fn check_answer(
        &self,
        node: &Arc<str>,
        began: Instant,
        answer: Result<T, Failure>,
    ) -> Result<Result<T, Failure>, Failure> {
        let failure = match answer {
            Ok(answer) => {
                self.router
                    .with_health(node, |health, now| health.answered(now - began));
                return Ok(Ok(answer));
            }
            Err(failure) => failure,
        };
        match failure.code {
            Code::Unavailable | Code::OutcomeUnknown => {
                let is_first = !self.router.with_health(node, |health, now| {
                    let known = health.is_avoided(now);
                    health.failed(now);
                    known
                });
                if is_first {
                    tracing::warn!(%node, error = %failure, "a query-node does not answer; asking others for its segments");
                }
            }
            // Other nodes may still answer: this one has not heard of the collection yet, or its
            // copy of a file is damaged.
            Code::CollectionNotLoaded | Code::CollectionNotFound | Code::Corrupt => {}
            _ => return Ok(Err(failure)),
        }
        self.excluded.lock().failed.insert(Arc::clone(node));
        Err(failure)
    }

    fn member(&self, node: &str) -> Option<&Member> {
        self.nodes.iter().find(|member| &*member.node == node)
    }

    fn unserved(&self, node: &str) -> Failure {
        Failure::new(
            Code::Unavailable,
            format!("query node {node} has failed, and no other can serve its segments"),
        )
    }
}

/// A guard that counts a request as in flight to a node until it is dropped.
struct InFlight<'r>(&'r RouterState, &'r Arc<str>);

impl<'r> InFlight<'r> {
    fn begin(router: &'r RouterState, node: &'r Arc<str>) -> Self {
        router.with_health(node, |health, _| health.in_flight += 1);
        Self(router, node)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        // A node that has left the cluster meanwhile is counted from 0 again.
        self.0.with_health(self.1, |health, _| {
            health.in_flight = health.in_flight.saturating_sub(1);
        });
    }
}
