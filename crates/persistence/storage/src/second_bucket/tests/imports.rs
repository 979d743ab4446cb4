//! Imports whose files the first store has deleted before their turn.

use holdfast_proto::persisted::record::{Import, ImportPart, Record, record::Body};
use prost::Message;

use super::*;
use crate::imported;
use crate::timeline::Timeline;

/// Archives the first record, and returns one of the missing files that it names.
async fn import_and_purge(world: &World, shard: ShardId) -> ObjectPath {
    let mut segment = sample::segment(1);
    segment.indexes.clear();
    for file in &mut segment.files {
        let epoch = imported::epoch(Lsn(0));
        file.object.path = paths::segment_file(shard, segment.id, epoch, 0, file.role);
    }
    let body = Some(Body::Import(Import {
        collection: shard.collection.0,
        parts: vec![ImportPart {
            segments: vec![imported::encode(&segment)],
            ..ImportPart::default()
        }],
        ..Import::default()
    }));
    let record = ArchivedRecord {
        lsn: Lsn(1),
        epoch: Epoch(1),
        payload: Record { body }.encode_to_vec().into(),
    };
    let archive = Archive::new(
        Arc::clone(world.parts.manifests.store()),
        Timeline::anonymous(0),
        CHANNEL,
    );
    archive.put(vec![record]).await.unwrap();
    world.server.last.store(1, Ordering::SeqCst);
    segment.files[0].object.path.clone()
}

#[tokio::test(start_paused = true)]
async fn an_import_without_files_holds_records_up_only_while_its_rows_are_needed() {
    for is_dropped in [false, true] {
        let mut world = World::new("ours", bucket()).await;
        let books = world.create("books").await;
        world.restart().await;
        let file = import_and_purge(&world, books).await;
        world.write(false).await;
        sleep(A_WHILE).await;
        world.check_problem("records of channel 0 can't be copied");

        if is_dropped {
            world.drop_collection("books", books).await;
        } else {
            world.flush(books).await;
            // As if another collection had rows that are not flushed.
            let held = Txn::new().delete(keys::channel_checkpoint(CHANNEL));
            world.parts.meta.txn(held).await.map(drop).unwrap();
        }
        sleep(Duration::from_secs(6)).await;
        assert_eq!(world.records(1).await, [1, 2], "{is_dropped}");
        assert_eq!(world.status(), Status::default());
        assert!(
            imported::was_left_out(&world.second(), &file)
                .await
                .unwrap()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_unflushed_import_stays_while_its_dropped_collection_can_be_restored() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.restart().await;
    let file = paths::segment_file(
        books,
        SegmentId(1),
        imported::epoch(Lsn(0)),
        0,
        FileRole::Keys,
    );
    world.second().put(&file, "rows".into()).await.unwrap();
    // The oldest base becomes much younger than the file, and has no manifest of its shard.
    sleep(RETENTION * 2).await;
    world.create("other").await;
    sleep(RETENTION * 2).await;
    world.drop_collection("books", books).await;
    sleep(A_WHILE).await;
    assert!(world.has(&file).await);
    sleep(RETENTION * 2).await;
    assert!(!world.has(&file).await);
}
