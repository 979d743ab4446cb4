//! Which objects are fetched, found again and evicted.

use holdfast_types::{CollectionId, Epoch, FileRole, SegmentId, ShardId};
use object_store::memory::InMemory;
use tempfile::TempDir;

use super::*;
use crate::{
    paths,
    testing::{Fault, FaultyStore},
};

struct World {
    folder: TempDir,
    bucket: Arc<FaultyStore>,
    store: Store,
}

fn open(folder: &Path, bucket: &Arc<FaultyStore>, bytes_max: u64) -> Store {
    let options = CacheOptions {
        folder: folder.to_owned(),
        bytes_max,
    };
    Store::new(Arc::clone(bucket) as Arc<dyn ObjectStore>, &options).unwrap()
}

fn world(bytes_max: u64) -> World {
    let folder = tempfile::tempdir().unwrap();
    let bucket = FaultyStore::new(Arc::new(InMemory::new()));
    let store = open(folder.path(), &bucket, bytes_max);
    World {
        folder,
        bucket,
        store,
    }
}

/// An object of 100 bytes.
async fn put(store: &Store, segment: u8) -> ObjectInfo {
    let shard = ShardId {
        collection: CollectionId(1),
        index: 0,
    };
    let id = SegmentId(i64::from(segment));
    let path = paths::segment_file(shard, id, Epoch(1), 0, FileRole::Columns);
    store.put(&path, vec![segment; 100].into()).await.unwrap()
}

fn copies(folder: &TempDir) -> usize {
    std::fs::read_dir(folder.path()).unwrap().count()
}

#[tokio::test]
async fn an_object_is_fetched_once_and_found_by_the_next_process() {
    let World {
        folder,
        bucket,
        store,
    } = world(1_000);
    let info = put(&store, 1).await;
    for _ in 0..3 {
        assert_eq!(store.map(&info).await.unwrap(), vec![1; 100]);
    }
    let a = store.map(&info).await.unwrap();
    let b = store.map(&info).await.unwrap();
    assert_eq!(a.as_ptr(), b.as_ptr(), "all callers share one mapping");
    assert_eq!(bucket.get_count(), 1);
    drop(store);
    std::fs::write(folder.path().join("stranger"), b"").unwrap();
    let store = open(folder.path(), &bucket, 1_000);
    assert_eq!(store.map(&info).await.unwrap(), vec![1; 100]);
    assert_eq!(bucket.get_count(), 1);
    assert!(folder.path().join("stranger").exists());
}

#[tokio::test]
async fn copies_of_any_number_of_huge_pages_are_whole() {
    let world = world(u64::MAX);
    let shard = ShardId {
        collection: CollectionId(1),
        index: 0,
    };
    for size in [HUGE_PAGE - 1, HUGE_PAGE, 2 * HUGE_PAGE + 1] {
        let bytes: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let id = SegmentId(size as i64);
        let path = paths::segment_file(shard, id, Epoch(1), 0, FileRole::Columns);
        let info = world.store.put(&path, bytes.clone().into()).await.unwrap();
        assert!(world.store.map(&info).await.unwrap() == bytes, "{size}");
    }
}

#[tokio::test]
async fn a_copy_torn_by_a_crash_is_fetched_again() {
    let World {
        folder,
        bucket,
        store,
    } = world(1_000);
    let info = put(&store, 1).await;
    store.map(&info).await.unwrap();
    drop(store);
    let copy = std::fs::read_dir(folder.path()).unwrap().next().unwrap();
    let copy = copy.unwrap().path();
    for torn in [vec![0; 100], vec![1; 99], vec![]] {
        std::fs::write(&copy, torn).unwrap();
        let mut partial = copy.clone().into_os_string();
        partial.push(TEMPORARY);
        std::fs::write(partial, b"half").unwrap();
        let before = bucket.get_count();
        let store = open(folder.path(), &bucket, 1_000);
        assert_eq!(store.map(&info).await.unwrap(), vec![1; 100]);
        assert_eq!(bucket.get_count(), before + 1);
        assert_eq!(copies(&folder), 1);
    }
}

#[tokio::test]
async fn a_copy_that_gets_lost_in_use_is_fetched_again() {
    let world = world(1_000);
    let World {
        folder,
        bucket,
        store,
    } = &world;
    let info = put(store, 1).await;
    let in_use = store
        .map_for(&info, crate::Readers::Checking)
        .await
        .unwrap();
    let copy = std::fs::read_dir(folder.path()).unwrap().next().unwrap();
    let copy = std::fs::File::options()
        .write(true)
        .open(copy.unwrap().path());
    copy.unwrap().set_len(0).unwrap();
    assert_eq!((in_use[0], crate::is_damaged(&in_use)), (0, true));
    // Only once, although the damaged copy is still mapped.
    for _ in 0..2 {
        let anew = store
            .map_for(&info, crate::Readers::Checking)
            .await
            .unwrap();
        assert_eq!(
            (&anew[..], crate::is_damaged(&anew)),
            (&[1; 100][..], false)
        );
        assert_eq!(bucket.get_count(), 2);
    }
}

#[tokio::test]
async fn the_least_recently_used_copy_is_evicted() {
    let world = world(250);
    let World {
        folder,
        bucket,
        store,
    } = &world;
    let a = put(store, 1).await;
    let b = put(store, 2).await;
    let c = put(store, 3).await;
    store.map(&a).await.unwrap();
    store.map(&b).await.unwrap();
    store.map(&a).await.unwrap();
    store.map(&c).await.unwrap();
    assert_eq!((copies(folder), bucket.get_count()), (2, 3));
    store.map(&a).await.unwrap();
    assert_eq!(bucket.get_count(), 3, "a is still cached");
    store.map(&b).await.unwrap();
    assert_eq!(bucket.get_count(), 4, "b was evicted for c");
}

#[tokio::test]
async fn copies_in_use_stay_and_a_cache_full_of_them_refuses_more() {
    let world = world(250);
    let World { folder, store, .. } = &world;
    let a = put(store, 1).await;
    let b = put(store, 2).await;
    let c = put(store, 3).await;
    let in_use = store.map(&a).await.unwrap();
    let also = store.map(&b).await.unwrap();
    let full = store.map(&c).await.unwrap_err();
    assert!(
        matches!(
            full,
            StorageError::CacheFull {
                needed: 100,
                budget: 250,
                ..
            }
        ),
        "{full}"
    );
    drop(also);
    assert_eq!(store.map(&c).await.unwrap(), vec![3; 100]);
    assert_eq!(in_use, vec![1; 100]);
    assert_eq!(copies(folder), 2);
}

#[tokio::test]
async fn a_failed_fetch_leaves_no_file_and_releases_its_bytes() {
    let world = world(150);
    let World {
        folder,
        bucket,
        store,
    } = &world;
    let info = put(store, 1).await;
    let other = put(store, 2).await;
    for fault in [
        Fault::Unavailable,
        Fault::Truncated(50),
        Fault::FlippedBit(3),
    ] {
        bucket.fail_gets([Some(fault)]);
        assert!(store.map(&info).await.is_err());
        assert_eq!(copies(folder), 0, "{fault:?}");
        // Another object fits: the failed fetch has released its bytes.
        drop(store.map(&other).await.unwrap());
    }
    assert_eq!(store.map(&info).await.unwrap(), vec![1; 100]);
}

#[tokio::test]
async fn a_folder_over_the_budget_is_reduced_at_the_start() {
    let World {
        folder,
        bucket,
        store,
    } = world(1_000);
    for segment in 1..=5 {
        store.map(&put(&store, segment).await).await.unwrap();
    }
    drop(store);
    let _store = open(folder.path(), &bucket, 250);
    assert_eq!(copies(&folder), 2);
}

#[tokio::test]
async fn concurrent_callers_share_one_fetch() {
    let world = world(1_000);
    let World { bucket, store, .. } = &world;
    let info = put(store, 9).await;
    let callers = (0..20).map(|_| store.map(&info));
    for bytes in futures::future::join_all(callers).await {
        assert_eq!(bytes.unwrap(), vec![9; 100]);
    }
    assert_eq!(bucket.get_count(), 1);
}

#[tokio::test]
async fn an_object_that_is_larger_than_the_cache_is_mapped_from_a_temporary_file() {
    let World { folder, store, .. } = world(99);
    let info = put(&store, 1).await;
    let full = store.map(&info).await.unwrap_err().to_string();
    assert!(full.ends_with("raise store.cache_bytes_max"), "{full}");

    let uncached = store.uncached().unwrap();
    let before = copies(&folder);
    assert_eq!(uncached.map(&info).await.unwrap(), vec![1; 100]);
    assert_eq!(copies(&folder), before);

    let other = ObjectInfo {
        blake3: Digest::of(b"other bytes"),
        ..info.clone()
    };
    let error = uncached.map(&other).await.unwrap_err();
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    let huge = ObjectInfo {
        size: 1 << 62,
        ..info
    };
    let error = uncached.map(&huge).await.unwrap_err();
    assert!(
        matches!(error, StorageError::NoLocalSpace { .. }),
        "{error}"
    );
}
