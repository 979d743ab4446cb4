//! Builds the results of reads, for growing and sealed segments.

use holdfast_index::{DistanceRange, Neighbor, SparseScoring};
use holdfast_types::{CollectionSchema, FieldSchema, Metric, Pk, RowIdx, SegmentId, Timestamp};

use crate::{FoundRow, GroupValue, Hit, Holder, RowRef, SearchSpec, SegmentError};

/// Checks that all queries fit the field, so that the distance kernels need no checks. Returns the
/// field.
pub(crate) fn check_search<'s>(
    schema: &'s CollectionSchema,
    spec: &SearchSpec,
) -> Result<&'s FieldSchema, SegmentError> {
    let field = schema
        .field_by_id(spec.field)
        .ok_or(SegmentError::UnknownField(spec.field))?;
    let vector = field.data_type.element_or_self().vector();
    let is_max_sim = spec.metric.is_max_sim();
    if !vector.is_some_and(|vector| spec.metric.of_vectors().applies_to(vector))
        || (is_max_sim && !field.data_type.is_vector_array())
    {
        return Err(SegmentError::Invalid(format!(
            "metric_type: {} does not apply to field {}, a {}",
            spec.metric, field.name, field.data_type
        )));
    }
    let has_statistics = matches!(spec.params.scoring, SparseScoring::Bm25 { .. });
    if has_statistics != (spec.metric == Metric::Bm25)
        || spec.params.minhash.is_some() != (spec.metric == Metric::MhJaccard)
    {
        return Err(SegmentError::Invalid(format!(
            "metric_type: {} with the scores of another metric",
            spec.metric
        )));
    }
    let dim = field.dim.unwrap_or(0) as usize;
    for query in spec.queries.iter() {
        let fits = if is_max_sim {
            query.dim() > 0 && query.dim().is_multiple_of(dim)
        } else {
            query.dim() == dim
        };
        if Some(query.data_type()) != vector || !fits {
            return Err(SegmentError::Invalid(format!(
                "query vector is a {} of {} dimensions, field {} is a {} of {dim}",
                query.data_type(),
                query.dim(),
                field.name,
                field.data_type
            )));
        }
    }
    if is_max_sim && (spec.group_by.is_some() || spec.within != DistanceRange::ALL) {
        return Err(SegmentError::Invalid(format!(
            "metric_type: a search by {} has neither groups nor a range",
            spec.metric
        )));
    }
    let of_elements = spec
        .filter
        .as_ref()
        .and_then(|filter| filter.element_filter());
    if field.data_type.is_vector_array()
        && of_elements.is_some_and(|(parent, _)| Some(parent) != field.parent)
    {
        return Err(SegmentError::Invalid(format!(
            "element_filter: field {} is in another struct",
            field.name
        )));
    }
    if let Some(group_by) = &spec.group_by {
        let grouped = schema
            .field_by_id(group_by.access.field)
            .ok_or(SegmentError::UnknownField(group_by.access.field))?;
        if grouped.data_type.is_vector() {
            return Err(SegmentError::Invalid(format!(
                "group_by_field: {} is a vector",
                grouped.name
            )));
        }
    }
    Ok(field)
}

/// Turns rows of a segment into hits. `versions` has the key and the timestamp of each.
pub(crate) fn hits(
    (segment, holder): (SegmentId, Holder),
    found: Vec<(Neighbor, Option<GroupValue>)>,
    versions: impl IntoIterator<Item = (Pk, Timestamp)>,
) -> Vec<Hit> {
    found
        .into_iter()
        .zip(versions)
        .map(|((neighbor, group), (pk, ts))| Hit {
            distance: neighbor.distance,
            rank: neighbor.distance,
            exceeds_share: false,
            pk,
            ts,
            row: RowRef {
                segment,
                row: RowIdx(neighbor.row),
                holder,
            },
            element: None,
            group,
        })
        .collect()
}

/// The newest row of each key, ordered by key, with the index of its segment. Each list has the rows
/// that one segment found.
#[must_use]
pub fn newest_of_each_key(
    found: Vec<Vec<FoundRow>>,
    limit: Option<usize>,
) -> Vec<(usize, FoundRow)> {
    let lists = found.into_iter().enumerate();
    let mut rows: Vec<(usize, FoundRow)> = lists
        .flat_map(|(segment, rows)| rows.into_iter().map(move |row| (segment, row)))
        .collect();
    rows.sort_unstable_by(|(s, a), (t, b)| {
        let newest_first = || b.ts.cmp(&a.ts).then(s.cmp(t)).then(b.row.cmp(&a.row));
        a.key.cmp(&b.key).then_with(newest_first)
    });
    rows.dedup_by(|(_, later), (_, first)| later.key == first.key);
    rows.truncate(limit.unwrap_or(usize::MAX));
    rows
}

/// An endless sample of the row numbers below `rows`. Its steps follow the golden ratio, so that every
/// prefix is spread evenly, and does not fall into step with a period of the rows.
pub(crate) fn spread(rows: usize) -> impl Iterator<Item = usize> {
    (1_u32..).map(move |i| ((u64::from(i.wrapping_mul(0x9e37_79b9)) * rows as u64) >> 32) as usize)
}
