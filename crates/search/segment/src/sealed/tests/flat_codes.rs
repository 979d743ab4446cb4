//! Tests of the codes that speed up the exact searches of a segment without an index.

use std::{ops::Bound, sync::atomic::Ordering::Relaxed};

use super::*;
use crate::{
    Hit, SearchSpec,
    fixture::{query_vector, spare},
};

const ROWS: i64 = 2_000;

/// A segment with null vectors and deleted rows, and a search of it.
fn segment_and_search(metric: Metric) -> (Arc<SealedSegment>, SearchSpec) {
    let vectors = FieldSchema {
        nullable: true,
        ..vector(120, "v", DataType::FLOAT_VECTOR, 64)
    };
    let mut spec = search_spec(&vectors, metric, 10);
    spec.params.exact = true;
    let schema = schema_of(vec![field(ID.0, "id", DataType::Int64), vectors]);
    let segment = sealed(&schema, &descending(ROWS), 5);
    segment.delete(&PkList::Int((0..ROWS).step_by(7).collect()), Timestamp(50));
    (segment, spec)
}

fn search(segment: &SealedSegment, spec: &SearchSpec, cancel: &Cancel) -> Vec<Vec<Hit>> {
    let mut found = segment
        .candidates(spec, 0, &crate::Bounds::NONE, &|_| (), cancel)
        .unwrap();
    best_of_candidates(&mut [(segment, &mut found)], spec, &|_| (), cancel).unwrap()
}

#[test]
fn codes_change_no_hit() {
    for metric in [Metric::L2, Metric::Ip, Metric::Cosine] {
        let (segment, mut spec) = segment_and_search(metric);
        let (without_codes, _) = segment_and_search(metric);
        let (memory, cancel) = spare(u64::MAX);
        let (_, no_memory) = spare(0);
        let schema = segment.schema();
        for seed in 0..12 {
            spec.queries = [query_vector(schema.field("v").unwrap(), seed)].into();
            let fifth = search(&without_codes, &spec, &no_memory)[0][4].distance;
            let mut cases = vec![spec.clone(); 5];
            cases[1].filter = Some(predicate(&schema, "id % 3 == 1"));
            cases[2].within.from = Bound::Excluded(fifth);
            cases[3].within.to = Bound::Included(fifth);
            cases[4].at = Timestamp(11);
            for (case, spec) in cases.iter().enumerate() {
                let expected = search(&without_codes, spec, &no_memory);
                assert_eq!(
                    search(&segment, spec, &cancel),
                    expected,
                    "{metric}, case {case}"
                );
                assert_eq!(segment.search(spec, &cancel).unwrap(), expected);
            }
            assert!(seed < 2 || memory.used.load(Relaxed) > 0);
        }
    }
}

#[test]
fn codes_wait_for_many_scans_and_spare_memory_and_end_when_the_indexes_change() {
    let (segment, spec) = segment_and_search(Metric::L2);
    let (memory, cancel) = spare(0);
    let costs_of_searches = |count| -> Vec<u64> {
        let search_and_cost = |_| {
            search(&segment, &spec, &cancel);
            segment.search_cost(&spec).unwrap()
        };
        (0..count).map(search_and_cost).collect()
    };
    let without_codes = costs_of_searches(3)[0];
    assert_eq!(memory.refusals.load(Relaxed), 0);
    costs_of_searches(12);
    assert_eq!(memory.refusals.load(Relaxed), 1);

    memory.limit.store(u64::MAX, Relaxed);
    let costs = costs_of_searches(12);
    let builds = costs.iter().filter(|cost| **cost > 3 * without_codes);
    assert_eq!(builds.count(), 1, "{costs:?}");
    assert!(costs[11] < 2 * without_codes / 3, "{costs:?}");
    assert!(memory.used.load(Relaxed) > 0);

    let _changed = segment.without_index(IndexId(1));
    drop(segment);
    assert_eq!(memory.used.load(Relaxed), 0);
}
