//! Tests of the blocks that are derived for a graph.

use std::sync::atomic::Ordering::Relaxed;

use super::{planned::index, *};
use crate::{
    Method, SearchSpec,
    fixture::{query_vector, spare},
};

/// A segment with a graph, and a search of 10 queries with a narrow beam.
fn searched(layout: HnswLayout) -> (SealedSegment, SearchSpec) {
    let vectors = vector(120, "v", DataType::FLOAT_VECTOR, 4);
    let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), vectors]);
    let segment = sealed(&schema, &descending(5_120), 5);
    let field = schema.field("v").unwrap();
    let mut spec = search_spec(field, Metric::L2, 10);
    spec.queries = (0..10).map(|seed| query_vector(field, seed)).collect();
    spec.params.ef = Some(10);
    let build = IndexBuild::Hnsw {
        metric: Metric::L2,
        params: HnswParams::nearest(8, 16),
        layout,
    };
    let file = index(&segment, 1, spec.field, build);
    (segment.with_index(file).unwrap(), spec)
}

#[test]
fn blocks_come_and_go_with_spare_memory_and_change_no_hit() {
    let (segment, spec) = searched(HnswLayout::Derived);
    let (memory, cancel) = spare(0);
    let search = || {
        let (hits, work) = segment.search_explained(&spec, &cancel).unwrap();
        (hits, work.method, work.distances)
    };
    let first = search();
    assert_eq!(first.1, Method::RankedWalk);
    // Returns the number of searches after which blocks were due.
    let complete = || {
        let mut searches = 0;
        while !segment.has_incomplete_index(&spec) {
            assert_eq!(search(), first);
            searches += 1;
        }
        segment.complete_index(&spec, &cancel).unwrap();
        searches
    };
    assert_eq!((complete(), memory.refusals.load(Relaxed)), (0, 1));

    memory.limit.store(u64::MAX, Relaxed);
    assert_eq!(complete(), 3);
    assert_eq!(memory.used.load(Relaxed), 5_120 * 1_024);
    for _ in 0..5 {
        assert_eq!(search(), first);
    }
    assert!(!segment.has_incomplete_index(&spec));

    let recall = memory.recalls.lock().pop().unwrap();
    recall.0();
    assert_eq!(memory.used.load(Relaxed), 0);
    assert_eq!(complete(), 3);
    assert_eq!(search(), first);
    drop(segment);
    assert_eq!(memory.used.load(Relaxed), 0);
}

#[test]
fn a_compact_graph_gets_no_blocks() {
    let (segment, spec) = searched(HnswLayout::Compact);
    segment.search(&spec, &Cancel::new()).unwrap();
    assert!(!segment.has_incomplete_index(&spec));
}
