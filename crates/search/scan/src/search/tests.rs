//! Searches of segments whose rows are points on a line.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use arrow_array::RecordBatch;
use holdfast_index::{QueryVector, TermStatistics};
use holdfast_segment::{FoundRow, MatchingRows, Method, QuerySpec, SummaryQuery, TermSpec};
use holdfast_types::{FieldId, Pk, RowIdx, SegmentId, Timestamp};

use super::*;
use crate::best_hits::tests::{hit, spec};

/// A segment that leaves out every row beyond its bound.
struct Line {
    /// Keys and positions.
    rows: Vec<(i64, f32)>,
    queries_answered: AtomicUsize,
}

impl Readable for Line {
    fn search(
        &self,
        spec: &SearchSpec,
        bounds: &Bounds,
        _: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), Failure> {
        self.queries_answered.fetch_add(spec.queries.len(), Relaxed);
        let nearest = |(at, query): (usize, &QueryVector)| {
            let QueryVector::F32(query) = query else {
                unreachable!("the queries of this test are floats")
            };
            let hits = self
                .rows
                .iter()
                .map(|it| hit(it.0, (it.1 - query[0]).abs()));
            let mut hits: Vec<Hit> = hits.filter(|it| it.distance <= bounds.of(at)).collect();
            hits.sort_by(|a, b| a.distance.total_cmp(&b.distance));
            hits.truncate(spec.top_k);
            hits
        };
        let work = SearchWork {
            segment: SegmentId(1),
            is_growing: true,
            method: Method::ExactScan,
            rows: 0,
            passed: 0,
            distances: 0,
            time: std::time::Duration::ZERO,
        };
        Ok((spec.queries.iter().enumerate().map(nearest).collect(), work))
    }

    fn search_cost(&self, _: &SearchSpec) -> Option<u64> {
        Some(1)
    }

    fn query_cost(&self, _: &QuerySpec) -> Option<u64> {
        unreachable!("a search is no query")
    }

    fn find(&self, _: &QuerySpec, _: &Cancel) -> Result<Vec<FoundRow>, Failure> {
        unreachable!("a search is no query")
    }

    fn count(&self, _: &QuerySpec, _: &Cancel) -> Result<u64, Failure> {
        unreachable!("a search is no query")
    }

    fn matching(&self, _: &SummaryQuery, _: &Cancel) -> Result<MatchingRows, Failure> {
        unreachable!("a search is no query")
    }

    fn term_statistics(&self, _: &TermSpec, _: &Cancel) -> Result<TermStatistics, Failure> {
        unreachable!("the search is not by text")
    }

    fn fetch(&self, _: &[RowIdx], _: &[FieldId], _: Timestamp) -> Result<RecordBatch, Failure> {
        unreachable!("the search has no output fields")
    }

    fn text_bytes(&self, _: RowIdx, _: FieldId) -> Option<u64> {
        unreachable!("the search has no output fields")
    }
}

#[test]
fn a_query_whose_bound_was_too_near_is_searched_again() {
    // Key 1 counts twice in the bound of a query near it, and once among the hits.
    let first = vec![(1, 0.0), (1, 0.0), (2, 100.0), (3, 101.0)];
    let segments = [first, vec![(4, 5.0)]].map(|rows| {
        Arc::new(Line {
            rows,
            queries_answered: AtomicUsize::new(0),
        })
    });
    let spec = Arc::new(SearchSpec {
        queries: [100.0, 0.0].map(|x| QueryVector::F32(vec![x])).into(),
        ..spec(2, 2)
    });
    let pool = CpuPool::new(1).unwrap();
    let found = futures::executor::block_on(search(&pool, segments.to_vec(), &spec, 0)).unwrap();
    let keys = |hits: &Vec<Hit>| Vec::from_iter(hits.iter().map(|it| it.pk.clone()));
    let expected = [[2, 3], [1, 4]].map(|keys| keys.map(Pk::Int));
    assert_eq!(Vec::from_iter(found.iter().map(keys)), expected);
    // Only the second query is repeated.
    assert_eq!(segments[1].queries_answered.load(Relaxed), 3);
}
