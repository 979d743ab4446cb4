//! A search by text that names no field: a hybrid search of all fields that functions compute from texts.

use std::sync::Arc;

use holdfast_meta::CollectionMeta;
use holdfast_proto::{
    kv::{self, Params},
    milvus::{
        common::{KeyValuePair, PlaceholderGroup, PlaceholderType},
        milvus::{SearchRequest, search_request::SearchInput},
        schema::FunctionScore,
    },
};
use holdfast_ranking::{order_by::ORDER_BY, rank::Ranker};
use holdfast_types::{CollectionSchema, Failure, FieldId, FieldSchema};
use prost::Message;

use crate::{
    Proxy,
    read::{
        groups,
        highlight::Highlighter,
        hybrid::{self, Hybrid},
        memory::ReadMemory,
        output::Output,
        plan,
        rerank::{self, Rerank},
        search::{self, Input, Search},
        window,
    },
};

const ANNS_FIELD: &str = "anns_field";
/// The `anns_field` that means all fields, even if the collection has a default one.
const ALL: &str = "*";
/// The number of hits of each field that are ranked for the first this many places, whatever the limit is.
const FIRST_POOL: usize = 100;
/// Minimum number of a group's hits in each field that are ranked. The best row of a group is often second or
/// third in both fields.
const RANKED_GROUP_HITS_MIN: usize = 5;
/// The parameters that apply to the ranked hits, and not to those of each field.
const OF_RANKED_HITS: [&str; 3] = ["topk", "offset", "round_decimal"];

/// The fields that a search covers, unless its `anns_field` or the collection's default decides that.
pub(super) fn chosen<'s>(
    schema: &'s CollectionSchema,
    request: &SearchRequest,
) -> Result<Option<Vec<&'s FieldSchema>>, Failure> {
    let named = kv::get(&request.search_params, ANNS_FIELD).unwrap_or_default();
    let takes_texts = |field: &&FieldSchema| schema.function_of(field.id).is_some();
    let fields = || Vec::from_iter(schema.visible_vectors().filter(takes_texts));
    if named == ALL {
        let fields = fields();
        if fields.is_empty() || !has_texts(request) {
            return Err(Failure::invalid(
                "anns_field: \"*\" needs texts to search for, and a field that a function computes from texts; for a vector, name its field",
            ));
        }
        return Ok(Some(fields));
    }
    let is_by_default =
        schema.functions.is_empty() || schema.default_anns_field().filter(takes_texts).is_some();
    if !named.is_empty() || is_by_default || !has_texts(request) {
        return Ok(None);
    }
    // The name may also be in the nested object.
    let is_named = params(request)?
        .text(ANNS_FIELD)
        .is_some_and(|name| !name.is_empty());
    Ok((!is_named).then(fields))
}

/// Whether the queries are texts. What is wrong with them is reported when the search is parsed.
fn has_texts(request: &SearchRequest) -> bool {
    let Some(SearchInput::PlaceholderGroup(bytes)) = &request.search_input else {
        return false;
    };
    PlaceholderGroup::decode(bytes.clone()).is_ok_and(|group| {
        let first = group.placeholders.first();
        first.is_some_and(|it| it.r#type() == PlaceholderType::VarChar)
    })
}

fn params(request: &SearchRequest) -> Result<Params, Failure> {
    Params::first_wins("search_params", &request.search_params)?.flatten("params")
}

/// Makes a search use this field.
pub(super) fn name_field(params: &mut Vec<KeyValuePair>, field: &FieldSchema) {
    params.retain(|pair| pair.key != ANNS_FIELD);
    params.push(kv::pair(ANNS_FIELD, &field.name));
}

/// Parses a search of several fields.
pub(super) fn parse(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    mut request: SearchRequest,
    fields: &[&FieldSchema],
    output: Output,
    memory: &mut ReadMemory,
) -> Result<Hybrid, Failure> {
    let params = params(&request)?;
    if let Some(option) = option_of_one_field(&request, &params)? {
        let names = Vec::from_iter(fields.iter().map(|it| it.name.as_str())).join(" and ");
        return Err(Failure::invalid(format!(
            "{option} applies to the search of one field, but this text is searched in {names}: name one of them as anns_field"
        )));
    }
    let limit = window::number(&params, "topk")?;
    let limit = limit.ok_or_else(|| params.invalid("topk", "topk is required: pass limit"))?;
    let offset = window::number(&params, "offset")?.unwrap_or(0);
    let (limit, offset) = window::of_search(meta, limit, offset)?;

    let shared = params.iter();
    request.search_params = kv::to_wire(shared.filter(|(key, _)| !OF_RANKED_HITS.contains(key)));
    let topk = kv::pair("topk", FIRST_POOL.to_string());
    request.search_params.push(topk);
    let rerank = match take_ranker(&mut request)? {
        Some(ranker) => hybrid::reranker(&ranker, meta, fields.len(), memory)?,
        None => Rerank::Scores {
            ranker: Ranker::of(&Params::default(), fields.len())?,
            decay: None,
        },
    };
    let highlighter = request.highlighter.take();
    let mut searches = Vec::with_capacity(fields.len());
    for field in fields {
        let mut request = request.clone();
        name_field(&mut request.search_params, field);
        searches.push(search::parse(&proxy.plans, meta, request, memory)?);
    }
    let grouping = groups::of_hybrid(&meta.schema, &params, &searches)?;
    for group_by in searches.iter_mut().flat_map(|it| &mut it.plan.group_by) {
        group_by.group_size = group_by.group_size.max(RANKED_GROUP_HITS_MIN);
    }
    let highlighter = highlighter.map(|it| Highlighter::of(&it, meta, marked(meta, &searches)));
    Ok(Hybrid {
        highlighter: highlighter.transpose()?,
        ranks_across_groups: grouping.is_some(),
        first_pool: Some(FIRST_POOL),
        grouping,
        digits: plan::round_decimal(&params)?,
        searches,
        rerank,
        offset,
        limit,
        output,
    })
}

/// The first option of a request that has no meaning for the fused hits of several fields.
fn option_of_one_field(
    request: &SearchRequest,
    params: &Params,
) -> Result<Option<&'static str>, Failure> {
    for key in ["iterator", "explain"] {
        if params.boolean(key)? == Some(true) {
            return Ok(Some(key));
        }
    }
    if request.search_aggregation.is_some() {
        return Ok(Some("search_aggregation"));
    }
    if !request.function_chains.is_empty() {
        return Ok(Some("function_chains"));
    }
    let is_given = |key: &&str| params.text(key).is_some_and(|it| !it.trim().is_empty());
    let keys = ["metric_type", "radius", "range_filter", ORDER_BY];
    Ok(keys.into_iter().find(is_given))
}

/// Takes the function that ranks the hits of all fields out of a request. Its boosts stay, for each field.
fn take_ranker(request: &mut SearchRequest) -> Result<Option<FunctionScore>, Failure> {
    let Some(score) = &mut request.function_score else {
        return Ok(None);
    };
    let mut ranker = FunctionScore::default();
    for function in std::mem::take(&mut score.functions) {
        let params = rerank::ranker_params("function_score", &function.params)?;
        let name = params.text("reranker").unwrap_or_default();
        if name.eq_ignore_ascii_case("boost") {
            score.functions.push(function);
        } else {
            ranker.functions.push(function);
        }
    }
    Ok(Some(ranker).filter(|it| !it.functions.is_empty()))
}

/// The texts of the queries, with each field in which they are searched by keywords.
fn marked<'s>(
    meta: &CollectionMeta,
    searches: &'s [Search],
) -> impl Iterator<Item = (FieldId, &'s [String])> {
    searches.iter().filter_map(|search| {
        let function = meta.schema.bm25_of(search.plan.field.id)?;
        match &search.input {
            Input::Texts(texts) => Some((function.input, &*texts.texts)),
            Input::Vectors(_) | Input::Keys(_) => None,
        }
    })
}
