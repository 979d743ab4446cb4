//! Makes the pages of an approximate search fit together.
//!
//! A search for more hits goes further, and may find a row that an earlier page has missed. That would
//! shift all later rows, so that one appears twice and the new one never. A later page therefore repeats
//! the searches of the earlier pages, and takes the best rows that those did not return. Several pages
//! share one search, so the number of searches grows with the logarithm of the page's number.
//!
//! Each of those searches must give the same hits every time. So the first page is repeated with the
//! effort that it had. The further searches always have the calibrated one, and use nothing that only some
//! replicas have derived.

use holdfast_node_api::read::HitLists;
use holdfast_types::Failure;

use super::{
    recall::append_new,
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// A search for fewer hits than this is followed by one for four times as many. Beyond it, the size
/// doubles.
const FEW_HITS: usize = 256;

/// What a search is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageSearch {
    /// It finds the hits that its client has asked for.
    Asked,
    /// It finds the rows that the first page has shown, for a later page.
    RepeatedFirst,
    /// It finds the rows of later pages.
    Further,
}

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
    let limit = search.plan.limit;
    let offset = search.plan.offset;
    let hits_max = usize::try_from(view.meta.top_k_max()).unwrap_or(usize::MAX);
    let mut step = search.clone();
    step.plan.offset = 0;
    step.page = PageSearch::RepeatedFirst;
    let mut pages = search::hits(proxy, view, &step).await?;
    // First pages with several efforts have shown more rows than fit on one.
    let first_ends: Vec<usize> = pages.iter().map(|it| it.len().max(limit)).collect();
    step.page = PageSearch::Further;
    step.plan.params.is_repeatable = true;
    let mut is_complete = false;
    while !is_complete && step.plan.limit < hits_max {
        let growth = if step.plan.limit < FEW_HITS { 4 } else { 2 };
        step.plan.limit = (growth * step.plan.limit).min(hits_max);
        let found = search::hits(proxy, view, &step).await?;
        is_complete = true;
        for ((shown, found), first_end) in pages.iter_mut().zip(found).zip(&first_ends) {
            let has_no_more = found.len() < step.plan.limit;
            append_new(shown, found);
            is_complete &= has_no_more || shown.len() >= first_end + offset;
        }
    }
    for (shown, first_end) in pages.iter_mut().zip(first_ends) {
        shown.truncate(first_end + offset);
        if first_end > limit {
            shown.drain(limit..first_end);
        }
    }
    Ok(pages)
}
