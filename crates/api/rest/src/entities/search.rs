//! Search and hybrid search.

use std::sync::Arc;

use bytes::Bytes;
use holdfast_proto::{
    kv::{Params, get, pair},
    milvus::{
        common::{DslType, KeyValuePair},
        milvus::{self, search_request::SearchInput},
    },
};
use holdfast_runtime::Reservation;
use holdfast_types::{VectorType, limits::MAX_HYBRID_REQUESTS, spelling};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    call::Call,
    collections::functions::{FunctionScore, function_score},
    entities::{
        aggregation::SearchAggregation,
        consistency, primary,
        ranking::{self, FunctionChain, Highlighter},
        rows::RowsReply,
        schema,
        search_data::{Queries, are_floats, has_strings, part_vectors, placeholders, queries_of},
        templates,
    },
    grpc::{Encoded, Rpc},
    json::{self, Raw},
    keys,
    parser::Span,
    refusal::Refusal,
};

/// Parameters of a search that clients also write in camel case.
const PARAMETERS: [&str; 17] = [
    "params",
    "metric_type",
    "ignore_growing",
    "round_decimal",
    "radius",
    "range_filter",
    "offset",
    "analyzer_name",
    "drop_ratio_search",
    "group_by_field",
    "group_by_fields",
    "group_size",
    "strict_group_size",
    "json_path",
    "json_type",
    "strict_cast",
    "order_by_fields",
];

/// Number of hits if a request does not say.
fn default_limit() -> i64 {
    100
}

/// A search.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Search {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_names: Vec<String>,
    /// Query vectors: lists of numbers or base64, and sparse vectors as objects. For `MAX_SIM`, lists of them.
    #[serde(default)]
    #[schemars(with = "Vec<serde_json::Value>")]
    data: Option<Span>,
    /// Primary keys whose vectors are searched for, in place of `data`.
    #[serde(default)]
    ids: Raw,
    /// The vector field. A collection with one needs no name. Without it, or with `*`, a text is searched
    /// by keywords and by meaning.
    #[serde(default)]
    anns_field: String,
    #[serde(default)]
    filter: String,
    /// Values for the placeholders of the filter.
    #[serde(default)]
    expr_params: Raw,
    #[serde(default = "default_limit")]
    limit: i64,
    #[serde(default)]
    offset: i64,
    #[serde(default)]
    output_fields: Vec<String>,
    /// Parameters of the search, like `{"params": {"ef": 100}}`.
    #[serde(default)]
    search_params: Raw,
    /// The legacy location of `radius` and `range_filter`.
    #[serde(default)]
    params: Raw,
    /// Must be that of the index.
    #[serde(default)]
    metric_type: String,
    /// Whether rows that are not flushed are left out.
    #[serde(default)]
    ignore_growing: bool,
    /// The field by which hits are grouped.
    #[serde(default)]
    grouping_field: String,
    #[serde(default)]
    group_size: i64,
    #[serde(default)]
    strict_group_size: bool,
    /// `Strong`, `Session`, `Bounded` or `Eventually`.
    #[serde(default)]
    consistency_level: Option<String>,
    #[serde(default)]
    function_score: Option<FunctionScore>,
    /// What the hits are sorted by in place of their scores, each like `price:desc`.
    #[serde(default)]
    order_by_fields: Vec<String>,
    /// Divides the hits into buckets, which the answer has in their place.
    #[serde(default)]
    search_aggregation: Option<SearchAggregation>,
    /// Steps that rank the hits, in place of `functionScore`.
    #[serde(default)]
    function_chains: Option<Vec<FunctionChain>>,
    /// Adds the fragments of the hits' texts that contain given words, as `highlight`.
    #[serde(default)]
    highlighter: Option<Highlighter>,
}

/// Rejects parameters that would change the result but are not implemented for REST. The gRPC API
/// supports some of them.
fn check_built(parameters: &[(&str, &Raw)]) -> Result<(), Refusal> {
    match parameters.iter().find(|(_, value)| value.is_some()) {
        Some((name, _)) => Err(Refusal::unbuilt(&format!("{name} in the REST API"))),
        None => Ok(()),
    }
}

/// Finds the nearest rows for each query vector.
pub(crate) async fn search(call: Call, request: Search) -> Result<RowsReply, Refusal> {
    let aggregation = request.search_aggregation.map(SearchAggregation::into_spec);
    let aggregation = aggregation.transpose()?;
    let groups = !request.grouping_field.is_empty() || request.group_size != 0;
    if aggregation.is_some() && (groups || request.strict_group_size) {
        return Err(Refusal::invalid(
            "groupingField/groupSize/strictGroupSize and searchAggregation cannot be used simultaneously",
        ));
    }
    let (level, is_default) = consistency(request.consistency_level.as_deref())?;
    let mut params = parameters("searchParams", &request.search_params)?;
    params.extend(parameters("params", &request.params)?);
    add_target(&mut params, &request.anns_field, request.limit);
    if request.offset != 0 {
        params.push(pair("offset", request.offset.to_string()));
    }
    if !request.order_by_fields.is_empty() {
        if get(&params, "order_by_fields").is_some() {
            return Err(Refusal::invalid(
                "ambiguous order by: use either orderByFields or searchParams.order_by_fields, not both",
            ));
        }
        params.push(pair("order_by_fields", request.order_by_fields.join(",")));
    }
    params.extend(options(&request.metric_type, request.ignore_growing));
    params.extend(grouping(
        &request.grouping_field,
        request.group_size,
        request.strict_group_size,
    ));
    check_distinct(&params)?;
    let input = match request.ids.filter(|keys| keys.get() != "[]") {
        Some(keys) => {
            let schema = schema(&call, &request.db_name, &request.collection_name).await?;
            let primary = primary(&schema)?.clone();
            let text = call.text.clone();
            let keys = call.compute(text.len(), move || {
                match request.data.map(|it| it.text(&text)).transpose()? {
                    Some(data) if !keys::asks_for_nothing(data) => {
                        Err(Refusal::invalid("data and ids: give one of them"))
                    }
                    _ => templates::read_keys(&primary, keys.get()),
                }
            });
            SearchInput::Ids(keys.await?)
        }
        None => {
            let data = request.data.ok_or_else(|| Refusal::missing("data"))?;
            let (database, collection) = (&request.db_name, &request.collection_name);
            let queries = queries(&call, data, database, collection, &request.anns_field);
            SearchInput::PlaceholderGroup(queries.await?)
        }
    };
    let is_by_key = matches!(input, SearchInput::Ids(_));
    let request = milvus::SearchRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace: request.namespace,
        partition_names: request.partition_names,
        dsl: request.filter,
        dsl_type: DslType::BoolExprV1.into(),
        search_input: Some(input),
        search_by_primary_keys: is_by_key,
        search_aggregation: aggregation,
        output_fields: request.output_fields,
        search_params: params,
        consistency_level: level.into(),
        use_default_consistency: is_default,
        expr_template_values: templates::templates(&request.expr_params)?,
        function_score: request
            .function_score
            .as_ref()
            .map(function_score)
            .transpose()?,
        function_chains: ranking::chains(request.function_chains.as_deref().unwrap_or_default())?,
        highlighter: request
            .highlighter
            .as_ref()
            .map(ranking::highlighter)
            .transpose()?,
        ..Default::default()
    };
    answer(&call, &request).await
}

/// The `data` of a search in `field`, in gRPC form.
async fn queries(
    call: &Call,
    data: Span,
    database: &str,
    collection: &str,
    field: &str,
) -> Result<Bytes, Refusal> {
    let text = call.text.clone();
    let has_floats = call.compute(text.len(), move || Ok(are_floats(data.text(&text)?)));
    let (queries, may_be_texts) = if has_floats.await? {
        (Ok(Queries::Vectors(VectorType::Float)), false)
    } else {
        let schema = schema(call, database, collection).await?;
        let may_be_texts = ["", "*"].contains(&field) && !schema.functions.is_empty();
        (queries_of(&schema, field), may_be_texts)
    };
    let text = call.text.clone();
    let memory = Arc::clone(&call.memory);
    let encode = move || {
        let data = data.text(&text)?;
        let queries = match queries {
            // The proxy chooses the fields for texts.
            Err(_) if may_be_texts && has_strings(data) => Queries::Texts,
            queries => queries?,
        };
        placeholders(queries, data, &memory, &mut text.len())
    };
    call.compute(call.text.len(), encode).await
}

/// Several searches whose hits are ranked together.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HybridSearch {
    #[serde(default)]
    db_name: String,
    collection_name: String,
    /// The tenant, in a collection with namespaces.
    #[serde(default)]
    #[serde(alias = "namespaceName")]
    namespace: Option<String>,
    #[serde(default)]
    partition_names: Vec<String>,
    search: Vec<PartSearch>,
    #[serde(default)]
    rerank: Rerank,
    #[serde(default = "default_limit")]
    limit: i64,
    #[serde(default)]
    offset: i64,
    #[serde(default)]
    output_fields: Vec<String>,
    /// The field by which hits are grouped.
    #[serde(default)]
    grouping_field: String,
    #[serde(default)]
    group_size: i64,
    #[serde(default)]
    strict_group_size: bool,
    /// How the scores of its hits become that of a group: `max`, `sum` or `avg`.
    #[serde(default)]
    rank_group_scorer: String,
    /// `Strong`, `Session`, `Bounded` or `Eventually`.
    #[serde(default)]
    consistency_level: Option<String>,
    #[serde(default)]
    function_score: Option<FunctionScore>,
    /// Not built.
    #[serde(default)]
    search_aggregation: Raw,
    /// Not built.
    #[serde(default)]
    function_chains: Raw,
    /// Not built.
    #[serde(default)]
    highlighter: Raw,
}

/// One search of a hybrid search.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct PartSearch {
    /// Query vectors, as for a search.
    #[schemars(with = "Vec<serde_json::Value>")]
    data: Span,
    /// The vector field.
    #[serde(default)]
    anns_field: String,
    #[serde(default)]
    filter: String,
    /// Values for the placeholders of the filter.
    #[serde(default)]
    expr_params: Raw,
    #[serde(default = "default_limit")]
    limit: i64,
    #[serde(default)]
    offset: i64,
    /// Parameters of the search, like `{"ef": 100}`.
    #[serde(default)]
    params: Raw,
    /// The same as `params`.
    #[serde(default)]
    search_params: Raw,
    /// Must be that of the index.
    #[serde(default)]
    metric_type: String,
    /// Whether rows that are not flushed are left out.
    #[serde(default)]
    ignore_growing: bool,
}

/// How hits are ranked together.
#[derive(Debug, Default, Deserialize, JsonSchema)]
struct Rerank {
    /// `rrf` or `weighted`.
    #[serde(default)]
    strategy: String,
    /// `{"k": 60}` or `{"weights": [0.7, 0.3]}`.
    #[serde(default)]
    params: Raw,
}

/// Searches several vector fields and ranks what they find together.
pub(crate) async fn hybrid(call: Call, request: HybridSearch) -> Result<RowsReply, Refusal> {
    check_built(&[
        ("searchAggregation", &request.search_aggregation),
        ("functionChains", &request.function_chains),
        ("highlighter", &request.highlighter),
    ])?;
    let (level, is_default) = consistency(request.consistency_level.as_deref())?;
    let schema = schema(&call, &request.db_name, &request.collection_name).await?;
    if request.search.len() > MAX_HYBRID_REQUESTS {
        return Err(Refusal::invalid(format!(
            "search: {} searches, at most {MAX_HYBRID_REQUESTS} are allowed",
            request.search.len()
        )));
    }
    let mut parts = Vec::with_capacity(request.search.len());
    for (i, part) in request.search.iter().enumerate() {
        let queries = queries_of(&schema, &part.anns_field);
        let queries = queries.map_err(|refusal| refusal.within(format_args!("search[{i}]")))?;
        parts.push((queries, part.data));
    }
    let text = call.text.clone();
    let memory = Arc::clone(&call.memory);
    let vectors = call.compute(text.len(), move || part_vectors(&parts, &text, &memory));
    let mut requests = Vec::with_capacity(request.search.len());
    for (part, vectors) in request.search.iter().zip(vectors.await?) {
        requests.push(milvus::SearchRequest {
            search_input: Some(SearchInput::PlaceholderGroup(vectors)),
            ..part_search(part)?
        });
    }
    let mut rank_params = vec![
        pair("limit", request.limit.to_string()),
        pair("offset", request.offset.to_string()),
    ];
    if !request.rerank.strategy.is_empty() {
        rank_params.push(pair("strategy", request.rerank.strategy));
    }
    if let Some(params) = &request.rerank.params {
        rank_params.push(pair("params", params.get()));
    }
    if !request.rank_group_scorer.is_empty() {
        rank_params.push(pair("rank_group_scorer", request.rank_group_scorer));
    }
    rank_params.extend(grouping(
        &request.grouping_field,
        request.group_size,
        request.strict_group_size,
    ));
    let request = milvus::HybridSearchRequest {
        db_name: request.db_name,
        collection_name: request.collection_name,
        namespace: request.namespace,
        partition_names: request.partition_names,
        requests,
        rank_params,
        output_fields: request.output_fields,
        consistency_level: level.into(),
        use_default_consistency: is_default,
        function_score: request
            .function_score
            .as_ref()
            .map(function_score)
            .transpose()?,
        ..Default::default()
    };
    answer(&call, &request).await
}

/// One search of a hybrid search, without its vectors.
fn part_search(part: &PartSearch) -> Result<milvus::SearchRequest, Refusal> {
    let mut search_params = parameters("params", &part.params)?;
    search_params.extend(parameters("searchParams", &part.search_params)?);
    add_target(&mut search_params, &part.anns_field, part.limit);
    search_params.extend(options(&part.metric_type, part.ignore_growing));
    if part.offset != 0 {
        search_params.push(pair("offset", part.offset.to_string()));
    }
    check_distinct(&search_params)?;
    mark_offset(&mut search_params);
    Ok(milvus::SearchRequest {
        dsl: part.filter.clone(),
        dsl_type: DslType::BoolExprV1.into(),
        search_params,
        expr_template_values: templates::templates(&part.expr_params)?,
        ..Default::default()
    })
}

async fn answer<C: Rpc<Answer = milvus::SearchResults>>(
    call: &Call,
    request: &C,
) -> Result<RowsReply, Refusal> {
    let (found, memory): (milvus::SearchResults, Reservation) =
        call.fetch(Encoded::new(request)?).await?;
    RowsReply::of_search(call, found.results.unwrap_or_default(), memory).await
}

/// Converts the parameters of a search. Some clients send a flat object, and others nest a second
/// object in it.
fn parameters(name: &str, params: &Raw) -> Result<Vec<KeyValuePair>, Refusal> {
    let mut pairs = json::pairs(name, params)?;
    for pair in &mut pairs {
        let mut known = PARAMETERS.into_iter();
        if let Some(known) = known.find(|known| spelling::has_same_letters(known, &pair.key)) {
            known.clone_into(&mut pair.key);
        }
    }
    Ok(pairs)
}

/// Adds the field and the limit of a search. Their defaults give way to the other parameters.
fn add_target(params: &mut Vec<KeyValuePair>, field: &str, limit: i64) {
    if !field.is_empty() || get(params, "anns_field").is_none() {
        params.push(pair("anns_field", field));
    }
    if limit != default_limit() || get(params, "topk").is_none() {
        params.push(pair("topk", limit.to_string()));
    }
}

/// Refuses a parameter that has different values in two places of a request. Only the first would count.
fn check_distinct(params: &[KeyValuePair]) -> Result<(), Refusal> {
    let checked = Params::new("searchParams", params).map(drop);
    checked.map_err(|failure| Refusal::invalid(failure.message))
}

/// The parameters that have keys of their own in a search.
fn options(metric: &str, ignore_growing: bool) -> impl Iterator<Item = KeyValuePair> {
    let metric = (!metric.is_empty()).then(|| pair("metric_type", metric));
    let growing = ignore_growing.then(|| pair("ignore_growing", "true"));
    metric.into_iter().chain(growing)
}

/// Copies a sub-search's offset into its nested parameter object. Otherwise the server may mistake
/// it for a copy of the hybrid search's own offset.
fn mark_offset(params: &mut Vec<KeyValuePair>) {
    let Some(offset) = get(params, "offset").map(serde_json::Value::from) else {
        return;
    };
    let Some(object) = params.iter_mut().find(|pair| pair.key == "params") else {
        params.push(pair("params", format!("{{\"offset\":{offset}}}")));
        return;
    };
    if let Some(members) = object.value.strip_prefix('{') {
        let comma = if members.trim() == "}" { "" } else { "," };
        object.value = format!("{{\"offset\":{offset}{comma}{members}");
    }
}

fn grouping(field: &str, size: i64, is_strict: bool) -> Vec<KeyValuePair> {
    let mut pairs = Vec::new();
    if !field.is_empty() {
        pairs.push(pair("group_by_field", field));
    }
    if size != 0 {
        pairs.push(pair("group_size", size.to_string()));
    }
    if is_strict {
        pairs.push(pair("strict_group_size", "true"));
    }
    pairs
}
