//! Truncations, and the writes of proxies with and without an idempotency key.

use std::sync::Arc;

use holdfast_history::{field_ids, knows_fields, knows_rows};
use holdfast_meta::{CatalogSnapshot, CollectionMeta};
use holdfast_node_api::write::ResolvedName;
use holdfast_node_api::{
    StreamNode,
    read::Guarantee,
    stream_node::Shards,
    write::{LoggedWrite, Receipt, WriteAck, WriteLookup, WriteRequest},
};
use holdfast_types::{Code, Failure, ShardId, Timestamp};

use super::StreamNodeService;
use crate::supervisor::OwnedChannel;

impl StreamNodeService {
    pub(super) async fn write_rows(
        &self,
        request: WriteRequest,
        receipt: Option<Receipt>,
    ) -> Result<WriteAck, Failure> {
        let known = |meta: &CollectionMeta| can_hold(meta, &request);
        let meta = self.meta(request.collection, known).await?;
        let (owned, shards) = self.target_of(&meta, &request)?;
        let term = owned.channel.admit().await?;
        let write = |request| {
            let (owned, meta) = (&owned, &meta);
            async move {
                let turn = owned.check_keys(meta, &request).await?;
                owned.channel.write_with(request, receipt, None, turn).await
            }
        };
        let ack = owned.write_with_room(request, write).await?;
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

    /// The channel and the shards of a write. Refuses it if the collection has lost the name by which
    /// it was found.
    pub(super) fn target_of(
        &self,
        meta: &CollectionMeta,
        request: &WriteRequest,
    ) -> Result<(Arc<OwnedChannel>, Vec<u32>), Failure> {
        let Some(first) = request.parts.first() else {
            return Err(Failure::invalid("a write without any part"));
        };
        let owned = self.channel_of(meta, first.shard)?;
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
        if let Some(ResolvedName { database, name }) = &request.name {
            self.current_names(&owned)?
                .require_name(meta.id, *database, name)?;
        }
        Ok((owned, shards))
    }

    /// Runs a write in a separate task, so that it goes on if its caller disconnects.
    pub(super) async fn run_to_its_end(
        &self,
        writing: impl Future<Output = Result<WriteAck, Failure>> + Send + 'static,
    ) -> Result<WriteAck, Failure> {
        let stopping = self.shutdown.token();
        let written = self
            .shutdown
            .spawn(stopping.run_until_cancelled_owned(writing));
        written.await.ok().flatten().unwrap_or_else(|| {
            let problem = "the server stopped before the write was decided";
            Err(Failure::new(Code::OutcomeUnknown, problem))
        })
    }

    /// Returns this node's catalog, provided that it has every move of a name that was acknowledged
    /// before the node took the channel over. The coordinator announces later moves.
    pub(super) fn current_names(
        &self,
        owned: &OwnedChannel,
    ) -> Result<Arc<CatalogSnapshot>, Failure> {
        let snapshot = self.node.components.catalog.snapshot();
        if snapshot.revision() < owned.channel.claim.name_moved {
            return Err(Failure::new(
                Code::Unavailable,
                "the catalog of the channel's new owner is behind: check whether that node can reach the metadata store",
            ));
        }
        Ok(snapshot)
    }

    /// Logs a truncation on each channel that lacks one with this request id, and flushes the shards.
    pub(super) async fn truncate_shards(
        &self,
        shards: Shards,
        request: Option<u64>,
    ) -> Result<Timestamp, Failure> {
        let collection = shards.collection;
        let meta = self.meta(collection, |_| true).await?;
        for (index, id) in Self::requested(&meta, &shards) {
            // A shard without writes since the start may still have segments in its manifest.
            let owned = self.owned_channel(id)?;
            let shard = owned.channel.state.shard_of(&meta, index)?;
            shard.check_unlocked()?;
        }
        // Any other code says that nothing was done, and may have the call sent again.
        let unfinished = |what: &str, failure: Failure| {
            Failure::new(Code::OutcomeUnknown, format!("{what}: {failure}"))
        };
        let mut ts = Timestamp::ZERO;
        for (done, owned) in self.channels_of(&meta, &shards)?.iter().enumerate() {
            let truncating = async {
                let term = owned.channel.admit().await?;
                let ack = owned.channel.truncate(collection, request).await?;
                owned.channel.acknowledge(term, ack).await
            };
            let ack = truncating.await.map_err(|failure| match done {
                0 => failure,
                _ => unfinished("the rows of some shards are removed", failure),
            })?;
            ts = ts.max(ack.ts);
        }
        let flushed = self.flush(shards).await;
        flushed.map_err(|it| unfinished("the rows are removed, but their files are not", it))?;
        Ok(ts)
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
    request.parts.iter().all(|part| {
        let (rows, updates) = (part.rows.as_deref(), part.updates.as_deref());
        rows.is_none_or(|rows| knows_rows(meta, part.partition, rows))
            && updates.is_none_or(|updates| knows_fields(meta, field_ids(updates)))
    })
}
