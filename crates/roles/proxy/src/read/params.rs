//! The parameters of searches, hybrid searches and queries. Each is applied or refused.

mod keys;

use holdfast_index::DistanceRange;
use holdfast_meta::CollectionMeta;
use holdfast_proto::{
    kv::{self, Params},
    milvus::common::KeyValuePair,
};
use holdfast_ranking::{
    collapse::Collapse,
    groups::Grouping,
    order_by::{HitOrder, ORDER_BY},
    params::unsupported,
};
use holdfast_types::{Failure, TimeFormat};

pub(crate) use self::keys::Place;
use self::keys::{NESTED, is_unset};
use crate::read::{plan::IteratorState, times, window};

pub(super) const ANNS_FIELD: &str = "anns_field";
pub(super) const NO_ORDER: &str =
    "order_by is not supported for hybrid search: its ranker orders the hits";
/// How deep objects of parameters may be nested. Frameworks wrap those of their users once more.
const DEPTH_MAX: usize = 3;

/// What the parameters of a search ask for, whichever field it searches.
pub(crate) struct SearchOptions {
    /// The name of the vector field, or empty.
    pub(super) field: String,
    pub(super) metric: Option<String>,
    pub(super) limit: usize,
    pub(super) offset: usize,
    pub(super) radius: Option<f32>,
    pub(super) range_filter: Option<f32>,
    /// Whether this is a page of an iterator of any kind.
    pub(super) is_iterator: bool,
    /// The position of an iterator of version 2.
    pub(super) iterator: Option<IteratorState>,
    pub(super) grouping: Option<Grouping>,
    pub(super) order_by: Option<HitOrder>,
    pub(super) collapse: Option<Collapse>,
    pub(super) round_decimal: Option<u32>,
    pub(super) times: TimeFormat,
    pub(super) analyzer: Option<String>,
    pub(super) ignore_growing: bool,
    pub(super) is_explained: bool,
    pub(super) shows_recall: bool,
    /// All parameters, for those of the effort, whose meaning depends on the field's index.
    pub(super) params: Params,
}

impl SearchOptions {
    pub(super) fn parse(meta: &CollectionMeta, pairs: &[KeyValuePair]) -> Result<Self, Failure> {
        let params = merged("search_params", pairs)?;
        Place::SEARCH.check(&params)?;
        check_collection(meta, &params)?;
        let is_iterator = is_on(&params, "iterator")?;
        let iterator = iterator(&params, is_iterator)?;
        let mut limit = match batch_size(meta, &params)? {
            Some(size) if iterator.is_some() => size,
            _ => limit(&params, "topk", "limit")?
                .ok_or_else(|| params.invalid("topk", "topk is required: pass limit"))?,
        };
        if is_iterator {
            // The first version of the iterator asks for a multiple of its batch.
            limit = limit.min(meta.top_k_max().cast_signed());
        }
        let (limit, offset) = window::of_search(meta, limit, offset(&params)?)?;
        if iterator.is_some() && offset > 0 {
            return Err(Failure::invalid(
                "offset: Setting an offset is not permitted when using a search iterator v2",
            ));
        }
        let grouping = Grouping::of(&meta.schema, &params)?;
        if grouping.is_none() {
            check_ungrouped(&params)?;
        }
        let text = |key| {
            let text = params.text(key).filter(|text| !text.trim().is_empty());
            text.map(str::to_owned)
        };
        Ok(Self {
            field: text(ANNS_FIELD).unwrap_or_default(),
            metric: text("metric_type"),
            limit,
            offset,
            radius: params.number("radius")?,
            range_filter: params.number("range_filter")?,
            is_iterator,
            iterator,
            grouping,
            order_by: HitOrder::of(&meta.schema, &params)?,
            collapse: Collapse::of(&params)?,
            round_decimal: round_decimal(&params)?,
            times: times::format(meta, &params)?,
            analyzer: text("analyzer_name"),
            ignore_growing: is_on(&params, "ignore_growing")?,
            is_explained: is_on(&params, "explain")?,
            shows_recall: is_on(&params, "enable_recall_calculation")?,
            params,
        })
    }
}

/// What the parameters of a hybrid search ask of its ranked hits.
pub(super) struct HybridOptions {
    pub(super) limit: usize,
    pub(super) offset: usize,
    pub(super) round_decimal: Option<u32>,
    pub(super) ignore_growing: bool,
    /// All parameters, for those of the ranker and of groups, whose meaning depends on the single searches.
    pub(super) params: Params,
}

impl HybridOptions {
    pub(super) fn parse(meta: &CollectionMeta, pairs: &[KeyValuePair]) -> Result<Self, Failure> {
        let params = of_ranker("rank_params", pairs)?;
        Place::HYBRID.check(&params)?;
        check_collection(meta, &params)?;
        if is_on(&params, "iterator")? {
            return Err(params.invalid("iterator", "iterators don't go with a hybrid search"));
        }
        if params.text(ORDER_BY).is_some_and(|text| !text.is_empty()) {
            return Err(params.invalid(ORDER_BY, NO_ORDER));
        }
        let limit = limit(&params, "limit", "topk")?;
        let limit = limit.ok_or_else(|| params.invalid("limit", "it is required"))?;
        let (limit, offset) = window::of_result(meta, limit, offset(&params)?)?;
        Ok(Self {
            limit,
            offset,
            round_decimal: round_decimal(&params)?,
            ignore_growing: is_on(&params, "ignore_growing")?,
            params,
        })
    }

    /// Prepares the parameters of one of the searches. It gets the hybrid search's parameters about times,
    /// unless it has its own. It loses the copy of the hybrid search's offset that clients put beside the
    /// nested object, because that must not count twice.
    pub(super) fn pass_on(&self, search: &mut Vec<KeyValuePair>) {
        let is_copy = |value: &str| value.trim().parse() == Ok(self.offset);
        search.retain(|pair| pair.key != "offset" || !is_copy(&pair.value));
        for key in times::KEYS {
            if let (None, Some(value)) = (kv::get(search, key), self.params.text(key)) {
                search.push(kv::pair(key, value));
            }
        }
    }
}

/// What the parameters of a query ask for.
pub(super) struct QueryOptions {
    pub(super) limit: Option<usize>,
    pub(super) offset: usize,
    pub(super) is_iterator: bool,
    pub(super) ignore_growing: bool,
    pub(super) times: TimeFormat,
    /// All parameters, for those of orders, groups and cursors, whose meaning depends on the output fields
    /// and the filter.
    pub(super) params: Params,
}

impl QueryOptions {
    pub(super) fn parse(meta: &CollectionMeta, pairs: &[KeyValuePair]) -> Result<Self, Failure> {
        let params = merged("query_params", pairs)?;
        if params.text("group_by_field").is_some_and(|t| !t.is_empty()) {
            return Err(unsupported(
                "group_by_field in a query (it is for searches; pass group_by_fields)",
            ));
        }
        Place::QUERY.check(&params)?;
        check_collection(meta, &params)?;
        let offset = offset(&params)?;
        let (limit, offset) = match window::number(&params, "limit")? {
            Some(limit) => window::of_result(meta, limit, offset).map(|(l, o)| (Some(l), o))?,
            None => (None, window::skipped(offset)?),
        };
        Ok(Self {
            limit,
            offset,
            is_iterator: is_on(&params, "iterator")?,
            ignore_growing: is_on(&params, "ignore_growing")?,
            times: times::format(meta, &params)?,
            params,
        })
    }
}

/// Whether the parameters of a search name its field, which they may do in the nested object.
pub(super) fn names_field(pairs: &[KeyValuePair]) -> Result<bool, Failure> {
    let params = merged("search_params", pairs)?;
    Ok(params.text(ANNS_FIELD).is_some_and(|name| !name.is_empty()))
}

/// The parameters of a ranker, whose keys may have any letter case.
pub(super) fn of_ranker(path: &str, pairs: &[KeyValuePair]) -> Result<Params, Failure> {
    let params = merged(path, pairs)?;
    if !params
        .iter()
        .any(|(key, _)| key.contains(char::is_uppercase))
    {
        return Ok(params);
    }
    let known = params.iter().map(|(k, v)| (keys::in_known_case(k), v));
    Params::new(path, &kv::to_wire(known))
}

/// Refuses the parameters about groups in a search that has none.
pub(super) fn check_ungrouped(params: &Params) -> Result<(), Failure> {
    refuse_any(params, keys::OF_GROUPS, "it needs group_by_field")
}

/// The parameters together with those in their nested objects.
fn merged(path: &str, pairs: &[KeyValuePair]) -> Result<Params, Failure> {
    let mut params = Params::first_wins(path, pairs)?;
    for _ in 0..DEPTH_MAX {
        params = params.merge(NESTED, is_unset)?;
    }
    refuse_any(&params, &[NESTED], "it is nested too deeply")?;
    Ok(params)
}

/// Refuses the first of `keys` that is set.
fn refuse_any(params: &Params, keys: &[&str], problem: &str) -> Result<(), Failure> {
    let is_set = |key: &str| params.text(key).is_some_and(|it| !is_unset(key, it));
    match keys.iter().find(|key| is_set(key)) {
        None => Ok(()),
        Some(key) => Err(params.invalid(key, problem)),
    }
}

fn is_on(params: &Params, key: &str) -> Result<bool, Failure> {
    Ok(params.boolean(key)? == Some(true))
}

/// The limit under `key`. Its `synonym` may only repeat it.
fn limit(params: &Params, key: &str, synonym: &str) -> Result<Option<i64>, Failure> {
    let limit = window::number(params, key)?;
    match (limit, window::number(params, synonym)?) {
        (Some(limit), Some(other)) if other != limit => Err(params.invalid(
            synonym,
            format_args!("it is {other}, but the limit of the call is {limit}: pass only that"),
        )),
        _ => Ok(limit),
    }
}

fn offset(params: &Params) -> Result<i64, Failure> {
    Ok(window::number(params, "offset")?.unwrap_or(0))
}

/// The number of hits on a page of an iterator.
fn batch_size(meta: &CollectionMeta, params: &Params) -> Result<Option<i64>, Failure> {
    const KEY: &str = "search_iter_batch_size";
    let size = window::number(params, KEY)?;
    if let Some(Err(range)) = size.map(|size| window::within(meta, size)) {
        let problem = format!("batch size is invalid, it should be {range}");
        return Err(params.invalid(KEY, problem));
    }
    Ok(size)
}

fn iterator(params: &Params, is_iterator: bool) -> Result<Option<IteratorState>, Failure> {
    if !is_iterator || !is_on(params, "search_iter_v2")? {
        refuse_any(params, &[keys::GUARANTEE_TIMESTAMP], keys::FOR_THE_CALL)?;
        let problem = "it needs both iterator and search_iter_v2";
        return refuse_any(params, keys::OF_SEARCH_ITERATORS, problem).map(|()| None);
    }
    let token = match params.text("search_iter_id").filter(|t| !t.is_empty()) {
        Some(text) => uuid::Uuid::parse_str(text)
            .map_err(|_| {
                params.invalid(
                    "search_iter_id",
                    format_args!("{text:?} is not a token of this server"),
                )
            })?
            .to_string(),
        None => uuid::Uuid::new_v4().to_string(),
    };
    Ok(Some(IteratorState {
        token,
        last_bound: params.number::<f32>("search_iter_last_bound")?,
        range: DistanceRange::ALL,
    }))
}

/// The requested number of decimal places; `None` for -1.
fn round_decimal(params: &Params) -> Result<Option<u32>, Failure> {
    match params.number::<i64>("round_decimal") {
        Ok(None | Some(-1)) => Ok(None),
        Ok(Some(digits @ 0..=6)) => Ok(u32::try_from(digits).ok()),
        _ => {
            let given = params.text("round_decimal").unwrap_or("");
            let shown: String = given.chars().take(80).collect();
            Err(Failure::invalid(format!(
                "round_decimal [{shown}] is invalid, should be -1 or an integer in range [0, 6]"
            )))
        }
    }
}

/// Refuses a request that was meant for an earlier collection of the same name.
fn check_collection(meta: &CollectionMeta, params: &Params) -> Result<(), Failure> {
    match params.number::<i64>("collection_id")? {
        Some(id) if id != 0 && id != meta.public_id().0 => Err(params.invalid(
            "collection_id",
            format_args!(
                "{id} is not collection {} ({}), alias or database may have been changed: it was dropped or renamed while it was iterated",
                meta.name,
                meta.public_id()
            ),
        )),
        _ => Ok(()),
    }
}
