//! Drops a namespace with one record, which names it and deletes its keys.
//!
//! To all who replay the log, that is an ordinary delete. The name is for salvages and undos, which
//! must not bring back keys that the namespace did not have at that moment.

use std::sync::Arc;

use holdfast_node_api::write::{WriteAck, WritePart, WriteRequest};
use holdfast_runtime::MemoryKind;
use holdfast_types::{Code, Failure, Namespace, PartitionId, limits::MAX_MESSAGE_BYTES};

use super::StreamNodeService;
use crate::{export::FoundKeys, shard::Shard, supervisor::OwnedChannel};

/// The keys of a record take at most this fraction of the memory for new rows.
const MEMORY_DIVISOR: u64 = 4;

/// The drop of a namespace on one channel.
struct NamespaceDrop {
    owned: Arc<OwnedChannel>,
    shards: Vec<Arc<Shard>>,
    namespace: Namespace,
    request: WriteRequest,
}

impl StreamNodeService {
    pub(super) async fn drop_namespace_in_shards(
        &self,
        request: WriteRequest,
        namespace: Namespace,
    ) -> Result<WriteAck, Failure> {
        let meta = self.meta(request.collection, |_| true).await?;
        self.check_complete(&meta)?;
        let (owned, indexes) = self.target_of(&meta, &request)?;
        let mut shards = Vec::new();
        for index in indexes {
            shards.push(owned.channel.state.shard_of(&meta, index)?);
        }
        let dropping = NamespaceDrop {
            owned,
            shards,
            namespace,
            request,
        };
        self.run_to_its_end(Box::pin(async move {
            let channel = &dropping.owned.channel;
            let term = channel.admit().await?;
            let ack = dropping.run().await?;
            channel.acknowledge(term, ack).await
        }))
        .await
    }
}

impl NamespaceDrop {
    /// Logs the drop. Keys that do not fit into its record are deleted by further ones, and no row is
    /// written to the namespace in between.
    async fn run(&self) -> Result<WriteAck, Failure> {
        let channel = &self.owned.channel;
        let _hold = channel.hold(self.request.collection, &self.namespace).await;
        let answered = self.request.request.and_then(|id| channel.state.answer(id));
        if let Some(ts) = answered {
            // The rows that were written since the first attempt must stay.
            return Ok(WriteAck { ts });
        }
        let mut last = self.log_record(Some(&self.namespace)).await?;
        loop {
            if let Some(ack) = last {
                return Ok(ack);
            }
            last = self.log_record(None).await.map_err(|failure| {
                let problem = format!(
                    "some rows of namespace {} are deleted, send the drop again for the rest: {failure}",
                    self.namespace
                );
                Failure::new(Code::OutcomeUnknown, problem)
            })?;
        }
    }

    /// Deletes as many keys as a record may have. Returns its acknowledgement if no key is left.
    async fn log_record(&self, dropped: Option<&Namespace>) -> Result<Option<WriteAck>, Failure> {
        let OwnedChannel {
            channel, flusher, ..
        } = &*self.owned;
        let budget = &channel.node.components.budget;
        let bytes_max = (budget.limit(MemoryKind::Growing) / MEMORY_DIVISOR)
            .min(channel.node.options.inflight_bytes_max)
            .min(MAX_MESSAGE_BYTES as u64);
        let mut found = FoundKeys::up_to(bytes_max);
        let mut parts = Vec::new();
        for shard in &self.shards {
            found = flusher
                .keys_of_namespace(shard, &self.namespace, found)
                .await?;
            parts.extend(found.take().map(|keys| WritePart {
                shard: shard.id.index,
                // Deletes apply to the whole shard.
                partition: PartitionId(0),
                rows: None,
                deletes: Some(keys),
                updates: None,
            }));
        }
        let is_last = !found.is_cut;
        let request = WriteRequest {
            collection: self.request.collection,
            name: None,
            unchanged_since: None,
            keeps_partition_keys: false,
            // A repeated request must go on until the last record is logged.
            request: self.request.request.filter(|_| is_last),
            parts,
        };
        let write = |request| channel.write_with(request, None, dropped.cloned(), None);
        let ack = self.owned.write_with_room(request, write).await?;
        if channel.memory_is_short() {
            self.owned.full.notify_one();
        }
        Ok(is_last.then_some(ack))
    }
}
