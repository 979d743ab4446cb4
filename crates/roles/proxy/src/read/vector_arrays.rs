//! Which searches in the vectors of an array of structs are allowed.
//!
//! With a `MAX_SIM` metric, each query is a list of vectors and each hit a row. With any other, each
//! query is a vector and each hit an element.

use holdfast_expr::Predicate;
use holdfast_index::{DistanceRange, QueryVector};
use holdfast_proto::{kv::Params, placeholder};
use holdfast_ranking::collapse::{self, Collapse};
use holdfast_segment::{GroupBy, MaxSimParams};
use holdfast_types::{CollectionSchema, Failure};

use crate::read::{
    plan::SearchPlan,
    search::{Input, Search},
};

impl SearchPlan {
    /// Whether the hits are elements of an array of structs.
    pub(crate) fn is_by_element(&self) -> bool {
        self.field.data_type.is_vector_array() && !self.metric.is_max_sim()
    }
}

/// Parses the effort parameters of a `MAX_SIM` search.
pub(super) fn max_sim_params(params: &Params) -> Result<MaxSimParams, Failure> {
    let ann_ratio = params.number::<f32>("retrieval_ann_ratio")?;
    if let Some(ratio) = ann_ratio.filter(|ratio| *ratio <= 0.0) {
        return Err(params.invalid(
            "retrieval_ann_ratio",
            format_args!("{ratio} is not greater than 0"),
        ));
    }
    let candidates = params.number::<u32>("max_sim_candidates")?;
    if candidates == Some(0) {
        return Err(params.invalid("max_sim_candidates", "it must be at least 1"));
    }
    // Scores are exact either way.
    params.boolean("emb_list_rerank")?;
    Ok(MaxSimParams {
        ann_ratio,
        candidates: candidates.map(|count| count as usize),
    })
}

/// Decodes the queries for a field with arrays of vectors.
pub(super) fn queries(
    bytes: &bytes::Bytes,
    plan: &SearchPlan,
) -> Result<Vec<QueryVector>, Failure> {
    let given = placeholder::vectors_or_lists(bytes, &plan.field.element())?;
    let problem = match (plan.metric.is_max_sim(), given.are_lists) {
        (true, true) | (false, false) => return Ok(given.queries),
        (true, false) => {
            "requires embedding list search, but search data is plain vector: pass an EmbeddingList for each query"
        }
        (false, true) => {
            "does not support embedding list search, but search data is embedding list: pass vectors, or index the field with a MAX_SIM metric"
        }
    };
    Err(Failure::invalid(format!(
        "search type mismatch for VECTOR_ARRAY field {}: metric_type {} {problem}",
        plan.field.name, plan.metric
    )))
}

/// Refuses an `element_filter` unless the hits are the elements that it is about.
pub(super) fn check_filter(plan: &SearchPlan, filter: Option<&Predicate>) -> Result<(), Failure> {
    match filter.and_then(Predicate::element_filter) {
        Some((parent, _)) if !plan.is_by_element() || plan.field.parent != Some(parent) => {
            Err(Failure::invalid(
                "element_filter is only supported for element-level search on vector sub-fields of the same struct array; use MATCH_ANY/MATCH_* for row-level vector search",
            ))
        }
        _ => Ok(()),
    }
}

/// Checks a search that is not part of a hybrid one.
pub(super) fn check(search: &Search, schema: &CollectionSchema) -> Result<(), Failure> {
    let plan = &search.plan;
    if plan.collapse.is_some() {
        return Err(Failure::invalid(format!(
            "{} is only supported in a hybrid search: for one hit of each row, group by the primary key",
            collapse::KEY
        )));
    }
    if !plan.field.data_type.is_vector_array() {
        return Ok(());
    }
    check_input(search)?;
    if plan.metric.is_max_sim() {
        let what = if plan.is_iterator {
            "search iterator"
        } else if plan.within != DistanceRange::ALL {
            "range search"
        } else if plan.group_by.is_some() {
            "group by"
        } else {
            return Ok(());
        };
        return Err(Failure::invalid(format!(
            "{what} is not supported for multi-search-multi on embedding list fields: search by element for that"
        )));
    }
    if plan.is_iterator && plan.iterator.is_none() {
        return Err(Failure::invalid(
            "legacy search iterator is not supported for element-level search; use search iterator v2",
        ));
    }
    match &plan.group_by {
        Some(group_by) if !is_by_key(group_by, schema) => Err(Failure::invalid(
            "only group by primary key is supported for element-level search",
        )),
        _ => Ok(()),
    }
}

/// Validates the sub-searches of a hybrid search, after they were given its grouping. Unless all
/// find elements of the same struct, rows are ranked, and element-level searches collapse their
/// hits into rows.
pub(super) fn plan_hybrid(
    searches: &mut [Search],
    schema: &CollectionSchema,
) -> Result<(), Failure> {
    let parent = searches.first().and_then(|first| first.plan.field.parent);
    let mut plans = searches.iter().map(|search| &search.plan);
    let ranks_elements = plans.all(|plan| plan.is_by_element() && plan.field.parent == parent);
    for (i, search) in searches.iter_mut().enumerate() {
        let checked =
            check_input(search).and_then(|()| check_part(&search.plan, ranks_elements, schema));
        checked.map_err(|failure| failure.within(format_args!("requests[{i}]")))?;
        if search.plan.is_by_element() && !ranks_elements {
            search.plan.collapse.get_or_insert(Collapse::BEST);
        }
    }
    Ok(())
}

fn check_part(
    plan: &SearchPlan,
    ranks_elements: bool,
    schema: &CollectionSchema,
) -> Result<(), Failure> {
    let name = &plan.field.name;
    let scope = collapse::KEY;
    let is_max_sim = plan.metric.is_max_sim();
    let sum = plan.collapse.and_then(Collapse::name_if_sum);
    let problem = match (plan.collapse, &plan.group_by) {
        (Some(_), _) if !plan.is_by_element() => format!(
            "{scope} is only supported for element-level search on struct array vector sub-fields"
        ),
        _ if sum.is_some() && !plan.metric.larger_is_closer() => format!(
            "{scope}.collapse.strategy {} is only supported for positively related metrics: use max, avg or topk_avg",
            sum.unwrap_or_default()
        ),
        (Some(_), _) if ranks_elements => {
            format!("{scope} is not allowed for same-struct element-level hybrid search")
        }
        _ if is_max_sim && plan.within != DistanceRange::ALL => format!(
            "range search is not supported for vector array (embedding-list) fields in hybrid search, fieldName:{name}"
        ),
        (_, Some(_)) if is_max_sim => format!(
            "group by search is not supported for vector array (embedding-list) fields in hybrid search, fieldName:{name}"
        ),
        (_, Some(_)) if plan.is_by_element() && !ranks_elements => format!(
            "group by search is only supported for same-struct element-level vector array fields in hybrid search, fieldName:{name}"
        ),
        (_, Some(group_by)) if ranks_elements && !is_by_key(group_by, schema) => {
            "only group by primary key is supported for same-struct element-level vector array fields in hybrid search".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Failure::invalid(problem))
}

/// Why a search of a hybrid search can't be an iterator.
pub(super) fn no_iterator(plan: &SearchPlan) -> String {
    let reason = "iterators don't go with a hybrid search";
    let kind = match plan.metric.is_max_sim() {
        _ if plan.iterator.is_some() => {
            return format!("search iterator v2 is not supported for hybrid search: {reason}");
        }
        _ if !plan.field.data_type.is_vector_array() => return reason.to_owned(),
        true => "embedding-list",
        false => "element-level",
    };
    format!(
        "search iterator is not supported for vector array ({kind}) fields in hybrid search, fieldName:{}: {reason}",
        plan.field.name
    )
}

fn check_input(search: &Search) -> Result<(), Failure> {
    match search.input {
        Input::Keys(_) if search.plan.field.data_type.is_vector_array() => Err(Failure::invalid(
            "ids: array of vector is not supported for search by IDs: query the rows, and search for their vectors",
        )),
        _ => Ok(()),
    }
}

fn is_by_key(group_by: &GroupBy, schema: &CollectionSchema) -> bool {
    let mut fields = group_by.accesses();
    fields.all(|access| access.field == schema.client_primary().id)
}
