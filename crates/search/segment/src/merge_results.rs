//! Merges the results of several segments.

use arrow_array::{Array, RecordBatch, RecordBatchOptions, UInt32Array, UInt64Array};
use arrow_select::{concat::concat_batches, interleave::interleave, take::take_record_batch};
use holdfast_types::{Pk, schema::TIMESTAMP_FIELD};

use crate::{
    GroupBy, GroupValue, Hit, Rows, SearchSpec, SegmentError,
    grouping::best_groups,
    table::{key_at, timestamps},
};

/// The `top_k` hits of the lowest rank over all segments, ordered by distance, key and element. The result
/// is the same if some of the parts are merged first. Of several rows with the same key, only the newest
/// is kept, even if it is not the nearest. With `group_by`, the best `top_k` groups, with the rows of a
/// group adjacent.
#[must_use]
pub fn merge_hits(
    parts: impl IntoIterator<Item = Vec<Hit>>,
    top_k: usize,
    group_by: Option<&GroupBy>,
) -> Vec<Hit> {
    let mut parts = parts.into_iter().filter(|part| !part.is_empty());
    let mut hits = parts.next().unwrap_or_default();
    hits.extend(parts.flatten());
    best_of(hits, top_k, group_by)
}

/// The body of [`merge_hits`]. It is not generic, so that it is compiled once.
fn best_of(mut hits: Vec<Hit>, top_k: usize, group_by: Option<&GroupBy>) -> Vec<Hit> {
    if may_repeat_keys(&hits) {
        // Newest first within a key, so that older versions are recognised.
        hits.sort_by(|a, b| {
            a.pk.cmp(&b.pk)
                .then(b.ts.cmp(&a.ts))
                .then((a.element, a.row).cmp(&(b.element, b.row)))
                // A segment that was searched twice has some hits twice.
                .then(a.rank.total_cmp(&b.rank))
                .then(b.exceeds_share.cmp(&a.exceeds_share))
        });
        hits.dedup_by(|next, kept| {
            next.pk == kept.pk && (next.ts != kept.ts || next.element == kept.element)
        });
    }
    let by_distance = |a: &Hit, b: &Hit| {
        let by_distance = a.distance.total_cmp(&b.distance);
        by_distance.then_with(|| a.identity().cmp(&b.identity()))
    };
    if group_by.is_none() && hits.len() > top_k {
        hits.sort_by(|a, b| a.rank.total_cmp(&b.rank).then_with(|| by_distance(a, b)));
        hits.truncate(top_k);
    }
    hits.sort_by(by_distance);
    match group_by {
        None => hits,
        Some(group_by) => {
            let grouped = hits.into_iter().map(|hit| {
                let group = hit.group.clone().unwrap_or(GroupValue::Null);
                (hit, group)
            });
            best_groups(grouped, top_k, group_by.group_size.max(1))
                .into_iter()
                .flatten()
                .map(|(hit, _)| hit)
                .collect()
        }
    }
}

/// Whether two hits may have the same key. This check sorts only numbers, which is far cheaper than
/// sorting the hits by key and back.
fn may_repeat_keys(hits: &[Hit]) -> bool {
    let number = |hit: &Hit| match &hit.pk {
        Pk::Int(key) => *key,
        Pk::Str(key) => crc32c::crc32c(key.as_bytes()).into(),
    };
    let mut numbers: Vec<i64> = hits.iter().map(number).collect();
    numbers.sort_unstable();
    numbers.windows(2).any(|pair| pair[0] == pair[1])
}

/// Merges what several nodes found for the same query vectors: one list per vector from each node,
/// ordered as [`merge_hits`] orders them.
#[must_use]
pub fn merge_hit_lists(mut found: Vec<Vec<Vec<Hit>>>, spec: &SearchSpec) -> Vec<Vec<Hit>> {
    let mut parts = Vec::new();
    let merge = |query: usize| {
        let lists = found.iter_mut().filter_map(|lists| lists.get_mut(query));
        parts.extend(lists.filter(|it| !it.is_empty()).map(std::mem::take));
        match parts.len() {
            0 | 1 => parts.pop().unwrap_or_default(),
            _ => merge_hits(parts.drain(..), spec.top_k, spec.group_by.as_ref()),
        }
    };
    (0..spec.queries.len()).map(merge).collect()
}

/// Merges rows that several nodes have fetched into one batch. Each part has its rows and their
/// positions in the result. Together, the positions must be the numbers from 0 to the number of
/// rows.
///
/// # Errors
/// [`SegmentError::Internal`] if the parts have different columns, or if rows and positions do not
/// match.
pub fn merge_fetched(parts: &[(Vec<usize>, RecordBatch)]) -> Result<RecordBatch, SegmentError> {
    let defect = |problem: &str| SegmentError::Internal(problem.to_owned());
    let Some((_, first)) = parts.first() else {
        return Err(defect("no parts to merge"));
    };
    let places: usize = parts.iter().map(|(places, _)| places.len()).sum();
    let mut row_at = vec![None; places];
    let places = parts.iter().flat_map(|(places, _)| places);
    for (row, place) in (0u32..).zip(places) {
        *row_at
            .get_mut(*place)
            .ok_or_else(|| defect("a position beyond the last row"))? = Some(row);
    }
    let order: UInt32Array = row_at.into_iter().collect();
    if order.null_count() > 0 || parts.iter().any(|(p, batch)| p.len() != batch.num_rows()) {
        return Err(defect("rows and positions do not match"));
    }
    let all = concat_batches(first.schema_ref(), parts.iter().map(|(_, batch)| batch))?;
    Ok(take_record_batch(&all, &order)?)
}

/// The rows of all segments, ordered by key. Has the newest row of each key, and at most `limit`
/// rows. If a part was truncated, the result ends where that part does, because rows may be missing
/// there.
///
/// # Errors
/// [`SegmentError::Internal`] if the parts have different columns.
pub fn merge_rows(parts: Vec<Rows>, limit: Option<usize>) -> Result<Rows, SegmentError> {
    let mut end: Option<Pk> = None;
    for rows in parts.iter().filter(|rows| rows.is_cut) {
        end = [end, rows.last_key()?].into_iter().flatten().min();
    }
    let mut batches: Vec<RecordBatch> = parts.into_iter().map(|rows| rows.batch).collect();
    if batches.len() > 1 {
        // Parts without rows are only needed for their columns, if no part has rows.
        let filled = batches.iter().any(|batch| batch.num_rows() > 0);
        batches.retain(|batch| !filled || batch.num_rows() > 0);
        batches.truncate(if filled { usize::MAX } else { 1 });
    }
    let Some(first) = batches.first() else {
        return Err(SegmentError::Internal("no parts to merge".to_owned()));
    };
    if batches.len() == 1 {
        let rows = limit.unwrap_or(usize::MAX).min(first.num_rows());
        return Ok(Rows {
            batch: first.slice(0, rows),
            is_cut: end.is_some(),
        });
    }
    let mut order: Vec<(Pk, u64, usize, usize)> = Vec::new();
    for (part, batch) in batches.iter().enumerate() {
        let keys = batch.column(0);
        let timestamps: &UInt64Array = timestamps(batch)?;
        for row in 0..batch.num_rows() {
            order.push((key_at(&**keys, row)?, timestamps.value(row), part, row));
        }
    }
    order.sort_unstable_by(|a, b| {
        a.0.cmp(&b.0)
            .then(b.1.cmp(&a.1))
            .then((a.2, a.3).cmp(&(b.2, b.3)))
    });
    if let Some(end) = &end {
        order.truncate(order.partition_point(|row| row.0 <= *end));
    }
    order.dedup_by(|later, first| later.0 == first.0);
    order.truncate(limit.unwrap_or(usize::MAX));
    let addresses: Vec<(usize, usize)> = order.iter().map(|o| (o.2, o.3)).collect();
    let mut fields = Vec::new();
    let mut columns = Vec::new();
    for (i, field) in first.schema_ref().fields().iter().enumerate() {
        let mut nullable = field.is_nullable();
        let mut arrays: Vec<&dyn Array> = Vec::with_capacity(batches.len());
        for batch in &batches {
            let column = batch
                .columns()
                .get(i)
                .filter(|c| c.data_type() == field.data_type());
            let column = column.ok_or_else(|| {
                SegmentError::Internal(format!("parts differ in column {}", field.name()))
            })?;
            nullable |= column.null_count() > 0;
            arrays.push(&**column);
        }
        columns.push(interleave(&arrays, &addresses)?);
        fields.push(field.as_ref().clone().with_nullable(nullable));
    }
    let options = RecordBatchOptions::new().with_row_count(Some(addresses.len()));
    debug_assert!(
        first.num_columns() > 1
            && holdfast_types::columns::position(first.schema_ref(), TIMESTAMP_FIELD) == Some(1),
        "the first columns are key and timestamp"
    );
    Ok(Rows {
        batch: RecordBatch::try_new_with_options(
            arrow_schema::Schema::new(fields).into(),
            columns,
            &options,
        )?,
        is_cut: end.is_some(),
    })
}
