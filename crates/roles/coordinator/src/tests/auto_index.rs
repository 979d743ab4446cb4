//! Which kinds of index `AUTOINDEX` asks for, and when.

use std::{sync::Arc, time::Duration};

use holdfast_meta::IndexKind;
use holdfast_node_api::stream_node::FreshSegment;
use holdfast_runtime::MemoryBudget;
use holdfast_storage::{IndexEntry, SegmentEntry};
use holdfast_types::SegmentId;

use super::{
    fixtures,
    world::{World, new, whole},
};
use crate::{Components, CoordinatorService, index_jobs};

const LISTS: Option<IndexKind> = Some(IndexKind::AUTO_LISTS);
const COMPACT: Option<IndexKind> = Some(IndexKind::AUTO_COMPACT);
/// The time for which a choice must stay the same.
const DELAY: Duration = Duration::from_secs(30);

/// A collection of this dimension with `AUTOINDEX`. It is not loaded.
async fn world(dim: u32) -> World {
    let mut w = World::new().await;
    let parts = Components {
        budget: MemoryBudget::new(16 << 30),
        ..w.service.parts.clone()
    };
    let opening = CoordinatorService::open(w.options.clone(), parts);
    w.service = opening.await.unwrap();
    let mut schema = fixtures::schema();
    schema.fields[1].dim = Some(dim);
    w.service.create_collection(new("c", schema)).await.unwrap();
    w.index("vec", &[("index_type", "AUTOINDEX")])
        .await
        .unwrap();
    w
}

impl World {
    /// The builds of one pass over segments with these rows and indexes, whose ids count from 0.
    async fn builds(&self, segments: &[(u64, Option<IndexKind>)]) -> Vec<(i64, IndexKind)> {
        let meta = self.c();
        let index = &meta.indexes[0];
        let entry = |((rows, kind), id): (&(u64, Option<IndexKind>), i64)| {
            let file = |kind| IndexEntry {
                kind: index.label_of(kind),
                ..fixtures::index_entry(fixtures::SHARD, SegmentId(id), index.id)
            };
            SegmentEntry {
                rows: *rows,
                bytes: *rows * 500,
                indexes: kind.iter().map(file).collect(),
                ..fixtures::segment(fixtures::SHARD, meta.partitions[0].id, id)
            }
        };
        let entries = segments.iter().zip(0..).map(entry).collect();
        let manifests = [Arc::new(fixtures::manifest(entries))];
        let mut jobs = index_jobs::missing(&meta, &manifests, Some(1_024));
        let rebuilds = self
            .service
            .choose_kinds(&meta, &manifests, &mut jobs)
            .await;
        jobs.extend(rebuilds.due);
        let kind = |text: Option<String>| IndexKind::decode(&text.unwrap()).unwrap();
        let builds = jobs.into_iter().map(|job| (job.segment.0, kind(job.kind)));
        builds.collect()
    }

    /// The builds once the segments have stayed the same for [`DELAY`].
    async fn later_builds(&self, segments: &[(u64, Option<IndexKind>)]) -> Vec<(i64, IndexKind)> {
        self.builds(segments).await;
        self.clock.advance(DELAY);
        self.builds(segments).await
    }

    fn set_unflushed(&self, rows: u64) {
        *self.streams.fresh.lock() = vec![FreshSegment {
            id: SegmentId(70),
            partition: self.c().partitions[0].id,
            shard: 0,
            rows,
            bytes: 1,
            growing: true,
            oldest: None,
        }];
    }
}

#[tokio::test]
async fn a_large_segment_gets_lists_first_and_then_its_graph() {
    let w = world(128).await;
    assert_eq!(
        w.builds(&[(19_999, None), (20_000, None)]).await,
        [(0, IndexKind::AUTO_COMPACT), (1, IndexKind::AUTO_LISTS)]
    );
    let segments = [(19_999, COMPACT), (100_000, LISTS)];
    assert_eq!(w.builds(&segments).await, [(1, IndexKind::AUTO_COMPACT)]);
}

#[tokio::test]
async fn no_graph_is_built_while_enough_rows_for_a_merge_are_on_their_way() {
    let w = world(128).await;
    let segments = [(100_000, LISTS), (500_000, LISTS)];
    w.set_unflushed(25_000);
    assert_eq!(
        w.later_builds(&segments).await,
        [(1, IndexKind::AUTO_COMPACT)]
    );
    w.set_unflushed(1);
    let flushed = [(100_000, LISTS), (500_000, LISTS), (125_000, None)];
    assert_eq!(w.later_builds(&flushed).await, [(2, IndexKind::AUTO_LISTS)]);
    assert_eq!(w.builds(&segments).await, [], "the delay begins again");
    assert_eq!(w.later_builds(&segments).await.len(), 2);
}

#[tokio::test]
async fn no_graph_is_built_for_full_segments_that_are_merged_next() {
    let w = world(128).await;
    let full = (900_000, LISTS);
    assert_eq!(w.builds(&vec![full.clone(); 3]).await.len(), 3);
    assert_eq!(w.later_builds(&vec![full; 4]).await, []);
}

#[tokio::test]
async fn lists_that_were_kept_spare_similar_segments_the_attempt() {
    let w = world(128).await;
    let kept = Some(IndexKind::AUTO_KEPT_LISTS);
    let segments = [(100_000, kept), (199_999, LISTS), (200_000, LISTS)];
    assert_eq!(
        w.later_builds(&segments).await,
        [(2, IndexKind::AUTO_COMPACT)]
    );
}

#[tokio::test]
async fn the_fast_layout_is_never_chosen_and_stays_where_it_is() {
    let w = world(768).await;
    w.service.load(&whole()).await.unwrap();
    let segments = [(50_000, LISTS), (500_000, Some(IndexKind::AUTO_FAST))];
    assert_eq!(
        w.later_builds(&segments).await,
        [(0, IndexKind::AUTO_COMPACT)]
    );
}

#[tokio::test]
async fn a_large_graph_gets_denser_once_its_collection_is_searched_and_its_shard_rests() {
    let w = world(128).await;
    w.service.load(&whole()).await.unwrap();
    let dense = IndexKind::AUTO_DERIVED;
    let one = [(50_000, COMPACT)];
    *w.queries.searched_queries.lock() = 299;
    assert_eq!(w.later_builds(&one).await, [], "it is hardly searched");
    *w.queries.searched_queries.lock() = 300;
    w.clock.advance(DELAY);
    assert_eq!(w.later_builds(&one).await, [(0, dense.clone())]);

    assert_eq!(w.later_builds(&[(50_000, Some(dense))]).await, []);
    assert_eq!(w.later_builds(&[(49_999, COMPACT)]).await, []);
    let two = [(900_000, COMPACT), (80_000, COMPACT)];
    assert_eq!(w.later_builds(&two).await, [], "they are merged first");
    w.set_unflushed(20_000);
    assert_eq!(w.later_builds(&one).await, [], "rows are on their way");
}

/// The budget is 16 GiB, and the blocks of a million rows take 1.1 GB.
#[tokio::test]
async fn refined_graphs_are_walked_by_blocks_only_while_those_fit() {
    let w = world(128).await;
    w.service.load(&whole()).await.unwrap();
    *w.queries.searched_queries.lock() = 300;
    let [dense, derived] = [IndexKind::AUTO_DENSE, IndexKind::AUTO_DERIVED];
    let builds = async |rows, kind: &IndexKind| w.later_builds(&[(rows, Some(kind.clone()))]).await;
    assert_eq!(builds(1_000_000, &dense).await, [(0, derived.clone())]);
    let too_large = builds(4_500_000, &IndexKind::AUTO_COMPACT).await;
    assert_eq!(too_large, [(0, dense.clone())]);
    assert_eq!(builds(4_500_000, &dense).await, []);
    assert_eq!(builds(4_500_000, &derived).await, []);
    assert_eq!(builds(7_000_000, &derived).await, [(0, dense)]);
}

#[tokio::test]
async fn the_graphs_of_earlier_releases_are_not_built_again() {
    let w = world(128).await;
    w.service.load(&whole()).await.unwrap();
    let earlier = |label| Some(IndexKind::decode(label).unwrap());
    let segments = [
        (60_000, earlier("HNSW(16,200,false)")),
        (60_000, earlier("HNSW(16,200,true)")),
    ];
    assert_eq!(w.later_builds(&segments).await, []);
}
