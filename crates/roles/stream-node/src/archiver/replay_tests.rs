//! The log that is built from the archive, and what is said about each collection.

use std::{collections::BTreeMap, sync::Arc};

use futures::TryStreamExt;
use holdfast_history::Replay;
use holdfast_storage::{Mirror, mirror::bootstrap::Completeness};
use holdfast_types::{CollectionId, Epoch, Lsn, Timestamp};
use holdfast_wal::{Record, Wal};

use crate::{
    archiver::{
        append_records,
        testing::{Owner, log, logged},
    },
    testing::{CHANNEL, collection},
};

/// What comes back if only the owner's object store is left: the plan, and the moments of `books` and
/// `idle`.
async fn recover(owner: &Owner) -> (Replay, [Timestamp; 2]) {
    let mirror = Mirror::new(Arc::clone(&owner.node.components.store));
    let recovered = mirror.bootstrap().await.unwrap().unwrap();
    let archive = recovered.archive(CHANNEL).await.unwrap();
    let used = recovered.covered.get(&CHANNEL).copied().unwrap_or_default();
    let replay = Replay::plan(&recovered, CHANNEL, &archive, used.lsn).await;
    let replay = replay.unwrap().unwrap();
    let logs = BTreeMap::from([(CHANNEL, replay.remains.clone())]);
    let outcome = recovered.open_shards(&logs, true).await.unwrap();
    let moments = ["default.books", "default.idle"].map(|name| match &outcome.collections[name] {
        Completeness::UpTo { moment, .. } => *moment,
        other => panic!("{other:?}"),
    });
    (replay, moments)
}

async fn start() -> (Owner, CollectionId, CollectionId) {
    let owner = Owner::start(true).await;
    let books = collection(&owner.node, "books").await;
    let idle = collection(&owner.node, "idle").await;
    (owner, books, idle)
}

async fn write_archived(owner: &Owner, collection: CollectionId) -> Timestamp {
    let ts = owner.write(collection, 1).await;
    owner.archiver().catch_up().await.unwrap();
    ts
}

#[tokio::test]
async fn a_flush_that_is_ahead_of_the_archive_covers_only_its_own_collection() {
    let (owner, books, idle) = start().await;
    write_archived(&owner, books).await;
    let archived = write_archived(&owner, idle).await;
    let lost = owner.write(idle, 1).await;
    owner.flush(books).await;
    let (replay, [of_books, of_idle]) = recover(&owner).await;
    assert!(of_books > lost);
    assert_eq!(of_idle, archived);
    assert_eq!(replay.remains.gaps, [""; 0]);

    let wal = log(&owner.dir, "new");
    wal.remains(CHANNEL, replay.before).await.unwrap();
    let (writer, _) = wal.open_writer(CHANNEL, Epoch(9)).await.unwrap();
    append_records(&*writer, replay.records()).await.unwrap();
    let records = logged(&*wal, Lsn(2)).await;
    assert_eq!(records[..1], owner.archived(Lsn(2)).await);
    // No position that a manifest covers is used again.
    assert_eq!(records.len(), 3);
    assert!(replay.remains.is_padded);
    for (_, empty) in &records[1..] {
        assert!(Record::decode(empty.clone()).unwrap().parts().is_empty());
    }
}

#[tokio::test]
async fn the_records_end_before_a_gap_which_is_named() {
    let (owner, books, _) = start().await;
    let first = write_archived(&owner, books).await;
    for _ in 0..2 {
        write_archived(&owner, books).await;
    }
    std::fs::remove_file(owner.folder().join(&owner.objects()[1])).unwrap();
    let (replay, moments) = recover(&owner).await;
    assert_eq!(moments, [first, first]);
    let gap = "the archive of channel 0 has a gap: it lacks records 2 to 2; later records, up to 3, are given up";
    assert_eq!(replay.remains.gaps, [gap]);
    assert_eq!(replay.records().try_concat().await.unwrap().len(), 1);
}

#[tokio::test]
async fn deleted_files_are_no_gap_while_the_manifests_of_the_mark_are_there() {
    let (owner, books, _) = start().await;
    write_archived(&owner, books).await;
    owner.flush(books).await;
    owner.archiver().catch_up().await.unwrap();
    let mut checkpoint = Lsn(0);
    for _ in 0..2 {
        owner.archiver().clean_up(&mut checkpoint).await.unwrap();
    }
    assert_eq!(owner.objects().len(), 1);
    let last = write_archived(&owner, books).await;
    let (replay, moments) = recover(&owner).await;
    assert_eq!((moments, replay.remains.gaps), ([last, last], Vec::new()));

    // A copy of the store that has no manifests yet.
    std::fs::remove_dir_all(owner.dir.path().join("objects/man")).unwrap();
    let (replay, moments) = recover(&owner).await;
    assert_eq!(moments, [Timestamp(1), last]);
    let gaps = replay.remains.gaps;
    assert!(gaps[0].contains("gap within records 1 to 2"), "{gaps:?}");
}
