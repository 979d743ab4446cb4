//! Makes the pages of an approximate search fit together.
//!
//! A search for more hits goes further, and may find a row that an earlier page has missed. That would
//! shift all later rows, so that one appears twice and the new one never. A later page therefore repeats
//! the searches of the earlier pages, and takes the best rows that those did not return. Several pages
//! share one search, so the number of searches grows with the logarithm of the page's number.

use std::collections::HashSet;

use holdfast_node_api::read::HitLists;
use holdfast_segment::Hit;
use holdfast_types::Failure;

use super::{
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// A search for fewer hits than this is followed by one for four times as many. Beyond it, the size
/// doubles.
const FEW_HITS: usize = 256;

/// Whether a search asks for a page after the first, and its effort depends on its number of hits.
pub(super) fn is_later_page(search: &Search) -> bool {
    let plan = &search.plan;
    let is_by_distance =
        plan.group_by.is_none() && search.boosts.is_none() && search.rescoring.is_none();
    let has_target = plan.params.recall.is_some() && !plan.params.exact && plan.params.ef.is_none();
    plan.offset > 0 && plan.offset.is_multiple_of(plan.limit) && is_by_distance && has_target
}

/// The hits of all pages up to the one that the search asks for, in the order of the pages.
pub(super) async fn hits(proxy: &Proxy, view: &View, search: &Search) -> Result<HitLists, Failure> {
    let end = search.plan.offset + search.plan.limit;
    let hits_max = usize::try_from(view.meta.top_k_max()).unwrap_or(usize::MAX);
    let mut step = search.clone();
    step.plan.offset = 0;
    let mut pages = search::hits(proxy, view, &step).await?;
    while step.plan.limit < end.min(hits_max) {
        let growth = if step.plan.limit < FEW_HITS { 4 } else { 2 };
        step.plan.limit = (growth * step.plan.limit).min(hits_max);
        let found = search::hits(proxy, view, &step).await?;
        for (shown, mut found) in pages.iter_mut().zip(found) {
            let earlier: HashSet<_> = shown.iter().map(Hit::identity).collect();
            found.retain(|hit| !earlier.contains(&hit.identity()));
            shown.append(&mut found);
            shown.truncate(step.plan.limit.min(end));
        }
    }
    Ok(pages)
}
