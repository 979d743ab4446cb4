//! Searches with a `search_aggregation`.

mod wire;

use std::sync::Arc;

use holdfast_node_api::read::HitLists;
use holdfast_proto::milvus::common::SearchAggregationSpec;
use holdfast_ranking::{
    buckets::{SearchAggregation, values_of},
    groups,
};
use holdfast_segment::{Cell, RowRef};
use holdfast_types::{CollectionSchema, Failure};

use crate::{
    Proxy,
    read::{
        cells::FieldReader, memory::ReadMemory, output::Output, plan::SearchPlan, results::Results,
        search::Search, view::View,
    },
};

/// What a client can do if there is no memory for the values of hits.
const REMEDY: &str = "search_aggregation: lower the sizes, or raise memory_budget";

/// Checks a request's aggregation, and changes its search to find the hits for it.
pub(super) fn plan(
    spec: &SearchAggregationSpec,
    schema: &CollectionSchema,
    search: &mut Search,
) -> Result<SearchAggregation, Failure> {
    let invalid = |problem| Failure::invalid(format!("search_aggregation: {problem}"));
    check_search(search).map_err(invalid)?;
    let aggregation = SearchAggregation::parse(spec, schema).map_err(invalid)?;
    let (group_by, limit) = aggregation.groups(search.queries()).map_err(invalid)?;
    search.plan.group_by = Some(group_by);
    search.plan.limit = limit;
    Ok(aggregation)
}

/// Rejects search options that would have no effect on an aggregation's buckets.
fn check_search(search: &Search) -> Result<(), String> {
    let plan = &search.plan;
    let other = match &plan.grouping {
        Some(grouping) if grouping.is_legacy => groups::FIELD,
        Some(_) => groups::FIELDS,
        None if search.highlighter.is_some() => "highlighter",
        None if plan.order_by.is_some() => "order_by_fields",
        None if search.rerank.is_some()
            || search.boosts.is_some()
            || search.rescoring.is_some() =>
        {
            "function rerank"
        }
        None if plan.explain.is_some() => "explain",
        None if plan.is_iterator => {
            return Err("search iterator is not supported with search_aggregation".to_owned());
        }
        None if plan.offset > 0 => {
            return Err("offset is not supported with search_aggregation".to_owned());
        }
        None => return Ok(()),
    };
    Err(format!(
        "{other} and search_aggregation cannot be used simultaneously"
    ))
}

/// The answer with the buckets of each query's hits.
pub(crate) async fn answer(
    aggregation: &Arc<SearchAggregation>,
    proxy: &Proxy,
    view: &View,
    found: HitLists,
    (plan, output): (&SearchPlan, &Output),
) -> Result<Results, Failure> {
    let mut memory = ReadMemory::new(&proxy.budget);
    let inputs = read_inputs(aggregation, proxy, view, &found, &mut memory).await?;
    let shared = Arc::clone(aggregation);
    let metric = plan.metric;
    let divide = move || shared.of_queries(found, inputs, metric);
    let buckets = proxy.pool.run(divide).await??;
    wire::answer(proxy, view, aggregation, buckets, (plan, output)).await
}

/// Reads the aggregation's input fields, and returns one list of values per hit.
async fn read_inputs(
    aggregation: &SearchAggregation,
    proxy: &Proxy,
    view: &View,
    found: &HitLists,
    memory: &mut ReadMemory,
) -> Result<Vec<Vec<Cell>>, Failure> {
    let rows: Vec<RowRef> = found.iter().flatten().map(|hit| hit.row).collect();
    if aggregation.inputs.is_empty() {
        return Ok(vec![Vec::new(); rows.len()]);
    }
    let fields: Vec<_> = aggregation.inputs.iter().map(|field| field.id).collect();
    let mut reader = FieldReader::new(proxy, view, &rows, &fields);
    let mut inputs = Vec::with_capacity(rows.len());
    let copies = 1 + aggregation.text_metrics() as u64;
    while let Some((batch, _step)) = reader.next().await? {
        let fields = aggregation.inputs.clone();
        let read = proxy.pool.run(move || values_of(&batch, &fields)).await??;
        let bytes: u64 = read.iter().flatten().map(Cell::bytes).sum();
        memory.reserve(copies * bytes, REMEDY)?;
        inputs.extend(read);
    }
    Ok(inputs)
}
