//! Repeats a change whose answer was lost.

use holdfast_node_api::{changes, coordinator::Change};
use holdfast_types::{Code, Failure};

use crate::Proxy;

/// The first attempt goes by name, because this proxy's catalog may be behind. The next ones reach
/// only what had the name before it.
pub(super) async fn send(proxy: &Proxy, change: Change) -> Result<(), Failure> {
    let id = known_id(proxy, &change).unwrap_or(0);
    match changes::by_name(&*proxy.coordinator, &change).await {
        Err(failure) if failure.code == Code::OutcomeUnknown => {}
        answer => return answer,
    }
    let repeated = changes::by_id(&*proxy.coordinator, id, change).await;
    repeated.map_err(|failure| {
        let problem = format!("the outcome of the change is unknown: {failure}");
        Failure::new(Code::OutcomeUnknown, problem)
    })
}

fn known_id(proxy: &Proxy, change: &Change) -> Result<i64, Failure> {
    let snapshot = proxy.catalog.snapshot();
    let name = match change {
        Change::AlterDatabase(it) => return Ok(snapshot.database(&it.name)?.id.0),
        Change::AlterCollection(it) => &it.name,
        Change::AlterField(it) | Change::AlterIndex(it) => &it.name,
        Change::AlterAlias(it) | Change::CreatePartition(it) => &it.name,
        Change::CreateIndex(it) => &it.name,
        Change::Load(it) => &it.name,
        Change::Release(name) => name,
        Change::ReleasePartitions(it) => &it.name,
    };
    Ok(snapshot.resolve(&name.database, &name.collection)?.id.0)
}
