//! Tests the slow conditions of a filter only on the nearest rows, if a sample shows that many rows pass.
//!
//! A condition is slow if neither an index nor a dictionary lists its rows, as for a pattern in long texts.
//! If few rows pass, it is enough that many of the candidates pass that signatures find.

use holdfast_expr::{Function, Predicate};
use holdfast_index::{BitSet, Cancel, Neighbor};

use super::{SealedSegment, visibility::RowSet};
use crate::{
    SearchSpec, SegmentError,
    filter::{self, TextMatches, truth},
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
/// Fewer candidates than this are all tested before the search.
const CANDIDATES_MIN: usize = 512;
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
    /// The rows that may pass `slow`. `None` if any row may.
    candidates: Option<BitSet>,
    /// The number of hits of a query vector.
    hits: usize,
    /// The number of nearest rows among which the hits are expected.
    depth: usize,
    queries: usize,
    cancel: &'a Cancel,
}

impl SealedSegment {
    /// Divides the filter of a search. `None` if it is better to find all passing rows first.
    pub(super) fn post_filter<'a>(
        &'a self,
        spec: &SearchSpec,
        cancel: &'a Cancel,
    ) -> Option<PostFilter<'a>> {
        let filter = spec.filter.as_deref()?;
        let schema = self.schema();
        if self.is_read_by_ranges()
            || self.len() < ROWS_MIN
            || self.core.filters.get(filter, schema.version).is_some()
            || self.core.dictionaries.is_build_due(filter, &schema)
        {
            return None;
        }
        let (slow, fast): (Vec<_>, Vec<_>) =
            filter.conjuncts().iter().partition(|it| self.is_slow(it));
        let mut divided = PostFilter {
            segment: self,
            slow: filter::all_of(&slow)?,
            fast: filter::all_of(&fast),
            candidates: None,
            hits: spec.top_k,
            depth: spec.top_k,
            queries: spec.queries.len(),
            cancel,
        };
        let mut passing = divided.count_in_sample(rows::spread(self.len()))?;
        if passing < SAMPLE_PASSING_MIN {
            let candidates = divided.find_candidates()?;
            let step = candidates.count() / SAMPLE_ROWS;
            passing = divided.count_in_sample(candidates.ones().step_by(step))?;
            divided.candidates = Some(candidates);
        }
        if passing < SAMPLE_PASSING_MIN {
            return None;
        }
        divided.depth = spec
            .top_k
            .saturating_add(SPARE_ROWS)
            .saturating_mul(SAMPLE_ROWS)
            / passing;
        Some(divided)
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
        if has_own_method || self.core.scan_cost(condition).is_some() {
            return false;
        }
        let lookup = self.core.dictionaries.lookup(condition, &self.schema());
        lookup.is_none_or(|lookup| lookup.cost(self.len()).is_none())
    }
}

impl PostFilter<'_> {
    /// Returns the rows to search, given those that passed the fast conditions.
    pub(super) fn narrow(&self, allowed: RowSet) -> RowSet {
        let Some(candidates) = &self.candidates else {
            return allowed;
        };
        let mut rows = allowed.into_bits(candidates.len());
        rows.and(candidates);
        RowSet::Some(rows.into())
    }

    /// Returns the post-filtered hits of one query vector. `nearest(n)` finds the `n` nearest of
    /// the `allowed` rows that passed the fast conditions. `None` if so few pass the slow
    /// conditions that a scan is cheaper.
    pub(super) fn hits(
        &self,
        allowed: usize,
        nearest: impl Fn(usize) -> Result<Vec<Neighbor>, SegmentError>,
    ) -> Result<Option<Vec<Neighbor>>, SegmentError> {
        let mut depth = self.depth;
        while depth <= allowed / SCANNED_PER_FOUND / self.queries {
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

    /// The rows that dictionaries can't rule out without testing their values. `None` if those are all
    /// rows, or so few that it is faster to test them all.
    fn find_candidates(&self) -> Option<BitSet> {
        let segment = self.segment;
        let lookup = segment
            .core
            .dictionaries
            .lookup(&self.slow, &segment.schema())?;
        let mut rows = BitSet::full(segment.len());
        lookup.retain_candidates(&mut rows, self.cancel).ok()?;
        (CANDIDATES_MIN..rows.len())
            .contains(&rows.count())
            .then_some(rows)
    }

    /// How many of the first [`SAMPLE_ROWS`] of these rows pass the slow conditions.
    fn count_in_sample(&self, rows: impl Iterator<Item = usize>) -> Option<usize> {
        let sample: Vec<u32> = rows.take(SAMPLE_ROWS).map(|row| row as u32).collect();
        // Ignore errors, because the sample may include deleted rows. The scan reports any real
        // error.
        Some(self.test(&sample).ok()?.count())
    }

    /// One bit for each of these rows, which is set if the row passes the slow conditions.
    fn test(&self, rows: &[u32]) -> Result<BitSet, SegmentError> {
        let schema = self.segment.schema();
        if let Some(lookup) = self.segment.core.dictionaries.lookup(&self.slow, &schema) {
            let mut passing = BitSet::new(self.segment.len());
            for &row in rows {
                passing.set(row as usize);
            }
            lookup.retain(&mut passing, self.cancel)?;
            return Ok(BitSet::from_values(rows, |row| passing.get(row as usize)));
        }
        let mut words = Vec::new();
        // The values are copied, so read only 64 rows at a time.
        for rows in rows.chunks(u64::BITS as usize) {
            let fields = self.slow.fields().into_iter();
            let columns = fields.map(|field| Ok((field, self.segment.core.gather(field, rows)?)));
            let columns = columns.collect::<Result<Vec<_>, SegmentError>>()?;
            let slice = filter::Slice {
                batch: &table::batch_of(&schema, columns, rows.len())?,
                schema: &schema,
                first_row: 0,
                texts: &TextMatches::default(),
            };
            words.extend(filter::passing(
                &self.slow,
                slice,
                &truth::full(rows.len()),
                self.cancel,
            )?);
        }
        Ok(BitSet::from_words(words, rows.len()))
    }
}
