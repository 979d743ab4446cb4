//! Queries by element: with an `element_filter`, limit and offset count elements, and the answer says
//! which elements of each row passed.
//!
//! Nodes return the rows that have such an element, with the fields that the condition reads. Each row
//! has at least one, so as many rows as elements are enough.

use std::sync::Arc;

use arrow_array::{BooleanArray, RecordBatch};
use arrow_select::filter::filter_record_batch;
use holdfast_expr::Predicate;
use holdfast_proto::{
    kv::Params,
    milvus::{milvus::ElementIndices, schema::LongArray},
};
use holdfast_segment::filter::passing_offsets;
use holdfast_types::{CollectionSchema, DataType, Failure, FieldId, Pk, PkList, columns};

use crate::{Proxy, read::memory::ReadMemory};

/// The parameter with the primary key of the last element that an iterator returned.
const LAST_KEY: &str = "query_iter_last_pk";
/// The parameter with the array offset of the last element that an iterator returned.
const LAST_OFFSET: &str = "query_iter_last_element_offset";
/// Memory for the list of a row's offsets, and for each of them, as a message and encoded.
const ROW_BYTES: u64 = 64;
const OFFSET_BYTES: u64 = 16;
/// What a client can do if there is no memory for the offsets.
const REMEDY: &str = "query results: ask for fewer elements at a time, or raise memory_budget";

/// What a query by element asks for.
#[derive(Clone)]
pub(crate) struct ElementQuery {
    /// The `element_filter`, without the conditions on rows.
    condition: Arc<Predicate>,
    /// The last element that an iterator has returned. The filter passes its row again.
    cursor: Option<(Pk, i64)>,
}

impl ElementQuery {
    /// Parses an element-level query. `None` if the filter has no `element_filter`.
    ///
    /// # Errors
    /// `InvalidArgument`: the cursor of an iterator is wrong, or the query can have none.
    pub(crate) fn of(
        filter: Option<&Predicate>,
        params: &Params,
        schema: &CollectionSchema,
    ) -> Result<Option<Self>, Failure> {
        let cursor = cursor(params, schema)?;
        match filter.and_then(Predicate::element_filter) {
            Some((_, condition)) => Ok(Some(Self {
                condition: Arc::new(condition.clone()),
                cursor,
            })),
            None if cursor.is_some() => Err(params.invalid(
                LAST_OFFSET,
                "query iterator cursor is only supported for element-level query: the filter has no element_filter",
            )),
            None => Ok(None),
        }
    }

    /// The page of at most `limit` elements after the first `offset`, before any row is read.
    pub(crate) fn page(&self, proxy: &Proxy, offset: usize, limit: Option<usize>) -> ElementPage {
        ElementPage {
            query: self.clone(),
            skipped: offset,
            left: limit.unwrap_or(usize::MAX),
            indices: Vec::new(),
            memory: ReadMemory::new(&proxy.budget),
        }
    }
}

fn cursor(params: &Params, schema: &CollectionSchema) -> Result<Option<(Pk, i64)>, Failure> {
    let key = params.text(LAST_KEY);
    let offset = params.text(LAST_OFFSET);
    if key.is_none() && offset.is_none() {
        return Ok(None);
    }
    // pymilvus sends `iterator=False` while its iterator skips to the offset.
    if params.boolean("iterator")?.is_none() {
        return Err(Failure::invalid(format!(
            "invalid query iterator cursor params: {LAST_KEY} and {LAST_OFFSET} can only be used when iterator=true"
        )));
    }
    let (Some(key), Some(offset)) = (key, offset) else {
        return Err(Failure::invalid(format!(
            "incomplete query iterator cursor params: {LAST_KEY} and {LAST_OFFSET} must be provided together"
        )));
    };
    let offset = offset.parse::<i64>().ok().filter(|offset| *offset >= 0);
    let offset = offset.ok_or_else(|| {
        let problem = "value for query iterator last element offset is invalid, expected a non-negative integer";
        params.invalid(LAST_OFFSET, problem)
    })?;
    let key = if schema.client_primary().data_type == DataType::Int64 {
        Pk::Int(key.parse().map_err(|_| {
            let problem =
                "value for query iterator last primary key is invalid, expected an integer";
            params.invalid(LAST_KEY, problem)
        })?)
    } else {
        Pk::Str(key.into())
    };
    Ok(Some((key, offset)))
}

/// The elements of an answer, collected while its rows are read.
pub(crate) struct ElementPage {
    query: ElementQuery,
    /// Number of elements that are still to be skipped.
    skipped: usize,
    /// Number of elements for which the page still has room.
    left: usize,
    /// The matching element offsets of each row of the answer.
    indices: Vec<ElementIndices>,
    memory: ReadMemory,
}

impl ElementPage {
    /// Adds the fields that [`Self::take`] reads.
    pub(crate) fn add_fields(&self, fields: &mut Vec<FieldId>) {
        for field in self.query.condition.fields() {
            if !fields.contains(&field) {
                fields.push(field);
            }
        }
    }

    /// Number of rows that may pass the filter without an element for the page.
    pub(crate) fn spare_rows(&self) -> usize {
        usize::from(self.query.cursor.is_some())
    }

    /// Takes the elements of the next rows. Returns the rows that have some on the page.
    ///
    /// # Errors
    /// `QuotaExceeded` if there is no memory for their offsets.
    pub(crate) async fn take(
        &mut self,
        proxy: &Proxy,
        schema: &Arc<CollectionSchema>,
        rows: RecordBatch,
    ) -> Result<RecordBatch, Failure> {
        let query = self.query.clone();
        let schema = Arc::clone(schema);
        let mut skipped = self.skipped;
        let mut left = self.left;
        let bytes = rows.get_array_memory_size() as u64;
        let cut = proxy.pool.run_sized(bytes, move || {
            let mut offsets = query.offsets(&rows, &schema)?;
            for of_row in &mut offsets {
                let skip = skipped.min(of_row.len());
                of_row.drain(..skip);
                of_row.truncate(left);
                skipped -= skip;
                left -= of_row.len();
            }
            let kept: BooleanArray = offsets.iter().map(|o| Some(!o.is_empty())).collect();
            let rows = filter_record_batch(&rows, &kept)
                .map_err(|e| Failure::internal(format!("rows can't be selected: {e}")))?;
            offsets.retain(|of_row| !of_row.is_empty());
            Ok::<_, Failure>((rows, offsets, skipped, left))
        });
        let (rows, offsets, skipped, left) = cut.await??;
        let bytes = ROW_BYTES * offsets.len() as u64 + OFFSET_BYTES * (self.left - left) as u64;
        self.memory.reserve(bytes, REMEDY)?;
        self.skipped = skipped;
        self.left = left;
        let of_rows = offsets.into_iter().map(|data| ElementIndices {
            indices: Some(LongArray { data }),
        });
        self.indices.extend(of_rows);
        Ok(rows)
    }

    /// Whether the limit is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.left == 0
    }

    /// The offsets of the elements, row by row.
    pub(crate) fn into_indices(self) -> Vec<ElementIndices> {
        self.indices
    }
}

impl ElementQuery {
    /// The offsets of each row's elements that pass, without those up to the cursor.
    fn offsets(
        &self,
        rows: &RecordBatch,
        schema: &CollectionSchema,
    ) -> Result<Vec<Vec<i64>>, Failure> {
        let mut offsets = passing_offsets(&self.condition, rows, schema)?;
        if let Some((last_key, last_offset)) = &self.cursor {
            let keys = columns::column(rows, schema.client_primary().id)
                .and_then(|keys| PkList::from_array(keys))
                .ok_or_else(|| Failure::internal("rows without their primary key"))?;
            if let Some(row) = keys.iter().position(|key| key == *last_key) {
                offsets[row].retain(|offset| offset > last_offset);
            }
        }
        Ok(offsets)
    }
}
