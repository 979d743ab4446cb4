//! Sends a write to the owner of its channel, and remembers it for later reads.

use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_node_api::{
    StreamNode,
    calls::Idempotency,
    write::{WriteAck, WriteRequest},
};
use holdfast_types::{CollectionId, Failure, Timestamp};

use super::StreamRouter;

/// A write on its way to one node.
type Writing = BoxFuture<'static, Result<WriteAck, Failure>>;

impl StreamRouter {
    /// Sends a write to the owner of its channel.
    pub(super) async fn send(
        &self,
        request: WriteRequest,
        write: impl Fn(Arc<dyn StreamNode>, WriteRequest) -> Writing + Send + Sync,
    ) -> Result<WriteAck, Failure> {
        let Some(first) = request.parts.first() else {
            return Err(Failure::invalid("a write without any part"));
        };
        // Without a request id, an owner can't recognise a repeated write.
        let idempotency = match request.request {
            Some(_) => Idempotency::Idempotent,
            None => Idempotency::NotIdempotent,
        };
        let acks = self.call_owners(
            request.collection,
            vec![first.shard],
            idempotency,
            |node, _| write(node, request.clone()),
        );
        let ack = acks.await?.pop();
        let ack = ack.ok_or_else(|| Failure::internal("no owner was asked to write"))?;
        self.note_write(request.collection, first.shard, ack.ts);
        Ok(ack)
    }

    /// Makes later reads through this router see a write.
    pub(super) fn note_write(&self, collection: CollectionId, shard: u32, ts: Timestamp) {
        let snapshot = self.catalog.snapshot();
        let meta = snapshot.collection(collection);
        if let Some(channel) = meta.and_then(|meta| meta.shards.get(shard as usize)) {
            let exists = |id| snapshot.collection(id).is_some();
            self.standbys.written(*channel, collection, ts, exists);
        }
        self.shared_points.forget(collection);
    }
}
