//! Lets several pages of a search iterator share one search of the indexes.
//!
//! An iterator has a fixed series of growing searches, which all begin at its start. A page is cut from the
//! first of them that reaches beyond it, and makes a search of its own once the series is exhausted. The
//! proxy remembers the current search of the series. That only saves time: a proxy that remembers nothing
//! repeats the series, and finds the same page.
//!
//! Exact searches agree wherever they begin. So theirs begin at the page, and their series has no end.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Bound,
    sync::{Arc, Weak},
};

use holdfast_expr::{FieldAccess, InList, Operand, Predicate};
use holdfast_index::{DistanceRange, QueryVector};
use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::{HitLists, ShardView};
use holdfast_segment::{Hit, Holder, SearchParams};
use holdfast_types::{Failure, Namespace, Pk, Value};
use parking_lot::Mutex;

use super::{
    pages,
    search::{self, Input, Search},
    view::View,
};
use crate::Proxy;

/// Clients begin with a page of one hit, to learn whether the server has iterators. At the recall
/// target of iterators, this many hits cost little more, and serve the first real pages.
const HITS_MIN: usize = 100;
/// No search of the series is larger.
const HITS_MAX: usize = 16_384;
/// The number of iterators whose hits a proxy remembers.
const ITERATORS_MAX: usize = 256;
/// The number of hits that a proxy remembers, of all iterators together.
const REMEMBERED_HITS_MAX: usize = 131_072;
/// Hits with longer keys count as several, which bounds the memory.
const KEY_BYTES_PER_HIT: usize = 128;

/// The hits that recent iterators have found ahead, with the newest iterator first.
#[derive(Default)]
pub(crate) struct ReadAhead(Mutex<VecDeque<Arc<Entry>>>);

/// What all pages of one iterator have in common.
#[derive(PartialEq)]
pub(super) struct IteratorKey {
    /// A hash of collection, timestamp, partitions, field, metric and filter.
    rows: u64,
    namespace: Option<Namespace>,
    query: Arc<[QueryVector]>,
    params: SearchParams,
    /// The distances of all pages together.
    range: DistanceRange,
    /// The size of the first search of the series.
    first_size: usize,
}

/// The search of the series that a page has ended at.
struct Entry {
    key: IteratorKey,
    /// The collection's definition at that time. Every change replaces it.
    meta: Weak<CollectionMeta>,
    shards: Arc<[ShardView]>,
    /// Where that page began, and how many hits it needed.
    from: Bound<f32>,
    wanted: usize,
    found: Found,
    /// The number of hits that the entry counts as.
    weight: usize,
}

/// What one search of the series has found from the start of a page on.
struct Found {
    size: usize,
    /// Nearest first.
    hits: Vec<Hit>,
    /// Whether the search has found less than its size, which exhausts the series.
    is_last: bool,
}

impl IteratorKey {
    /// Returns `None` unless the search is a page of an iterator that gains by reading ahead. Rows that
    /// expire would make remembered hits differ from new ones.
    pub(super) fn of(view: &View, search: &Search) -> Option<Self> {
        let plan = &search.plan;
        let iterator = plan.iterator.as_ref()?;
        let Input::Vectors(query) = &search.input else {
            return None;
        };
        let is_plain = query.len() == 1
            && plan.field.data_type.is_dense_vector()
            && plan.group_by.is_none()
            && plan.explain.is_none()
            && !view.meta.has_ttl();
        if !is_plain || plan.limit >= HITS_MAX / 4 {
            return None;
        }
        let mut rows = DefaultHasher::new();
        (view.meta.id, view.ts, &view.read.partitions).hash(&mut rows);
        (plan.field.id, plan.metric, plan.ignore_growing).hash(&mut rows);
        if let Some(filter) = &search.filter {
            if !filter.is_cacheable() {
                return None;
            }
            filter
                .to_text(&view.meta.schema)
                .to_string()
                .hash(&mut rows);
        }
        Some(Self {
            rows: rows.finish(),
            namespace: view.read.namespace.clone(),
            query: Arc::clone(query),
            params: plan.params,
            range: iterator.range,
            first_size: HITS_MIN.max(plan.limit) + 1,
        })
    }
}

impl Found {
    /// The first `wanted` hits in a range, unless the search has not reached that far.
    fn page(&self, within: &DistanceRange, wanted: usize) -> Option<Vec<Hit>> {
        let first = self
            .hits
            .partition_point(|hit| !within.contains(hit.distance));
        self.hits[first..].get(..wanted).map(<[Hit]>::to_vec)
    }

    /// The size of the next search of the series, if there is one.
    fn next_size(&self, is_exact: bool) -> Option<usize> {
        match pages::next_size(self.size) {
            _ if self.is_last => None,
            next if next <= HITS_MAX => Some(next),
            _ => is_exact.then_some(self.size),
        }
    }
}

impl Entry {
    /// Whether a page would get at least as far in the series as this entry's did, and find the same there.
    fn precedes(&self, view: &View, from: Bound<f32>, wanted: usize) -> bool {
        let version = |shard: &ShardView| (shard.shard, shard.version);
        let versions = self.shards.iter().map(version);
        let is_not_nearer = match (self.from, from) {
            (Bound::Included(own) | Bound::Excluded(own), Bound::Excluded(other)) => own <= other,
            (Bound::Unbounded, _) => true,
            (own, other) => own == other,
        };
        self.meta.as_ptr() == Arc::as_ptr(&view.meta)
            && versions.eq(view.read.shards.iter().map(version))
            && is_not_nearer
            && self.wanted <= wanted
    }
}

impl ReadAhead {
    fn get(&self, key: &IteratorKey) -> Option<Arc<Entry>> {
        let entries = self.0.lock();
        entries.iter().find(|entry| entry.key == *key).cloned()
    }

    fn insert(&self, new: Entry) {
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.key != new.key);
        entries.truncate(ITERATORS_MAX - 1);
        entries.push_front(Arc::new(new));
        let mut room = REMEMBERED_HITS_MAX;
        entries.retain(|entry| {
            let left = room.checked_sub(entry.weight);
            room = left.unwrap_or(room);
            left.is_some()
        });
    }
}

/// The hits of one page, and one more, as [`search::hits`] returns them.
pub(super) async fn hits(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    key: IteratorKey,
) -> Result<HitLists, Failure> {
    let plan = &search.plan;
    let wanted = plan.limit + 1;
    let mut size = Some(key.first_size);
    if let Some(entry) = proxy.read_ahead.get(&key)
        && entry.precedes(view, plan.within.from, wanted)
    {
        match entry.found.page(&plan.within, wanted) {
            Some(page) if page.iter().all(|hit| hit.row.holder == Holder::QueryNode) => {
                return Ok(vec![page]);
            }
            // The stream-node may have been replaced by one that has the rows at other positions.
            Some(page) => return search::hits(proxy, view, &by_keys_of(&page, view, search)).await,
            None => size = entry.found.next_size(key.params.exact),
        }
    }
    let mut last = None;
    let mut page = None;
    while let (None, Some(this_size)) = (&page, size) {
        let found = search_ahead(proxy, view, search, &key, this_size).await?;
        page = found.page(&plan.within, wanted);
        size = found.next_size(key.params.exact);
        last = Some(found);
    }
    if let Some(found) = last {
        let weight = |hit: &Hit| match &hit.pk {
            Pk::Int(_) => 1,
            Pk::Str(key) => 1 + key.len() / KEY_BYTES_PER_HIT,
        };
        proxy.read_ahead.insert(Entry {
            key,
            meta: Arc::downgrade(&view.meta),
            shards: Arc::clone(&view.read.shards),
            from: plan.within.from,
            wanted,
            weight: found.hits.iter().map(weight).sum(),
            found,
        });
    }
    match page {
        Some(page) => Ok(vec![page]),
        None => search::hits(proxy, view, search).await,
    }
}

/// Makes the search of the series that has this size.
async fn search_ahead(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    key: &IteratorKey,
    size: usize,
) -> Result<Found, Failure> {
    let mut ahead = search.clone();
    // The search of an iterator finds one hit more than its limit.
    ahead.plan.limit = size - 1;
    if !key.params.exact {
        ahead.plan.within = key.range;
    }
    let found = search::hits(proxy, view, &ahead).await?;
    let mut hits = found.into_iter().next().unwrap_or_default();
    let is_last = hits.len() < size;
    hits.retain(|hit| search.plan.within.contains(hit.distance));
    hits.shrink_to_fit();
    Ok(Found {
        size,
        hits,
        is_last,
    })
}

/// Restricts a search to the rows with the primary keys of `hits`.
fn by_keys_of(hits: &[Hit], view: &View, search: &Search) -> Search {
    let keys = hits.iter().map(|hit| match &hit.pk {
        Pk::Int(key) => Value::Int(*key),
        Pk::Str(key) => Value::Str(key.to_string()),
    });
    let has_key = Predicate::In {
        operand: Operand::Column(FieldAccess::column(view.meta.schema.client_primary())),
        values: InList::new(keys),
    };
    let mut by_keys = search.clone();
    by_keys.plan.params.exact = true;
    by_keys.filter = Some(Arc::new(match &search.filter {
        Some(filter) => Predicate::And([&[has_key], filter.conjuncts()].concat()),
        None => has_key,
    }));
    by_keys
}
