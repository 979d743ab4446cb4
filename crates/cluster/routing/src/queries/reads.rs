//! Reads of flushed rows: which query-nodes are asked, and how their answers are merged.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use arrow_array::RecordBatch;
use async_trait::async_trait;
use futures::{FutureExt, future::BoxFuture};
use holdfast_members::Member;
use holdfast_node_api::{
    QueryNode, Reader,
    placement::{Placement, SegmentFilter},
    read::{
        HitLists, NodeAggregate, NodeFetch, NodeQuery, NodeSearch, NodeSort, NodeTerms,
        PartialGroups, ReadView, RowSet, SortedRows, TermStatistics,
    },
    replica::{ReplicaHits, ReplicaSearch},
};
use holdfast_segment::{RowRef, merge_fetched, merge_hit_lists, merge_rows};
use holdfast_types::{ChannelId, Code, CollectionId, Failure, SegmentId};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{
    CALL_TIMEOUT, QueryRouter, RouterState,
    fan_out::{Call, FanOut},
    parts::part_of,
    ranking::scramble,
    segment_lists::SEGMENTS_MAX,
    timed_out,
};
use crate::retry::Retries;

/// The kind of a request.
#[derive(Clone, Copy)]
pub(super) enum Request<'r> {
    Search,
    /// A read of a view that is no search.
    Scan,
    /// A read of only these segments. Without any, it goes to one node.
    Of(&'r [SegmentId]),
}

impl RouterState {
    /// Asks for every segment exactly once, from whichever nodes answer. If none does, retries for
    /// a while. `call` returns `None` if there is nothing to ask a node for.
    pub(super) async fn ask<T: Send>(
        self: &Arc<Self>,
        view: &ReadView,
        request: Request<'_>,
        call: impl Fn(
            Arc<dyn QueryNode>,
            &Member,
            SegmentFilter,
        ) -> Option<BoxFuture<'static, Result<T, Failure>>>
        + Send
        + Sync,
    ) -> Result<Vec<T>, Failure> {
        let mut retries = Retries::new(self.retry_timeout);
        let mut members = self.members.clone();
        loop {
            members.mark_seen();
            let answers = timeout(CALL_TIMEOUT, self.ask_once(view, request, &call));
            let failure = match answers.await {
                Ok(Ok(answers)) => return Ok(answers),
                Ok(Err(failure)) => failure,
                Err(_) => return Err(timed_out()),
            };
            if failure.code == Code::Conflict {
                self.with_states(view.collection, |states, now| states.version_refused(now));
            }
            if !self.is_transient(view.collection, &failure) {
                return Err(failure);
            }
            retries.wait(failure, members.changed()).await?;
        }
    }

    async fn ask_once<T: Send>(
        self: &Arc<Self>,
        view: &ReadView,
        request: Request<'_>,
        call: Call<'_, T>,
    ) -> Result<Vec<T>, Failure> {
        let nodes = self.nodes()?;
        let (mut placement, cold) = self.serving(view.collection, &nodes);
        let mut turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let mut needed = match request {
            _ if is_on_every_node(&placement) => Some(Vec::new()),
            Request::Of(segments) => (segments.len() <= SEGMENTS_MAX).then(|| segments.to_vec()),
            Request::Search | Request::Scan => self.segments_of(view, &nodes),
        };
        if let Some(needed) = &mut needed {
            if needed.is_empty() {
                // Any one node will do. Choose it as the holder of a dummy segment that every node
                // has.
                needed.push(SegmentId(0));
                placement.copies = placement.candidates.len();
            }
            let rotation = match request {
                Request::Search => self.searches.fetch_add(1, Ordering::Relaxed),
                Request::Scan | Request::Of(_) => scramble(turn),
            };
            self.put_best_first(&mut placement, needed, &nodes, rotation);
            turn = 0;
        }
        let fan_out = FanOut {
            router: self,
            nodes: &nodes,
            call,
            excluded: Mutex::default(),
            calls_left: AtomicUsize::new(8 * nodes.len() + 64),
        };
        let division = fan_out.divide(placement, turn, &cold).needing(needed);
        fan_out.ask_all(division).await
    }

    /// The placement by which a collection is read now, and the nodes that have not opened their
    /// segments since a restart.
    fn serving(&self, collection: CollectionId, nodes: &[Member]) -> (Placement, Vec<Arc<str>>) {
        let wanted = self.placement(collection, nodes);
        self.with_states(collection, |states, now| {
            states.last_read = now;
            let cold = nodes.iter().filter(|node| states.is_cold(node));
            let cold = cold.map(|node| Arc::clone(&node.node)).collect();
            (states.placement(nodes, wanted, now), cold)
        })
    }
}

fn is_on_every_node(placement: &Placement) -> bool {
    placement.copies >= placement.candidates.len()
}

impl QueryRouter {
    /// Whether each replica of a collection is a single node.
    pub(crate) fn has_whole_replicas(&self, collection: CollectionId) -> bool {
        self.0.with_states(collection, |states, _| {
            states.current().is_some_and(is_on_every_node)
        })
    }

    /// Addresses of the nodes that should have a collection's fresh rows on a channel, best first.
    /// A channel is placed like a segment.
    pub(crate) fn followers(&self, collection: CollectionId, channel: ChannelId) -> Vec<Arc<str>> {
        let router = &self.0;
        let nodes = self.0.members.now();
        let current = router.with_states(collection, |states, _| states.current().cloned());
        let Some(placement) = current else {
            return Vec::new();
        };
        let holders = placement.order(u64::from(channel.0));
        // The next request is usually for the flushed rows of the same read, and ranks nodes alike.
        let rotation = scramble(router.turn.load(Ordering::Relaxed));
        let ranked = router
            .rank(&placement, holders, &nodes, rotation)
            .into_iter();
        ranked
            .filter_map(|at| {
                nodes
                    .iter()
                    .find(|it| it.node == placement.candidates[at].node)
            })
            .filter(|node| router.is_replica(node))
            .filter(|node| !router.with_health(&node.node, |health, _| health.has_failed()))
            .map(|node| Arc::clone(&node.address))
            .collect()
    }

    /// Searches the flushed rows. If a single node serves them all, it is also asked for fresh rows
    /// and output fields, and its address is returned. That is skipped if the request needs fresh
    /// rows and `lacks_fresh` is true for the address.
    pub(crate) async fn search_with(
        &self,
        request: &ReplicaSearch,
        lacks_fresh: impl Fn(&str) -> bool + Send + Sync,
    ) -> Result<(ReplicaHits, Option<Arc<str>>), Failure> {
        if let Some(hits) = self.search_near(&request.search).await? {
            return Ok((only_hits(hits), None));
        }
        let NodeSearch { view, spec, .. } = &request.search;
        let found = self
            .0
            .ask(view, Request::Search, |node, member, segment_filter| {
                let is_alone = segment_filter.choices.is_empty()
                    && self.0.is_replica(member)
                    && !(request.with_fresh && lacks_fresh(&member.address));
                let alone =
                    is_alone.then(|| (Arc::clone(&member.node), Arc::clone(&member.address)));
                let request = ReplicaSearch {
                    search: part_of(view, spec, segment_filter),
                    with_fresh: request.with_fresh,
                    fields: request.fields.clone(),
                };
                let found = async move {
                    let found = if is_alone {
                        node.search_replica(request).await?
                    } else {
                        only_hits(node.search(request.search).await?)
                    };
                    Ok((found, alone))
                };
                Some(found.boxed())
            });
        let mut parts = found.await?;
        if let [(found, Some((node, address)))] = &mut parts[..] {
            self.0.with_health(node, |health, now| {
                health.report(found.other_searches, now);
            });
            return Ok((std::mem::take(found), Some(Arc::clone(address))));
        }
        let lists = parts.into_iter().map(|(found, _)| found.hits);
        let hits = merge_hit_lists(lists.collect(), spec);
        Ok((
            only_hits(self.0.complete_shares(view, hits, spec).await?),
            None,
        ))
    }
}

fn only_hits(hits: HitLists) -> ReplicaHits {
    ReplicaHits {
        hits,
        ..ReplicaHits::default()
    }
}

#[async_trait]
impl Reader for QueryRouter {
    async fn search(&self, search: NodeSearch) -> Result<HitLists, Failure> {
        if let Some(hits) = self.search_near(&search).await? {
            return Ok(hits);
        }
        let NodeSearch { view, spec, .. } = &search;
        let found = self.0.ask(view, Request::Search, |node, _, share| {
            let search = part_of(view, spec, share);
            Some(async move { node.search(search).await }.boxed())
        });
        let hits = merge_hit_lists(found.await?, spec);
        self.0.complete_shares(view, hits, spec).await
    }

    async fn query(&self, query: NodeQuery) -> Result<RowSet, Failure> {
        let found = self
            .0
            .ask(&query.view, Request::Scan, |node, _, segment_filter| {
                let query = NodeQuery {
                    segment_filter,
                    ..query.clone()
                };
                Some(async move { node.query(query).await }.boxed())
            });
        merge_rows(found.await?, query.spec.limit).map_err(Failure::from)
    }

    async fn count(&self, query: NodeQuery) -> Result<u64, Failure> {
        let counts = self
            .0
            .ask(&query.view, Request::Scan, |node, _, segment_filter| {
                let query = NodeQuery {
                    segment_filter,
                    ..query.clone()
                };
                Some(async move { node.count(query).await }.boxed())
            });
        Ok(counts.await?.into_iter().sum())
    }

    async fn sort(&self, sort: NodeSort) -> Result<SortedRows, Failure> {
        let view = &sort.query.view;
        let found = self.0.ask(view, Request::Scan, |node, _, segment_filter| {
            let mut sort = sort.clone();
            sort.query.segment_filter = segment_filter;
            Some(async move { node.sort(sort).await }.boxed())
        });
        Ok(found.await?.into_iter().flatten().collect())
    }

    async fn aggregate(&self, aggregate: NodeAggregate) -> Result<PartialGroups, Failure> {
        let view = &aggregate.query.view;
        let found = self.0.ask(view, Request::Scan, |node, _, segment_filter| {
            let mut aggregate = aggregate.clone();
            aggregate.query.segment_filter = segment_filter;
            Some(async move { node.aggregate(aggregate).await }.boxed())
        });
        Ok(found.await?.into_iter().flatten().collect())
    }

    async fn term_statistics(&self, terms: NodeTerms) -> Result<TermStatistics, Failure> {
        let counted = self
            .0
            .ask(&terms.view, Request::Scan, |node, _, segment_filter| {
                let terms = NodeTerms {
                    segment_filter,
                    ..terms.clone()
                };
                Some(async move { node.term_statistics(terms).await }.boxed())
            });
        terms.add_up(counted.await?)
    }

    async fn fetch(&self, fetch: NodeFetch) -> Result<RecordBatch, Failure> {
        let mut places: BTreeMap<SegmentId, Vec<usize>> = BTreeMap::new();
        for (place, row) in fetch.rows.iter().enumerate() {
            places.entry(row.segment).or_default().push(place);
        }
        let segments: Vec<SegmentId> = places.keys().copied().collect();
        let parts = self.0.ask(
            &fetch.view,
            Request::Of(&segments),
            |node, _, segment_filter| {
                let selected = segment_filter.prepare();
                let mine = places.iter().filter(|(id, _)| selected.contains(**id));
                let mine: Vec<usize> = mine.flat_map(|(_, places)| places).copied().collect();
                // A request without rows is still sent, because its answer has the columns.
                if mine.is_empty() && !fetch.rows.is_empty() {
                    return None;
                }
                let rows: Vec<RowRef> = mine.iter().map(|place| fetch.rows[*place]).collect();
                let fetch = NodeFetch {
                    rows,
                    ..fetch.clone()
                };
                Some(async move { Ok((mine, node.fetch(fetch).await?)) }.boxed())
            },
        );
        merge_fetched(&parts.await?).map_err(Failure::from)
    }
}
