//! Which stores a server may use as its second bucket.

use super::*;

#[tokio::test(start_paused = true)]
async fn stores_of_others_and_one_that_has_more_are_left_as_they_are() {
    let mut world = World::new("ours", bucket()).await;
    let books = world.create("books").await;
    for _ in 0..2 {
        world.write(false).await;
        world.flush(books).await;
    }
    world.restart().await;
    world.stop().await;
    let second = Arc::clone(&world.server.second);
    for (cluster, store, expect) in [
        ("theirs", &second, "the second bucket of cluster ours"),
        ("ours", &second, "it has later records, schemas or files"),
        ("ours", &world.first, "is not marked as a second bucket"),
    ] {
        let before = objects(store, "").await;
        let mut other = World::new(cluster, Arc::clone(store)).await;
        other.restart().await;
        other.check_problem(expect);
        assert!(other.status().lag >= A_WHILE);
        other.stop().await;
        assert_eq!(objects(store, "").await, before, "{expect}");
    }

    // A running server notices when another cluster has taken it over.
    world.restart().await;
    let marker = Path::from("second-bucket");
    second.put(&marker, "theirs".into()).await.unwrap();
    sleep(A_WHILE).await;
    world.check_problem("it can't be used: it is the second bucket of cluster theirs");
    second.put(&marker, "ours".into()).await.unwrap();

    // Once a server was bootstrapped from it, the old one stops writing there.
    world.restart().await;
    world.bootstrap().await;
    world.write(true).await;
    let file = world.flush(books).await;
    sleep(A_WHILE).await;
    world.check_problem("is not marked as a second bucket");
    assert!(!world.has(&file).await);
}

#[tokio::test(start_paused = true)]
async fn a_bucket_on_which_no_server_would_start_is_not_offered_for_inspection() {
    let mut world = World::new("ours", bucket()).await;
    world.create("books").await;
    world.restart().await;
    let (second, progress) = (&world.server.second, &world.parts.progress);
    assert!(progress.store().await.unwrap().is_some());

    let owner = Path::from("cluster");
    second.put(&owner, "ou".into()).await.unwrap();
    let refusal = progress.store().await.map(drop).unwrap_err();
    assert!(refusal.message.contains("delete that object"), "{refusal}");

    second.delete(&owner).await.unwrap();
    assert!(progress.store().await.unwrap().is_some());
}
