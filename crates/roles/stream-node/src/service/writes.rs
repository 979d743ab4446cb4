//! The writes of proxies, with and without an idempotency key.

use holdfast_history::knows_rows;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::write::ResolvedName;
use holdfast_node_api::{
    StreamNode,
    read::Guarantee,
    stream_node::Shards,
    write::{LoggedWrite, Receipt, WriteAck, WriteLookup, WriteRequest},
};
use holdfast_types::{Code, CollectionId, Failure, ShardId};

use super::StreamNodeService;

impl StreamNodeService {
    pub(super) async fn write_rows(
        &self,
        request: WriteRequest,
        receipt: Option<Receipt>,
    ) -> Result<WriteAck, Failure> {
        let known = |meta: &CollectionMeta| can_hold(meta, &request);
        let meta = self.meta(request.collection, known).await?;
        let Some(first) = request.parts.first() else {
            return Err(Failure::invalid("a write without any part"));
        };
        let owned = self.channel_of(&meta, first.shard)?;
        let mut shards: Vec<u32> = request.parts.iter().map(|p| p.shard).collect();
        shards.sort_unstable();
        shards.dedup();
        if shards
            .iter()
            .any(|&s| meta.shards.get(s as usize) != Some(&owned.channel.id))
        {
            return Err(Failure::invalid(
                "all parts of a write must be on one channel",
            ));
        }
        if let Some(name) = &request.name {
            self.check_name(meta.id, name, owned.channel.claim.name_moved)?;
        }
        let term = owned.channel.admit().await?;
        let ack = owned
            .write_with_room(request, |request| owned.channel.write(request, receipt))
            .await?;
        let is_full = |index: &u32| {
            let id = ShardId {
                collection: meta.id,
                index: *index,
            };
            owned
                .channel
                .state
                .shard(id)
                .is_some_and(|s| s.unflushed_bytes() >= self.node.options.segment_bytes_max)
        };
        if owned.channel.memory_is_short() || shards.iter().any(is_full) {
            owned.full.notify_one();
        }
        owned.channel.acknowledge(term, ack).await
    }

    /// Refuses a write whose proxy has resolved its name with an outdated catalog.
    fn check_name(
        &self,
        id: CollectionId,
        ResolvedName { database, name }: &ResolvedName,
        last_move: u64,
    ) -> Result<(), Failure> {
        let snapshot = self.node.components.catalog.snapshot();
        if snapshot.revision() < last_move {
            return Err(Failure::new(
                Code::Unavailable,
                "the catalog of the channel's new owner is behind: check whether that node can reach the metadata store",
            ));
        }
        snapshot.require_name(id, *database, name)
    }

    pub(super) async fn write_with_receipt(
        &self,
        write: WriteRequest,
        receipt: Receipt,
    ) -> Result<LoggedWrite, Failure> {
        let (Some(request), Some(first)) = (write.request, write.parts.first()) else {
            return Err(Failure::invalid("a receipt needs a request id and a part"));
        };
        let meta = self.meta(write.collection, |_| true).await?;
        let owned = self.channel_of(&meta, first.shard)?;
        self.write_rows(write, Some(receipt)).await?;
        let logged = owned.channel.state.logged_write(request).await?;
        logged.ok_or_else(|| {
            Failure::new(
                Code::OutcomeUnknown,
                "the channel was opened again during the write",
            )
        })
    }

    pub(super) async fn acknowledged_write(
        &self,
        WriteLookup { shard, request }: WriteLookup,
    ) -> Result<Option<LoggedWrite>, Failure> {
        let meta = self.meta(shard.collection, |_| true).await?;
        // An owner that was replaced would miss the writes of its successor.
        let shards = Shards {
            collection: shard.collection,
            only: Some([shard.index].into()),
        };
        self.read_point(shards, Guarantee::Strong).await?;
        let owned = self.channel_of(&meta, shard.index)?;
        let channel = &owned.channel;
        let logged = channel.state.logged_write(request).await?;
        let Some(logged) = logged.filter(|it| it.ts <= channel.applied().ts) else {
            return Ok(None);
        };
        let term = channel.admit().await?;
        channel
            .acknowledge(term, WriteAck { ts: logged.ts })
            .await?;
        Ok(Some(logged))
    }
}

/// Whether a definition has the partitions and the fields of a write. A proxy may have a newer one
/// than this node, and values of an unknown field would be dropped.
pub(super) fn can_hold(meta: &CollectionMeta, request: &WriteRequest) -> bool {
    request
        .parts
        .iter()
        .all(|part| (part.rows.as_ref()).is_none_or(|rows| knows_rows(meta, part.partition, rows)))
}
