//! The records of a channel's log: read in chunks, and applied to the shards that they name.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, stream::Fuse};
use holdfast_history::Change;
use holdfast_types::{CollectionId, Failure, FieldId, Lsn, ShardId};
use holdfast_wal::{Record, TailStream, WalEntry, WalError};

use crate::{record_changes::ShardChanges, shard::ServedShard};

/// Maximum records that are applied together: see the stream-node's replay.
const CHUNK_RECORDS: usize = 1_024;
/// A chunk ends with the record that reaches this size, so that memory does not depend on how much
/// of the log is ready.
const CHUNK_BYTES: usize = 8 << 20;

/// A log's records in chunks of what is ready.
pub(crate) struct Chunks(Fuse<TailStream>);

impl Chunks {
    pub(crate) fn new(entries: TailStream) -> Self {
        Self(entries.fuse())
    }

    /// Waits for the next record, and takes those after it that are ready.
    pub(crate) async fn next(&mut self) -> Option<Result<Vec<WalEntry>, WalError>> {
        let mut next = Some(self.0.next().await?);
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = next.take() {
            match entry {
                Ok(entry) => {
                    bytes += entry.payload.len();
                    chunk.push(entry);
                }
                Err(error) => return Some(Err(error)),
            }
            if chunk.len() < CHUNK_RECORDS && bytes < CHUNK_BYTES {
                next = self.0.next().now_or_never().flatten();
            }
        }
        Some(Ok(chunk))
    }
}

/// Those of `shards` that the records concern.
pub(crate) fn named<S>(
    records: &[(Lsn, Record)],
    shards: &BTreeMap<ShardId, S>,
    get: impl Fn(&S) -> Option<Arc<ServedShard>>,
) -> BTreeMap<ShardId, Arc<ServedShard>> {
    let mut found = BTreeMap::new();
    let mut add = |id: ShardId, shard: &S| {
        if let Some(shard) = get(shard) {
            found.insert(id, shard);
        }
    };
    for (_, record) in records {
        let change = Change::of(record);
        for part in &change.parts {
            if let Some(shard) = shards.get(&part.shard) {
                add(part.shard, shard);
            }
        }
        if change.truncates {
            let collection = change.collection;
            let shard = |index| ShardId { collection, index };
            for (id, shard) in shards.range(shard(0)..=shard(u32::MAX)) {
                add(*id, shard);
            }
        }
    }
    found
}

/// Applies a record to the shards that it names.
pub(crate) fn apply(
    lsn: Lsn,
    record: &Record,
    shards: &BTreeMap<ShardId, Arc<ServedShard>>,
    primary: impl Fn(CollectionId) -> Option<FieldId>,
) -> Result<(), Failure> {
    let Change {
        ts,
        collection,
        truncates,
        // The parts have its keys.
        dropped_namespace: _,
        parts,
    } = Change::of(record);
    if truncates {
        for shard in shards.values().filter(|s| s.id.collection == collection) {
            shard.truncate(ts);
        }
    }
    let mut of_shards: BTreeMap<ShardId, ShardChanges> = BTreeMap::new();
    for part in parts.iter().filter(|part| shards.contains_key(&part.shard)) {
        let changes = of_shards.entry(part.shard).or_default();
        match primary(collection) {
            Some(primary) => changes.keys.extend(part.keys(primary)?),
            // The collection was dropped, and without its schema the rows' keys can't be extracted.
            None => changes.keys.extend(part.deletes.cloned()),
        }
        changes.updates.extend(part.updates_at(ts)?);
    }
    for (id, changes) in of_shards {
        shards[&id].apply(lsn, ts, changes);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures::stream;
    use holdfast_types::Epoch;

    use super::*;

    #[tokio::test]
    async fn a_chunk_ends_when_it_is_large_or_nothing_more_is_ready() {
        let entry = |lsn, bytes| {
            Ok(WalEntry {
                lsn: Lsn(lsn),
                epoch: Epoch(1),
                payload: Bytes::from(vec![1; bytes]),
            })
        };
        let half = CHUNK_BYTES / 2;
        let first = stream::iter([entry(1, half), entry(2, 1), entry(3, half), entry(4, half)]);
        let later = stream::once(async move {
            tokio::task::yield_now().await;
            entry(5, 1)
        });
        let mut chunks = Chunks::new(first.chain(later).boxed());
        let mut lsns = Vec::new();
        while let Some(chunk) = chunks.next().await {
            lsns.push(
                chunk
                    .unwrap()
                    .iter()
                    .map(|entry| entry.lsn.0)
                    .collect::<Vec<_>>(),
            );
        }
        assert_eq!(lsns, [vec![1, 2, 3], vec![4], vec![5]]);
    }
}
