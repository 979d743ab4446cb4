//! Row counts.

use holdfast_meta::{NameOf, check_name};
use holdfast_node_api::coordinator::Statistics;
use holdfast_proto::{
    kv,
    milvus::{common::KeyValuePair, milvus},
    status,
};
use holdfast_types::Failure;

use crate::{
    Proxy,
    namespaces::{Namespaces, as_partitions},
    resolve,
    session::Caller,
};

/// Number of rows of a collection.
pub(crate) async fn collection(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetCollectionStatisticsRequest,
) -> Result<milvus::GetCollectionStatisticsResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let statistics = proxy.coordinator.statistics(&name, None).await?;
    Ok(milvus::GetCollectionStatisticsResponse {
        status: Some(status::ok()),
        stats: stats(statistics.rows),
    })
}

/// Number of rows of a partition, or of the namespace of that name.
pub(crate) async fn partition(
    proxy: &Proxy,
    caller: &Caller,
    request: milvus::GetPartitionStatisticsRequest,
) -> Result<milvus::GetPartitionStatisticsResponse, Failure> {
    let name = resolve::target(caller, &request.db_name, &request.collection_name)?;
    let statistics =
        if let Some(meta) = as_partitions::collection(proxy, &name, &request.partition_name) {
            let namespaces = Namespaces::of(proxy, meta, 0)?;
            Statistics {
                rows: namespaces.rows(&request.partition_name).await?,
                indexing: None,
            }
        } else {
            check_name(NameOf::Partition, &request.partition_name)?;
            proxy
                .coordinator
                .statistics(&name, Some(&request.partition_name))
                .await?
        };
    Ok(milvus::GetPartitionStatisticsResponse {
        status: Some(status::ok()),
        stats: stats(statistics.rows),
    })
}

fn stats(rows: u64) -> Vec<KeyValuePair> {
    vec![kv::pair("row_count", rows.to_string())]
}
