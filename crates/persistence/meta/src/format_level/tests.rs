//! Which level a store gets, how it is raised, and that an unknown one is refused.

use std::sync::Arc;

use holdfast_types::Timestamp;

use super::*;
use crate::{Catalog, MemoryStore, RedbStore, Versioned, contract::put, testing::store_of_level_1};

const ID: [u8; CLUSTER_ID_BYTES] = [7; CLUSTER_ID_BYTES];
const GOLDEN: [u8; 9] = [1, 94, 106, 159, 222, 2, 0, 0, 0];

async fn open(store: &Arc<MemoryStore>) -> Result<Arc<Catalog>, MetaError> {
    Catalog::open(Arc::clone(store) as _, Timestamp(1)).await
}

/// A store in which a process of level 1 has just begun.
async fn old_store() -> Arc<MemoryStore> {
    Arc::new(store_of_level_1().await)
}

fn unknown_level() -> Txn {
    let value = envelope::seal(keys::FORMAT_LEVEL, &[99, 0, 0, 0, b'm', b'o', b'r', b'e']);
    Txn::new().put(keys::FORMAT_LEVEL, value)
}

#[test]
fn the_bytes_of_level_two_stay() {
    let golden = Bytes::from_static(&GOLDEN);
    assert_eq!(FormatLevel::V2.encode(false), golden);
    assert_eq!(FormatLevel::decode(Some(&golden)).unwrap(), FormatLevel::V2);
    for cut in 0..golden.len() {
        let short = envelope::seal(keys::FORMAT_LEVEL, &[2, 0, 0][..cut.min(3)]);
        for damaged in [golden.slice(..cut), short] {
            let read = FormatLevel::decode(Some(&damaged));
            assert!(matches!(read, Err(MetaError::Damaged { .. })), "{read:?}");
        }
    }
}

#[tokio::test]
async fn only_a_store_that_nobody_has_used_starts_at_the_newest_level() {
    let new = open(&Arc::new(MemoryStore::new())).await.unwrap();
    assert_eq!(new.snapshot().format_level(), FormatLevel::NEWEST);

    let begun = old_store().await;
    let without_identity = old_store().await;
    drop(open(&without_identity).await.unwrap());
    let forget = Txn::new().delete(keys::CLUSTER_ID);
    without_identity.txn(forget).await.map(drop).unwrap();
    for store in [begun, without_identity] {
        let snapshot = open(&store).await.unwrap().snapshot();
        assert_eq!(snapshot.format_level(), FormatLevel::V1);
        assert_eq!(store.get(keys::FORMAT_LEVEL).await.unwrap(), None);
    }
}

#[tokio::test]
async fn the_level_is_raised_only_if_the_conditions_hold() {
    let store = old_store().await;
    let catalog = open(&store).await.unwrap();
    let other = open(&store).await.unwrap();
    let listed = store.range("member/").await.unwrap().revision;
    let nobody_joined = |since| Txn::new().expect("member/", Expect::NoPutAfter(since));
    let joined = put(&*store, "member/old", "").await.unwrap();
    let raised = catalog
        .raise_format_level(FormatLevel::V3, nobody_joined(listed))
        .await;
    assert!(!raised.unwrap());
    assert_eq!(FormatLevel::of(&*store).await.unwrap(), FormatLevel::V1);

    let raised = catalog
        .raise_format_level(FormatLevel::V3, nobody_joined(joined))
        .await;
    assert!(raised.unwrap());
    assert_eq!(catalog.snapshot().format_level(), FormatLevel::V3);
    let seen = other.wait_for_revision(catalog.last_change_revision());
    seen.await.unwrap();
    assert_eq!(other.snapshot().format_level(), FormatLevel::V3);
    let id = store.get(keys::CLUSTER_ID).await.unwrap().unwrap().value;
    assert_eq!((id.len(), cluster_id_in(&id)), (17, Some(ID)));
    let timeline = store.get(keys::TIMELINE).await.unwrap().unwrap();
    assert_eq!(timeline.value, "0");
}

#[tokio::test]
async fn an_unknown_level_is_refused_and_nothing_changes() {
    let store = Arc::new(MemoryStore::new());
    drop(open(&store).await.unwrap());
    store.txn(unknown_level()).await.map(drop).unwrap();
    let before = store.range("").await.unwrap();
    let refused = open(&store).await.err().unwrap();
    assert!(matches!(refused, MetaError::UnknownLevel(99)), "{refused}");
    assert_eq!(store.range("").await.unwrap(), before);
}

#[tokio::test]
async fn the_level_of_a_file_is_read_without_changing_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("meta");
    let crashed = dir.path().join("crashed");
    let store = RedbStore::open(&path).await.unwrap();
    store.txn(unknown_level()).await.map(drop).unwrap();
    std::fs::copy(&path, &crashed).unwrap();
    let before = std::fs::read(&crashed).unwrap();
    let refused = RedbStore::peek_format_level(&crashed).await.unwrap_err();
    assert!(matches!(refused, MetaError::UnknownLevel(99)), "{refused}");
    assert!(std::fs::read(&crashed).unwrap() == before);
}

#[test]
fn the_note_of_a_log_node_counts_only_for_the_start_that_wrote_it() {
    let run = processes::LogNodeRun {
        node: "a",
        storage: [1; 16],
        generation: 5,
    };
    let (key, value) = run.note();
    let payload = [&[1; 16][..], &[5, 0, 0, 0, 0, 0, 0, 0], &[7, 0, 0, 0]].concat();
    assert_eq!((&*key, &value[5..]), ("wal/level/a", &payload[..]));
    let notes = [Versioned {
        key,
        value,
        mod_revision: 1,
    }];
    assert_eq!((run.level(&notes), run.level(&[])), (7, 1));
    let mut restarted = run;
    let mut other_disk = run;
    restarted.generation += 1;
    other_disk.storage = [2; 16];
    assert_eq!((restarted.level(&notes), other_disk.level(&notes)), (1, 1));
}

#[tokio::test]
async fn only_a_new_store_defers_erasure() {
    let defers = |catalog: &Catalog| catalog.snapshot().defaults().defers_erasure;
    let new = open(&Arc::new(MemoryStore::new())).await.unwrap();
    assert!(defers(&new));
    new.stop_deferring_erasure().await.unwrap();
    assert!(!defers(&new));

    let old = open(&old_store().await).await.unwrap();
    let raised = old.raise_format_level(FormatLevel::V4, Txn::new()).await;
    assert!(raised.unwrap() && !defers(&old));
}

#[tokio::test]
async fn a_change_of_the_level_keeps_the_deadline_for_erasure() {
    let catalog = open(&Arc::new(MemoryStore::new())).await.unwrap();
    let state = || {
        let snapshot = catalog.snapshot();
        (snapshot.format_level(), snapshot.defaults().defers_erasure)
    };
    catalog
        .adopt_format_level(FormatLevel::PREVIOUS)
        .await
        .unwrap();
    assert_eq!(state(), (FormatLevel::PREVIOUS, true));
    let raising = catalog.raise_format_level(FormatLevel::NEWEST, Txn::new());
    assert!(raising.await.unwrap());
    assert_eq!(state(), (FormatLevel::NEWEST, true));
}
