//! Collections from backups: publishing, replacing, undoing.

use super::*;
use crate::{CollectionSnapshot, RestoredCollection};

/// A collection as a restore would publish it.
pub(super) async fn restored(catalog: &Catalog, aliases: &[&str]) -> RestoredCollection {
    let id = catalog.begin_restore(ChannelId(0), 0).await.unwrap();
    let made = catalog.create_collection(DB, &new("scratch"), at(2)).await;
    let mut meta = CollectionMeta::clone(&made.unwrap());
    let scratch = catalog.begin_drop_collection(DB, "scratch", at(2)).await;
    let scratch = scratch.unwrap().unwrap();
    catalog.finish_drop_collection(scratch.id).await.unwrap();
    meta.id = id;
    meta.name = "books".to_owned();
    meta.aliases = aliases.iter().map(|&alias| alias.to_owned()).collect();
    RestoredCollection {
        database: DB.to_owned(),
        meta,
        previous_name: None,
    }
}

fn alias(catalog: &Catalog, name: &str) -> Option<String> {
    let found = catalog.snapshot().alias(DB, name).ok();
    found.map(|alias| alias.collection_name)
}

#[tokio::test]
async fn a_restored_collection_appears_at_once_with_its_free_aliases() {
    let catalog = fresh().await;
    let other = catalog.create_collection(DB, &new("other"), at(2)).await;
    other.unwrap();
    catalog.create_alias(DB, "latest", "other").await.unwrap();
    let books = restored(&catalog, &["b", "latest"]).await;
    assert_eq!(names(&catalog, DB), ["other"]);
    assert_eq!(
        catalog.unfinished_restores().await.unwrap(),
        [books.meta.id]
    );
    let published = catalog.publish_restored(&books, at(5)).await.unwrap();
    assert_eq!(published.aliases.taken, ["latest"]);
    assert!(published.previous.is_none());
    assert_eq!(names(&catalog, DB), ["books", "other"]);
    assert_eq!(alias(&catalog, "b").as_deref(), Some("books"));
    assert_eq!(alias(&catalog, "latest").as_deref(), Some("other"));
    assert!(catalog.unfinished_restores().await.unwrap().is_empty());
}

#[tokio::test]
async fn a_name_that_is_taken_is_refused_unless_the_restore_is_in_place() {
    let catalog = fresh().await;
    catalog
        .create_collection(DB, &new("books"), at(2))
        .await
        .unwrap();
    let books = restored(&catalog, &[]).await;
    refused(
        catalog.publish_restored(&books, at(5)).await,
        Code::InvalidArgument,
        "the name books is taken in database default: choose another one",
    );
    // Another coordinator found the note, and removed the data.
    catalog.forget_restore(books.meta.id).await.unwrap();
    let in_place = RestoredCollection {
        previous_name: Some("before".to_owned()),
        ..books
    };
    let late = catalog.publish_restored(&in_place, at(5)).await;
    assert_eq!(late.unwrap_err().code, Code::Conflict);
    assert_eq!(names(&catalog, DB), ["books"]);
}

#[tokio::test]
async fn a_restore_in_place_can_be_undone_again_and_again() {
    let catalog = fresh().await;
    let first = catalog.create_collection(DB, &new("books"), at(2)).await;
    let first = first.unwrap();
    for name in ["kept", "young"] {
        catalog.create_alias(DB, name, "books").await.unwrap();
    }
    let mut ids = vec![first.id];
    for before in ["before_1", "before_2"] {
        let in_place = RestoredCollection {
            previous_name: Some(before.to_owned()),
            ..restored(&catalog, &["kept", "old"]).await
        };
        let published = catalog.publish_restored(&in_place, at(5)).await.unwrap();
        assert_eq!(published.previous.unwrap().name, before);
        ids.push(published.meta.id);
        assert_eq!(alias(&catalog, "kept").as_deref(), Some("books"));
        assert_eq!(alias(&catalog, "old").as_deref(), Some("books"));
        assert_eq!(alias(&catalog, "young").as_deref(), Some("books"));
        assert_eq!(published.aliases.kept, ["young"]);
    }
    let books = |catalog: &Catalog| catalog.snapshot().resolve(DB, "books").unwrap().id;
    for (wanted, parked) in [(ids[1], "undone_2"), (ids[0], "undone_1")] {
        let undone = catalog.undo_restore(DB, "books", parked, at(9)).await;
        let undone = undone.unwrap();
        assert_eq!((undone.meta.id, books(&catalog)), (wanted, wanted));
        assert_eq!(undone.restored.name, parked);
        assert!(undone.aliases.taken.is_empty());
    }
    let mut aliases = catalog
        .snapshot()
        .resolve(DB, "books")
        .unwrap()
        .aliases
        .clone();
    aliases.sort();
    assert_eq!(aliases, ["kept", "young"]);
    assert_eq!(alias(&catalog, "old"), None);
    assert_eq!(names(&catalog, DB), ["books", "undone_1", "undone_2"]);
    refused(
        catalog.undo_restore(DB, "books", "x", at(9)).await,
        Code::InvalidArgument,
        "collection books was not restored in place",
    );
}

#[tokio::test]
async fn a_dropped_state_does_not_come_back() {
    let catalog = fresh().await;
    let first = catalog.create_collection(DB, &new("books"), at(2)).await;
    let first = first.unwrap();
    let in_place = RestoredCollection {
        previous_name: Some("before".to_owned()),
        ..restored(&catalog, &[]).await
    };
    catalog.publish_restored(&in_place, at(5)).await.unwrap();
    let dropped = catalog.begin_drop_collection(DB, "before", at(6)).await;
    dropped.unwrap();
    for _ in 0..2 {
        refused(
            catalog.undo_restore(DB, "books", "x", at(9)).await,
            Code::InvalidArgument,
            "the previous state of collection books was dropped",
        );
        catalog.finish_drop_collection(first.id).await.unwrap();
    }
}

#[tokio::test]
async fn either_a_restore_is_published_or_its_data_is_removed() {
    let catalog = fresh().await;
    let stopped = restored(&catalog, &[]).await;
    assert!(catalog.stop_restore(stopped.meta.id).await.unwrap());
    // Again, after a crash that came before the data was removed.
    assert!(catalog.stop_restore(stopped.meta.id).await.unwrap());
    let late = catalog.publish_restored(&stopped, at(5)).await;
    assert_eq!(late.unwrap_err().code, Code::Conflict);
    let books = restored(&catalog, &[]).await;
    catalog.publish_restored(&books, at(5)).await.unwrap();
    assert!(!catalog.stop_restore(books.meta.id).await.unwrap());
    assert_eq!(names(&catalog, DB), ["books"]);
}

#[tokio::test]
async fn a_collection_can_get_a_name_that_was_its_alias() {
    let catalog = fresh().await;
    let books = restored(&catalog, &["b", "books"]).await;
    let published = catalog.publish_restored(&books, at(5)).await.unwrap();
    assert_eq!(published.meta.aliases, ["b"]);
}

#[tokio::test]
async fn no_process_generates_a_key_that_a_restored_collection_may_have() {
    let store = Arc::new(MemoryStore::new());
    let catalog = open(&store).await;
    let other = open(&store).await;
    other.allocate_ids(1).await.unwrap();
    let mut collection = restored(&catalog, &[]).await;
    let next_id = 7_000_000_000;
    let floor = crate::band_above_keys(collection.meta.id, Some(next_id));
    collection.meta.id = catalog.begin_restore(ChannelId(0), floor).await.unwrap();
    catalog.publish_restored(&collection, at(3)).await.unwrap();
    let published = catalog.last_change_revision();
    other.wait_for_revision(published).await.unwrap();
    for process in [&other, &catalog, &open(&store).await] {
        assert!(process.allocate_ids(1).await.unwrap() >= next_id);
    }
}

#[tokio::test]
async fn a_snapshot_that_a_restore_leaves_behind_is_withdrawn() {
    let catalog = fresh().await;
    let old = catalog.create_collection(DB, &new("books"), at(2)).await;
    let old = old.unwrap();
    let snapshot = |id, name: &str| CollectionSnapshot {
        id,
        collection: old.id,
        name: name.to_owned(),
        description: String::new(),
        ts: at(3),
        partitions: Vec::new(),
        pins: Vec::new(),
    };
    catalog.add_snapshot(&snapshot(1, "early")).await.unwrap();
    assert_eq!(catalog.confirm_snapshot(&old, "early", 1).await, Ok(true));
    let in_place = RestoredCollection {
        previous_name: Some("before".to_owned()),
        ..restored(&catalog, &[]).await
    };
    catalog.publish_restored(&in_place, at(5)).await.unwrap();
    let moved = catalog.move_snapshot(old.id, "early", in_place.meta.id);
    moved.await.unwrap();
    catalog.add_snapshot(&snapshot(2, "late")).await.unwrap();
    assert_eq!(catalog.confirm_snapshot(&old, "early", 1).await, Ok(true));
    assert_eq!(catalog.confirm_snapshot(&old, "late", 2).await, Ok(false));
    assert_eq!(catalog.collection_snapshot(old.id, "late").await, Ok(None));
}
