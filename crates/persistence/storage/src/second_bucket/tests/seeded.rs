//! The second bucket of a site that is seeded after a failover.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_gap_includes_seeded_changes_that_are_dated_ahead() {
    let mut world = World::new("ours", bucket()).await;
    world.restart().await;
    world.stop().await;
    let now = world.parts.now();
    let change = RecordedChange {
        ts: Timestamp::from_unix_ms(now.unix_ms() + 500),
        database: DatabaseId(1),
        collection: Some(world.create("seeded").await.collection),
        name: "seeded".to_owned(),
        is_creation: true,
        has_base: false,
    };
    let topology = Topology::alone(Site::default()).to_bytes();
    let txn = change.add_to(Txn::new().put(keys::TOPOLOGY, topology));
    world.parts.meta.txn(txn).await.map(drop).unwrap();
    world.restart().await;
    let history = world.history();
    assert_eq!(history.check().await.unwrap(), []);
    let gap = history.list().await.unwrap().gap_at(now);
    assert_eq!(gap.map(|(_, end)| end), Some(change.ts));
}

#[tokio::test(start_paused = true)]
async fn a_bootstrap_needs_no_manifest_that_a_failover_has_lost() {
    for had_arrived in [false, true] {
        let mut world = World::new("ours", bucket()).await;
        let source = world.create("source").await;
        let branch = world.create("branch").await;
        world.write(false).await;
        world.flush(branch).await;
        world.restart().await;
        world.stop().await;
        let second = world.second();
        let note = paths::ancestor(branch, source.collection);
        second.put_named(note.as_str(), Bytes::new()).await.unwrap();

        // The site is seeded by a primary that has opened the branch again.
        let mut topology = Topology::alone(Site::default());
        topology.lost.insert(branch.collection, world.parts.now());
        let mut txn = Txn::new().put(keys::TOPOLOGY, topology.to_bytes());
        if !had_arrived {
            txn = txn.delete(keys::manifest(branch));
        }
        world.parts.meta.txn(txn).await.map(drop).unwrap();
        let present = world.parts.meta.range("").await.unwrap();
        let forks = BTreeMap::from([(CHANNEL, Lsn(1))]);
        Box::pin(world.session(State::new(None)).rewind(&forks, &present))
            .await
            .unwrap();
        world.restart().await;
        world.stop().await;

        wipe(&world.server.second, "man").await;
        let found = world.bootstrap().await;
        let is_refused = matches!(found["default.branch"], Completeness::Damaged { .. });
        assert_eq!(is_refused, had_arrived, "{found:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_base_names_a_manifest_that_a_failover_has_lost_before_its_turn() {
    for is_lost in [false, true] {
        let (mut world, restored, file) = restore().await;
        world.first.set_unavailable(true);
        sleep(Duration::from_secs(5)).await;
        world.stop().await;
        world.first.set_unavailable(false);
        assert!(!world.has(&file).await);

        if is_lost {
            let seed = Txn::new().delete(keys::manifest(restored));
            world.parts.meta.txn(seed).await.map(drop).unwrap();
        }
        let present = world.parts.meta.range("").await.unwrap();
        let forks = BTreeMap::from([(CHANNEL, Lsn(1))]);
        Box::pin(world.session(State::new(None)).rewind(&forks, &present))
            .await
            .unwrap();

        let listing = world.history().list().await.unwrap();
        let own = Kind::Base(Some(restored.collection));
        assert_eq!(listing.bases().any(|it| it.kind == own), !is_lost);
        assert_eq!(world.has(&file).await, !is_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_of_an_abandoned_history_is_replaced_although_it_has_the_right_size() {
    let world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    world.write(false).await;
    let file = world.flush(books).await;
    let second = world.second();
    let abandoned = Bytes::from_static(b"lost");
    second.put_named(file.as_str(), abandoned).await.unwrap();

    let present = world.parts.meta.range("").await.unwrap();
    let session = world.session(State::new(None));
    Box::pin(session.replace_stale(&Files::default(), &present))
        .await
        .unwrap();
    assert_eq!(second.get_named(file.as_str()).await.unwrap(), "rows");
}
