//! Sends a drop so that it survives a change of coordinator, and takes effect at most once.

use holdfast_node_api::coordinator::{CollectionName, DropTarget, RepeatDropRequest};
use holdfast_types::{Code, Failure};

use crate::Proxy;

/// The first attempt goes by name, because this proxy's catalog may be behind. If its answer is lost,
/// the next ones spare whatever was created under that name meanwhile.
pub(super) async fn send(
    proxy: &Proxy,
    name: &CollectionName,
    target: DropTarget,
) -> Result<(), Failure> {
    let (coordinator, before) = (&proxy.coordinator, proxy.catalog.snapshot());
    let known = before.resolve(&name.database, &name.collection).ok();
    let (dropping, parts) = match &target {
        DropTarget::Whole(_) => (coordinator.drop_collection(name), None),
        DropTarget::Partition(partition) => (
            coordinator.drop_partition(name, partition),
            known.and_then(|meta| Some(vec![meta.partition(partition)?.id.0])),
        ),
        DropTarget::Index(it) => (
            coordinator.drop_index(name, &it.field, &it.index),
            known.map(|meta| meta.indexes.iter().map(|index| index.id.0).collect()),
        ),
    };
    match dropping.await {
        Err(failure) if failure.code == Code::OutcomeUnknown => {}
        answer => return answer,
    }
    let request = RepeatDropRequest {
        name: name.clone(),
        collection: known.map_or(0, |meta| meta.id.0),
        parts: parts.unwrap_or_default(),
        target: Some(target.clone()),
    };
    coordinator.repeat_drop(&request).await.map_err(|failure| {
        let problem = format!("the outcome of the drop is unknown: {failure}");
        Failure::new(Code::OutcomeUnknown, problem)
    })
}
