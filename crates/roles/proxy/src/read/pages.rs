//! Cuts all pages of a search from one order of the rows.
//!
//! A search for more hits goes further, and may find a row that a search for fewer has missed. If a page
//! were the end of a search for `offset + limit` hits, that row would shift the others, so that one
//! appeared twice and the new one never. So every page makes the same series of growing searches, as far as
//! it needs them. Each search extends the order by its best rows that are not in it yet.
//!
//! Exact searches need the series too, because their size decides which of several rows with the same
//! distance they return.

use std::collections::HashSet;

use holdfast_node_api::read::HitLists;
use holdfast_ranking::rank::Ranked;
use holdfast_segment::{GroupValue, Hit};
use holdfast_types::{Failure, Pk};

use super::{
    memory::ReadMemory,
    nearest::{HIT_BYTES, REMEDY},
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// A search for fewer hits than this is followed by one for four times as many. Beyond it, the size
/// doubles.
const FEW_HITS: usize = 256;

/// The size of the search that follows one for `size` hits.
pub(super) fn next_size(size: usize) -> usize {
    size.saturating_mul(if size < FEW_HITS { 4 } else { 2 })
}

/// The hits of a search up to the end of its page, including those before the offset.
pub(super) async fn hits(proxy: &Proxy, view: &View, search: &Search) -> Result<HitLists, Failure> {
    if search.plan.offset == 0 {
        return search::hits(proxy, view, search).await;
    }
    Box::pin(by_series(proxy, view, search)).await
}

async fn by_series(proxy: &Proxy, view: &View, search: &Search) -> Result<HitLists, Failure> {
    let plan = &search.plan;
    let mut series = Series::new(proxy, view, search.queries(), plan.offset + plan.limit);
    let mut step = search.clone();
    step.plan.offset = 0;
    loop {
        let found = search::hits(proxy, view, &step).await?;
        match series.extend(found, step.plan.limit).await? {
            Some(size) => step.plan.limit = size,
            None => return Ok(series.into_orders()),
        }
    }
}

/// A hit, with or without a score from a ranker.
pub(super) trait Listed: Send + 'static {
    fn hit(&self) -> &Hit;
}

impl Listed for Hit {
    fn hit(&self) -> &Hit {
        self
    }
}

impl Listed for Ranked {
    fn hit(&self) -> &Hit {
        &self.hit
    }
}

/// Splits a list into the places that limits and offsets count: groups, or else single hits.
pub(super) fn places<T: Listed>(list: &[T]) -> impl DoubleEndedIterator<Item = &[T]> {
    list.chunk_by(|a, b| a.hit().group.is_some() && a.hit().group == b.hit().group)
}

/// The hits in `limit` places after the first `offset`.
pub(super) fn cut<T: Listed>(mut list: Vec<T>, offset: usize, limit: usize) -> Vec<T> {
    let mut sizes = places(&list).map(<[T]>::len);
    let skipped: usize = sizes.by_ref().take(offset).sum();
    let kept: usize = sizes.take(limit).sum();
    list.truncate(skipped + kept);
    list.drain(..skipped);
    list
}

/// The orders that a series of searches has found so far, one for each query.
pub(super) struct Series<'p, T> {
    proxy: &'p Proxy,
    orders: Vec<Order<T>>,
    /// The number of places that are needed.
    end: usize,
    size_max: usize,
    memory: ReadMemory,
}

impl<'p, T: Listed> Series<'p, T> {
    /// Begins a series that fills the first `end` places.
    pub(super) fn new(proxy: &'p Proxy, view: &View, queries: usize, end: usize) -> Self {
        let empty = || Order {
            hits: Vec::new(),
            has_ended: false,
        };
        Self {
            proxy,
            orders: std::iter::repeat_with(empty).take(queries).collect(),
            end,
            size_max: usize::try_from(view.meta.top_k_max()).unwrap_or(usize::MAX),
            memory: ReadMemory::new(&proxy.budget),
        }
    }

    /// Adds what a search for `size` places has `found`. Returns the size of the next search, if one is
    /// needed.
    pub(super) async fn extend(
        &mut self,
        found: Vec<Vec<T>>,
        size: usize,
    ) -> Result<Option<usize>, Failure> {
        let end = self.end;
        let bytes_before = self.bytes();
        let found_bytes = HIT_BYTES * found.iter().map(Vec::len).sum::<usize>() as u64;
        let mut orders = std::mem::take(&mut self.orders);
        let extended = move || {
            for (order, found) in orders.iter_mut().zip(found) {
                order.extend(found, size, end);
            }
            orders
        };
        self.orders = self.proxy.pool.run_sized(found_bytes, extended).await?;
        self.memory.reserve(self.bytes() - bytes_before, REMEDY)?;
        let is_done = size >= end || self.orders.iter().all(|it| it.has_ended);
        Ok((!is_done).then(|| next_size(size).min(self.size_max)))
    }

    /// The hits of each query so far.
    pub(super) fn orders(&self) -> impl Iterator<Item = &[T]> {
        self.orders.iter().map(|it| &it.hits[..])
    }

    pub(super) fn into_orders(self) -> Vec<Vec<T>> {
        self.orders.into_iter().map(|it| it.hits).collect()
    }

    fn bytes(&self) -> u64 {
        HIT_BYTES * self.orders().map(<[T]>::len).sum::<usize>() as u64
    }
}

/// The order of the rows for one query.
struct Order<T> {
    hits: Vec<T>,
    /// Whether a search has found less than it was asked for. No larger one is consulted then.
    has_ended: bool,
}

/// What takes one place in an order.
#[derive(PartialEq, Eq, Hash)]
enum Occupant<'h> {
    Group(&'h GroupValue),
    Row((&'h Pk, Option<u32>)),
}

fn occupant<T: Listed>(listed: &T) -> Occupant<'_> {
    let hit = listed.hit();
    let group = hit.group.as_ref();
    group.map_or_else(|| Occupant::Row(hit.identity()), Occupant::Group)
}

impl<T: Listed> Order<T> {
    /// Fills the places up to `size` with what a search of that size has `found`. The last search gives
    /// all that it has. Places beyond `end` are not needed.
    fn extend(&mut self, mut found: Vec<T>, size: usize, end: usize) {
        if self.has_ended {
            return;
        }
        self.has_ended = places(&found).count() < size;
        let taken: HashSet<_> = self.hits.iter().map(occupant).collect();
        found.retain(|hit| !taken.contains(&occupant(hit)));
        let filled = if self.has_ended { end } else { size.min(end) };
        let free = filled.saturating_sub(taken.len());
        self.hits.extend(cut(found, 0, free));
    }
}

#[cfg(test)]
mod tests {
    use holdfast_segment::{Holder, RowRef};
    use holdfast_types::{RowIdx, SegmentId, Timestamp};

    use super::*;

    /// The keys in the first `end` places after these searches, each with its size. With `is_grouped`, keys
    /// with the same tens are a group.
    fn order_after(searches: &[(usize, &[i64])], end: usize, is_grouped: bool) -> Vec<Pk> {
        let hit = |key: &i64| Hit {
            distance: 0.0,
            rank: 0.0,
            exceeds_share: false,
            pk: Pk::Int(*key),
            ts: Timestamp::ZERO,
            row: RowRef {
                segment: SegmentId(1),
                row: RowIdx(0),
                holder: Holder::QueryNode,
            },
            element: None,
            group: is_grouped.then_some(GroupValue::Int(key / 10)),
        };
        let mut order = Order {
            hits: Vec::new(),
            has_ended: false,
        };
        for (size, keys) in searches {
            order.extend(keys.iter().map(hit).collect(), *size, end);
        }
        order.hits.into_iter().map(|hit| hit.pk).collect()
    }

    #[test]
    fn a_missed_row_follows_those_of_the_earlier_search_wherever_the_page_ends() {
        // The second search misses 9, so its row 4 must wait for the third.
        let searches: [(_, &[_]); 3] = [(2, &[2, 9]), (4, &[1, 2, 3, 4]), (8, &[0, 1, 2, 3, 4])];
        let whole = [2, 9, 1, 3, 0, 4].map(Pk::Int);
        for end in 1..=whole.len() {
            assert_eq!(order_after(&searches, end, false), whole[..end]);
        }
    }

    #[test]
    fn an_order_that_has_ended_ignores_the_searches_that_other_queries_need() {
        let searches: [(_, &[_]); 2] = [(2, &[5]), (8, &[4, 5, 6])];
        assert_eq!(order_after(&searches, 8, false), [Pk::Int(5)]);
    }

    #[test]
    fn a_group_takes_one_place_with_the_rows_that_it_had_first() {
        let searches: [(_, &[_]); 2] = [(1, &[21, 22]), (3, &[10, 11, 20, 21, 30])];
        let keys = [21, 22, 10, 11, 30].map(Pk::Int);
        assert_eq!(order_after(&searches, 3, true), keys);
    }
}
