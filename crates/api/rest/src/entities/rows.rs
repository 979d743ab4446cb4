//! The rows of an answer as JSON. They are written while they are sent: only the gRPC response and
//! one piece of text are in memory.

use std::{collections::HashSet, io, sync::Arc};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures::{StreamExt, stream};
use holdfast_proto::milvus::{
    common::HighlightResult,
    milvus,
    schema::{DataType, FieldData, IDs, SearchResultData},
};
use holdfast_runtime::{CpuPool, MemoryBudget, MemoryKind, Reservation};
use schemars::{Schema, SchemaGenerator, json_schema};

use crate::{
    call::Call,
    caller::Int64,
    entities::{
        aggregation,
        cell::{self, Cells, put},
    },
    json,
    refusal::Refusal,
    reply::{self, Reply},
};

/// The key of the score of a hit.
const DISTANCE: &str = "distance";
/// The key of a hit's highlighted fragments.
const HIGHLIGHT: &str = "highlight";
/// The key of an element's position in its array.
const OFFSET: &str = "offset";
/// The name of the primary key, if the gRPC response does not give it.
const PRIMARY: &str = "id";
/// Text is sent in pieces of about this many bytes.
const PIECE_BYTES: usize = 256 << 10;
/// Approximate overhead of a value over its bytes in the gRPC answer: numbers are shorter there,
/// and text has no allocation of its own.
const VALUE_BYTES: usize = 24;

/// An answer with rows.
pub(crate) struct RowsReply {
    first: Bytes,
    /// The rows that are not in `first`.
    rest: Option<Rows>,
    pool: Arc<CpuPool>,
}

impl RowsReply {
    /// The rows of a query.
    pub(super) async fn of_query(
        call: &Call,
        found: milvus::QueryResults,
        memory: Reservation,
    ) -> Result<Self, Refusal> {
        let mut rows = Rows::new(call, found.fields_data, &found.output_fields, memory);
        if !found.element_indices.is_empty() {
            // The element's offset replaces an output field with the same name.
            let offset = key(OFFSET);
            rows.columns.retain(|(name, _)| *name != offset);
            rows.names.insert(OFFSET.to_owned());
            rows.by_element = Some(ByElement::new(found.element_indices));
        }
        Self::new(call, rows).await
    }

    /// Builds the reply to a search: the hits of all query vectors in one list, and the number of
    /// hits per query.
    pub(super) async fn of_search(
        call: &Call,
        found: SearchResultData,
        memory: Reservation,
    ) -> Result<Self, Refusal> {
        if !found.agg_topks.is_empty() {
            return Self::of_buckets(call, found, memory).await;
        }
        let mut rows = Rows::new(call, found.fields_data, &found.output_fields, memory);
        rows.count = found.scores.len();
        let primary = match found.primary_field_name {
            name if name.is_empty() => PRIMARY.to_owned(),
            name => name,
        };
        if !rows.names.contains(&primary) {
            rows.ids = Some((key(&primary), found.ids.unwrap_or_default()));
            rows.names.insert(primary);
        }
        // The score replaces a field with this name.
        let score = key(DISTANCE);
        rows.columns.retain(|(name, _)| *name != score);
        rows.names.insert(DISTANCE.to_owned());
        if !found.highlight_results.is_empty() {
            let highlight = key(HIGHLIGHT);
            rows.columns.retain(|(name, _)| *name != highlight);
            rows.names.insert(HIGHLIGHT.to_owned());
        }
        // An output field named `offset` takes precedence over the element's offset.
        if let Some(elements) = found.element_indices
            && rows.names.insert(OFFSET.to_owned())
        {
            rows.elements = elements.data;
        }
        rows.highlights = found.highlight_results;
        rows.scores = found.scores;
        let counts: Vec<String> = found.topks.iter().map(i64::to_string).collect();
        let recalls = if found.recalls.is_empty() {
            String::new()
        } else {
            format!(",\"recalls\":{:?}", found.recalls)
        };
        rows.tail = format!("],\"topks\":[{}]{recalls}}}", counts.join(","));
        Self::new(call, rows).await
    }

    /// The buckets of a search with an aggregation, in one piece.
    async fn of_buckets(
        call: &Call,
        found: SearchResultData,
        mut memory: Reservation,
    ) -> Result<Self, Refusal> {
        let bytes = usize::try_from(memory.bytes()).unwrap_or(usize::MAX);
        let int64 = call.caller.int64;
        let text = call.compute(bytes, move || Ok(aggregation::answer(&found, int64)));
        let text = text.await?;
        memory.resize(text.len() as u64);
        Ok(Self {
            first: Bytes::from_owner(Accounted {
                text,
                _memory: memory,
            }),
            rest: None,
            pool: Arc::clone(&call.server.pool),
        })
    }

    async fn new(call: &Call, rows: Rows) -> Result<Self, Refusal> {
        let bytes = usize::try_from(rows.memory.bytes()).unwrap_or(usize::MAX);
        let (first, rest) = call.compute(bytes, move || Ok(rows.piece())).await?;
        Ok(Self {
            first,
            rest,
            pool: Arc::clone(&call.server.pool),
        })
    }
}

impl Reply for RowsReply {
    fn respond(self) -> Response {
        let Self { first, rest, pool } = self;
        if rest.is_none() {
            return ([reply::JSON], first).into_response();
        }
        let others = stream::unfold(rest, move |rest| {
            let pool = Arc::clone(&pool);
            async move {
                let rows = rest?;
                Some(match pool.run(move || rows.piece()).await {
                    Ok((piece, rest)) => (Ok(piece), rest),
                    // The client sees a truncated response.
                    Err(cancelled) => (Err(io::Error::other(cancelled)), None),
                })
            }
        });
        let pieces = stream::iter([Ok(first)]).chain(others);
        ([reply::JSON], Body::from_stream(pieces)).into_response()
    }

    fn schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "object",
            "properties": {
                "code": { "const": 0 },
                "cost": { "const": 0 },
                "data": {
                    "type": "array",
                    "items": { "type": "object" },
                    "description": "One object per row, with its output fields. A query with an `element_filter` has one per element, with its `offset`. Hits of a search also have `distance`, `offset` if they are elements, and `highlight` if the search has a highlighter. With `searchAggregation`, one object with `buckets` per query vector.",
                },
                "recalls": {
                    "type": "array",
                    "items": { "type": "number" },
                    "description": "Searches with `enable_recall_calculation` only: the recall of each query vector.",
                },
                "topks": {
                    "type": "array",
                    "items": { "type": "integer" },
                    "description": "Searches only: the number of hits of each query vector.",
                },
            },
        })
    }
}

/// Rows that are being written.
struct Rows {
    count: usize,
    next: usize,
    /// The output fields, each with its key in front of its values.
    columns: Vec<(String, Cells)>,
    dynamic: Option<Dynamic>,
    /// The JSON keys in use, so that no row has a duplicate key.
    names: HashSet<String>,
    ids: Option<(String, IDs)>,
    scores: Vec<f32>,
    /// For an element-level search, the array offset of each hit.
    elements: Vec<i64>,
    by_element: Option<ByElement>,
    /// The highlights of each field, with an entry for each row.
    highlights: Vec<HighlightResult>,
    int64: Int64,
    /// The JSON text that follows the rows.
    tail: String,
    budget: Arc<MemoryBudget>,
    memory: Reservation,
}

/// The state of writing an element-level query, in which a row is repeated for each matching
/// element.
struct ByElement {
    /// The elements of the rows after the current one.
    rows: std::vec::IntoIter<milvus::ElementIndices>,
    /// The current row as an object, without its closing brace.
    row: Vec<u8>,
    /// The offsets of the current row's elements that are not written yet.
    offsets: std::vec::IntoIter<i64>,
}

impl ByElement {
    fn new(rows: Vec<milvus::ElementIndices>) -> Self {
        Self {
            rows: rows.into_iter(),
            row: Vec::new(),
            offsets: Vec::new().into_iter(),
        }
    }
}

/// The dynamic field.
struct Dynamic {
    cells: Cells,
    /// The keys that were asked for. `None` for all.
    wanted: Option<HashSet<String>>,
}

impl Rows {
    fn new(
        call: &Call,
        fields: Vec<FieldData>,
        wanted: &[String],
        mut memory: Reservation,
    ) -> Self {
        let mut columns = Vec::with_capacity(fields.len());
        let mut dynamic = None;
        let mut names = HashSet::new();
        for field in fields {
            if field.is_dynamic && field.r#type() == DataType::Json {
                let has_all = wanted.contains(&field.field_name);
                dynamic = Some((Cells::new(field), has_all));
            } else {
                names.insert(field.field_name.clone());
                columns.push((key(&field.field_name), Cells::new(field)));
            }
        }
        let dynamic = dynamic.map(|(cells, has_all)| Dynamic {
            cells,
            wanted: (!has_all).then(|| wanted.iter().cloned().collect()),
        });
        let first = columns.first().map(|(_, cells)| cells);
        let first = first.or(dynamic.as_ref().map(|dynamic| &dynamic.cells));
        let count = first.map_or(0, Cells::rows);
        let values = count * (columns.len() + usize::from(dynamic.is_some()));
        memory.resize(memory.bytes() + (VALUE_BYTES * values) as u64);
        Self {
            count,
            next: 0,
            columns,
            dynamic,
            names,
            ids: None,
            scores: Vec::new(),
            elements: Vec::new(),
            by_element: None,
            highlights: Vec::new(),
            int64: call.caller.int64,
            tail: "]}".to_owned(),
            budget: Arc::clone(&call.server.budget),
            memory,
        }
    }

    /// Writes the next piece of text. Returns it with the rows that are left.
    fn piece(mut self) -> (Bytes, Option<Self>) {
        let mut text = Vec::new();
        let mut is_first =
            self.next == 0 && self.by_element.as_ref().is_none_or(|e| e.row.is_empty());
        if is_first {
            text.extend(br#"{"code":0,"cost":0,"data":["#);
        }
        while self.next < self.count && text.len() < PIECE_BYTES {
            if !std::mem::take(&mut is_first) {
                text.push(b',');
            }
            let is_written = match self.by_element.take() {
                Some(elements) => self.write_element(elements, &mut text),
                None => {
                    self.write_row(&mut text);
                    true
                }
            };
            self.next += usize::from(is_written);
        }
        let is_last = self.next == self.count;
        if is_last {
            text.extend(self.tail.as_bytes());
        }
        let memory = self.budget.charge(MemoryKind::Query, text.len() as u64);
        let piece = Bytes::from_owner(Accounted {
            text,
            _memory: memory,
        });
        (piece, (!is_last).then_some(self))
    }

    fn write_row(&mut self, out: &mut Vec<u8>) {
        out.push(b'{');
        let begin = out.len();
        if let Some((key, ids)) = &self.ids {
            out.extend(key.as_bytes());
            cell::write_id(out, ids, self.next, self.int64);
        }
        for (key, cells) in &mut self.columns {
            separate(out, begin);
            out.extend(key.as_bytes());
            cells.write_next(out, self.int64);
        }
        if let Some(dynamic) = &mut self.dynamic {
            dynamic.write_next(out, begin, &self.names);
        }
        if let Some(score) = self.scores.get(self.next) {
            separate(out, begin);
            out.extend(key(DISTANCE).as_bytes());
            put(out, score);
        }
        if let Some(element) = self.elements.get(self.next) {
            separate(out, begin);
            out.extend(key(OFFSET).as_bytes());
            put(out, element);
        }
        if !self.highlights.is_empty() {
            separate(out, begin);
            out.extend(key(HIGHLIGHT).as_bytes());
            self.write_highlights(out);
        }
        out.push(b'}');
    }

    /// Writes the next row with the offset of its next element. Returns whether that was the row's
    /// last element.
    fn write_element(&mut self, mut elements: ByElement, out: &mut Vec<u8>) -> bool {
        if elements.offsets.len() == 0 {
            let offsets = elements.rows.next().and_then(|row| row.indices);
            elements.offsets = offsets.unwrap_or_default().data.into_iter();
            elements.row.clear();
            self.write_row(&mut elements.row);
            elements.row.pop();
        }
        let begin = out.len() + 1;
        out.extend(&elements.row);
        separate(out, begin);
        out.extend(key(OFFSET).as_bytes());
        put(out, &elements.offsets.next());
        out.push(b'}');
        let is_last = elements.offsets.len() == 0;
        self.by_element = Some(elements);
        is_last
    }

    /// Writes the fragments of the next row: an object with a member for each field.
    fn write_highlights(&self, out: &mut Vec<u8>) {
        out.push(b'{');
        let begin = out.len();
        for field in &self.highlights {
            if let Some(data) = field.datas.get(self.next) {
                separate(out, begin);
                out.extend(key(&field.field_name).as_bytes());
                let fragments = serde_json::json!({
                    "fragments": data.fragments,
                    "scores": data.scores,
                });
                out.extend(fragments.to_string().as_bytes());
            }
        }
        out.push(b'}');
    }
}

impl Dynamic {
    /// Writes the dynamic keys of the next row beside its fields.
    fn write_next(&mut self, out: &mut Vec<u8>, begin: usize, taken: &HashSet<String>) {
        let Some(object) = self.cells.next_json() else {
            return;
        };
        let wanted = &self.wanted;
        let written = json::each_member(object, |name, value| {
            let is_wanted = wanted.as_ref().is_none_or(|wanted| wanted.contains(&*name));
            if is_wanted && !taken.contains(&*name) {
                separate(out, begin);
                out.extend(key(&name).as_bytes());
                out.extend(value.as_bytes());
            }
            Ok(())
        });
        if let Err(refusal) = written {
            tracing::error!(problem = refusal.message, "a row has damaged dynamic keys");
        }
    }
}

/// Writes a comma, unless the object that began at `begin` is still empty.
fn separate(out: &mut Vec<u8>, begin: usize) {
    if out.len() > begin {
        out.push(b',');
    }
}

/// A key with its quotes and colon.
fn key(name: &str) -> String {
    format!("{}:", serde_json::Value::from(name))
}

/// Response text that counts against the memory budget until it is sent.
struct Accounted {
    text: Vec<u8>,
    _memory: Reservation,
}

impl AsRef<[u8]> for Accounted {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}
