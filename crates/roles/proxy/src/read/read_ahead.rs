//! Lets several pages of a search iterator share one search of the indexes.
//!
//! A page finds more hits than it returns, and the proxy remembers their keys. The next pages compare
//! only the rows with those keys. These are ordinary filtered searches, so flushes, merges and expiry
//! in between can't make them wrong. A page whose keys this proxy doesn't know searches the indexes.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Bound,
    sync::Arc,
};

use holdfast_expr::{FieldAccess, InList, Operand, Predicate};
use holdfast_index::QueryVector;
use holdfast_node_api::read::HitLists;
use holdfast_segment::{Hit, SearchParams};
use holdfast_types::{Failure, Namespace, Pk, Value};
use parking_lot::Mutex;

use super::{
    search::{self, Input, Search},
    view::View,
};
use crate::Proxy;

/// One search finds the hits of this many pages, but at most [`HITS_MAX`].
const PAGES: usize = 5;
const HITS_MAX: usize = 1_024;
/// The number of iterators whose keys a proxy remembers.
const ITERATORS_MAX: usize = 64;
/// Hits with longer keys are not remembered, which bounds the memory.
const KEY_BYTES_MAX: usize = 128;

/// The hits that recent iterators have found ahead, with the newest iterator first.
#[derive(Default)]
pub(crate) struct ReadAhead(Mutex<VecDeque<Entry>>);

/// What all pages of one iterator have in common.
#[derive(PartialEq)]
pub(super) struct IteratorKey {
    /// A hash of collection, timestamp, partitions, field, metric and filter.
    rows: u64,
    namespace: Option<Namespace>,
    query: Arc<[QueryVector]>,
    params: SearchParams,
}

struct Entry {
    key: IteratorKey,
    /// The distance and the primary key of each hit, nearest first.
    hits: Vec<(f32, Pk)>,
}

impl IteratorKey {
    /// Returns `None` unless the search is a page of an iterator that gains by reading ahead.
    pub(super) fn of(view: &View, search: &Search) -> Option<Self> {
        let plan = &search.plan;
        let iterator = plan.iterator.as_ref()?;
        let Input::Vectors(query) = &search.input else {
            return None;
        };
        // Clients begin with a search for one hit, to learn whether the server has iterators.
        let is_probe = plan.limit == 1 && iterator.last_bound.is_none();
        let is_plain = query.len() == 1
            && plan.field.data_type.is_dense_vector()
            && plan.group_by.is_none()
            && plan.explain.is_none()
            && plan.offset == 0;
        if is_probe || !is_plain || plan.limit > HITS_MAX / 2 {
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

impl ReadAhead {
    /// The primary keys of the `count` hits that follow the distance `from`, if all are known.
    fn keys_after(&self, key: &IteratorKey, from: Bound<f32>, count: usize) -> Option<Vec<Value>> {
        let Bound::Excluded(from) = from else {
            return None;
        };
        let entries = self.0.lock();
        let hits = &entries.iter().find(|entry| entry.key == *key)?.hits;
        // The entry says nothing about rows that are nearer than its first hit.
        let last_returned = hits.iter().rposition(|(distance, _)| *distance <= from)?;
        let next = hits[last_returned + 1..].get(..count)?;
        let values = next.iter().map(|(_, key)| match key {
            Pk::Int(key) => Value::Int(*key),
            Pk::Str(key) => Value::Str(key.to_string()),
        });
        Some(values.collect())
    }

    fn remember(&self, key: IteratorKey, hits: &[Hit]) {
        let hits = hits
            .iter()
            .take_while(|hit| !matches!(&hit.pk, Pk::Str(key) if key.len() > KEY_BYTES_MAX))
            .map(|hit| (hit.distance, hit.pk.clone()))
            .collect();
        let mut entries = self.0.lock();
        entries.retain(|entry| entry.key != key);
        entries.truncate(ITERATORS_MAX - 1);
        entries.push_front(Entry { key, hits });
    }
}

/// The hits of one page, and one more, as [`search::hits`] returns them.
pub(super) async fn hits(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    key: IteratorKey,
) -> Result<HitLists, Failure> {
    let wanted = search.plan.limit + 1;
    if let Some(keys) = proxy
        .read_ahead
        .keys_after(&key, search.plan.within.from, wanted)
    {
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
        let found = search::hits(proxy, view, &by_keys).await?;
        // Some of the rows may have expired meanwhile.
        if found.iter().all(|hits| hits.len() == wanted) {
            return Ok(found);
        }
    }
    let mut ahead = search.clone();
    ahead.plan.limit = (PAGES * search.plan.limit).min(HITS_MAX);
    let mut found = search::hits(proxy, view, &ahead).await?;
    if let Some(hits) = found.first_mut() {
        proxy.read_ahead.remember(key, hits);
        hits.truncate(wanted);
    }
    Ok(found)
}
