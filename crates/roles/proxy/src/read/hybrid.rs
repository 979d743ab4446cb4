//! Several searches, ranked together.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_node_api::read::HitLists;
use holdfast_proto::{
    kv::Params,
    milvus::{milvus, schema},
};
use holdfast_segment::Hit;
use holdfast_types::{CollectionSchema, Failure, Metric, limits::MAX_HYBRID_REQUESTS};

use crate::{
    Proxy,
    read::{
        guarantee::{ConsistencyRequest, guarantee},
        output::Output,
        plan::{self, unsupported},
        rank::{Ranked, Ranker},
        rerank::{Functions, Rerank},
        results::{self, Results},
        search::{self, Search},
        view::{Scope, View, with_view},
    },
    reply::Reply,
    resolve,
    session::Caller,
    write::request::check_namespace,
};

/// Searches several vector fields and ranks what they find together.
pub(crate) async fn hybrid_search(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::HybridSearchRequest,
) -> Result<Reply<milvus::SearchResults>, Failure> {
    let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
    let partitions = resolve::partitions(&meta, &request.partition_names)?;
    let output = Output::resolve(&meta, &request.output_fields)?;
    check_namespace(request.namespace.as_deref())?;
    if !request.function_chains.is_empty() {
        return Err(unsupported("function_chains"));
    }
    let params = Params::new("rank_params", &request.rank_params)?.flatten("params")?;
    let mut searches = parse(proxy, &meta, request.requests)?;
    let rerank = match request.function_score {
        Some(functions) => reranker(&functions, &meta.schema, searches.len())?,
        None => Rerank::Scores {
            ranker: Ranker::of(&params, searches.len())?,
            decay: None,
        },
    };
    let limit = params
        .number::<u64>("limit")?
        .ok_or_else(|| params.invalid("limit", "it is required"))?;
    let (limit, offset) = plan::window(limit, params.number::<u64>("offset")?.unwrap_or(0))?;
    let digits = plan::round_decimal(&params)?;
    if params.text("group_by_field").is_some_and(|t| !t.is_empty()) {
        return Err(unsupported("group_by_field: grouping in a hybrid search"));
    }
    let scope = Scope::of(&meta, partitions)?;
    let requested = ConsistencyRequest {
        consistency_level: request.consistency_level,
        use_default_consistency: request.use_default_consistency,
        guarantee_timestamp: request.guarantee_timestamp,
        travel_timestamp: request.travel_timestamp,
        is_iterator: false,
    };
    let mut memory = Vec::new();
    for search in &mut searches {
        memory.extend(search.embed_texts(proxy, &meta).await?);
    }
    let guarantee = guarantee(proxy, &meta, requested)?;
    let hybrid = Hybrid {
        searches,
        rerank,
        offset,
        limit,
        digits,
        output,
    };
    let results = with_view!(proxy, &meta, scope, guarantee, |view| hybrid
        .run(proxy, view))?;
    Ok(results.into_reply(request.collection_name, 0))
}

/// A parsed hybrid search.
struct Hybrid {
    searches: Vec<Search>,
    rerank: Rerank,
    offset: usize,
    limit: usize,
    /// Decimal places that scores are rounded to.
    digits: Option<u32>,
    output: Output,
}

impl Hybrid {
    async fn run(&self, proxy: &Proxy, view: &View) -> Result<Results, Failure> {
        let mut found = Vec::with_capacity(self.searches.len());
        for search in &self.searches {
            found.push(search::hits(proxy, view, search).await?);
        }
        let queries = by_query(found, &self.searches);
        let ranked = self.rerank.rank(proxy, view, queries).await?;
        let (found, scores) = page(ranked, self.offset, self.limit);
        let scores = scores
            .into_iter()
            .map(|s| plan::round(s, self.digits))
            .collect();
        results::collect(proxy, view, &found, &self.output, scores).await
    }
}

fn parse(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    requests: Vec<milvus::SearchRequest>,
) -> Result<Vec<Search>, Failure> {
    if requests.is_empty() || requests.len() > MAX_HYBRID_REQUESTS {
        return Err(Failure::invalid(format!(
            "requests: {} sub-requests, but a hybrid search has 1 to {MAX_HYBRID_REQUESTS}",
            requests.len()
        )));
    }
    let mut searches = Vec::with_capacity(requests.len());
    for (i, request) in requests.into_iter().enumerate() {
        let mut search = search::parse(&proxy.plans, meta, request)
            .map_err(|f| f.within(format_args!("requests[{i}]")))?;
        if search.plan.group_by.is_some() {
            return Err(unsupported(&format!(
                "requests[{i}].group_by_field: grouping in a hybrid search"
            )));
        }
        if search.plan.explain.is_some() {
            return Err(unsupported(&format!(
                "requests[{i}].explain: explaining one search of a hybrid search"
            )));
        }
        if search.plan.is_iterator {
            return Err(Failure::invalid(format!(
                "requests[{i}]: iterators don't go with a hybrid search"
            )));
        }
        if search.rerank.is_some() || search.highlighter.is_some() {
            return Err(unsupported(&format!(
                "requests[{i}]: ranking by functions other than boosts, or highlighting, in one search of a hybrid search"
            )));
        }
        // The offset applies to the ranked result only.
        search.plan.offset = 0;
        searches.push(search);
    }
    let queries = searches.iter().map(Search::queries).collect::<Vec<_>>();
    match queries.iter().find(|n| **n != queries[0]) {
        None => Ok(searches),
        Some(other) => Err(Failure::invalid(format!(
            "requests: all sub-requests must have the same nq, but one has {} and another {other}",
            queries[0]
        ))),
    }
}

/// The function that ranks the hits of all searches.
fn reranker(
    functions: &schema::FunctionScore,
    schema: &CollectionSchema,
    searches: usize,
) -> Result<Rerank, Failure> {
    match Functions::of(functions, schema, searches)? {
        Functions {
            rerank: Some(rerank),
            boosts: None,
        } => Ok(rerank),
        _ => Err(Failure::invalid(
            "function_score: one function ranks a hybrid search; boosts belong to its single searches",
        )),
    }
}

/// The hits of all searches by query vector, with the metric of each search.
fn by_query(found: Vec<HitLists>, searches: &[Search]) -> Vec<Vec<(Metric, Vec<Hit>)>> {
    let queries = found.first().map_or(0, Vec::len);
    let mut lists: Vec<Vec<(Metric, Vec<Hit>)>> = (0..queries).map(|_| Vec::new()).collect();
    for (found, search) in found.into_iter().zip(searches) {
        for (list, hits) in lists.iter_mut().zip(found) {
            list.push((search.plan.metric, hits));
        }
    }
    lists
}

/// The ranked hits that the client asked for, one list per query vector, and their scores.
pub(crate) fn page(ranked: Vec<Vec<Ranked>>, offset: usize, limit: usize) -> (HitLists, Vec<f32>) {
    let mut scores = Vec::new();
    let lists = ranked.into_iter().map(|ranked| {
        let shown = ranked.into_iter().skip(offset).take(limit);
        let hits = shown.map(|Ranked { score, hit }| {
            scores.push(score);
            hit
        });
        hits.collect()
    });
    (lists.collect(), scores)
}
