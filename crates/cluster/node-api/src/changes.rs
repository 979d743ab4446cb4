//! Changes that the server itself makes to a collection or database that it knows by id.

use futures::future::BoxFuture;
use holdfast_types::Failure;

use crate::{
    Coordinator,
    coordinator::{Change, ChangeKnownRequest},
};

/// Applies `change` to whichever collection or database currently has the name in it.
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

/// Applies `change` only if the name in it still refers to the collection or database `id`.
///
/// # Errors
/// Any error of the change, or a not-found error if the name now refers to a different id.
pub fn by_id(
    coordinator: &dyn Coordinator,
    id: i64,
    change: Change,
) -> BoxFuture<'_, Result<(), Failure>> {
    Box::pin(async move {
        let request = ChangeKnownRequest {
            id,
            change: Some(change),
        };
        coordinator.change_known(&request).await
    })
}
