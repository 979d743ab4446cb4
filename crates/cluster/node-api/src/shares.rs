//! Searches those segments again that have more than their share of the hits.
//!
//! A segment with a small part of a search's rows is first searched only for a share of the hits. Whether
//! that was enough shows in the hits of all segments. So it is decided where those are merged: on the
//! query-node if it has them all, and otherwise by the router.

use std::{collections::BTreeMap, sync::Arc};

use futures::future::try_join_all;
use holdfast_segment::{SearchSpec, merge_hits};
use holdfast_types::{Failure, SegmentId};

use crate::read::HitLists;

/// Completes the merged hits of all segments of a search. `search_alone` searches one segment, which then
/// has all rows of its search and so looks for all hits.
///
/// # Errors
/// The first failure of `search_alone`.
pub async fn complete<F: Future<Output = Result<HitLists, Failure>>>(
    mut lists: HitLists,
    spec: &SearchSpec,
    search_alone: impl Fn(SegmentId, Arc<SearchSpec>) -> F,
) -> Result<HitLists, Failure> {
    let mut queries_of: BTreeMap<SegmentId, Vec<usize>> = BTreeMap::new();
    for (query, hits) in lists.iter_mut().enumerate() {
        for hit in hits {
            if std::mem::take(&mut hit.exceeds_share) {
                let queries = queries_of.entry(hit.row.segment).or_default();
                queries.extend((queries.last() != Some(&query)).then_some(query));
            }
        }
    }
    let mut searches = Vec::with_capacity(queries_of.len());
    for (segment, queries) in &queries_of {
        let spec = SearchSpec {
            queries: queries.iter().map(|at| spec.queries[*at].clone()).collect(),
            ..spec.clone()
        };
        searches.push(Box::pin(search_alone(*segment, Arc::new(spec))));
    }
    for (queries, found) in queries_of.values().zip(try_join_all(searches).await?) {
        for (&query, found) in queries.iter().zip(found) {
            let parts = vec![std::mem::take(&mut lists[query]), found];
            lists[query] = merge_hits(parts, spec.top_k, None);
        }
    }
    Ok(lists)
}
