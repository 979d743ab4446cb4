//! Which blocks are fetched, kept and refused.

use std::os::unix::fs::{FileExt, MetadataExt};

use holdfast_types::{CollectionId, Epoch, FileRole, SegmentId, ShardId};
use object_store::{ObjectStore, memory::InMemory};
use tempfile::TempDir;

use super::*;
use crate::{
    CacheOptions,
    cache::slots::{FILE_NAME, SLOT_BYTES},
    paths,
    testing::{Fault, FaultyStore},
};

/// Two slots, the second one not full.
const BLOCK: usize = 2 * SLOT_BYTES - 100;
const BLOCKS: usize = 64;

struct World {
    folder: TempDir,
    bucket: Arc<FaultyStore>,
    store: Store,
    object: RangedObject,
    bytes: Bytes,
}

/// With a cache for this number of blocks.
async fn world(blocks: usize) -> World {
    let folder = tempfile::tempdir().unwrap();
    let bucket = FaultyStore::new(Arc::new(InMemory::new()));
    let options = CacheOptions {
        folder: folder.path().to_owned(),
        bytes_max: (blocks * 2 * SLOT_BYTES) as u64,
    };
    let store = Store::new(Arc::clone(&bucket) as Arc<dyn ObjectStore>, &options).unwrap();
    let mut bytes = vec![0; BLOCKS * BLOCK];
    blake3::Hasher::new().finalize_xof().fill(&mut bytes);
    let bytes = Bytes::from(bytes);
    let object = store.ranged(&put(&store, 1, bytes.clone()).await).unwrap();
    World {
        folder,
        bucket,
        store,
        object,
        bytes,
    }
}

async fn put(store: &Store, segment: i64, bytes: Bytes) -> ObjectInfo {
    let shard = ShardId {
        collection: CollectionId(1),
        index: 0,
    };
    let path = paths::segment_file(shard, SegmentId(segment), Epoch(1), 0, FileRole::Columns);
    store.put(&path, bytes).await.unwrap()
}

impl World {
    fn block(&self, number: usize) -> Block {
        Block {
            offset: number * BLOCK,
            len: BLOCK,
            crc32c: Some(crc32c::crc32c(&self.bytes[number * BLOCK..][..BLOCK])),
        }
    }

    fn blocks(&self, numbers: impl IntoIterator<Item = usize>) -> Vec<(RangedObject, Block)> {
        let block = |number| (self.object.clone(), self.block(number));
        numbers.into_iter().map(block).collect()
    }

    async fn fetch(
        &self,
        numbers: impl IntoIterator<Item = usize>,
    ) -> Result<PinnedBlocks, Failure> {
        let mut pinned = PinnedBlocks::default();
        pinned.fetch(self.blocks(numbers)).await?;
        Ok(pinned)
    }

    /// Whether the block is cached. If it is, its bytes must be right.
    fn has(&self, number: usize) -> bool {
        let mut out = vec![0; BLOCK];
        let is_cached = self.object.read(self.block(number), 0, &mut out);
        assert!(!is_cached || out == self.bytes[number * BLOCK..][..BLOCK]);
        is_cached
    }

    fn damage_disk(&self) {
        let path = self.folder.path().join(FILE_NAME);
        let file = std::fs::File::options().write(true).open(path).unwrap();
        let zeros = vec![0; file.metadata().unwrap().len() as usize];
        file.write_all_at(&zeros, 0).unwrap();
    }

    fn bytes_on_disk(&self) -> usize {
        let files = std::fs::read_dir(self.folder.path()).unwrap();
        let size = |file: std::fs::DirEntry| file.metadata().unwrap().blocks() as usize * 512;
        files.map(|file| size(file.unwrap())).sum()
    }
}

#[tokio::test]
async fn neighbours_and_concurrent_reads_share_a_request() {
    let world = world(BLOCKS).await;
    assert!(!world.has(0));
    let reads = (0..5).map(|_| world.fetch([0, 1, 3, 20, 40, 41]));
    try_join_all(reads).await.unwrap();
    assert_eq!(world.bucket.get_count(), 3);
    assert_eq!(
        [0, 1, 2, 3].map(|n| world.has(n)),
        [true, true, false, true]
    );
    for (at, len) in [(0, 1), (4_000, 200), (SLOT_BYTES - 1, 2), (BLOCK - 9, 9)] {
        let mut out = vec![0; len];
        assert!(world.object.read(world.block(41), at, &mut out));
        assert_eq!(out, world.bytes[41 * BLOCK + at..][..len]);
    }
    world.bucket.set_unavailable(true);
    world.fetch([0, 20]).await.unwrap();
    let failure = world.fetch([0, 50]).await.unwrap_err();
    assert_eq!(failure.code, Code::Unavailable, "{failure}");
}

#[tokio::test]
async fn a_block_that_arrives_damaged_is_fetched_again_and_never_used() {
    let world = world(BLOCKS).await;
    let faults = [Fault::FlippedBit(BLOCK + 7), Fault::Truncated(9)];
    world.bucket.fail_gets(faults.map(Some));
    world.fetch([0, 1]).await.unwrap();
    assert!(world.has(0) && world.has(1));
    assert_eq!(world.bucket.get_count(), 3);

    world.bucket.fail_gets([Some(Fault::FlippedBit(7)); 3]);
    let failure = world.fetch([5]).await.unwrap_err();
    assert_eq!(failure.code, Code::Corrupt);
    let place = format!("block at byte {}", 5 * BLOCK);
    assert!(failure.to_string().contains(&place), "{failure}");
    assert!(!world.has(5));
}

#[tokio::test]
async fn a_block_that_the_disk_changes_is_fetched_again_but_not_forever() {
    let world = world(BLOCKS).await;
    let mut pinned = world.fetch([0]).await.unwrap();
    for _ in 1..ATTEMPTS {
        world.damage_disk();
        assert!(!world.has(0));
        pinned.fetch(world.blocks([0])).await.unwrap();
        assert!(world.has(0));
    }
    world.damage_disk();
    assert!(!world.has(0));
    let failure = pinned.fetch(world.blocks([0])).await.unwrap_err();
    assert!(failure.to_string().contains("cache's disk"), "{failure}");
}

#[tokio::test]
async fn a_scan_evicts_neither_pinned_nor_popular_blocks() {
    let world = world(8).await;
    let _pinned = world.fetch([0]).await.unwrap();
    world.fetch([1, 2, 3]).await.unwrap();
    assert!((1..4).all(|n| world.has(n)));
    for number in 4..BLOCKS {
        let _scanned = world.fetch([number]).await.unwrap();
        assert!(world.has(number));
    }
    assert!((0..4).all(|n| world.has(n)));
    assert_eq!((0..BLOCKS).filter(|n| world.has(*n)).count(), 8);
}

#[tokio::test]
async fn a_read_that_is_larger_than_the_cache_gets_its_blocks() {
    let world = world(4).await;
    let pinned = world.fetch(0..BLOCKS).await.unwrap();
    assert!((0..BLOCKS).all(|n| world.has(n)));
    let file = world.folder.path().join(FILE_NAME).metadata().unwrap();
    assert!(file.len() <= (8 * SLOT_BYTES) as u64);
    drop(pinned);
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn blocks_and_whole_files_share_the_limit() {
    let world = world(8).await;
    // With some room for the file system's own data.
    let limit = 17 * SLOT_BYTES;
    let cached = || (0..BLOCKS).filter(|n| world.has(*n)).count();
    world.fetch(0..8).await.unwrap();
    let file = put(&world.store, 2, vec![7; 12 * SLOT_BYTES].into()).await;
    let mapped = world.store.map(&file).await.unwrap();
    assert_eq!(cached(), 2);
    assert!(world.bytes_on_disk() <= limit, "{}", world.bytes_on_disk());

    // A file in use stays, and one that is not gives way.
    world.fetch(10..12).await.unwrap();
    assert_eq!(cached(), 2);
    drop(mapped);
    world.fetch(20..26).await.unwrap();
    assert_eq!(cached(), 8);
    assert!(world.bytes_on_disk() <= limit, "{}", world.bytes_on_disk());

    // Nothing is evicted for a file that can't fit.
    let file = put(&world.store, 3, vec![7; limit].into()).await;
    let full = world.store.map(&file).await.unwrap_err();
    assert!(matches!(full, StorageError::CacheFull { .. }), "{full}");
    assert_eq!(cached(), 8);
}
