//! What a shard gets of the log, and when it has caught up.

use std::path::Path;

use async_trait::async_trait;
use futures::{StreamExt, stream};
use holdfast_meta::{MemoryStore, MetaStore};
use holdfast_runtime::SystemClock;
use holdfast_storage::{Manifest, NextManifest, SegmentEntry, Store};
use holdfast_types::{
    CollectionId, Epoch, ManifestVersion, PartitionId, Pk, PkList, Sector, SegmentId, Timestamp,
};
use holdfast_wal::{
    TailStream, WalWriter,
    record::{EncodedRecord, WritePart},
};
use tokio::sync::mpsc;

use super::*;

/// A log with one record per element, which deletes this key. Its readers end after the last one.
/// It reports where they started.
struct Deletes {
    keys: Vec<i64>,
    readers: mpsc::UnboundedSender<Lsn>,
}

#[async_trait]
impl Wal for Deletes {
    async fn open_writer(
        &self,
        _: ChannelId,
        _: Epoch,
    ) -> Result<(Box<dyn WalWriter>, Lsn), WalError> {
        Err(WalError::Closed)
    }

    async fn tail(&self, _: ChannelId, from: Lsn) -> Result<TailStream, WalError> {
        self.readers.send(from).unwrap();
        let entries = (1..).map(Lsn).zip(self.keys.clone());
        let entries = entries.filter(move |(lsn, _)| *lsn >= from);
        Ok(stream::iter(entries.map(|(lsn, key)| Ok(deletes(lsn, key)))).boxed())
    }

    async fn committed(&self, _: ChannelId) -> Result<Lsn, WalError> {
        Ok(Lsn(self.keys.len() as u64))
    }

    async fn trim(&self, _: ChannelId, _: Lsn) -> Result<(), WalError> {
        Ok(())
    }

    async fn seal(&self, _: ChannelId) -> Result<Lsn, WalError> {
        Err(WalError::Closed)
    }

    async fn writer_lost(&self, _: ChannelId) -> Epoch {
        std::future::pending().await
    }
}

/// The record at `lsn`, which deletes a key from [`shard`].
fn deletes(lsn: Lsn, key: i64) -> WalEntry {
    let id = shard().id;
    let part = WritePart {
        shard: id.index,
        partition: PartitionId(1),
        rows: None,
        deletes: Some(PkList::Int(vec![key])),
        updates: None,
    };
    let record = EncodedRecord::write(id.collection, None, &[part]);
    WalEntry {
        lsn,
        epoch: Epoch(1),
        payload: record.with_timestamp(Timestamp(lsn.0)),
    }
}

/// Follows a log that deletes these keys.
async fn follow(
    keys: Vec<i64>,
    dir: &Path,
    shutdown: &Shutdown,
) -> (Arc<Follower>, mpsc::UnboundedReceiver<Lsn>) {
    let meta: Arc<dyn MetaStore> = Arc::new(MemoryStore::new());
    let store = Arc::new(Store::open_local(dir).unwrap());
    let (readers, started) = mpsc::unbounded_channel();
    let catalog = Catalog::open(Arc::clone(&meta), Timestamp(1));
    let components = Components {
        index_rows_min: None,
        catalog: catalog.await.unwrap(),
        wal: Arc::new(Deletes { keys, readers }),
        manifests: Arc::new(Manifests::new(meta, Arc::clone(&store))),
        store,
        clock: Arc::new(SystemClock::new()),
        pool: CpuPool::new(1).unwrap(),
        budget: MemoryBudget::new(1 << 20),
    };
    let follower = Follower::start(ChannelId(0), &components, shutdown).await;
    (follower.unwrap(), started)
}

#[tokio::test]
async fn a_log_whose_reader_ended_is_followed_again() {
    let dir = tempfile::tempdir().unwrap();
    let shutdown = Shutdown::new();
    let (_follower, mut readers) = follow(Vec::new(), dir.path(), &shutdown).await;
    for _ in 0..2 {
        let reader = tokio::time::timeout(Duration::from_secs(60), readers.recv());
        assert_eq!(reader.await.unwrap(), Some(Lsn(1)));
    }
    shutdown.trigger();
}

/// A segment with one row, and with the deletes up to `covers`.
pub(crate) fn entry(covers: u64) -> SegmentEntry {
    SegmentEntry {
        id: SegmentId(1),
        partition: PartitionId(1),
        rows: 1,
        bytes: 1,
        saved_bytes: Vec::new(),
        min_ts: Timestamp(1),
        max_ts: Timestamp(1),
        bounds: holdfast_storage::StoredBounds::of_keys(Pk::Int(7), Pk::Int(7)),
        deletes_lsn: Lsn(covers),
        deleted_rows: 0,
        files: Vec::new(),
        indexes: Vec::new(),
        level: 0,
        clustering_run: None,
        mixed: Vec::new(),
        created: Timestamp(1),
        retired_at: None,
        sector: Sector::ROOT,
        first_delete: None,
        fields: Vec::new(),
        updates: None,
    }
}

/// A version that covers the log up to `covers`, and has a segment.
fn version(shard: &ServedShard, covers: u64) -> Arc<View> {
    let next = NextManifest::empty(Timestamp(1));
    let manifest = Manifest {
        shard: shard.id,
        version: ManifestVersion(1),
        epoch: Epoch(1),
        covers_lsn: Lsn(covers),
        covers_ts: Timestamp(covers),
        segments: vec![entry(covers)],
        delete_logs: next.delete_logs,
        parked: next.parked,
        truncated: None,
        complete_from: Timestamp::ZERO,
        created: Timestamp(1),
        previous: None,
    };
    shard.new_view(Some(Arc::new(manifest)), 1)
}

#[tokio::test]
async fn earlier_deletes_are_read_only_when_a_version_has_segments_that_need_them() {
    let dir = tempfile::tempdir().unwrap();
    let shutdown = Shutdown::new();
    let (follower, mut readers) = follow(vec![7; 5], dir.path(), &shutdown).await;
    assert_eq!(readers.recv().await, Some(Lsn(6)), "new records");
    let shard = shard();
    let upto = follower.attach(&shard);
    let caught_up = follower.catch_up(&shard, upto, upto, upto, follower.announce());
    assert!(matches!(caught_up.await, Ok(CaughtUp::From(Lsn(5)))));
    assert_eq!(shard.applied.upto(), Some(Lsn(5)));
    // A flush that had begun before.
    let late = version(&shard, 2);
    assert_eq!(shard.lacks_deletes_of(&late), Some(Lsn(5)));
    assert!(follower.deliver_earlier(&shard, &late, upto).await.unwrap());
    assert_eq!(shard.lacks_deletes_of(&late), None);
    let (_, delivered) = shard.deletes_since(&late);
    let delivered: Vec<u64> = delivered.iter().map(|deletes| deletes.lsn.0).collect();
    assert_eq!(delivered, [3, 4, 5]);
    // What was requested before a reset does not count after it.
    shard.reset();
    assert!(!follower.deliver_earlier(&shard, &late, upto).await.unwrap());
    shutdown.trigger();
}

#[tokio::test]
async fn the_log_is_read_once_for_shards_that_have_no_records_in_it() {
    let dir = tempfile::tempdir().unwrap();
    let shutdown = Shutdown::new();
    let (follower, _readers) = follow(vec![7; 5], dir.path(), &shutdown).await;
    // The deletes that a shard gets, and the batches that were read for all so far.
    let wake = async |collection: i64, covers: u64| {
        let shard = shard_of(collection);
        let from = Lsn(covers);
        let upto = follower.attach(&shard);
        let caught_up = follower.catch_up(&shard, from, from, upto, follower.announce());
        assert!(matches!(caught_up.await, Ok(CaughtUp::From(at)) if at == from));
        let (_, deletes) = shard.deletes_since(&version(&shard, covers));
        (deletes.len(), follower.batches_delivered())
    };
    for collection in 2..20 {
        assert_eq!(wake(collection, 2).await, (0, 1));
    }
    assert_eq!(wake(1, 5).await, (0, 1));
    assert_eq!(wake(1, 3).await, (2, 2));
    // Only the part that nobody has read.
    assert_eq!(wake(20, 0).await, (0, 3));
    assert_eq!(wake(21, 0).await, (0, 3));
    assert_eq!(wake(1, 0).await, (5, 4));
    shutdown.trigger();
}

#[test]
fn records_that_were_not_decoded_may_be_those_of_any_shard() {
    let mut state = State::at(Lsn(5));
    let range = |state: &State| state.index.range(shard().id, Lsn(6), state.taken);
    state.take(&[], Lsn(7));
    assert_eq!(range(&state), None);
    assert!(state.take_for_nobody(Lsn(8)));
    assert_eq!(range(&state), Some((Lsn(6), Lsn(8))));
    state.skip_to(Lsn(9));
    assert_eq!(range(&state), Some((Lsn(6), Lsn(9))));
}

fn shard() -> Arc<ServedShard> {
    shard_of(1)
}

fn shard_of(collection: i64) -> Arc<ServedShard> {
    let id = ShardId {
        collection: CollectionId(collection),
        index: 0,
    };
    let budget = MemoryBudget::new(1 << 20);
    Arc::new(ServedShard::new(
        id,
        ChannelId(0),
        &budget,
        &Default::default(),
    ))
}

fn following(shard: &Arc<ServedShard>) -> State {
    let mut state = State::at(Lsn(5));
    state.attach(shard);
    state
}

#[test]
fn releasing_a_shard_does_not_detach_one_that_was_loaded_again() {
    let released = shard();
    let loaded = shard();
    let mut state = following(&loaded);
    state.detach(&released);
    assert_eq!(state.shards.len(), 1);
    state.detach(&loaded);
    assert!(state.shards.is_empty());
}

#[test]
fn a_shard_has_not_caught_up_when_the_log_lost_records_meanwhile() {
    let shard = shard();
    let mut state = following(&shard);
    let attached_at = state.taken;
    assert!(state.caught_up(&shard, attached_at, attached_at));
    state.skip_to(Lsn(9));
    assert!(!state.caught_up(&shard, attached_at, attached_at));
    assert_eq!(shard.applied.upto(), None);
    let attached_at = state.taken;
    assert!(state.caught_up(&shard, attached_at, attached_at));
    assert_eq!(shard.applied.upto(), Some(Lsn(9)));
}
