//! The records of a channel's log: read in chunks, and applied to the shards that they name.

use std::{collections::BTreeMap, sync::Arc};

use futures::{FutureExt, StreamExt, stream::Fuse};
use holdfast_types::{
    Code, CollectionId, Failure, FieldId, Lsn, PkList, ShardId, Timestamp, columns,
};
use holdfast_wal::{
    TailStream, WalEntry, WalError,
    record::{Record, WriteRecord},
};

use crate::shard::ServedShard;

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
        let (mut chunk, mut bytes) = (Vec::new(), 0);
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
        match record {
            Record::Write(write) => {
                for part in &write.parts {
                    let id = ShardId {
                        collection: write.collection,
                        index: part.shard,
                    };
                    if let Some(shard) = shards.get(&id) {
                        add(id, shard);
                    }
                }
            }
            Record::Import(import) => {
                for part in &import.parts {
                    let id = ShardId {
                        collection: import.collection,
                        index: part.shard,
                    };
                    if let Some(shard) = shards.get(&id) {
                        add(id, shard);
                    }
                }
            }
            Record::Truncate { collection, .. } => {
                let shard = |index| ShardId {
                    collection: *collection,
                    index,
                };
                for (id, shard) in shards.range(shard(0)..=shard(u32::MAX)) {
                    add(*id, shard);
                }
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
    match record {
        Record::Write(write) => apply_write(lsn, write, shards, primary),
        Record::Import(import) => {
            let of_import = shards.values();
            for shard in of_import.filter(|s| s.id.collection == import.collection) {
                let parts = import.parts.iter().filter(|p| p.shard == shard.id.index);
                let keys: Vec<PkList> = parts.map(|part| part.keys.clone()).collect();
                if !keys.is_empty() {
                    shard.apply(lsn, import.ts, keys);
                }
            }
            Ok(())
        }
        Record::Truncate { ts, collection } => {
            for shard in shards.values().filter(|s| s.id.collection == *collection) {
                shard.truncate(*ts);
            }
            Ok(())
        }
    }
}

fn apply_write(
    lsn: Lsn,
    write: &WriteRecord,
    shards: &BTreeMap<ShardId, Arc<ServedShard>>,
    primary: impl Fn(CollectionId) -> Option<FieldId>,
) -> Result<(), Failure> {
    let ts: Timestamp = write.ts;
    let mut keys: BTreeMap<ShardId, Vec<PkList>> = BTreeMap::new();
    for part in &write.parts {
        let id = ShardId {
            collection: write.collection,
            index: part.shard,
        };
        if !shards.contains_key(&id) {
            continue;
        }
        let lists = keys.entry(id).or_default();
        lists.extend(part.deletes.clone());
        if let Some(batch) = &part.rows {
            // New rows replace older rows with the same keys.
            let Some(field) = primary(write.collection) else {
                continue;
            };
            let list = columns::column(batch, field)
                .and_then(|c| PkList::from_array(c))
                .ok_or_else(|| {
                    Failure::new(
                        Code::Corrupt,
                        format!("record {lsn} holds rows without their primary key"),
                    )
                })?;
            lists.push(list);
        }
    }
    for (id, lists) in keys {
        shards[&id].apply(lsn, ts, lists);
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
