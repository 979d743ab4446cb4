//! Drops a namespace. The owner of each channel finds its keys, and deletes them with one record.

use std::sync::Arc;

use holdfast_meta::{CollectionMeta, limits::Limit};
use holdfast_node_api::write::{WritePart, WriteRequest};
use holdfast_types::{Failure, Namespace, PartitionId};

use super::{
    idempotency::Writer,
    send::{outcome, write_request},
};
use crate::Proxy;

/// Deletes all rows of a namespace. `name` is what the request calls the collection.
pub(crate) async fn drop_namespace(
    proxy: &Proxy,
    meta: &Arc<CollectionMeta>,
    name: &str,
    namespace: Namespace,
) -> Result<(), Failure> {
    let limiter = &proxy.admission.limiter;
    limiter.admit_write(meta, Limit::Delete, "", &()).await?;
    let writer = Writer::without_key(proxy, meta).by_name(name);
    let shards = match meta.shard_of_namespace(&namespace) {
        Some(shard) => vec![shard],
        None => meta.shard_ids().map(|shard| shard.index).collect(),
    };
    let parts = shards.into_iter().map(|shard| WritePart {
        shard,
        partition: PartitionId(0),
        rows: None,
        deletes: None,
        updates: None,
    });
    let parts: Vec<WritePart> = parts.collect();
    let dropped = writer.on_each_channel(parts, |_, name, parts| {
        let request = WriteRequest {
            name,
            ..write_request(meta, parts, proxy.next_request())
        };
        proxy.streams.drop_namespace(request, namespace.clone())
    });
    let answers = dropped.await?.into_iter();
    outcome(answers.map(|answer| answer.map(|ack| ack.ts))).map(drop)
}
