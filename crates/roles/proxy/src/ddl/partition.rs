//! Partitions: create, list, drop. In a collection with namespaces, the calls act on those.

use holdfast_meta::{NameOf, PartitionMeta, check_name};
use holdfast_node_api::coordinator::{CollectionName, LoadState};
use holdfast_proto::{
    milvus::{common::Status, milvus},
    status,
};
use holdfast_types::{Failure, Namespace};

use super::collection::only_loaded;
use crate::{
    Proxy,
    namespaces::{Namespaces, as_partitions},
    resolve,
    session::Caller,
    write::drop_namespace::drop_namespace,
};

/// Reports an invalid partition operation as `SchemaForbids` if the collection has a partition key.
fn with_partition_key(proxy: &Proxy, name: &CollectionName, failure: Failure) -> Failure {
    resolve::as_schema_failure(proxy, name, failure, |schema| {
        schema.partition_key().is_some()
    })
}

/// Creates a partition. Creating an existing one succeeds.
pub(crate) async fn create(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::CreatePartitionRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    if as_partitions::collection(proxy, &name, &request.partition_name).is_some() {
        Namespace::new(&request.partition_name)?;
        return Ok(status::ok());
    }
    check_name(NameOf::Partition, &request.partition_name)?;
    let partition = &request.partition_name;
    let created = proxy.coordinator.create_partition(&name, partition).await;
    created.map_err(|failure| with_partition_key(proxy, &name, failure))?;
    Ok(status::ok())
}

/// Drops a partition and its rows. Dropping a missing one succeeds.
pub(crate) async fn drop(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::DropPartitionRequest,
) -> Result<Status, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    if let Some(meta) = as_partitions::collection(proxy, &name, &request.partition_name) {
        let namespace = Namespace::new(&request.partition_name)?;
        drop_namespace(proxy, &meta, &name.collection, namespace).await?;
        return Ok(status::ok());
    }
    check_name(NameOf::Partition, &request.partition_name)?;
    let dropped = proxy
        .coordinator
        .drop_partition(&name, &request.partition_name)
        .await;
    dropped.map_err(|failure| with_partition_key(proxy, &name, failure))?;
    Ok(status::ok())
}

/// Whether a collection has a partition of this name.
pub(crate) async fn has(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::HasPartitionRequest,
) -> Result<milvus::BoolResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let value = if let Some(meta) = as_partitions::collection(proxy, &name, &request.partition_name)
    {
        let namespaces = Namespaces::of(proxy, meta, 0)?;
        namespaces.has(&request.partition_name).await?
    } else {
        check_name(NameOf::Partition, &request.partition_name)?;
        let meta = resolve::collection(proxy, caller, &request.db_name, &request.collection_name)?;
        meta.partition(&request.partition_name).is_some()
    };
    Ok(milvus::BoolResponse {
        status: Some(status::ok()),
        value,
    })
}

/// The partitions of a collection, or those of them that are loaded or being loaded.
pub(crate) async fn show(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::ShowPartitionsRequest,
) -> Result<milvus::ShowPartitionsResponse, Failure> {
    let only_loaded = only_loaded(request.r#type)?;
    let database = &request.db_name;
    let name = &request.collection_name;
    let id = request.collection_id;
    let meta = resolve::collection_or_id(proxy, caller, database, name, id)?;
    if meta.schema.has_namespaces() {
        return as_partitions::show(proxy, meta, request.partition_names, only_loaded).await;
    }
    let found: Vec<&PartitionMeta> = if request.partition_names.is_empty() {
        meta.partitions.iter().collect()
    } else {
        let named = request.partition_names.iter().map(|name| {
            check_name(NameOf::Partition, name)?;
            meta.partition(name)
                .ok_or_else(|| resolve::no_partition(name))
        });
        named.collect::<Result<_, _>>()?
    };
    let target = resolve::target(caller, database, &meta.name)?;
    let mut answer = milvus::ShowPartitionsResponse {
        status: Some(status::ok()),
        ..Default::default()
    };
    for partition in found {
        if only_loaded {
            let percent = match proxy
                .coordinator
                .load_state(&target, std::slice::from_ref(&partition.name))
                .await?
            {
                LoadState::Loaded => 100,
                LoadState::Loading(percent) => i64::from(percent.min(99)),
                LoadState::NotLoaded | LoadState::NotExist
                    if request.partition_names.is_empty() =>
                {
                    continue;
                }
                LoadState::NotLoaded | LoadState::NotExist => {
                    return Err(super::load::partition_not_loaded(std::slice::from_ref(
                        &partition.name,
                    )));
                }
            };
            answer.in_memory_percentages.push(percent);
        }
        answer.partition_names.push(partition.name.clone());
        answer.partition_i_ds.push(partition.id.0);
        answer.created_timestamps.push(partition.created.0);
        answer
            .created_utc_timestamps
            .push(partition.created.unix_ms());
    }
    Ok(answer)
}
