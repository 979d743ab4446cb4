//! Reads of the past through hidden branches, and the erasure of deleted rows.

use std::sync::Arc;

use futures::future::join_all;
use holdfast_meta::DEFAULT_DATABASE;
use holdfast_node_api::{
    Coordinator,
    coordinator::{CollectionName, OpenMomentRequest},
};
use holdfast_testkit::{Settings, rows, until};
use holdfast_types::{Code, CollectionId, Failure, Timestamp};
use rand::seq::IndexedRandom;

use super::{MINUTE_MS, Rows, THINGS, WINDOW_MS, World, rows_at};

async fn world() -> World {
    let settings = Settings {
        shards: 2,
        partitions: 2,
        ..Settings::default()
    };
    World::new(settings, 7).await
}

impl World {
    /// Returns the id of the collection that answers reads of `things` as of `at`.
    async fn open(&self, at: Timestamp) -> Result<CollectionId, Failure> {
        let request = OpenMomentRequest {
            name: CollectionName {
                database: DEFAULT_DATABASE.to_owned(),
                collection: THINGS.to_owned(),
            },
            collection: 0,
            at: at.0,
        };
        let opened = Coordinator::open_moment(self.coordinator(), &request).await;
        opened.map(CollectionId)
    }

    async fn read(&mut self, id: CollectionId, at: Timestamp) -> Rows {
        let present = self.rig.collection;
        self.rig.switch_to(id);
        let rows = self.rig.exactly(at).await;
        self.rig.switch_to(present);
        rows
    }

    fn hidden(&self) -> Vec<CollectionId> {
        let snapshot = self.rig.catalog.snapshot();
        snapshot.hidden().map(|meta| meta.id).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_of_any_moment_equal_the_model_and_leave_nothing() {
    let mut world = world().await;
    for _ in 0..30 {
        Box::pin(world.step()).await;
    }
    let mut answered = 0;
    for _ in 0..16 {
        let at = *world.moments.choose(&mut world.rng).unwrap();
        let (_, named) = world.definitions.range(..=at).next_back().unwrap();
        match (world.open(at).await, named.clone()) {
            (Ok(id), Some(named)) => {
                let expected = rows_at(world.lives[named.life].iter(), at);
                assert_eq!(world.read(id, at).await, expected);
                let branch = world.rig.catalog.snapshot().collection(id).cloned();
                assert_eq!(branch.unwrap().schema, named.meta.schema);
                answered += 1;
            }
            (Err(failure), _) if failure.code == Code::SnapshotTooOld => {}
            (Err(failure), None) if failure.code == Code::CollectionNotFound => {}
            (outcome, _) => panic!("at {at}: {outcome:?}"),
        }
        assert!(world.hidden().len() <= 8);
        // Let time pass, so that this hidden branch may be dropped to make room for the next.
        world.jump(5_000).await;
    }
    assert!(answered > 8, "only {answered} moments were in the window");
    world.jump(WINDOW_MS).await;
    let outside = world.open(world.last_write).await.unwrap_err();
    let why = outside.message;
    assert!(why.contains("outside the recovery window"), "{why}");
    assert_eq!(world.hidden(), []);
    world.check_nothing_is_left().await;
    world.stop_coordinator().await;
    world.rig.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_share_a_hidden_branch_that_ends_with_its_coordinator_or_its_use() {
    let mut world = world().await;
    let at = world.rig.put(&[(2, 1)], 2, false).await.unwrap();
    world.rig.delete(&[2]).await.unwrap();
    let changed = world.rig.catalog.snapshot().last_change();
    let opened = join_all((0..5).map(|_| world.open(at))).await;
    let [first] = world.hidden()[..] else {
        panic!("{:?}", world.hidden());
    };
    assert_eq!(opened, vec![Ok(first); 5]);
    let snapshot = world.rig.catalog.snapshot();
    assert_eq!(snapshot.last_change(), changed, "it is not in the history");
    let listed = snapshot.collections_of(DEFAULT_DATABASE).unwrap();
    assert_eq!(listed, [Arc::clone(&world.rig.meta())]);

    world.stop_coordinator().await;
    world.rig.crash().await;
    world.rig.reads.load(first).await.unwrap();
    assert_eq!(world.read(first, at).await, rows::map(&[(2, 1)]));
    world.start_coordinator().await;
    until("it is dropped", async || world.hidden().is_empty()).await;
    let second = world.open(at).await.unwrap();
    assert_eq!(world.read(second, at).await, rows::map(&[(2, 1)]));

    world.jump(6 * MINUTE_MS).await;
    let other = world.open(Timestamp(at.0 - 1)).await.unwrap();
    assert_eq!(world.hidden(), [other]);
    world.stop_coordinator().await;
    world.rig.stop().await;
}
