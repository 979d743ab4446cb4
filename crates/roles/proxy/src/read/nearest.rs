//! The nearest rows for the queries of a search.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use holdfast_expr::{FieldAccess, InList, Operand, Predicate};
use holdfast_index::QueryVector;
use holdfast_node_api::read::HitLists;
use holdfast_runtime::MemoryKind;
use holdfast_segment::{GroupBy, GroupValue, QuerySpec, SearchSpec};
use holdfast_types::{Coded, Failure, FieldSchema, Metric, Pk, PkList, Value, columns};

use crate::{
    Proxy,
    read::{
        live_recall,
        memory::ReadMemory,
        search::{Input, Search},
        target::Target,
        terms,
        view::View,
    },
    resolve,
};

/// Memory per hit until the answer is sent.
pub(super) const HIT_BYTES: u64 = 160;
/// Lists of hits that are in memory per query vector at one time: the best of each kind of node,
/// and what the current segment has found. The last is one per thread, but each thread has only a
/// part of the vectors.
const LISTS: u64 = 3;
/// The vectors of keys are in memory as read, as merged, and as queries.
const VECTOR_COPIES: u64 = 3;
/// Memory per byte of the texts of a search: for their terms, weights and statistics.
const TEXT_BYTE_BYTES: u64 = 16;

/// What a client can do if there is no memory for hits.
pub(super) const REMEDY: &str =
    "search results: ask for fewer hits or fewer vectors at a time, or raise memory_budget";

/// What a search compares rows with: vectors, or terms and their weights. The same for the search and
/// its boosts, which differ only in their filters.
pub(crate) struct Compared {
    /// The search without its filter.
    spec: SearchSpec,
    /// For a search by keys, the list that the hits of each query belong to, and the number of lists.
    places: Option<(Vec<usize>, usize)>,
    ignore_growing: bool,
    /// The target of a search whose recall may be measured in the background.
    measured: Option<Target>,
    /// The memory of the vectors looked up by key, or of the terms of texts.
    _memory: ReadMemory,
}

impl Compared {
    /// Reads the vectors of keys, and weights the terms of texts.
    pub(crate) async fn of(proxy: &Proxy, view: &View, search: &Search) -> Result<Self, Failure> {
        let mut memory = ReadMemory::new(&proxy.budget);
        let (queries, places) = match &search.input {
            Input::Vectors(queries) => (Arc::clone(queries), None),
            Input::Texts(texts) => {
                let bytes: usize = texts.texts.iter().map(String::len).sum();
                memory.reserve(
                    TEXT_BYTE_BYTES * bytes as u64,
                    "texts: search for fewer or shorter ones at a time, or raise memory_budget",
                )?;
                let field = &search.plan.field;
                (terms::analyze(proxy, &view.meta, field, texts).await?, None)
            }
            Input::Keys(keys) => {
                let field = &search.plan.field;
                let bytes = field.vector_bytes();
                memory.reserve(
                    VECTOR_COPIES * (bytes.unwrap_or(0) * keys.len()) as u64,
                    "ids: search for fewer at a time, or raise memory_budget",
                )?;
                let (queries, places) = Box::pin(vectors_of(proxy, view, field, keys)).await?;
                (queries, Some((places, keys.len())))
            }
        };
        let plan = &search.plan;
        let ttl = resolve::expired_before(proxy, &view.meta);
        let mut spec = plan.spec(queries, None, view.ts, ttl);
        if plan.metric == Metric::Bm25 && !spec.queries.is_empty() {
            // A page of an iterator begins at a score of the page before. So rows that expire in between must not
            // change the scores.
            let counted_after = if plan.is_iterator {
                resolve::expired_at(proxy, view.ts, &view.meta)
            } else {
                ttl
            };
            Box::pin(terms::weigh(proxy, view, &mut spec, counted_after)).await?;
        }
        Ok(Self {
            spec,
            places,
            ignore_growing: plan.ignore_growing,
            measured: plan
                .target
                .filter(|_| !plan.is_iterator && !plan.ignore_growing),
            _memory: memory,
        })
    }

    /// The nearest rows that pass a filter, for each query.
    pub(crate) async fn nearest_hits(
        &self,
        proxy: &Proxy,
        view: &View,
        filter: Option<Arc<Predicate>>,
    ) -> Result<HitLists, Failure> {
        let spec = SearchSpec {
            filter,
            ..self.spec.clone()
        };
        let per_query = spec.top_k * spec.group_by.as_ref().map_or(1, |g| g.group_size);
        let bytes = (HIT_BYTES * LISTS)
            .saturating_mul(per_query as u64)
            .saturating_mul(spec.queries.len() as u64);
        let memory = proxy.budget.try_reserve(MemoryKind::Query, bytes);
        let _memory = memory.map_err(|over| over.to_failure().within(REMEDY))?;
        if spec.queries.is_empty() {
            let lists = self.places.as_ref().map_or(0, |(_, n)| *n);
            return Ok(vec![Vec::new(); lists]);
        }
        let spec = Arc::new(spec);
        let started = proxy.clock.monotonic();
        let found = nearest(proxy, view, Arc::clone(&spec), self.ignore_growing).await?;
        if let Some(target) = self.measured {
            let took = proxy.clock.monotonic().saturating_sub(started);
            live_recall::observe(proxy, view, (&spec, target), &found, took);
        }
        let Some((places, n)) = &self.places else {
            return Ok(found);
        };
        let mut lists = vec![Vec::new(); *n];
        for (list, place) in found.into_iter().zip(places) {
            lists[*place] = list;
        }
        Ok(lists)
    }
}

/// Searches a view. Groups of several hits take two searches per query. The groups that are best
/// overall need not be among the best of each part of the rows, so the second search looks for
/// their members everywhere.
async fn nearest(
    proxy: &Proxy,
    view: &View,
    spec: Arc<SearchSpec>,
    ignore_growing: bool,
) -> Result<HitLists, Failure> {
    let Some(group_by) = spec.group_by.clone().filter(|g| g.group_size > 1) else {
        return view.search(proxy, spec, ignore_growing).await;
    };
    let mut best = SearchSpec::clone(&spec);
    best.group_by = Some(GroupBy {
        group_size: 1,
        ..group_by.clone()
    });
    let best = view.search(proxy, Arc::new(best), ignore_growing).await?;
    let mut lists = Vec::with_capacity(best.len());
    for (query, hits) in spec.queries.iter().zip(&best) {
        let groups: BTreeSet<GroupValue> = hits.iter().filter_map(|h| h.group.clone()).collect();
        if groups.is_empty() {
            lists.push(Vec::new());
            continue;
        }
        let mut members = SearchSpec::clone(&spec);
        members.queries = Arc::new([query.clone()]);
        members.filter = Some(Arc::new(in_groups(
            &group_by,
            &groups,
            spec.filter.as_deref(),
        )));
        // The filter may pass other groups too, and a segment must not fill those instead.
        members.top_k = groups.len();
        members.group_by = Some(GroupBy {
            only: Some(Arc::new(groups)),
            ..group_by.clone()
        });
        let found = view.search(proxy, Arc::new(members), ignore_growing);
        lists.append(&mut found.await?);
    }
    Ok(lists)
}

/// The filter, restricted to rows that may be members of these groups.
fn in_groups(
    group_by: &GroupBy,
    groups: &BTreeSet<GroupValue>,
    filter: Option<&Predicate>,
) -> Predicate {
    let mut all = match filter {
        None => Vec::new(),
        Some(Predicate::And(all)) => all.clone(),
        Some(other) => vec![other.clone()],
    };
    for (at, access) in group_by.accesses().enumerate() {
        let values = groups.iter().filter_map(|group| group.values().get(at));
        let values: BTreeSet<&GroupValue> = values.collect();
        // With a cast, values of other types are null as well.
        if group_by.cast.is_none() || !values.contains(&GroupValue::Null) {
            all.extend(has_one_of(access, values));
        }
    }
    match all.len() {
        0 | 1 => all.pop().unwrap_or(Predicate::Const(true)),
        _ => Predicate::And(all),
    }
}

/// A filter for rows whose field has one of these group values. `None` if no filter can match a
/// value exactly, such as a JSON list or object.
fn has_one_of(access: &FieldAccess, groups: BTreeSet<&GroupValue>) -> Option<Predicate> {
    let mut values = Vec::new();
    let mut has_null = false;
    for group in groups {
        match group {
            GroupValue::Null => has_null = true,
            GroupValue::Bool(b) => values.push(Value::Bool(*b)),
            GroupValue::Int(i) => values.push(Value::Int(*i)),
            GroupValue::Str(s) => values.push(Value::Str(s.to_string())),
            GroupValue::Json(_) | GroupValue::Tuple(_) => return None,
        }
    }
    let is_in = Predicate::In {
        operand: Operand::Column(access.clone()),
        values: InList::new(values),
    };
    let access = access.clone();
    Some(if has_null {
        Predicate::Or(vec![Predicate::IsNull { access }, is_in])
    } else {
        is_in
    })
}

/// The vectors of the rows with these keys, and for each vector the position of its key. Rows
/// without a vector are left out.
async fn vectors_of(
    proxy: &Proxy,
    view: &View,
    field: &FieldSchema,
    keys: &PkList,
) -> Result<(Arc<[QueryVector]>, Vec<usize>), Failure> {
    let spec = QuerySpec {
        filter: None,
        keys: Some(keys.clone()),
        fields: vec![field.id],
        limit: None,
        after: None,
        at: view.ts,
        ttl_before: resolve::expired_before(proxy, &view.meta),
        one_per_namespace: false,
    };
    let rows = view.query(proxy, spec, false).await?.batch;
    let primary = view.meta.schema.client_primary().id;
    let found = columns::column(&rows, primary)
        .and_then(|c| PkList::from_array(c))
        .ok_or_else(|| Failure::internal("rows without their primary key"))?;
    let at: HashMap<Pk, usize> = found.iter().zip(0..).collect();
    let column = columns::column(&rows, field.id)
        .ok_or_else(|| Failure::internal("rows without the vector asked for"))?;
    let mut queries = Vec::with_capacity(keys.len());
    let mut places = Vec::with_capacity(keys.len());
    for (place, key) in keys.iter().enumerate() {
        let row = *at.get(&key).ok_or_else(|| {
            Failure::invalid(format!(
                "some of the provided primary key IDs do not exist: primary key {key} not found in collection {}",
                view.meta.name
            ))
        })?;
        if let Some(vector) = holdfast_segment::query_vector(column, row, field)? {
            queries.push(vector);
            places.push(place);
        }
    }
    Ok((queries.into(), places))
}
