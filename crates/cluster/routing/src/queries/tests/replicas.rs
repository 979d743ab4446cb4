//! Which replica, and which of its nodes, a read goes to.

use super::*;

/// How often each node was asked since the last call.
fn asked(world: &World) -> Vec<usize> {
    world.nodes.iter().map(|node| node.asked()).collect()
}

/// A world whose router does not poll, so that only reads are counted.
async fn quiet(nodes: usize, replicas: u32) -> World {
    let world = World::new(nodes, replicas).await;
    world.shutdown.trigger();
    for node in &world.nodes {
        node.lists.store(true, Ordering::Relaxed);
    }
    world.count_exactly().await;
    advance_clock(MS).await;
    asked(&world);
    world
}

async fn read(world: &World, times: usize) -> Vec<usize> {
    for _ in 0..times {
        world.count_exactly().await;
    }
    asked(world)
}

#[tokio::test(start_paused = true)]
async fn a_read_asks_one_replica_and_replicas_take_turns() {
    let asked = read(&quiet(4, 4).await, 200).await;
    assert_eq!(asked.iter().sum::<usize>(), 200);
    assert!(asked.iter().all(|n| (35..=65).contains(n)), "{asked:?}");
}

#[tokio::test(start_paused = true)]
async fn the_own_process_comes_first_then_the_zone_and_load_overrides_both() {
    let world = quiet(4, 4).await;
    world.routes.set_origin(&members(1..2)[0]);
    assert_eq!(read(&world, 10).await, [0, 10, 0, 0]);
    world
        .nodes
        .iter()
        .for_each(|node| node.set(Behavior::Slow(MS)));
    for (at_once, expected) in [(2, [0, 1, 0, 1]), (12, [3; 4])] {
        join_all((0..at_once).map(|_| world.count_exactly())).await;
        assert_eq!(asked(&world), expected);
    }
    world.nodes[1].set(Behavior::Fails(Code::Unavailable));
    assert_eq!(read(&world, 10).await, [0, 1, 0, 10]);
    world.nodes[1].set(Behavior::Well);
    advance_clock(Duration::from_secs(1)).await;
    assert_eq!(read(&world, 10).await, [0, 10, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_preferred_replica_that_is_slow_loses_its_reads() {
    let world = quiet(2, 2).await;
    world.routes.set_origin(&members(0..1)[0]);
    read(&world, 200).await;
    world.nodes[0].set(Behavior::Slow(MS * 300));
    world.nodes[1].set(Behavior::Slow(MS * 4));
    for _ in 0..200 {
        assert!(world.count_exactly().await < MS * 300);
    }
    assert!(world.nodes[0].asked() < 10);
}

#[tokio::test(start_paused = true)]
async fn a_replica_of_several_nodes_is_read_only_where_the_segments_are() {
    let world = quiet(4, 2).await;
    world.routes.set_origin(&members(5..6)[0]);
    assert_eq!(read(&world, 3).await, [0, 3, 0, 3]);
    for (partition, rows) in [(7, 1), (SEGMENTS + 1, 0)] {
        let partitions = Some([PartitionId(partition)].into());
        let view = ReadView {
            partitions,
            ..world.view()
        };
        assert_eq!(world.count_in(view).await, Ok(rows));
        assert_eq!(asked(&world).iter().sum::<usize>(), 1);
    }
    let namespace = Some(holdfast_types::Namespace::new("acme").unwrap());
    world
        .count_in(ReadView {
            namespace,
            ..world.view()
        })
        .await
        .unwrap();
    assert_eq!(asked(&world).iter().sum::<usize>(), 1);
    for node in &world.nodes[1..] {
        node.set(Behavior::Fails(Code::Unavailable));
        read(&world, 2).await;
    }
}
