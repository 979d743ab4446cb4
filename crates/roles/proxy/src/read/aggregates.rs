//! Queries with aggregates or `group_by_fields`.

use std::sync::Arc;

use holdfast_proto::milvus::schema::FieldData;
use holdfast_ranking::aggregates::Aggregation;
use holdfast_segment::{Groups, PartialGroup, Summary};
use holdfast_types::Failure;

use crate::{
    Proxy,
    read::{memory::ReadMemory, query::QueryPlan, view::View},
};

/// The copies made of aggregated values: into columns, and into the answer. Merged groups need no
/// extra memory, because they replace those that the nodes sent.
const VALUE_COPIES: u64 = 2;

/// Runs an aggregation query, and returns the columns of its answer.
pub(super) async fn run(
    proxy: &Proxy,
    view: &View,
    aggregation: &Arc<Aggregation>,
    plan: &QueryPlan,
) -> Result<Vec<FieldData>, Failure> {
    let rows = plan.spec(proxy, view, Vec::new(), None);
    let found = view.aggregate(proxy, rows, aggregation.spec(), plan.ignore_growing);
    let found = found.await?;
    let bytes: u64 = found.iter().map(PartialGroup::bytes).sum();
    let values: u64 = found.iter().map(PartialGroup::answer_bytes).sum();
    let mut memory = ReadMemory::new(&proxy.budget);
    memory.reserve(bytes + VALUE_COPIES * values, Groups::REMEDY)?;
    let aggregation = Arc::clone(aggregation);
    let offset = plan.offset;
    let limit = plan.limit;
    let merge = move || aggregation.answer(found, offset, limit);
    proxy.pool.run_sized(bytes, merge).await?
}
