//! Search and hybrid search.

use std::sync::Arc;

use holdfast_proto::{
    kv::{get, pair},
    milvus::{
        common::{DslType, KeyValuePair, PlaceholderGroup, PlaceholderType, PlaceholderValue},
        milvus::{self, search_request::SearchInput},
        schema::{CollectionSchema, FieldSchema, FunctionType},
    },
};
use holdfast_runtime::Reservation;
use holdfast_types::{
    VectorType, limits::MAX_HYBRID_REQUESTS, schema::struct_field_name, shadow::DEFAULT_ANNS_FIELD,
};
use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, de::IgnoredAny};

use crate::{
    call::Call,
    collections::functions::{FunctionScore, function_score},
    entities::{
        aggregation::SearchAggregation,
        consistency, primary,
        ranking::{self, FunctionChain, Highlighter},
        rows::RowsReply,
        schema, templates,
    },
    grpc::{Encoded, Rpc},
    json::{self, Raw},
    keys,
    memory::Memory,
    refusal::Refusal,
    scalar, vector,
};

/// The overhead of a query vector beyond its bytes.
const ENTRY_BYTES: usize = 64;
/// A query vector is in memory twice: by itself, and in the request that has all of them.
const COPIES: usize = 2;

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
    #[serde(default, rename = "data")]
    #[schemars(with = "Vec<serde_json::Value>")]
    _data: Option<IgnoredAny>,
    /// Primary keys whose vectors are searched for, in place of `data`.
    #[serde(default)]
    ids: Raw,
    /// The vector field. A collection with one needs no name.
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
    let schema = schema(&call, &request.db_name, &request.collection_name).await?;
    let mut params = parameters("searchParams", &request.search_params)?;
    params.extend(parameters("params", &request.params)?);
    params.extend([
        pair("anns_field", &request.anns_field),
        pair("topk", request.limit.to_string()),
    ]);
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
    let input = match request.ids.filter(|keys| keys.get() != "[]") {
        Some(keys) => {
            let primary = primary(&schema)?.clone();
            let text = call.text.clone();
            let keys = call.compute(text.len(), move || {
                match json::member(json::text(&text)?, "data")? {
                    Some(data) if !keys::asks_for_nothing(data) => {
                        Err(Refusal::invalid("data and ids: give one of them"))
                    }
                    _ => templates::read_keys(&primary, keys.get()),
                }
            });
            SearchInput::Ids(keys.await?)
        }
        None => {
            let queries = queries_of(&schema, &request.anns_field)?;
            let text = call.text.clone();
            let memory = Arc::clone(&call.memory);
            let vectors = call.compute(text.len(), move || {
                let data = json::member(json::text(&text)?, "data")?;
                let data = data.ok_or_else(|| Refusal::missing("data"))?;
                placeholders(queries, data, &memory, &mut text.len())
            });
            SearchInput::PlaceholderGroup(vectors.await?)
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
    #[serde(rename = "data")]
    #[schemars(with = "Vec<serde_json::Value>")]
    _data: IgnoredAny,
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
    let mut types = Vec::with_capacity(request.search.len());
    for (i, part) in request.search.iter().enumerate() {
        let queries = queries_of(&schema, &part.anns_field);
        types.push(queries.map_err(|refusal| refusal.within(format_args!("search[{i}]")))?);
    }
    let text = call.text.clone();
    let memory = Arc::clone(&call.memory);
    let vectors = call.compute(text.len(), move || {
        part_vectors(&types, json::text(&text)?, &memory)
    });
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
    search_params.extend([
        pair("anns_field", &part.anns_field),
        pair("topk", part.limit.to_string()),
    ]);
    search_params.extend(options(&part.metric_type, part.ignore_growing));
    if part.offset != 0 {
        search_params.push(pair("offset", part.offset.to_string()));
    }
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
    let known = PARAMETERS.map(|known| (known, keys::squashed(known)));
    for pair in &mut pairs {
        let key = keys::squashed(&pair.key);
        if let Some((known, _)) = known.iter().find(|(_, squashed)| *squashed == key) {
            (*known).clone_into(&mut pair.key);
        }
    }
    Ok(pairs)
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
        if size > 0 {
            pairs.push(pair("group_size", size.to_string()));
            pairs.push(pair("strict_group_size", is_strict.to_string()));
        }
    }
    pairs
}

/// Returns the kind of query that the named vector field accepts. An empty name selects the only
/// vector field.
fn queries_of(schema: &CollectionSchema, name: &str) -> Result<Queries, Refusal> {
    let plain = schema.fields.iter();
    let plain = plain.filter(|field| VectorType::from_wire(field.data_type).is_some());
    let plain = plain.map(|field| (field.name.clone(), Queries::of(schema, field)));
    let in_structs = schema.struct_array_fields.iter().flat_map(|parent| {
        parent.fields.iter().filter_map(|field| {
            let vector = VectorType::from_wire(field.element_type)?;
            let dim = get(&field.type_params, "dim").and_then(|dim| dim.parse().ok());
            let queries = Queries::VectorsOrLists(vector, vector.bytes(dim?)?);
            Some((struct_field_name(&parent.name, &field.name), queries))
        })
    });
    let mut vectors = plain.chain(in_structs);
    if !name.is_empty() {
        let found = vectors.find_map(|(own, queries)| (own == name).then_some(queries));
        return found.ok_or_else(|| {
            Refusal::invalid(format!(
                "annsField: cannot find a vector field named: {name}"
            ))
        });
    }
    let is_default =
        |field: &&FieldSchema| get(&field.type_params, DEFAULT_ANNS_FIELD) == Some("true");
    let default = schema
        .fields
        .iter()
        .find(is_default)
        .map(|it| it.name.clone());
    let default = default.or_else(|| {
        schema.struct_array_fields.iter().find_map(|parent| {
            let field = parent.fields.iter().find(is_default)?;
            Some(struct_field_name(&parent.name, &field.name))
        })
    });
    match (vectors.next(), vectors.next(), default) {
        (Some((_, only)), None, _) => Ok(only),
        (_, _, Some(default)) => queries_of(schema, &default),
        _ => Err(Refusal::missing(
            "annsField: the collection has several vector fields, and one",
        )),
    }
}

/// The kind of query that a field accepts.
#[derive(Clone, Copy)]
enum Queries {
    Texts,
    Vectors(VectorType),
    /// Vectors of this type, or texts that a model turns into them.
    VectorsOrTexts(VectorType),
    /// Vectors of this type and this many bytes, or lists of them.
    VectorsOrLists(VectorType, usize),
}

impl Queries {
    fn of(schema: &CollectionSchema, field: &FieldSchema) -> Self {
        let mut functions = schema.functions.iter();
        let function = functions.find(|f| f.output_field_names.contains(&field.name));
        match (
            function.map(|f| f.r#type()),
            VectorType::from_wire(field.data_type),
        ) {
            (Some(FunctionType::Bm25 | FunctionType::MinHash), _) | (_, None) => Self::Texts,
            (Some(FunctionType::TextEmbedding), Some(vector)) => Self::VectorsOrTexts(vector),
            (_, Some(vector)) => Self::Vectors(vector),
        }
    }

    /// The type of the vectors in a list of queries. `None` if it has texts.
    fn vector_type(self, data: &str) -> Option<VectorType> {
        let first = data.trim_start().strip_prefix('[').unwrap_or("");
        match self {
            Self::Texts => None,
            Self::VectorsOrTexts(_) if first.trim_start().starts_with('"') => None,
            Self::Vectors(vector)
            | Self::VectorsOrTexts(vector)
            | Self::VectorsOrLists(vector, _) => Some(vector),
        }
    }

    /// The type and the size of the vectors, if each query is a list of them.
    fn of_lists(self, data: &str) -> Option<(VectorType, usize)> {
        let Self::VectorsOrLists(vector, bytes) = self else {
            return None;
        };
        let query = data.trim_start().strip_prefix('[')?.trim_start();
        let first = query.strip_prefix('[')?.trim_start();
        first.starts_with(['[', '"']).then_some((vector, bytes))
    }
}

/// The query vectors of each search in a hybrid search.
fn part_vectors(
    types: &[Queries],
    text: &str,
    memory: &Memory,
) -> Result<Vec<bytes::Bytes>, Refusal> {
    let mut used = text.len();
    let mut vectors = Vec::with_capacity(types.len());
    let searches = json::member(text, "search")?.unwrap_or("[]");
    json::each_item(searches, |i, search| {
        let data = json::member(search, "data")?.unwrap_or("[]");
        let group = placeholders(types[i], data, memory, &mut used);
        vectors.push(group.map_err(|refusal| refusal.within(format_args!("search[{i}]")))?);
        Ok(())
    })?;
    Ok(vectors)
}

/// Query vectors in gRPC form. Adds their size to `used`, as far as the memory of the request
/// allows.
fn placeholders(
    queries: Queries,
    data: &str,
    memory: &Memory,
    used: &mut usize,
) -> Result<bytes::Bytes, Refusal> {
    let vector_type = queries.vector_type(data);
    let of_lists = queries.of_lists(data);
    let kind = match vector_type {
        Some(VectorType::Float) if of_lists.is_some() => PlaceholderType::EmbListFloatVector,
        Some(VectorType::Binary) if of_lists.is_some() => PlaceholderType::EmbListBinaryVector,
        Some(VectorType::Float16) if of_lists.is_some() => PlaceholderType::EmbListFloat16Vector,
        Some(VectorType::BFloat16) if of_lists.is_some() => PlaceholderType::EmbListBFloat16Vector,
        Some(VectorType::Int8) if of_lists.is_some() => PlaceholderType::EmbListInt8Vector,
        Some(VectorType::Float) => PlaceholderType::FloatVector,
        Some(VectorType::Binary) => PlaceholderType::BinaryVector,
        Some(VectorType::Float16) => PlaceholderType::Float16Vector,
        Some(VectorType::BFloat16) => PlaceholderType::BFloat16Vector,
        Some(VectorType::Sparse) => PlaceholderType::SparseFloatVector,
        Some(VectorType::Int8) => PlaceholderType::Int8Vector,
        None => PlaceholderType::VarChar,
    };
    let mut values = Vec::new();
    json::each_item(data, |i, query| {
        let value = match (vector_type, of_lists) {
            (_, Some((vector_type, bytes))) => {
                let cover = |list: usize| memory.cover(*used + COPIES * list);
                let list = list_of_vectors(vector_type, bytes, query, cover);
                Ok(list.map_err(|refusal| refusal.within(format_args!("data[{i}]")))?)
            }
            (None, _) => scalar::string(query).map(String::into_bytes),
            (Some(vector_type), _) => vector::encode(vector_type, query),
        };
        let value = value.map_err(|problem| Refusal::invalid(format!("data[{i}]: {problem}")))?;
        *used += COPIES * (ENTRY_BYTES + value.len());
        memory.cover(*used)?;
        values.push(value.into());
        Ok(())
    })?;
    let group = PlaceholderGroup {
        placeholders: vec![PlaceholderValue {
            tag: "$0".to_owned(),
            r#type: kind.into(),
            values,
            element_level: false,
        }],
    };
    Ok(group.encode_to_vec().into())
}

/// The vectors of a list, each of this many bytes, one after the other. `cover` is told how many bytes
/// there are so far.
fn list_of_vectors(
    vector_type: VectorType,
    bytes: usize,
    list: &str,
    cover: impl Fn(usize) -> Result<(), Refusal>,
) -> Result<Vec<u8>, Refusal> {
    let mut all = Vec::new();
    json::each_item(list, |i, item| {
        let one = vector::encode(vector_type, item).and_then(|one| match one.len() {
            len if len == bytes => Ok(one),
            len => Err(format!(
                "dim mismatch: it has {len} bytes, and those of the field have {bytes}"
            )),
        });
        all.extend(one.map_err(|problem| Refusal::invalid(format!("vector {i}: {problem}")))?);
        cover(all.len())
    })?;
    Ok(all)
}
