//! Sends a change so that it survives a take-over, and spares whatever takes its name meanwhile.

use futures::future::BoxFuture;
use holdfast_types::{Code, Failure};

use crate::{
    Coordinator,
    calls::UNKNOWN_CALL,
    coordinator::{Change, ChangeKnownRequest},
};

/// Changes whatever has the name. It is not sent again if its answer is lost.
pub fn by_name<'a>(
    coordinator: &'a dyn Coordinator,
    change: &'a Change,
) -> BoxFuture<'a, Result<(), Failure>> {
    match change {
        Change::AlterDatabase(it) => coordinator.alter_database(&it.name, &it.change),
        Change::AlterCollection(it) => coordinator.alter_collection(&it.name, &it.change),
        Change::AlterField(it) => coordinator.alter_field(&it.name, &it.part, &it.change),
        Change::AlterIndex(it) => coordinator.alter_index(&it.name, &it.part, &it.change),
        Change::AlterAlias(it) => coordinator.alter_alias(&it.name, &it.part),
        Change::CreatePartition(it) => coordinator.create_partition(&it.name, &it.part),
        Change::CreateIndex(it) => coordinator.create_index(it),
        Change::Load(it) => coordinator.load(it),
        Change::Release(it) => coordinator.release(it),
        Change::ReleasePartitions(it) => coordinator.release_partitions(&it.name, &it.partitions),
    }
}

/// Changes only the collection or database `id`, unless the coordinator is too old to check that.
///
/// # Errors
/// Those of the change; not found if the name stands for another one.
pub fn by_id(
    coordinator: &dyn Coordinator,
    id: i64,
    change: Change,
) -> BoxFuture<'_, Result<(), Failure>> {
    Box::pin(async move {
        let request = ChangeKnownRequest {
            id,
            change: Some(change.clone()),
        };
        match coordinator.change_known(&request).await {
            Err(failure) if is_unknown_call(&failure) => {}
            answer => return answer,
        }
        match by_name(coordinator, &change).await {
            // An upgrade replaces that coordinator, possibly during this call.
            Err(lost) if lost.code == Code::OutcomeUnknown => {
                by_name(coordinator, &change).await.or(Err(lost))
            }
            answer => answer,
        }
    })
}

/// Earlier releases have no code for this, only their words.
fn is_unknown_call(failure: &Failure) -> bool {
    let says = |words: &str| failure.message.contains(words);
    matches!(failure.code, Code::Unavailable | Code::OutcomeUnknown)
        && (says(UNKNOWN_CALL) || says("its release has no call ChangeKnown"))
}
