//! Lookups of live keys: for other roles, and before an insert that must keep partition keys.

use std::sync::Arc;

use arrow_array::RecordBatch;
use holdfast_meta::CollectionMeta;
use holdfast_node_api::{
    live_keys::{LiveKeys, keys_of_rows},
    read::Guarantee,
    stream_node::Shards,
    write::WriteRequest,
};
use holdfast_runtime::key_turns::{KeyHashes, KeyTurn};
use holdfast_types::{Failure, PkList};

use super::StreamNodeService;
use crate::{
    live_rows::{LiveRow, SoughtKeys},
    supervisor::OwnedChannel,
};

/// Copying, hashing and sorting one key takes about as long as copying this many bytes.
const KEY_BYTES: usize = 256;

impl StreamNodeService {
    /// The live rows of those stored keys that belong to the shards.
    pub(super) async fn live_rows_of(
        &self,
        shards: &Shards,
        keys: PkList,
    ) -> Result<Vec<LiveRow>, Failure> {
        let meta = self.meta(shards.collection, |_| true).await?;
        self.check_complete(&meta)?;
        let bytes = (keys.len() * KEY_BYTES) as u64;
        let owned_meta = Arc::clone(&meta);
        let dividing = self.node.components.pool.run_sized(bytes, move || {
            let mut of_shards = vec![Vec::new(); owned_meta.shards.len()];
            for key in keys.iter() {
                of_shards[owned_meta.shard_of(&key) as usize].push(key);
            }
            let sought = of_shards.into_iter().map(SoughtKeys::new);
            Vec::from_iter(sought.map(Arc::new))
        });
        let of_shards = dividing.await?;
        let mut live = Vec::new();
        for (index, id) in Self::requested(&meta, shards) {
            let owned = self.owned_channel(id)?;
            let shard = owned.channel.state.shard_of(&meta, index)?;
            let sought = &of_shards[index as usize];
            live.extend(owned.flusher.find_live(&meta, &shard, sought).await?);
        }
        Ok(live)
    }
}

impl OwnedChannel {
    /// Orders a write among those with the same keys, and refuses it if it must keep partition keys and
    /// would change one. Deletes and updates take no turn, because they give no row another partition key.
    pub(super) async fn check_keys(
        &self,
        meta: &CollectionMeta,
        request: &WriteRequest,
    ) -> Result<Option<KeyTurn>, Failure> {
        // A generated key is new to all other writes. With `auto_id`, only a conditional write and an
        // insert that is looked up bring older keys.
        let may_meet_inserts = request.keeps_partition_keys
            || request.unchanged_since.is_some()
            || !meta.schema.primary().auto_id;
        let has_rows = request.parts.iter().any(|part| part.rows.is_some());
        if meta.schema.partition_key().is_none() || !may_meet_inserts || !has_rows {
            return Ok(None);
        }
        Box::pin(self.check_in_turn(meta, request)).await
    }

    async fn check_in_turn(
        &self,
        meta: &CollectionMeta,
        request: &WriteRequest,
    ) -> Result<Option<KeyTurn>, Failure> {
        let channel = &self.channel;
        let pool = &channel.node.components.pool;
        let looks_up = request.keeps_partition_keys;
        let rows = request.parts.iter().filter_map(|it| it.rows.as_deref());
        let bytes = (rows.map(RecordBatch::num_rows).sum::<usize>() * KEY_BYTES) as u64;
        let schema = Arc::clone(&meta.schema);
        let mut parts = request.parts.clone();
        let listing = pool.run_sized(bytes, move || {
            parts.sort_by_key(|part| part.shard);
            let mut of_shards = Vec::new();
            for parts in parts.chunk_by(|a, b| a.shard == b.shard) {
                let sought = SoughtKeys::new(keys_of_rows(&schema, parts)?);
                of_shards.push((parts[0].shard, Arc::new(sought)));
            }
            let keys = of_shards.iter().flat_map(|(_, sought)| &sought.keys);
            Ok::<_, Failure>((KeyHashes::of(keys, looks_up), of_shards))
        });
        let (hashes, of_shards) = listing.await??;
        let turn = channel.key_turns.turn(pool, meta.id, hashes).await?;
        // A repeated request gets its first answer, although an upsert may have moved its rows since.
        let answered = request.request.and_then(|id| channel.state.answer(id));
        if !looks_up || answered.is_some() {
            return Ok(Some(turn));
        }
        let mut live = Vec::new();
        for (index, sought) in &of_shards {
            let shard = channel.state.shard_of(meta, *index)?;
            live.extend(self.flusher.find_live(meta, &shard, sought).await?);
        }
        if live.is_empty() {
            return Ok(Some(turn));
        }
        let schema = Arc::clone(&meta.schema);
        let parts = request.parts.clone();
        let comparing = move || live_keys(live).check_kept_by(&schema, &parts);
        if let Err(refusal) = pool.run_sized(bytes, comparing).await? {
            // An owner that was replaced would miss the deletes of its successor.
            channel.read_point(Guarantee::Strong).await?;
            return Err(refusal);
        }
        Ok(Some(turn))
    }
}

/// The rows in the form that other roles get.
pub(super) fn live_keys(rows: Vec<LiveRow>) -> LiveKeys {
    let mut live = LiveKeys::default();
    for row in rows {
        live.keys.push(row.key);
        live.partition_keys.extend(row.partition_key);
    }
    live
}
