//! What the owner of a channel archives, keeps and deletes.

use holdfast_history::Reader;
use holdfast_storage::history::History;
use holdfast_types::{Lsn, Timestamp};

use super::{
    testing::{MANY, Owner, log, logged},
    *,
};
use crate::{
    Components, Options,
    node::Node,
    testing::{CHANNEL, collection},
};

#[tokio::test]
async fn records_are_archived_together_and_nothing_is_put_for_an_idle_channel() {
    let owner = Owner::start(true).await;
    let archiver = owner.archiver();
    let mut checkpoint = Lsn(0);
    let books = collection(&owner.node, "books").await;
    archiver.catch_up().await.unwrap();
    archiver.clean_up(&mut checkpoint).await.unwrap();
    assert_eq!(owner.objects(), [""; 0]);
    for _ in 0..3 {
        owner.write(books, 2).await;
    }
    assert!(archiver.backlog.lag() > Duration::ZERO);
    for _ in 0..2 {
        archiver.catch_up().await.unwrap();
        archiver.clean_up(&mut checkpoint).await.unwrap();
        assert_eq!(owner.objects(), [format!("{:020}-{:020}", 1, 3)]);
    }
    assert_eq!(archiver.backlog.lag(), Duration::ZERO);
    let wal = &*owner.node.components.wal;
    assert_eq!(owner.archived(Lsn(1)).await, logged(wal, Lsn(1)).await);
}

#[tokio::test]
async fn while_puts_fail_the_log_keeps_the_records_and_memory_does_not() {
    let owner = Owner::start(true).await;
    let archiver = owner.archiver();
    let components = &owner.node.components;
    let books = collection(&owner.node, "books").await;
    archiver.catch_up().await.unwrap();
    let before = components.budget.used(MemoryKind::Wal);
    std::fs::create_dir_all(owner.folder().parent().unwrap()).unwrap();
    std::fs::write(owner.folder(), "no folder").unwrap();
    for _ in 0..20 {
        owner.write(books, MANY).await;
    }
    let kept = components.budget.used(MemoryKind::Wal) - before;
    assert!(kept < 20 * 8 * MANY as u64 / 2, "{kept}");
    archiver.catch_up().await.unwrap_err();
    owner.flush(books).await;
    assert_eq!(owner.trim().await, Lsn(1));

    std::fs::remove_file(owner.folder()).unwrap();
    archiver.catch_up().await.unwrap();
    let all = logged(&*components.wal, Lsn(1)).await;
    assert_eq!(owner.archived(Lsn(1)).await, all);
    assert!(owner.trim().await > Lsn(1));
}

#[tokio::test]
async fn the_files_of_an_owner_and_its_successor_may_overlap() {
    let first = Owner::start(true).await;
    let books = collection(&first.node, "books").await;
    first.archiver().catch_up().await.unwrap();
    first.write(books, 1).await;
    let second = first.successor().await;
    second.write(books, 2).await;
    second.archiver().catch_up().await.unwrap();
    first.archiver().catch_up().await.unwrap();
    assert_eq!(second.objects().len(), 2);
    let all = logged(&*second.node.components.wal, Lsn(1)).await;
    assert_eq!(second.archived(Lsn(1)).await, all);
    let third = second.successor().await;
    third.archiver().catch_up().await.unwrap();
    assert_eq!(third.objects().len(), 2);
}

#[tokio::test]
async fn files_are_deleted_one_pass_after_their_records_were_flushed() {
    let owner = Owner::start(true).await;
    let archiver = owner.archiver();
    let mut checkpoint = Lsn(0);
    let books = collection(&owner.node, "books").await;
    owner.write(books, MANY).await;
    owner.flush(books).await;
    archiver.catch_up().await.unwrap();
    owner.write(books, 1).await;
    archiver.catch_up().await.unwrap();
    archiver.clean_up(&mut checkpoint).await.unwrap();
    assert_eq!(owner.archived(Lsn(1)).await.len(), 3);
    archiver.clean_up(&mut checkpoint).await.unwrap();
    let left = [format!("{0:020}-{0:020}", 3), format!("flushed.{:020}", 2)];
    assert_eq!(owner.objects(), left);
}

#[tokio::test]
async fn a_replaced_owner_leaves_the_files_of_its_successor_alone() {
    let first = Owner::start(true).await;
    let books = collection(&first.node, "books").await;
    first.archiver().catch_up().await.unwrap();
    let second = first.successor().await;
    for _ in 0..2 {
        second.write(books, 1).await;
        second.archiver().catch_up().await.unwrap();
    }
    let before = second.objects();
    let cleaned = first.archiver().clean_up(&mut Lsn(0)).await;
    assert_eq!(second.objects(), before);
    assert_eq!(cleaned.unwrap_err().code, Code::NotOwner);
}

#[tokio::test]
async fn a_late_file_of_an_earlier_owner_is_deleted_although_the_channel_is_idle() {
    let first = Owner::start(true).await;
    let books = collection(&first.node, "books").await;
    first.archiver().catch_up().await.unwrap();
    first.write(books, 1).await;
    let second = first.successor().await;
    let archiver = second.archiver();
    let mut checkpoint = Lsn(0);
    second.flush(books).await;
    archiver.catch_up().await.unwrap();
    for _ in 0..2 {
        archiver.clean_up(&mut checkpoint).await.unwrap();
    }
    let only_mark = [format!("flushed.{:020}", 2)];
    assert_eq!(second.objects(), only_mark);

    first.archiver().catch_up().await.unwrap();
    assert_eq!(second.objects().len(), 2);
    archiver.clean_up(&mut checkpoint).await.unwrap();
    assert_eq!(second.objects(), only_mark);
}

#[tokio::test]
async fn flushed_records_stay_from_the_oldest_base_on_and_all_go_with_the_last_one() {
    let owner = Owner::start(true).await;
    let archiver = owner.archiver();
    let mut checkpoint = Lsn(0);
    let history = History::new(Arc::clone(&owner.node.components.manifests));
    let books = collection(&owner.node, "books").await;
    for ts in [1, 2, 3] {
        let base = history.present_base(None).await.unwrap();
        history
            .write_base(Timestamp(ts), None, &base)
            .await
            .unwrap();
        owner.write(books, 1).await;
        owner.flush(books).await;
        archiver.catch_up().await.unwrap();
        archiver.clean_up(&mut checkpoint).await.unwrap();
    }
    for (horizon, kept_from) in [(Some(1), Some(1)), (Some(2), Some(3)), (None, None)] {
        let listing = history.list().await.unwrap();
        let now = Timestamp(3);
        let pruned = history.prune(listing, horizon.map(Timestamp), now).await;
        pruned.unwrap();
        archiver.clean_up(&mut checkpoint).await.unwrap();
        let kept = kept_from.map(|first| Lsn(first)..=Lsn(6));
        let runs = owner.archive().list().await.unwrap().runs();
        assert_eq!(runs, Vec::from_iter(kept), "{horizon:?}");
    }
}

#[tokio::test]
async fn a_reader_joins_archive_and_log_and_skips_nothing() {
    let owner = Owner::start(true).await;
    let books = collection(&owner.node, "books").await;
    let wal = &owner.node.components.wal;
    for _ in 0..4 {
        owner.write(books, MANY).await;
        owner.archiver().catch_up().await.unwrap();
    }
    owner.flush(books).await;
    owner.write(books, 1).await;
    let read = async |last| {
        let archive = owner.archive();
        let mut found = Vec::new();
        let mut reader = Reader::new(wal, CHANNEL, Lsn(1), async { Ok(archive) }).until(Lsn(last));
        loop {
            match reader.next_batch().await {
                Ok(Some(batch)) => found.extend(batch.iter().map(|entry| entry.lsn.0)),
                end => return (found, end.err().map(|failure| failure.code)),
            }
        }
    };
    let file = owner.folder().join(format!("{:020}-{:020}", 2, 2));
    let bytes = std::fs::read(&file).unwrap();
    std::fs::remove_file(&file).unwrap();
    assert_eq!(read(6).await, (vec![1, 2, 3, 4, 5, 6], None));
    assert!(owner.trim().await > Lsn(2));
    assert_eq!(read(6).await, (vec![1], Some(Code::SnapshotTooOld)));
    assert_eq!(read(1).await, (vec![1], None));
    std::fs::write(&file, &bytes[1..]).unwrap();
    assert_eq!(read(6).await, (vec![1], Some(Code::Corrupt)));
    std::fs::write(&file, bytes).unwrap();
    assert_eq!(read(6).await, (vec![1, 2, 3, 4, 5, 6], None));
}

/// This happens after a rollback to a release without an archive.
#[tokio::test]
async fn a_log_that_was_trimmed_without_the_archive_leaves_a_gap_that_a_mark_closes() {
    let earlier = Owner::start(false).await;
    let books = collection(&earlier.node, "books").await;
    for _ in 0..3 {
        earlier.write(books, MANY).await;
    }
    earlier.flush(books).await;
    let first = earlier.trim().await;
    assert!(first > Lsn(1));
    assert_eq!(earlier.objects(), [""; 0]);
    let owner = earlier.successor().await;
    let archiver = owner.archiver();
    owner.write(books, 1).await;
    archiver.catch_up().await.unwrap();
    let all = logged(&*owner.node.components.wal, first).await;
    assert_eq!(owner.archived(first).await, all);
    assert_eq!(archiver.backlog.gap(), Some(Lsn(first.0 - 1)));
    archiver.mark().await.unwrap();
    assert_eq!(archiver.backlog.gap(), None);
    assert_eq!(owner.archive().list().await.unwrap().marked(), Lsn(4));
}

#[tokio::test]
async fn a_gap_stays_open_until_the_records_before_it_are_flushed() {
    let earlier = Owner::start(true).await;
    let books = collection(&earlier.node, "books").await;
    for _ in 0..3 {
        earlier.write(books, 1).await;
        earlier.archiver().catch_up().await.unwrap();
    }
    std::fs::remove_file(earlier.folder().join(&earlier.objects()[1])).unwrap();
    let owner = earlier.successor().await;
    let archiver = owner.archiver();
    assert!(owner.flusher().shards_to_flush().is_empty());
    archiver.catch_up().await.unwrap();
    archiver.mark().await.unwrap();
    assert_eq!(archiver.backlog.gap(), Some(Lsn(2)));
    assert_eq!(owner.flusher().shards_to_flush().len(), 1);
    owner.flush(books).await;
    archiver.mark().await.unwrap();
    assert_eq!(archiver.backlog.gap(), None);
}

#[tokio::test]
async fn a_log_that_is_behind_its_archive_is_completed_and_one_of_another_history_is_refused() {
    let owner = Owner::start(true).await;
    let books = collection(&owner.node, "books").await;
    owner.write(books, 1).await;
    owner.write(books, 2).await;
    owner.archiver().catch_up().await.unwrap();
    let with_log = |folder| Components {
        wal: log(&owner.dir, folder),
        ..owner.node.components.clone()
    };
    let node = Node::new("test", &Options::default(), &with_log("empty"));
    restore_log(CHANNEL, &node).await.unwrap();
    let restored = logged(&*node.components.wal, Lsn(1)).await;
    assert_eq!(restored, owner.archived(Lsn(1)).await);

    let other = Owner::open(Arc::clone(&owner.dir), &with_log("other"), true).await;
    other.write(books, 3).await;
    let refused = restore_log(CHANNEL, &other.node).await.unwrap_err();
    assert!(refused.message.contains("differ in record 1"), "{refused}");
    // The same holds once the log is longer than the archive.
    for _ in 0..3 {
        let refused = other.archiver().catch_up().await.unwrap_err();
        assert!(refused.message.contains("an older copy"), "{refused}");
        other.write(books, 3).await;
    }
    assert_eq!(other.objects().len(), 1);
}
