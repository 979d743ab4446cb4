//! The answer of a search: keys, scores, groups and output fields of the hits.

use bytes::Bytes;
use holdfast_node_api::read::HitLists;
use holdfast_proto::{
    field_data, ids,
    milvus::{common::HighlightResult, milvus, schema},
    status,
};
use holdfast_runtime::{MemoryKind, Reservation};
use holdfast_segment::{Explanation, Hit, RowRef};
use holdfast_types::{Coded, Failure, PkList};
use prost::Message;

use crate::{
    Proxy,
    read::{
        columns::AnswerColumns, explain, groups::Grouping, output::Output, plan::SearchPlan,
        view::View,
    },
    reply::Reply,
};

/// Memory that one step of reading output fields may need if all values are as large as the schema
/// allows.
const STEP_BYTES: u64 = 32 << 20;
/// The protobuf field number of `SearchResultData.fields_data`.
const FIELDS_DATA: u32 = 3;
/// The protobuf field number of `SearchResults.results`.
const RESULTS: u32 = 2;
/// What a client can do if there is no memory for output fields.
const REMEDY: &str =
    "output_fields: ask for fewer rows or fewer fields at a time, or raise memory_budget";

/// The results of a search.
pub(crate) struct Results {
    /// Everything except the output fields.
    data: schema::SearchResultData,
    /// The output fields as `fields_data`, if there are any, with the memory they take.
    columns: Option<(Vec<Bytes>, Reservation)>,
    /// The memory of highlighted texts in `data`.
    highlights: Option<Reservation>,
}

impl Results {
    /// Results that are all in `data`.
    pub(crate) fn without_columns(data: schema::SearchResultData) -> Self {
        Self {
            data,
            columns: None,
            highlights: None,
        }
    }

    /// Adds the group of each hit.
    pub(crate) fn add_groups(
        &mut self,
        grouping: &Grouping,
        view: &View,
        found: &[Vec<Hit>],
        output: &Output,
    ) -> Result<(), Failure> {
        let mut columns = grouping.columns(found, &view.meta.schema, &output.times)?;
        if grouping.is_legacy {
            self.data.group_by_field_value = columns.pop();
        } else {
            self.data.group_by_field_values = columns;
        }
        Ok(())
    }

    /// Adds highlighted texts, and the memory that they take.
    pub(crate) fn add_highlights(&mut self, results: Vec<HighlightResult>, memory: Reservation) {
        self.data.highlight_results = results;
        self.highlights = Some(memory);
    }

    /// Adds the recall of each query to the results.
    pub(crate) fn with_recalls(mut self, recalls: Vec<f32>) -> Self {
        self.data.recalls = recalls;
        self
    }

    /// Adds the work of the search as an output field.
    pub(crate) fn add_explanation(&mut self, explanation: &Explanation, effort: Option<f32>) {
        let column = explain::column(explanation, effort, self.data.scores.len());
        self.data.output_fields.push(column.field_name.clone());
        self.data.fields_data.push(column);
    }

    /// The answer of a call.
    pub(crate) fn into_reply(
        self,
        collection_name: String,
        session_ts: u64,
    ) -> Reply<milvus::SearchResults> {
        let Self {
            data,
            columns,
            // The answer is encoded right after this, and its bytes are counted.
            highlights: _,
        } = self;
        let mut message = milvus::SearchResults {
            status: Some(status::ok()),
            results: None,
            collection_name,
            session_ts,
        };
        let rows = data.scores.len() as u64;
        let Some((columns, mut memory)) = columns else {
            message.results = Some(data);
            return Reply {
                message,
                encoded: None,
                rows,
            };
        };
        let results = field_data::nested(RESULTS, data.encode_to_vec(), columns);
        memory.resize(results.iter().map(|piece| piece.len() as u64).sum());
        Reply {
            message,
            encoded: Some((results, memory)),
            rows,
        }
    }
}

/// Builds the answer: keys, scores and fields of the hits.
pub(crate) async fn answer(
    proxy: &Proxy,
    view: &View,
    found: HitLists,
    output: &Output,
    plan: &SearchPlan,
) -> Result<Results, Failure> {
    let scores = found
        .iter()
        .flatten()
        .map(|h| plan.score(h.distance))
        .collect();
    let mut results = collect(proxy, view, &found, output, scores).await?;
    if let Some(grouping) = &plan.grouping {
        results.add_groups(grouping, view, &found, output)?;
    }
    let data = &mut results.data;
    if let Some(iterator) = &plan.iterator {
        let last = found.last().and_then(|list| list.last());
        let exhausted = if plan.metric.larger_is_closer() {
            f32::MIN
        } else {
            f32::MAX
        };
        // The client needs the exact bound, even if the scores that it sees are rounded.
        let last_bound = last.map_or(iterator.last_bound.unwrap_or(exhausted), |h| {
            plan.metric.score(h.distance)
        });
        data.search_iterator_v2_results = Some(schema::SearchIteratorV2Results {
            cursor: String::new(),
            token: iterator.token.clone(),
            last_bound,
        });
    }
    Ok(results)
}

/// Keys, fields and `scores` of hits; the scores are in the order of the hits.
pub(crate) async fn collect(
    proxy: &Proxy,
    view: &View,
    found: &[Vec<Hit>],
    output: &Output,
    scores: Vec<f32>,
) -> Result<Results, Failure> {
    let primary = view.meta.schema.client_primary();
    let rows: Vec<RowRef> = found.iter().flatten().map(|h| h.row).collect();
    let keys: PkList = found.iter().flatten().map(|h| h.pk.clone()).collect();
    let count = |n: usize| i64::try_from(n).unwrap_or(i64::MAX);
    let columns = if output.fields.is_empty() {
        None
    } else {
        Some(output_columns(proxy, view, &rows, output).await?)
    };
    let elements = found.iter().flatten().filter_map(|hit| hit.element);
    let elements: Vec<i64> = elements.map(i64::from).collect();
    let data = schema::SearchResultData {
        element_indices: (!elements.is_empty()).then_some(schema::LongArray { data: elements }),
        num_queries: count(found.len()),
        top_k: found.last().map_or(0, |list| count(list.len())),
        scores,
        ids: Some(if keys.is_empty() {
            ids::none(primary)
        } else {
            ids::to_wire(keys)
        }),
        topks: found.iter().map(|list| count(list.len())).collect(),
        output_fields: output.names.clone(),
        primary_field_name: primary.name.clone(),
        ..Default::default()
    };
    Ok(Results {
        data,
        columns,
        highlights: None,
    })
}

/// Reads the output fields of rows, in steps for which there is memory.
async fn output_columns(
    proxy: &Proxy,
    view: &View,
    rows: &[RowRef],
    output: &Output,
) -> Result<(Vec<Bytes>, Reservation), Failure> {
    let schema = &view.meta.schema;
    let mut columns = AnswerColumns::new(proxy, output, schema, rows.len() as u64, REMEDY)?;
    let row_bytes = output.row_bytes_max(schema).max(1);
    let mut left = rows;
    loop {
        let count = (left.len() as u64).min(STEP_BYTES / row_bytes).max(1);
        let budget = &proxy.budget;
        let (count, memory) = budget
            .try_reserve_items(MemoryKind::Query, count, row_bytes)
            .map_err(|over| over.to_failure().within(REMEDY))?;
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let (step, rest) = left.split_at(count.min(left.len()));
        let batch = view.fetch(proxy, step, &output.fields).await?;
        drop(memory);
        columns.push(batch).await?;
        left = rest;
        if left.is_empty() {
            return Ok(columns.finish(FIELDS_DATA));
        }
    }
}
