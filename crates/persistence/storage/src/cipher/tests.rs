//! Encrypted objects through every way in and out of a store.

use std::sync::Arc;

use holdfast_crypto::{CHUNK_BYTES, FixedKeys};
use holdfast_types::{Code, Coded, Epoch, FileRole, Pk, SegmentId};
use object_store::memory::InMemory;
use tempfile::TempDir;

use super::*;
use crate::{
    Block, CacheOptions, PinnedBlocks, Store, StoredBounds, decode_manifest, encode_manifest,
    manifest::sample::SHARD, map::HUGE_PAGE, paths,
};

fn stores(dir: &TempDir) -> [(Store, Arc<FixedKeys>); 2] {
    let cache = CacheOptions {
        folder: dir.path().join("cache"),
        bytes_max: 1 << 30,
    };
    let stores = [
        Store::open_local(&dir.path().join("objects")),
        Store::new(Arc::new(InMemory::new()), &cache),
    ];
    stores.map(|store| {
        let store = store.unwrap();
        let keys = FixedKeys::attach(store.keys());
        (store, keys)
    })
}

fn plain(size: usize) -> Bytes {
    let pattern = Vec::from_iter(0..251_u8).repeat(size / 251 + 1);
    Bytes::from(pattern).slice(..size)
}

async fn put(store: &Store, size: usize) -> Result<ObjectInfo, StorageError> {
    let path = paths::segment_file(SHARD, SegmentId(1), Epoch(1), size as u32, FileRole::Keys);
    let bytes = plain(size);
    // Those of odd sizes are shared, and so can't be encrypted in place.
    let _shared = (size % 2 == 1).then(|| bytes.clone());
    store.put(&path, bytes).await
}

#[tokio::test]
async fn objects_of_every_size_are_read_and_mapped() {
    let dir = tempfile::tempdir().unwrap();
    for (store, _) in stores(&dir) {
        for size in [
            0,
            1,
            CHUNK_BYTES,
            CHUNK_BYTES + 1,
            HUGE_PAGE,
            8 * HUGE_PAGE + 1,
        ] {
            let object = put(&store, size).await.unwrap();
            assert_eq!(object.size, holdfast_crypto::encrypted_size(size as u64));
            assert!(store.read(&object).await.unwrap() == plain(size));
            assert!(store.map(&object).await.unwrap() == plain(size));
            if let Some(uncached) = store.uncached() {
                assert!(uncached.map(&object).await.unwrap() == plain(size));
            }
        }
    }
}

#[tokio::test]
async fn parts_and_blocks_need_not_end_with_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let size = 3 * CHUNK_BYTES + 5;
    let [_, (store, _)] = stores(&dir);
    let object = put(&store, size).await.unwrap();
    let stored = store.read_part(&object.path, 0..object.size).await.unwrap();
    let decrypt = |stored: &[u8], step: usize| {
        let mut cipher = StreamDecryptor::new(&object, &FixedKeys::data_key(1)).unwrap();
        let mut out = Vec::new();
        stored
            .chunks(step)
            .try_for_each(|part| cipher.update(part, &mut out))?;
        cipher.finish(&mut out).map(|()| out)
    };
    for step in [1, 63, STORED_CHUNK_BYTES, 10_000] {
        assert_eq!(decrypt(&stored, step).unwrap(), plain(size));
        assert_eq!(
            decrypt(&stored[..HEADER_BYTES + STORED_CHUNK_BYTES], step),
            Err(Damaged::Size)
        );
    }
    let ranged = store.ranged(&object).unwrap();
    for (offset, len) in [
        (0, 1),
        (CHUNK_BYTES - 1, 2),
        (CHUNK_BYTES, CHUNK_BYTES),
        (size - 9, 9),
    ] {
        let block = Block {
            offset,
            len,
            crc32c: None,
        };
        let mut out = vec![0; len];
        let mut pinned = PinnedBlocks::default();
        pinned.fetch(vec![(ranged.clone(), block)]).await.unwrap();
        assert!(ranged.read(block, 0, &mut out));
        assert_eq!(out, plain(size).slice(offset..offset + len));
    }
}

#[tokio::test]
async fn a_lock_is_not_damage_and_verifying_needs_no_key() {
    let dir = tempfile::tempdir().unwrap();
    for (store, keys) in stores(&dir) {
        let object = put(&store, 10).await.unwrap();
        let _mapped = store.map(&object).await.unwrap();
        keys.set_locked(true);
        assert_eq!(put(&store, 11).await.unwrap_err().code(), Code::Locked);
        assert_eq!(store.read(&object).await.unwrap_err().code(), Code::Locked);
        assert_eq!(store.map(&object).await.unwrap_err().code(), Code::Locked);
        store.verify(&object).await.unwrap();
    }
}

#[tokio::test]
async fn a_manifest_with_encrypted_files_has_the_bytes_of_version_5() {
    let golden = Bytes::from_static(include_bytes!("../codec/golden/manifest-5.bin"));
    let mut manifest = decode_manifest(&golden).unwrap();
    assert_eq!(encode_manifest(&manifest), golden);
    let dir = tempfile::tempdir().unwrap();
    let [(store, _), _] = stores(&dir);
    let bounds = StoredBounds::Plain(
        store
            .bounds(&manifest.segments[0])
            .await
            .unwrap()
            .into_owned(),
    );
    assert_eq!(
        bounds,
        StoredBounds::of_keys(Pk::Str("alice".into()), Pk::Str("zoe".into()))
    );
    manifest.segments[0].bounds = bounds;
    assert!(
        manifest
            .check()
            .unwrap_err()
            .contains("only one of its bounds")
    );
}
