//! Tests of the exact comparison for all segments of a search.

use std::{cell::Cell, ops::Bound};

use holdfast_index::{Estimate, Estimates};

use super::*;
use crate::{Bounds, Compression, Hit, Method, SearchSpec, SearchWork, fixture::query_vector};

const SEGMENTS: i64 = 6;
const ROWS: i64 = 1_500;
/// A total row count that is large enough for small segments to use their graphs.
const LARGE: usize = 1 << 20;

fn segments(schema: &Arc<CollectionSchema>, metric: Metric) -> Vec<SealedSegment> {
    segments_of(ROWS, schema, metric)
}

/// Segments with graphs of `count` rows. All rows of the last one have one of two vectors.
fn segments_of(count: i64, schema: &Arc<CollectionSchema>, metric: Metric) -> Vec<SealedSegment> {
    let build = IndexBuild::Hnsw {
        metric,
        params: HnswParams {
            m: 16,
            ef_construction: 48,
        },
        layout: HnswLayout::Compact,
    };
    let segment = |id: i64| {
        let keys: Vec<i64> = (id * count..(id + 1) * count).collect();
        let mut batch = rows(schema, &keys, 5);
        if id == SEGMENTS - 1 {
            let two: Vec<i64> = keys.iter().map(|key| key % 2).collect();
            let mut arrays = batch.columns().to_vec();
            arrays[2] = rows(schema, &two, 6).column(2).clone();
            batch = RecordBatch::try_new(batch.schema(), arrays).unwrap();
        }
        let rows = growing(schema, id);
        let cancel = &Cancel::new();
        rows.append(&batch, Timestamp(10), Lsn(1)).unwrap();
        let bare = open(schema, id, rows.seal(Compression::Off, cancel).unwrap());
        let field = schema.field("v").unwrap().id;
        let options = crate::GraphOptions::default();
        let file = IndexFile {
            index: IndexId(1),
            field,
            bytes: build_index(&bare, field, &build, &options, cancel).unwrap(),
            build: build.clone(),
            name: "graph".to_owned(),
        };
        bare.with_index(file).unwrap()
    };
    (0..SEGMENTS).map(segment).collect()
}

/// The hits, the work of each segment, and the number of vectors that were named for prefetching.
fn together(
    segments: &[SealedSegment],
    spec: &SearchSpec,
    rows_searched: usize,
) -> (Vec<Vec<Hit>>, Vec<SearchWork>, usize) {
    let named = Cell::new(0);
    let cancel = &Cancel::new();
    let prefetch =
        |ranges: &mut dyn Iterator<Item = &[u8]>| named.set(named.get() + ranges.count());
    let find = |s: &SealedSegment| {
        s.candidates(spec, rows_searched, &Bounds::NONE, &prefetch, cancel)
            .unwrap()
    };
    let mut found: Vec<Candidates> = segments.iter().map(find).collect();
    let mut parts: Vec<_> = segments.iter().zip(&mut found).collect();
    let hits = best_of_candidates(&mut parts, spec, &prefetch, cancel).unwrap();
    (hits, found.iter().map(|c| c.work).collect(), named.get())
}

fn exactly(segments: &[SealedSegment], spec: &SearchSpec) -> Vec<Vec<Hit>> {
    let mut spec = spec.clone();
    spec.params.exact = true;
    let search = |s: &SealedSegment| s.search(&spec, &Cancel::new()).unwrap();
    crate::merge_hit_lists(segments.iter().map(search).collect(), &spec)
}

#[test]
fn many_segments_compare_about_as_many_vectors_as_one_and_lose_no_hit() {
    let schema = dense();
    let v = schema.field("v").unwrap();
    for metric in [Metric::L2, Metric::Cosine] {
        let segments = segments(&schema, metric);
        segments[1].delete(&PkList::Int((ROWS..ROWS + 300).collect()), Timestamp(50));
        let mut spec = search_spec(v, metric, 10);
        spec.queries = (0..20).map(|seed| query_vector(v, seed)).collect();
        spec.params.ef = Some(48);

        let ordinary = &segments[..segments.len() - 1];
        let (hits, work, named) = together(ordinary, &spec, LARGE);
        assert_eq!(work[0].method, Method::CodeScan);
        assert!((20 * 10..20 * 15).contains(&named), "{named} vectors");
        // Equal hits have equal distances, bit for bit.
        let exact = exactly(ordinary, &spec);
        let pairs = hits.iter().zip(&exact);
        let right = pairs.flat_map(|(hits, exact)| hits.iter().filter(|hit| exact.contains(hit)));
        assert!(right.count() >= 198);

        // A small search stays exact.
        let (hits, work, _) = together(ordinary, &spec, 5 * ROWS as usize);
        assert_eq!((work[0].method, &hits), (Method::ExactScan, &exact));

        // With this beam, all codes are compared. So any loss is that of the comparison.
        spec.params.ef = Some(200);
        let copied = &segments[segments.len() - 1];
        let with_vector = (0..2).find_map(|row| {
            let batch = copied
                .fetch(&[RowIdx(row)], &[v.id], Timestamp::MAX)
                .unwrap();
            crate::query_vector(batch.column(0), 0, v).unwrap()
        });
        spec.queries = spec.queries[..5]
            .iter()
            .cloned()
            .chain(with_vector)
            .collect();
        assert_eq!(spec.queries.len(), 6);
        let mut cases = vec![spec.clone(); 5];
        cases[1].filter = Some(predicate(&schema, "n < 4 and id >= 1400"));
        cases[2].within.to = Bound::Excluded(exact[0][4].distance);
        cases[3].within.from = Bound::Excluded(exact[0][4].distance);
        cases[4].top_k = 1;
        for (i, spec) in cases.iter().enumerate() {
            let (hits, ..) = together(&segments, spec, LARGE);
            assert_eq!(hits, exactly(&segments, spec), "{metric}, case {i}");
        }
    }
}

#[test]
fn segments_share_the_hits_and_one_that_has_them_all_says_so() {
    let schema = dense();
    let v = schema.field("v").unwrap();
    // Smaller segments would be scanned.
    let count = 6_000;
    let segments = segments_of(count, &schema, Metric::L2);
    let ordinary = &segments[..segments.len() - 1];
    let mut shared = search_spec(v, Metric::L2, 10);
    shared.queries = (0..20).map(|seed| query_vector(v, seed)).collect();
    let mut whole = shared.clone();
    whole.params.ef = Some(40);
    // With a higher recall target, such small segments might be scanned.
    shared.params.recall = Some(0.7);
    let distances = |work: &[SearchWork]| work.iter().map(|w| w.distances).sum::<u64>();

    let (hits, work, _) = together(ordinary, &shared, 16 * count as usize);
    assert_eq!(work[0].method, Method::CodeWalk);
    let narrow = distances(&work);
    let wide = distances(&together(ordinary, &whole, LARGE).1);
    assert!(4 * narrow < 3 * wide, "{narrow} and {wide} distances");
    let exact = exactly(ordinary, &shared);
    let pairs = hits.iter().zip(&exact);
    let right = pairs.flat_map(|(hits, exact)| hits.iter().filter(|hit| exact.contains(hit)));
    assert!(right.count() >= 150);

    // The other segments of the search have nothing near.
    let alone = &segments[..1];
    let exceeds = |hits: &Vec<Hit>| hits.iter().any(|hit| hit.exceeds_share);
    assert!(together(alone, &shared, LARGE).0.iter().all(exceeds));
    assert!(
        !together(alone, &shared, count as usize)
            .0
            .iter()
            .any(exceeds)
    );
}

#[test]
fn a_segment_whose_estimates_are_far_off_is_searched_again() {
    let schema = dense();
    let segment = sealed(&schema, &descending(200), 5);
    let spec = search_spec(schema.field("v").unwrap(), Metric::L2, 3);
    let cancel = &Cancel::new();
    let exact = segment.search(&spec, cancel).unwrap();
    let wide = SearchSpec {
        top_k: 20,
        ..spec.clone()
    };
    // Candidates that are not the nearest rows, estimated as much nearer than they are.
    let wrong = segment
        .search(&wide, cancel)
        .unwrap()
        .remove(0)
        .split_off(10);
    let estimated = wrong.iter().map(|hit| Estimate {
        row: hit.row.row.0,
        distance: 0.0,
        margin: 0.01,
    });
    let mut candidates = segment
        .candidates(&spec, 0, &Bounds::NONE, &|_| (), cancel)
        .unwrap();
    let mut estimated = Vec::from_iter(estimated);
    estimated.sort_by_key(|it| it.row);
    let estimates = Estimates {
        exact: Vec::new(),
        estimated,
        reach: Some(0.03),
    };
    candidates.lists = vec![estimates.into()];
    let parts = &mut [(&*segment, &mut candidates)];
    assert_eq!(
        best_of_candidates(parts, &spec, &|_| (), cancel).unwrap(),
        exact
    );
}

#[test]
fn a_search_with_a_lower_bound_compares_codes_and_prefetches_the_vectors_of_its_page() {
    let schema = dense();
    let v = schema.field("v").unwrap();
    let segments = &segments(&schema, Metric::L2)[..1];
    let mut spec = search_spec(v, Metric::L2, 10);
    spec.queries = [query_vector(v, 1)].into();
    spec.params.ef = Some(16);
    let page = exactly(segments, &spec).remove(0);
    spec.within.from = Bound::Excluded(page[9].distance);
    let (hits, work, named) = together(segments, &spec, LARGE);
    assert_eq!((work[0].method, hits[0].len()), (Method::CodeScan, 10));
    assert_eq!(hits, exactly(segments, &spec));
    assert!(
        (10..work[0].distances / 10).contains(&(named as u64)),
        "{named} vectors"
    );
}

#[test]
fn a_bound_from_estimates_is_confirmed_unless_they_were_too_near() {
    let schema = dense();
    let segments = &segments(&schema, Metric::L2)[..2];
    let spec = search_spec(schema.field("v").unwrap(), Metric::L2, 10);
    let exact = exactly(segments, &spec).remove(0);
    let first = segments[0].candidates(&spec, LARGE, &Bounds::NONE, &|_| (), &Cancel::new());
    let mut first = first.unwrap();
    let bounds_of = |candidates: &Candidates| {
        let mut bounds = Bounds::new(&spec);
        bounds.add_candidates(candidates);
        bounds
    };
    let bounds = bounds_of(&first);
    assert!(bounds.of(0).is_finite() && bounds.is_confirmed(0, &exact, &spec));
    // Hits are missing if two segments have the same key.
    assert!(!bounds.is_confirmed(0, &exact[..9], &spec));
    for estimate in &mut first.lists[0].estimated {
        (estimate.distance, estimate.margin) = (exact[0].distance, 0.0);
    }
    assert!(!bounds_of(&first).is_confirmed(0, &exact, &spec));
}
