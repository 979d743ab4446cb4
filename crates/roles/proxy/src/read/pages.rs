//! Makes the pages of an approximate search fit together.
//!
//! A search for more hits goes further, and may find a row that an earlier page has missed. That would
//! shift all later rows, so that one appears twice and the new one never. So proxies remember the rows
//! of each page, and a later page takes the best rows that no earlier page has shown.
//!
//! A client may skip pages, or ask for several at once. A page therefore also leaves room for the
//! earlier ones that nobody remembers. For that, all pages must agree on the order of the rows: they
//! make the same series of growing searches, with the calibrated effort, and use nothing that only some
//! replicas have derived.
//!
//! | module     | what it knows                                       |
//! |------------|-----------------------------------------------------|
//! | `identity` | the hash that all pages of one query have in common |
//! | `shown`    | the rows of recent pages, at this proxy and others  |

mod identity;
mod shown;

use std::collections::{BTreeMap, HashSet};

use holdfast_node_api::read::HitLists;
use holdfast_segment::Hit;
use holdfast_types::Failure;

pub(super) use self::identity::hash_of_filter;
pub use self::shown::ListProxies;
use self::shown::Page;
pub(crate) use self::shown::ShownPages;
use super::{
    recall::{self, hash_of_hit},
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// A search for fewer hits than this is followed by one for four times as many. Beyond it, the size
/// doubles.
const FEW_HITS: usize = 256;
/// An answer with more hits is not remembered, because it would displace the pages of many clients.
const REMEMBERED_HITS_MAX: usize = 65_536;

/// What a search is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageSearch {
    /// It finds the hits that its client has asked for.
    Asked,
    /// It finds the rows of a first page that no proxy remembers, for a later page.
    RepeatedFirst,
    /// It finds the rows of later pages.
    Further,
}

/// The number of the page that a search asks for, from 0. `None` if the search is no page of the best
/// hits by distance, or if its effort does not depend on its number of hits.
pub(super) fn number(search: &Search) -> Option<u32> {
    let plan = &search.plan;
    let is_by_distance =
        plan.group_by.is_none() && search.boosts.is_none() && search.rescoring.is_none();
    let has_target = plan.params.recall.is_some() && !plan.params.exact && plan.params.ef.is_none();
    let is_page = plan.offset.is_multiple_of(plan.limit) && !plan.is_iterator;
    let number = plan.offset.checked_div(plan.limit)?;
    u32::try_from(number)
        .ok()
        .filter(|_| is_by_distance && has_target && is_page)
}

/// Remembers the hits of a page for the pages that follow it.
pub(super) fn remember(proxy: &Proxy, view: &View, search: &Search, number: u32, found: &HitLists) {
    let limit = search.plan.limit;
    if found.len().saturating_mul(limit) > REMEMBERED_HITS_MAX {
        return;
    }
    let lists = identity::hashes(view, search).into_iter().zip(found);
    // A client stops at a page that is not full.
    let full = lists.filter(|(_, hits)| hits.len() == limit);
    let pages = full.map(|(query, hits)| Page::of(query, number, view.ts, hits));
    proxy.shown_pages.add(pages.collect());
}

/// The hits of a page after the first. If the search asks for it, also the recall of all pages up to
/// this one.
pub(super) async fn later(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    number: u32,
) -> Result<(HitLists, Vec<f32>), Failure> {
    let limit = search.plan.limit;
    let queries = identity::hashes(view, search);
    let mut earlier = shown::before(proxy, &queries, number).await;
    let mut step = search.clone();
    step.plan.offset = 0;
    if !earlier.values().all(|pages| has_first(pages)) {
        step.page = PageSearch::RepeatedFirst;
        let mut found = search::hits(proxy, view, &step).await?;
        for (&query, hits) in queries.iter().zip(&mut found) {
            let pages = earlier.entry(query).or_default();
            if has_first(pages) {
                // No client has seen these hits.
                hits.clear();
            } else {
                pages.push(Page::of(query, 0, view.ts, hits));
            }
        }
        remember(proxy, view, search, 0, &found);
    }
    // A search may have the same query many times, so its selections share what it has shown.
    let shown: BTreeMap<u64, Shown> = earlier
        .into_iter()
        .map(|(query, pages)| (query, Shown::on(&pages)))
        .collect();
    let mut selections: Vec<_> = queries
        .iter()
        .map(|query| Selection::after(&shown[query], number, limit))
        .collect();

    step.page = PageSearch::Further;
    step.plan.params.is_repeatable = true;
    let hits_max = usize::try_from(view.meta.top_k_max()).unwrap_or(usize::MAX);
    let mut is_complete = false;
    while !is_complete && step.plan.limit < hits_max {
        let growth = if step.plan.limit < FEW_HITS { 4 } else { 2 };
        step.plan.limit = (growth * step.plan.limit).min(hits_max);
        let found = search::hits(proxy, view, &step).await?;
        is_complete = true;
        for (selection, hits) in selections.iter_mut().zip(found) {
            let has_no_more = hits.len() < step.plan.limit;
            selection.offer(hits);
            is_complete &= has_no_more || selection.is_full();
        }
    }

    let mut recalls = Vec::new();
    if search.plan.shows_recall {
        let all_pages: HitLists = selections
            .iter()
            .map(|it| [&it.earlier[..], &it.page].concat())
            .collect();
        recalls = recall::calculate(proxy, view, search, &all_pages).await?;
    }
    let pages = selections.into_iter().map(|it| it.page);
    Ok((pages.collect(), recalls))
}

fn has_first(pages: &[Page]) -> bool {
    pages.iter().any(|page| page.number == 0)
}

/// What the earlier pages of one query have shown.
struct Shown {
    /// The number of earlier pages that are remembered.
    pages: usize,
    /// The hashes of their hits.
    hits: HashSet<u32>,
}

impl Shown {
    fn on(pages: &[Page]) -> Self {
        let numbers: HashSet<u32> = pages.iter().map(|page| page.number).collect();
        Self {
            pages: numbers.len(),
            hits: pages.iter().flat_map(|page| &page.hits).copied().collect(),
        }
    }
}

/// Chooses the hits of one later page of one query.
struct Selection<'a> {
    shown: &'a Shown,
    limit: usize,
    /// The number of further hits that belong to earlier pages which nobody remembers.
    to_skip: usize,
    /// The hits of earlier pages that have been offered.
    earlier: Vec<Hit>,
    page: Vec<Hit>,
}

impl<'a> Selection<'a> {
    /// Begins the page `number`, which has `limit` hits.
    fn after(shown: &'a Shown, number: u32, limit: usize) -> Self {
        Self {
            shown,
            limit,
            to_skip: (number as usize - shown.pages) * limit,
            earlier: Vec::new(),
            page: Vec::new(),
        }
    }

    /// Takes the hits of the next search of the series, best first.
    fn offer(&mut self, mut hits: Vec<Hit>) {
        let offered = self.earlier.iter().chain(&self.page);
        let offered: HashSet<_> = offered.map(Hit::identity).collect();
        hits.retain(|hit| !offered.contains(&hit.identity()));
        for hit in hits {
            if self.shown.hits.contains(&hash_of_hit(&hit)) {
                self.earlier.push(hit);
            } else if self.to_skip > 0 {
                self.to_skip -= 1;
                self.earlier.push(hit);
            } else if !self.is_full() {
                self.page.push(hit);
            }
        }
    }

    fn is_full(&self) -> bool {
        self.page.len() == self.limit
    }
}

#[cfg(test)]
mod tests;
