//! This test uses up the memory maps of its process, so it needs its own test binary.

use bytes::Bytes;
use futures::{StreamExt, stream};
use holdfast_storage::{Store, copied_file_bytes, paths};
use holdfast_types::{CollectionId, IndexId, SegmentId, ShardId};

#[tokio::test]
async fn more_small_files_can_be_open_than_the_kernel_allows_maps() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open_local(dir.path()).unwrap();
    let shard = ShardId {
        collection: CollectionId(1),
        index: 0,
    };
    let path = paths::index_file(shard, SegmentId(2), IndexId(3), 4);
    let object = store.put(&path, Bytes::from("contents")).await.unwrap();
    let mut open = Vec::new();
    // Many at a time, because each waits for another thread to be scheduled.
    let maps = stream::iter(0..70_000).map(|_| store.map(&object));
    let mut maps = maps.buffer_unordered(32);
    while let Some(bytes) = maps.next().await {
        let bytes = bytes.unwrap();
        assert_eq!((&*bytes, bytes.as_ptr().addr() % 64), (&b"contents"[..], 0));
        open.push(bytes);
    }
    assert_eq!(open.len(), 70_000);
    assert!(copied_file_bytes() >= 50_000 * 8);
    drop(open);
    assert_eq!(copied_file_bytes(), 0);
}
