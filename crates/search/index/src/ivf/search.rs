//! One search of an IVF index: candidates by their codes, then exact distances.

use super::{
    index::IvfIndex,
    probe::{self, Candidates, Effort},
};
use crate::{
    allow::AllowedRows,
    calibration::RecallTarget,
    estimates::Estimates,
    flat::Rescore,
    kernel::{lookup::ROWS, with_distance},
    ranges::ReadError,
    search::{Cancel, Cancelled, DistanceRange, Neighbor, SearchMethod, SearchStats, TopK},
    vectors::{QueryVector, VectorData},
};

/// The default `nprobe` is this many times the square root of the number of lists.
const NPROBE_FACTOR: f64 = 2.5;
/// Vectors that may have to be fetched are requested in batches. The first has `k + FIRST_BATCH`
/// rows.
const FIRST_BATCH: usize = 32;

/// The parameters of a search in an IVF index.
#[derive(Clone, Copy, Debug)]
pub struct IvfSearch<'a> {
    /// Number of hits.
    pub k: usize,
    /// Number of lists that are scanned at least. `None` means [`IvfIndex::nprobe_default`].
    pub nprobe: Option<usize>,
    /// The recall target, used if `nprobe` is `None`. Lists are scanned until it is likely to be
    /// met.
    pub recall: Option<RecallTarget>,
    /// The segment rows that may be returned.
    pub allow: AllowedRows<'a>,
    /// Number of allowed rows that have a vector.
    pub passing: usize,
    /// The segment row of each data row, ascending. `None` if the two are the same.
    pub rows: Option<&'a [u32]>,
    /// The distances that may be returned.
    pub within: &'a DistanceRange,
}

impl IvfSearch<'_> {
    #[inline(always)]
    fn segment_row(&self, data_row: u32) -> u32 {
        self.rows.map_or(data_row, |rows| rows[data_row as usize])
    }

    #[inline(always)]
    pub(super) fn allows(&self, data_row: u32) -> bool {
        self.allow.allows(self.segment_row(data_row) as usize)
    }

    /// Returns a mask in which bit `i` is set if `data_rows[i]` is allowed. Takes 1 to 32 rows.
    #[inline(always)]
    pub(super) fn allowed_among(&self, data_rows: &[u32]) -> u32 {
        match self.allow {
            AllowedRows::All => u32::MAX >> (ROWS - data_rows.len()),
            AllowedRows::Bits(_) => {
                let rows = data_rows.iter().enumerate();
                rows.fold(0, |bits, (i, &row)| bits | u32::from(self.allows(row)) << i)
            }
        }
    }
}

impl IvfIndex {
    /// The number of lists that a search begins with if it sets no `nprobe`.
    #[must_use]
    pub fn nprobe_default(&self) -> usize {
        (NPROBE_FACTOR * (self.lists() as f64).sqrt()).ceil() as usize
    }

    /// The `k` nearest allowed rows in the range among those of the nearest lists, ordered by distance,
    /// then row. Rows are segment rows. Distances are exact: they are computed from `data`, the vectors
    /// that the index was built over.
    ///
    /// Up to four times `nprobe` lists are scanned if the farther ones keep having hits, and as many as it
    /// takes if few rows are allowed or the range has a start. So unless the range has an end, there are
    /// fewer than `k` hits only if there are no more.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]), the query does not fit the data
    /// ([`VectorData::check_query`]), `search.rows` has fewer rows than the index, or the index is read
    /// by ranges.
    pub fn search(
        &self,
        data: &VectorData<'_>,
        query: &QueryVector,
        search: &IvfSearch<'_>,
        cancel: &Cancel,
    ) -> Result<(Vec<Neighbor>, SearchStats), Cancelled> {
        assert!(self.fits(data), "the vectors are not those of the index");
        assert!(self.ranged.is_none(), "the index is read by ranges");
        let found = self.search_with(query, search, cancel, |candidates| {
            let rescore = Rescore {
                data,
                candidates,
                k: search.k,
                within: search.within,
                cancel,
            };
            with_distance(data, query, self.metric(), rescore).map_err(ReadError::from)
        });
        // In a file that was verified as a whole, cancellation is the only possible error.
        found.map_err(|_| Cancelled)
    }

    /// The same hits as those of [`Self::search`], where lists or vectors may be read by ranges.
    /// `distances` returns the exact distances of data rows.
    ///
    /// # Errors
    /// Any error of `distances` or of [`Self::estimate`].
    ///
    /// # Panics
    /// If `search.rows` has fewer rows than the index.
    pub fn search_by_ranges<E: From<ReadError>>(
        &self,
        distances: impl Fn(&[u32]) -> Result<Vec<f32>, E>,
        query: &QueryVector,
        search: &IvfSearch<'_>,
        cancel: &Cancel,
    ) -> Result<(Vec<Neighbor>, SearchStats), E> {
        self.search_with(query, search, cancel, |candidates| {
            let mut top = TopK::new(search.k, candidates.len());
            let is_open = |top: &TopK, start: f32| top.farthest().is_none_or(|last| start <= last);
            let mut done = 0;
            loop {
                cancel.check().map_err(ReadError::from)?;
                let next = candidates[done..].iter();
                let next = next.take(done + search.k + FIRST_BATCH);
                let next = next.take_while(|candidate| is_open(&top, candidate.distance));
                let rows: Vec<u32> = next.map(|candidate| candidate.row).collect();
                if rows.is_empty() {
                    return Ok(top.into_sorted());
                }
                for (candidate, distance) in candidates[done..].iter().zip(distances(&rows)?) {
                    if is_open(&top, candidate.distance) && search.within.contains(distance) {
                        let row = candidate.row;
                        top.offer(Neighbor { row, distance });
                    }
                }
                done += rows.len();
            }
        })
    }

    /// Runs a search with a custom rescoring step. `rescore` gets the candidates, ascending by the
    /// lower bounds of their distances, and returns the hits among them.
    fn search_with<E: From<ReadError>>(
        &self,
        query: &QueryVector,
        search: &IvfSearch<'_>,
        cancel: &Cancel,
        rescore: impl Fn(&[Neighbor]) -> Result<Vec<Neighbor>, E>,
    ) -> Result<(Vec<Neighbor>, SearchStats), E> {
        cancel.check().map_err(ReadError::from)?;
        let mut hits = Vec::new();
        let mut stats = SearchStats {
            method: SearchMethod::IvfLists,
            distances: 0,
        };
        if search.k == 0 || self.is_empty() {
            return Ok((hits, stats));
        }
        for effort in [Effort::Asked, Effort::Exhaustive] {
            let (found, method) = self.candidates(query, search, effort, cancel)?;
            let starts = found.starts();
            stats.method = method;
            hits = rescore(&starts)?;
            let last = hits.get(search.k - 1);
            let last = last.map_or(f32::INFINITY, |hit| hit.distance);
            let compared = starts.partition_point(|row| row.distance <= last);
            stats.distances += found.estimates + compared as u64;
            // Otherwise a row that displaced others turned out not to be in the range.
            if hits.len() == search.k || !found.is_pruned {
                break;
            }
        }
        for hit in &mut hits {
            hit.row = search.segment_row(hit.row);
        }
        Ok((hits, stats))
    }

    /// Returns the candidates that [`Self::search`] would rescore, without reading a vector. With
    /// an unbounded range, there are at least `k`, or all allowed rows.
    ///
    /// # Errors
    /// [`ReadError::Cancelled`] soon after `cancel` is set. Other errors occur only if the index is
    /// read by ranges.
    ///
    /// # Panics
    /// If `search.rows` has fewer rows than the index.
    pub fn estimate(
        &self,
        query: &QueryVector,
        search: &IvfSearch<'_>,
        cancel: &Cancel,
    ) -> Result<(Estimates, SearchStats), ReadError> {
        let (found, method) = self.candidates(query, search, Effort::Asked, cancel)?;
        let mut estimated = found.rows;
        let distances = found.estimates;
        for estimate in &mut estimated {
            estimate.row = search.segment_row(estimate.row);
        }
        let estimates = Estimates {
            estimated,
            ..Estimates::default()
        };
        Ok((estimates, SearchStats { method, distances }))
    }

    fn candidates(
        &self,
        query: &QueryVector,
        search: &IvfSearch<'_>,
        effort: Effort,
        cancel: &Cancel,
    ) -> Result<(Candidates, SearchMethod), ReadError> {
        if let Some(found) = probe::candidates(self, query, search, effort, cancel)? {
            return Ok((found, SearchMethod::IvfLists));
        }
        // For a query that has no estimates, every allowed row is a candidate.
        let rows = (0..self.len() as u32).filter(|&row| search.allows(row));
        let all = Candidates {
            rows: rows.map(probe::unknown).collect(),
            is_pruned: false,
            estimates: 0,
        };
        Ok((all, SearchMethod::ExactScan))
    }
}
