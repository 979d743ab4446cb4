//! Searches with `order_by_fields`.

use holdfast_node_api::read::HitLists;
use holdfast_ranking::order_by::{HitOrder, ORDER_BY, best_rows};
use holdfast_types::Failure;

use crate::{
    Proxy,
    read::{cells, memory::ReadMemory, nearest::REMEDY, plan::SearchPlan, view::View},
};

/// Refuses a search whose hits can't be sorted.
pub(crate) fn check(plan: &SearchPlan) -> Result<(), Failure> {
    let problem = match &plan.group_by {
        _ if plan.is_iterator => "order_by is not supported when using search iterator",
        Some(group_by) if !group_by.others.is_empty() => {
            "order_by_fields is not supported with multi-field group_by_fields"
        }
        _ => return Ok(()),
    };
    Err(Failure::invalid(format!("{ORDER_BY}: {problem}")))
}

/// Reads the fields of the hits, and sorts them.
pub(super) async fn sort(
    proxy: &Proxy,
    view: &View,
    order: &HitOrder,
    found: HitLists,
) -> Result<HitLists, Failure> {
    let (cells, of_cells) = cells::cells(proxy, view, &best_rows(&found), &order.fields()).await?;
    let mut memory = ReadMemory::new(&proxy.budget);
    memory.reserve(order.copies() * of_cells.bytes(), REMEDY)?;
    let order = order.clone();
    Ok(proxy.pool.run(move || order.sort(&found, cells)).await?)
}
