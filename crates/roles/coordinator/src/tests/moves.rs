//! Segments that are moved by hand.

use holdfast_node_api::{
    coordinator::{LoadRequest, RelocateRequest},
    query_node::{LoadProgress, LoadedSegment},
};
use holdfast_types::{Code, Failure, PartitionId, SegmentId};

use super::world::{World, on, refused, refused_as, whole};

fn segment(id: i64, nodes: &[&str]) -> LoadedSegment {
    LoadedSegment {
        id: SegmentId(id),
        partition: PartitionId(1),
        shard: 0,
        rows: 1,
        bytes: 10,
        indexes: Vec::new(),
        nodes: strings(nodes),
    }
}

fn strings(names: &[&str]) -> Vec<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

/// Collection `c`, loaded on three nodes. `segments` says which nodes have which segment.
async fn loaded(replicas: u32, segments: &[(i64, &[&str])]) -> World {
    let w = World::new().await;
    w.indexed().await;
    *w.queries.nodes.lock() = ["a", "b", "c"].map(Into::into).to_vec();
    let load = LoadRequest {
        replicas,
        ..whole()
    };
    w.service.load(&load).await.unwrap();
    let segments = segments.iter().map(|(id, nodes)| segment(*id, nodes));
    *w.queries.segments.lock() = segments.collect();
    w
}

impl World {
    async fn relocate(&self, from: &str, to: &[&str], segments: &[i64]) -> Result<(), Failure> {
        let what = RelocateRequest {
            name: on("c"),
            from: from.to_owned(),
            to: strings(to),
            segments: segments.to_vec(),
        };
        self.service.relocate(&what).await
    }

    /// The segments that were moved, with their nodes.
    fn placed(&self) -> Vec<(i64, String)> {
        let load = self.c().load.clone().unwrap();
        let placed = load.placed.iter();
        placed
            .map(|(segment, nodes)| (segment.0, nodes.join(" ")))
            .collect()
    }
}

fn on_nodes(placed: &[(i64, &str)]) -> Vec<(i64, String)> {
    let placed = placed.iter();
    placed
        .map(|(id, nodes)| (*id, (*nodes).to_owned()))
        .collect()
}

#[tokio::test]
async fn segments_move_to_the_emptiest_nodes_without_a_copy() {
    let w = loaded(1, &[(1, &["a"]), (2, &["a"]), (3, &["a"]), (4, &["b"])]).await;
    w.relocate("a", &[], &[]).await.unwrap();
    assert_eq!(w.placed(), on_nodes(&[(1, "c"), (2, "b"), (3, "c")]));
    w.service.load(&whole()).await.unwrap();
    assert_eq!(w.placed().len(), 3, "nobody chose another load");
    let more = LoadRequest {
        replicas: 2,
        ..whole()
    };
    w.service.load(&more).await.unwrap();
    assert!(w.placed().is_empty());

    let w = loaded(2, &[(1, &["a", "b"]), (2, &["c", "a"])]).await;
    w.relocate("a", &["b", "c"], &[]).await.unwrap();
    assert_eq!(w.placed(), on_nodes(&[(1, "c b"), (2, "c b")]));
    refused(
        w.relocate("a", &["b"], &[1]).await,
        "segment 1 can't be moved: each of the destination nodes has another copy of it",
    );
}

#[tokio::test]
async fn invalid_moves_are_refused() {
    let w = loaded(1, &[(1, &["a"]), (2, &["b"])]).await;
    refused_as(
        Code::NodeNotFound,
        w.relocate("x", &["a"], &[]).await,
        "source node not found in any replica: node not found[node=x]",
    );
    refused_as(
        Code::NodeNotFound,
        w.relocate("a", &["b", "x"], &[]).await,
        "destination node not found in the same replica: node not found[node=x]",
    );
    refused_as(
        Code::SegmentNotFound,
        w.relocate("a", &["b"], &[1, 2]).await,
        "segment not found in source node: segment not found[segment=2]",
    );
    refused(
        w.relocate("a", &["a"], &[]).await,
        "no destination query node other than source",
    );
    *w.queries.progress.lock() = Ok(LoadProgress {
        loaded: 0,
        total: 1,
    });
    let early = w.relocate("a", &["b"], &[]).await.unwrap_err();
    assert_eq!(early.code, Code::Unavailable);
    assert!(w.placed().is_empty());
    w.service.release(&on("c")).await.unwrap();
    refused_as(
        Code::CollectionNotLoaded,
        w.relocate("a", &["b"], &[]).await,
        "collection not loaded[collection=c]",
    );
}

#[tokio::test]
async fn the_list_is_bounded_and_forgets_segments_that_are_gone() {
    let w = loaded(1, &[]).await;
    let many = (1..=257).map(|id| segment(id, &["a"]));
    *w.queries.segments.lock() = many.collect();
    refused(
        w.relocate("a", &["b"], &[]).await,
        "257 segments of the collection would be kept where they were put by hand, and 256 can be: change the weight of nodes, or drain one",
    );
    w.relocate("a", &["b"], &[1, 2]).await.unwrap();
    let partition = w.c().partitions[0].id;
    w.store_segments(partition, &[2], |_| {}).await;
    w.service.reconcile().await;
    assert_eq!(w.placed(), on_nodes(&[(2, "b")]));
}
