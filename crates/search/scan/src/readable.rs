//! The reads that a segment answers, growing or sealed.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use arrow_array::RecordBatch;
use holdfast_index::{Cancel, TermStatistics};
use holdfast_segment::{
    Bounds, FoundRow, GrowingSegment, Hit, MatchingRows, QuerySpec, SealedSegment, SearchSpec,
    SearchWork, SegmentError, SummaryQuery, TermSpec,
};
use holdfast_storage::Prefetcher;
use holdfast_types::{Failure, FieldId, RowIdx, Timestamp};

use crate::check_intact;

/// A segment, growing or sealed.
pub trait Readable: Send + Sync + 'static {
    /// The best hits of each query vector, and the work that it took. Rows beyond `bounds` may be
    /// left out.
    ///
    /// # Errors
    /// `DeadlineExceeded` when cancelled, or any error of the segment.
    fn search(
        &self,
        spec: &SearchSpec,
        bounds: &Bounds,
        cancel: &Cancel,
    ) -> Result<(Vec<Vec<Hit>>, SearchWork), Failure>;
    /// About how many vector elements a search compares, if that is known in advance.
    fn search_cost(&self, spec: &SearchSpec) -> Option<u64>;
    /// The time of [`Self::find`] or [`Self::count`] in the unit of [`Self::search_cost`], if that is
    /// known in advance.
    fn query_cost(&self, spec: &QuerySpec) -> Option<u64>;
    /// The segment, if it is a sealed one.
    fn sealed(&self) -> Option<&SealedSegment> {
        None
    }

    /// Matching rows in key order, with the newest row of each key.
    ///
    /// # Errors
    /// As [`Self::search`].
    fn find(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Vec<FoundRow>, Failure>;
    /// Number of matching rows.
    ///
    /// # Errors
    /// As [`Self::search`].
    fn count(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<u64, Failure>;
    /// The matching rows that a summary must read.
    ///
    /// # Errors
    /// As [`Self::search`].
    fn matching(&self, query: &SummaryQuery, cancel: &Cancel) -> Result<MatchingRows, Failure>;
    /// The statistics of terms over the visible rows.
    ///
    /// # Errors
    /// As [`Self::search`].
    fn term_statistics(&self, spec: &TermSpec, cancel: &Cancel) -> Result<TermStatistics, Failure>;
    /// Fields of rows as they are at `at`, in the order of `rows`.
    ///
    /// # Errors
    /// A row or field that the segment does not have.
    fn fetch(
        &self,
        rows: &[RowIdx],
        fields: &[FieldId],
        at: Timestamp,
    ) -> Result<RecordBatch, Failure>;
    /// The length in bytes of a row's text, if that is known without reading it.
    fn text_bytes(&self, row: RowIdx, field: FieldId) -> Option<u64>;
}

macro_rules! readable {
    ($segment:ty, $checked:expr, $search:expr $(, $more:item)?) => {
        impl Readable for $segment {
            $($more)?

            fn search(
                &self,
                spec: &SearchSpec,
                bounds: &Bounds,
                cancel: &Cancel,
            ) -> Result<(Vec<Vec<Hit>>, SearchWork), Failure> {
                $checked(self, || $search(self, spec, bounds, cancel))
            }

            fn search_cost(&self, spec: &SearchSpec) -> Option<u64> {
                <$segment>::search_cost(self, spec)
            }

            fn query_cost(&self, spec: &QuerySpec) -> Option<u64> {
                $checked(self, || Ok(<$segment>::query_cost(self, spec))).ok()?
            }

            fn find(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<Vec<FoundRow>, Failure> {
                $checked(self, || <$segment>::find(self, spec, cancel))
            }

            fn count(&self, spec: &QuerySpec, cancel: &Cancel) -> Result<u64, Failure> {
                $checked(self, || <$segment>::count(self, spec, cancel))
            }

            fn matching(&self, query: &SummaryQuery, cancel: &Cancel) -> Result<MatchingRows, Failure> {
                $checked(self, || <$segment>::matching(self, query, cancel))
            }

            fn term_statistics(
                &self,
                spec: &TermSpec,
                cancel: &Cancel,
            ) -> Result<TermStatistics, Failure> {
                $checked(self, || <$segment>::term_statistics(self, spec, cancel))
            }

            fn fetch(&self, rows: &[RowIdx], fields: &[FieldId], at: Timestamp) -> Result<RecordBatch, Failure> {
                if let Some(sealed) = self.sealed() {
                    let prefetcher = Prefetcher::default();
                    sealed.prefetch_vectors(rows, fields, &|ranges| prefetcher.prefetch(ranges));
                }
                $checked(self, || <$segment>::fetch(self, rows, fields, at))
            }

            fn text_bytes(&self, row: RowIdx, field: FieldId) -> Option<u64> {
                <$segment>::text_bytes(self, row, field)
            }
        }
    };
}

readable!(GrowingSegment, read_memory, GrowingSegment::search_bounded);
readable!(
    SealedSegment,
    read_files,
    search_sealed,
    fn sealed(&self) -> Option<&SealedSegment> {
        Some(self)
    }
);

fn search_sealed(
    segment: &SealedSegment,
    spec: &SearchSpec,
    _: &Bounds,
    cancel: &Cancel,
) -> Result<(Vec<Vec<Hit>>, SearchWork), SegmentError> {
    let prefetcher = Prefetcher::default();
    segment.search_prefetching(spec, &|ranges| prefetcher.prefetch(ranges), cancel)
}

fn read_memory<T>(
    _: &GrowingSegment,
    read: impl FnOnce() -> Result<T, SegmentError>,
) -> Result<T, Failure> {
    read().map_err(Failure::from)
}

/// Runs `read`, and fails if one of the segment's mapped files was lost meanwhile.
pub(crate) fn read_files<T>(
    segment: &SealedSegment,
    read: impl FnOnce() -> Result<T, SegmentError>,
) -> Result<T, Failure> {
    read_files_of(&[segment], read)
}

/// Runs `read`, and fails if a mapped file of any of the segments was lost meanwhile.
pub(crate) fn read_files_of<T>(
    segments: &[&SealedSegment],
    read: impl FnOnce() -> Result<T, SegmentError>,
) -> Result<T, Failure> {
    // A lost file reads as zeros, and a reader that relies on its contents may panic. The check
    // below distinguishes that from a bug.
    let read = catch_unwind(AssertUnwindSafe(read));
    segments.iter().copied().try_for_each(check_intact)?;
    match read {
        Ok(read) => read.map_err(Failure::from),
        Err(panic) => resume_unwind(panic),
    }
}
