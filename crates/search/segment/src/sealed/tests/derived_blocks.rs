//! Tests of the blocks that are derived for a graph.

use std::sync::atomic::Ordering::Relaxed;

use super::{planned::index, *};
use crate::{
    Method, SearchSpec,
    fixture::{query_vector, spare},
};

/// A segment whose graph is just large enough for blocks, and a search of 100 queries.
fn searched(layout: HnswLayout) -> (SealedSegment, SearchSpec) {
    let vectors = vector(120, "v", DataType::FLOAT_VECTOR, 4);
    let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), vectors]);
    let segment = sealed(&schema, &descending(20_000), 5);
    let field = schema.field("v").unwrap();
    let mut spec = search_spec(field, Metric::L2, 10);
    spec.queries = (0..100).map(|seed| query_vector(field, seed)).collect();
    spec.params.recall = Some(0.98);
    let build = IndexBuild::Hnsw {
        metric: Metric::L2,
        params: HnswParams::nearest(8, 16),
        layout,
    };
    let file = index(&segment, 1, spec.field, build);
    (segment.with_index(file).unwrap(), spec)
}

#[test]
fn blocks_come_with_searches_and_spare_memory_and_go_when_that_is_recalled() {
    let (segment, spec) = searched(HnswLayout::Derived);
    let (memory, cancel) = spare(0);
    let search = |spec: &SearchSpec| segment.search_explained(spec, &cancel).unwrap();
    // Returns the number of searches after which blocks were due.
    let complete = || {
        let mut searches = 0;
        while !segment.has_incomplete_index(&spec) {
            assert_eq!(search(&spec).1.method, Method::CodeWalk);
            searches += 1;
        }
        segment.complete_index(&spec, &cancel).unwrap();
        searches
    };
    let by_links = search(&spec).0;
    assert_eq!((complete(), memory.refusals.load(Relaxed)), (0, 1));

    memory.limit.store(u64::MAX, Relaxed);
    assert_eq!(complete(), 2);
    assert_eq!(search(&spec).1.method, Method::RankedWalk);
    assert_eq!(memory.used.load(Relaxed), 20_000 * 1_024);
    let mut repeatable = spec.clone();
    repeatable.params.is_repeatable = true;
    let (hits, work) = search(&repeatable);
    assert_eq!((hits, work.method), (by_links, Method::CodeWalk));

    let recall = memory.recalls.lock().pop().unwrap();
    recall.0();
    assert_eq!(memory.used.load(Relaxed), 0);
    assert_eq!(complete(), 4);
    assert_eq!(search(&spec).1.method, Method::RankedWalk);
    drop(segment);
    assert_eq!(memory.used.load(Relaxed), 0);
}

#[test]
fn a_graph_whose_layout_was_named_gets_no_blocks() {
    let (segment, spec) = searched(HnswLayout::Compact);
    segment.search(&spec, &Cancel::new()).unwrap();
    assert!(!segment.has_incomplete_index(&spec));
}
