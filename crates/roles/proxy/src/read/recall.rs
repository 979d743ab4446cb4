//! The recall of a search's hits, compared with better ones.

use std::collections::HashSet;

use holdfast_node_api::read::HitLists;
use holdfast_segment::Hit;
use holdfast_types::Failure;

use super::{
    search::{self, Search},
    view::View,
};
use crate::Proxy;

/// The recall of each list of hits that a search has `found`, by an exact search of the same view.
pub(super) async fn calculate(
    proxy: &Proxy,
    view: &View,
    search: &Search,
    found: &HitLists,
) -> Result<Vec<f32>, Failure> {
    let mut exact = search.clone();
    exact.plan.params.exact = true;
    exact.plan.params.drop_ratio_search = 0.0;
    exact.plan.explain = None;
    let best = search::hits(proxy, &view.without_fields(), &exact).await?;
    Ok(found
        .iter()
        .zip(&best)
        .map(|(found, best)| recall_of(found, best))
        .collect())
}

/// The share of `best` that was found. Another row with the same distance is as good.
pub(super) fn recall_of(found: &[Hit], best: &[Hit]) -> f32 {
    let Some(last) = best.last() else { return 1.0 };
    let wanted: HashSet<_> = best.iter().map(Hit::identity).collect();
    let is_as_good = |hit: &Hit| hit.group.is_none() && hit.distance <= last.distance;
    let right = found
        .iter()
        .filter(|hit| is_as_good(hit) || wanted.contains(&hit.identity()));
    right.count().min(best.len()) as f32 / best.len() as f32
}
