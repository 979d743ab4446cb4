//! Lets several pages of a search iterator share one search of the indexes.
//!
//! A page finds more hits than it returns, and the proxy remembers them. The next pages return those
//! hits while their rows are certain to be [in place](Entry::is_in_place). Otherwise they compare only the
//! rows with the hits' keys. That is an ordinary filtered search, so flushes, merges and expiry in
//! between can't make it wrong. A page whose hits this proxy doesn't know searches the indexes.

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
    search::{self, Input, Search},
    view::View,
};
use crate::{Proxy, resolve};

/// One search finds the hits of this many pages, within [`HITS_MIN`] and [`HITS_MAX`].
const PAGES: usize = 5;
/// Clients begin with a page of one hit, to learn whether the server has iterators. At the recall
/// target of iterators, this many hits cost little more, and serve the first real pages.
const HITS_MIN: usize = 100;
const HITS_MAX: usize = 5_120;
/// Replaces [`HITS_MAX`] for an iterator's first page, because a long one is often the only one that is read.
const FIRST_HITS_MAX: usize = 1_024;
/// The number of iterators whose hits a proxy remembers.
const ITERATORS_MAX: usize = 64;
/// The number of hits that a proxy remembers, of all iterators together.
const REMEMBERED_HITS_MAX: usize = 65_536;
/// Hits with longer keys are not remembered, which bounds the memory.
const KEY_BYTES_MAX: usize = 128;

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
}

/// The result of one search of the indexes.
struct Entry {
    key: IteratorKey,
    /// The collection's definition at that time. Every change replaces it.
    meta: Weak<CollectionMeta>,
    shards: Arc<[ShardView]>,
    /// The distance at which the search began. The entry says nothing about nearer rows.
    from: Bound<f32>,
    /// Nearest first.
    hits: Vec<Hit>,
}

impl IteratorKey {
    /// Returns `None` unless the search is a page of an iterator that gains by reading ahead.
    pub(super) fn of(view: &View, search: &Search) -> Option<Self> {
        let plan = &search.plan;
        plan.iterator.as_ref()?;
        let Input::Vectors(query) = &search.input else {
            return None;
        };
        let is_plain = query.len() == 1
            && plan.field.data_type.is_dense_vector()
            && plan.group_by.is_none()
            && plan.explain.is_none()
            && plan.offset == 0;
        if !is_plain || plan.limit > HITS_MAX / 2 {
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
        })
    }
}

impl Entry {
    /// The first `count` hits in a range, if all of them are known.
    fn first_hits(&self, within: &DistanceRange, count: usize) -> Option<&[Hit]> {
        let is_inside = |hit: &Hit| within.contains(hit.distance);
        let first = self.hits.iter().position(is_inside)?;
        let hits = self.hits[first..].get(..count)?;
        let covers_start = first > 0 || self.from == within.from;
        (covers_start && hits.iter().all(is_inside)).then_some(hits)
    }

    /// Whether `view` has the rows of these hits at the same positions. That is certain only for
    /// flushed rows, because a stream-node may have been replaced.
    fn is_in_place(&self, hits: &[Hit], view: &View) -> bool {
        let version = |shard: &ShardView| (shard.shard, shard.version);
        let versions = self.shards.iter().map(version);
        self.meta.as_ptr() == Arc::as_ptr(&view.meta)
            && versions.eq(view.read.shards.iter().map(version))
            && hits.iter().all(|hit| hit.row.holder == Holder::QueryNode)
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
        let mut hits = 0;
        entries.retain(|entry| {
            hits += entry.hits.len();
            hits <= REMEMBERED_HITS_MAX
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
    if let Some(entry) = proxy.read_ahead.get(&key)
        && let Some(known) = entry.first_hits(&plan.within, wanted)
    {
        let rows_expire = resolve::expired_before(proxy, &view.meta).is_some();
        if !rows_expire && entry.is_in_place(known, view) {
            return Ok(vec![known.to_vec()]);
        }
        let found = search::hits(proxy, view, &by_keys_of(known, view, search)).await?;
        // Some of the rows may have expired meanwhile.
        if found.iter().all(|hits| hits.len() == wanted) {
            return Ok(found);
        }
    }
    let is_first = plan
        .iterator
        .as_ref()
        .is_some_and(|it| it.last_bound.is_none());
    let hits_max = if is_first { FIRST_HITS_MAX } else { HITS_MAX };
    let mut ahead = search.clone();
    ahead.plan.limit = (PAGES * plan.limit).clamp(HITS_MIN, hits_max.max(plan.limit));
    let mut found = search::hits(proxy, view, &ahead).await?;
    if let Some(hits) = found.first_mut() {
        let has_short_key =
            |hit: &&Hit| !matches!(&hit.pk, Pk::Str(key) if key.len() > KEY_BYTES_MAX);
        proxy.read_ahead.insert(Entry {
            key,
            meta: Arc::downgrade(&view.meta),
            shards: Arc::clone(&view.read.shards),
            from: plan.within.from,
            hits: hits.iter().take_while(has_short_key).cloned().collect(),
        });
        hits.truncate(wanted);
    }
    Ok(found)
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
