//! Tests the slow conditions of a filter only on the nearest rows, if a sample shows that many rows pass.
//!
//! A condition is slow if neither an index nor a dictionary could list its rows, as for a pattern in long
//! texts. A post-filter finds other hits than a filtered search. So only the request and the segment's
//! files decide between them, and not what caches and dictionaries have.

use holdfast_expr::{Function, Predicate};
use holdfast_index::{BitSet, Cancel, Neighbor};
use holdfast_types::Timestamp;

use super::SealedSegment;
use crate::{
    SearchSpec, SegmentError,
    error::all,
    filter::{self, TextMatches, dictionary, truth},
    rows, table,
};

/// In a smaller segment, all rows are tested before the search.
const ROWS_MIN: usize = 4_096;
/// The number of rows from which the share of passing rows is estimated.
const SAMPLE_ROWS: usize = 32;
/// Minimum number of sampled rows that must pass for post-filtering. Otherwise the filter is
/// evaluated for all rows first.
const SAMPLE_PASSING_MIN: usize = SAMPLE_ROWS / 8;
/// A scan tests this many rows in the time in which a search finds and tests one.
const SCANNED_PER_FOUND: usize = 32;
/// A search finds this many rows more than the sample says it needs.
const SPARE_ROWS: usize = 4;
/// If too few of the nearest rows pass, the next search finds this many times as many.
const GROWTH: usize = 3;

/// A filter that is divided into conditions before and after the search.
pub(super) struct PostFilter<'a> {
    segment: &'a SealedSegment,
    /// The conditions whose rows are found before the search.
    pub(super) fast: Option<Predicate>,
    pub(super) slow: Predicate,
    /// The number of hits of a query vector.
    hits: usize,
    /// The number of nearest rows among which the hits are expected.
    depth: usize,
    at: Timestamp,
    cancel: &'a Cancel,
}

impl SealedSegment {
    /// Divides the filter of a search. `None` if it is better to find all passing rows first.
    pub(super) fn post_filter<'a>(
        &'a self,
        spec: &SearchSpec,
        cancel: &'a Cancel,
    ) -> Result<Option<PostFilter<'a>>, SegmentError> {
        let Some(filter) = spec.filter.as_deref().filter(|_| self.len() >= ROWS_MIN) else {
            return Ok(None);
        };
        let (slow, fast): (Vec<_>, Vec<_>) =
            filter.conjuncts().iter().partition(|it| self.is_slow(it));
        let Some(slow) = filter::all_of(&slow) else {
            return Ok(None);
        };
        let mut divided = PostFilter {
            segment: self,
            slow,
            fast: filter::all_of(&fast),
            hits: spec.top_k,
            depth: spec.top_k,
            at: spec.at,
            cancel,
        };
        let sample = rows::spread(self.len()).take(SAMPLE_ROWS);
        let passing = match divided.test(&Vec::from_iter(sample.map(|row| row as u32))) {
            // The sample may include deleted rows. The scan reports an error in any other row.
            Err(SegmentError::Invalid(_)) => return Ok(None),
            passing => passing?.count(),
        };
        if passing < SAMPLE_PASSING_MIN {
            return Ok(None);
        }
        divided.depth = spec
            .top_k
            .saturating_add(SPARE_ROWS)
            .saturating_mul(SAMPLE_ROWS)
            / passing;
        Ok(Some(divided))
    }

    /// Whether it takes long to find all rows of a condition, and single rows can be tested by their values.
    fn is_slow(&self, condition: &Predicate) -> bool {
        let mut has_own_method = condition.has(&|part| {
            matches!(
                part,
                Predicate::TextMatch { .. }
                    | Predicate::Elements { .. }
                    | Predicate::Call {
                        function: Function::RandomSample(_),
                        ..
                    }
            )
        });
        condition.visit_accesses(&mut |access| {
            has_own_method |= access.data_type.has_vectors()
                || self
                    .indexes
                    .iter()
                    .any(|index| index.filters_values_of(access.field));
        });
        !has_own_method
            && self.core.scan_cost(condition).is_none()
            && !dictionary::lists_rows_of(condition)
    }
}

impl PostFilter<'_> {
    /// Returns the post-filtered hits of one query vector. `nearest(n)` finds the `n` nearest of
    /// the `allowed` rows that passed the fast conditions. `None` if so few pass the slow
    /// conditions that a scan is cheaper.
    pub(super) fn hits(
        &self,
        allowed: usize,
        nearest: impl Fn(usize) -> Result<Vec<Neighbor>, SegmentError>,
    ) -> Result<Option<Vec<Neighbor>>, SegmentError> {
        let mut depth = self.depth;
        while depth <= allowed / SCANNED_PER_FOUND {
            let found = nearest(depth)?;
            let passing = self.test(&found.iter().map(|hit| hit.row).collect::<Vec<_>>())?;
            // A range may have fewer rows than were asked for.
            if passing.count() >= self.hits || found.len() < depth {
                return Ok(Some(
                    passing.ones().take(self.hits).map(|at| found[at]).collect(),
                ));
            }
            depth *= GROWTH;
        }
        Ok(None)
    }

    /// One bit for each of these rows, which is set if the row passes the slow conditions.
    fn test(&self, rows: &[u32]) -> Result<BitSet, SegmentError> {
        let schema = self.segment.schema();
        // The values are copied, so read only 64 rows at a time.
        let words = all(rows.chunks(u64::BITS as usize).map(|rows| {
            let fields = self.slow.fields().into_iter();
            let columns =
                fields.map(|field| Ok((field, self.segment.core.gather(field, rows, self.at)?)));
            let slice = filter::Slice {
                batch: &table::batch_of(&schema, all(columns)?, rows.len())?,
                schema: &schema,
                first_row: 0,
                texts: &TextMatches::default(),
            };
            filter::passing(&self.slow, slice, &truth::full(rows.len()), self.cancel)
        }))?;
        Ok(BitSet::from_words(words.concat(), rows.len()))
    }
}
