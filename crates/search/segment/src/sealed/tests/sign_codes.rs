//! Tests of scans by 1-bit codes, in growing and sealed segments.

use std::{ops::Bound, sync::atomic::Ordering::Relaxed};

use super::{planned::index, *};
use crate::{
    Bounds, GrowingSegment, Hit, Method, SearchSpec,
    fixture::{query_vector, spare},
};

const ROWS: i64 = 1_500;
const QUERIES: u64 = 30;

fn schema() -> Arc<CollectionSchema> {
    let vectors = FieldSchema {
        nullable: true,
        ..vector(120, "v", DataType::FLOAT_VECTOR, 256)
    };
    schema_of(vec![field(ID.0, "id", DataType::Int64), vectors])
}

/// Searches with so low a target that they lose some of the random rows.
fn searches() -> impl Iterator<Item = SearchSpec> {
    let schema = schema();
    (0..QUERIES).map(move |seed| {
        let field = schema.field("v").unwrap();
        let mut spec = search_spec(field, Metric::L2, 10);
        spec.queries = [query_vector(field, seed)].into();
        spec.params.recall = Some(0.9);
        spec.filter = (seed % 2 == 1).then(|| predicate(&schema, "id % 2 == 1"));
        spec
    })
}

fn exactly(spec: &SearchSpec) -> SearchSpec {
    let mut spec = spec.clone();
    spec.params.exact = true;
    spec
}

/// Checks that hits are nearly those of exact searches, but not all of them.
#[track_caller]
fn check_recall(answers: &[(Vec<Hit>, Vec<Hit>)]) {
    let found = answers.iter().map(|(hits, exact)| {
        assert_eq!(hits.len(), exact.len());
        hits.iter().filter(|hit| exact.contains(hit)).count()
    });
    let recall = found.sum::<usize>() as f32 / (10 * QUERIES) as f32;
    assert!((0.95..1.0).contains(&recall), "{recall}");
}

fn growing_by(batch: usize) -> GrowingSegment {
    let schema = schema();
    let segment = growing(&schema, 1);
    for keys in descending(ROWS).chunks(batch) {
        let batch = rows(&schema, keys, 5);
        segment.append(&batch, Timestamp(10), Lsn(1)).unwrap();
    }
    segment.delete(&PkList::Int((0..ROWS).step_by(7).collect()), Timestamp(50));
    segment
}

#[test]
fn the_hits_of_a_growing_segment_depend_neither_on_its_codes_nor_on_its_chunks() {
    let (whole, chunked) = (growing_by(1_500), growing_by(35));
    let (memory, cancel) = spare(u64::MAX);
    let (_, no_memory) = spare(0);
    let answers = searches().map(|spec| {
        let (mut hits, work) = chunked.search_explained(&spec, &cancel).unwrap();
        assert_eq!(work.method, Method::SignScan);
        assert_eq!(whole.search(&spec, &no_memory).unwrap(), hits);
        let mut exact = whole.search(&exactly(&spec), &no_memory).unwrap();
        (hits.remove(0), exact.remove(0))
    });
    check_recall(&Vec::from_iter(answers));

    let spec = searches().next().unwrap();
    assert!(chunked.search_cost(&spec).unwrap() < whole.search_cost(&spec).unwrap() / 2);
    assert!(memory.used.load(Relaxed) > 0);
    drop(chunked);
    assert_eq!(memory.used.load(Relaxed), 0);
}

#[test]
fn the_hits_of_a_sealed_segment_do_not_depend_on_its_codes_and_stay_within_a_bound() {
    let [coded, uncoded] = [(); 2].map(|()| sealed(&schema(), &descending(ROWS), 5));
    let (_, no_memory) = spare(0);
    let search = |segment: &SealedSegment, spec: &SearchSpec, bounds: &Bounds, cancel| {
        let found = segment.candidates(spec, 0, bounds, &|_| (), cancel);
        let parts = &mut [(segment, &mut found.unwrap())];
        let hits = best_of_candidates(parts, spec, &|_| (), cancel);
        hits.unwrap().remove(0)
    };
    let cancel = &Cancel::new();
    let answers = searches().map(|spec| {
        let hits = search(&coded, &spec, &Bounds::NONE, cancel);
        assert_eq!(search(&uncoded, &spec, &Bounds::NONE, &no_memory), hits);
        let mut bounds = Bounds::new(&SearchSpec {
            top_k: 3,
            ..spec.clone()
        });
        bounds.add_hits(std::slice::from_ref(&hits));
        let near = search(&coded, &spec, &bounds, cancel);
        let within = hits.iter().filter(|hit| hit.rank <= bounds.of(0));
        assert!(near.len() >= 3 && near.iter().eq(within));
        assert_eq!(search(&uncoded, &spec, &bounds, &no_memory), near);
        let exact = search(&coded, &exactly(&spec), &Bounds::NONE, &no_memory);
        (hits, exact)
    });
    check_recall(&Vec::from_iter(answers));
}

#[test]
fn the_pages_of_an_iterator_and_searches_with_a_very_wide_beam_are_exact() {
    let segment = growing_by(1_500);
    let (_, cancel) = spare(0);
    let mut first_page = searches().next().unwrap();
    let mut later_page = first_page.clone();
    let mut wide = first_page.clone();
    wide.params.ef = Some(400);
    first_page.params.visits_all = true;
    later_page.within.from = Bound::Excluded(0.0);
    for spec in [first_page, later_page, wide] {
        let (_, work) = segment.search_explained(&spec, &cancel).unwrap();
        assert_eq!(work.method, Method::ExactScan);
    }
}

#[test]
fn codes_are_completed_after_a_scan_and_serve_the_graph_that_arrives() {
    let segment = sealed(&schema(), &descending(ROWS), 5);
    let spec = searches().next().unwrap();
    let (memory, cancel) = spare(u64::MAX);
    assert!(!segment.has_incomplete_index(&spec));
    segment.search(&spec, &cancel).unwrap();
    assert!(segment.has_incomplete_index(&spec));
    segment.complete_index(&spec, &cancel).unwrap();
    assert!(!segment.has_incomplete_index(&spec));
    let bytes = memory.used.load(Relaxed);
    assert!(bytes > 0);

    let build = IndexBuild::Hnsw {
        metric: Metric::L2,
        params: HnswParams::nearest(4, 8),
        layout: HnswLayout::Compact,
    };
    let indexed = segment.with_index(index(&segment, 1, spec.field, build));
    let indexed = indexed.unwrap();
    drop(segment);
    // The search is so large that it uses the index, and its beam so wide that it scans.
    let mut spec = spec;
    spec.params.ef = Some(200);
    let found = indexed.candidates(&spec, 1 << 20, &Bounds::NONE, &|_| (), &cancel);
    assert_eq!(found.unwrap().work.method, Method::SignScan);
    assert_eq!(memory.used.load(Relaxed), bytes);
}
