//! Decides whether rows without an index are scanned by their 1-bit codes, and runs that scan.

use std::{cell::RefCell, ops::Bound, sync::Arc};

use holdfast_index::{
    AllowedRows, Cancel, QueryVector, RankedNeighbor, ScanShape, ScannedColumn, SignCodes,
    SignEncoder, SignScan,
};
use holdfast_types::Metric;

use super::{VectorColumn, windowed::WindowedVectors};
use crate::{SearchSpec, SegmentError, error::both};

/// A scan that lacks codes compares all rows, and derives codes for about as long again.
pub(crate) const UNDERIVED_COST: usize = 2;
/// A search is exact if it has at most this many rows for each slot of its `ef`, as in a graph.
const ROWS_PER_EXACT_EF: usize = 4;
/// Vector elements that are compared in a nanosecond, if they are in the processor's cache.
const ELEMENTS_PER_NANOSECOND: usize = 4;

/// A scan by 1-bit codes of the columns that one segment has for a field.
pub(crate) struct ColumnScan<'a> {
    spec: &'a SearchSpec,
    columns: Vec<&'a VectorColumn>,
    scanned: Vec<ScannedColumn<'a>>,
}

impl<'a> ColumnScan<'a> {
    pub(crate) fn new(spec: &'a SearchSpec) -> Self {
        Self {
            spec,
            columns: Vec::new(),
            scanned: Vec::new(),
        }
    }

    /// Adds the allowed positions of a column. The hits of the scan have their row plus `base`.
    pub(crate) fn add(
        &mut self,
        column: &'a VectorColumn,
        allow: AllowedRows<'a>,
        base: u32,
    ) -> Result<(), SegmentError> {
        self.columns.push(column);
        self.scanned.push(ScannedColumn {
            data: column.data()?,
            codes: Some(column.required_signs()?),
            allow,
            first: base,
        });
        Ok(())
    }

    /// The `k` best rows whose rank is not beyond `bound`. `read_ahead` gets positions plus `base`.
    pub(crate) fn nearest(
        &self,
        encoder: &Arc<SignEncoder>,
        query: &QueryVector,
        (k, bound): (usize, f32),
        read_ahead: &dyn Fn(&[u32]),
        cancel: &Cancel,
    ) -> Result<Vec<RankedNeighbor>, SegmentError> {
        let params = &self.spec.params;
        let scan = SignScan {
            columns: &self.scanned,
            encoder,
            k,
            // A search with a fixed effort has no target.
            recall: params
                .recall
                .filter(|_| params.ef.or(params.nprobe).is_none()),
            within: &self.spec.within,
            bound,
            read_ahead,
            cancel,
        };
        let mut hits = scan.run(query)?;
        for RankedNeighbor { neighbor: hit, .. } in &mut hits {
            let at = self.scanned.partition_point(|it| it.first <= hit.row) - 1;
            if let Some(rows) = self.columns[at].rows() {
                let base = self.scanned[at].first;
                hit.row = base + rows[(hit.row - base) as usize];
            }
        }
        Ok(hits)
    }
}

impl VectorColumn {
    /// The column's 1-bit codes, derived or not. `None` if it can't keep any.
    pub(crate) fn signs(&self) -> Option<&SignCodes> {
        self.signs.as_ref().filter(|_| !self.is_windowed())
    }

    fn required_signs(&self) -> Result<&SignCodes, SegmentError> {
        let missing = || SegmentError::Internal("these vectors have no 1-bit codes".to_owned());
        self.signs.as_ref().ok_or_else(missing)
    }

    /// Whether a search without an index for `k` of `passing` vectors like these uses 1-bit codes.
    /// Otherwise it is exact.
    pub(crate) fn is_scanned_by_signs(&self, spec: &SearchSpec, passing: usize, k: usize) -> bool {
        // No later page of an iterator returns a row that one page has lost.
        let is_page = spec.params.visits_all || spec.within.from != Bound::Unbounded;
        self.signs.is_some()
            && matches!(spec.metric, Metric::L2 | Metric::Ip | Metric::Cosine)
            && !spec.params.exact
            && spec
                .params
                .ef
                .is_none_or(|ef| ef < passing.div_ceil(ROWS_PER_EXACT_EF))
            && !is_page
            && self.scan_shape(passing, k).uses_signs()
    }

    /// Whether the 1-bit codes for a metric are all there.
    pub(crate) fn has_derived_signs(&self, metric: Metric) -> bool {
        self.signs().is_some_and(|it| it.are_derived(metric))
    }

    /// The cost of a scan by derived 1-bit codes of `passing` of `rows` vectors like these, in
    /// comparisons of full vectors.
    pub(crate) fn sign_scan_cost(&self, rows: usize, passing: usize, k: usize) -> usize {
        self.compared_in(self.scan_shape(passing, k).nanos(rows))
    }

    /// The cost of a search that ranks `lists` IVF lists and scans `rows` of their rows, in comparisons
    /// of vectors.
    pub(crate) fn lists_cost(&self, lists: usize, rows: usize, k: usize) -> usize {
        self.compared_in(holdfast_index::lists_nanos(self.dim, lists, rows, k))
    }

    /// How many of these vectors are compared in this time.
    pub(crate) fn compared_in(&self, nanos: u64) -> usize {
        (nanos as usize).saturating_mul(ELEMENTS_PER_NANOSECOND) / self.dim
    }

    fn scan_shape(&self, passing: usize, k: usize) -> ScanShape {
        ScanShape {
            dim: self.dim,
            passing,
            k,
        }
    }

    /// Scans the allowed positions of this column alone. See [`ColumnScan::nearest`].
    pub(crate) fn nearest_by_signs(
        &self,
        query: &QueryVector,
        spec: &SearchSpec,
        allow: AllowedRows<'_>,
        wanted: (usize, f32),
        read_ahead: &dyn Fn(&[u32]),
        cancel: &Cancel,
    ) -> Result<Vec<RankedNeighbor>, SegmentError> {
        if let Some(windowed) = &self.windowed {
            return self.nearest_in_windows(windowed, query, spec, allow, wanted, cancel);
        }
        let data = self.data()?;
        let make = || SignEncoder::of_column(&data, spec.metric);
        let encoder = self.required_signs()?.encoder(spec.metric, make);
        let mut scan = ColumnScan::new(spec);
        scan.add(self, allow, 0)?;
        scan.nearest(encoder, query, wanted, read_ahead, cancel)
    }

    /// Like [`Self::nearest_by_signs`], for vectors that are read by ranges. They have no codes, so all are
    /// compared, and the nearest are encoded for their ranks.
    fn nearest_in_windows(
        &self,
        windowed: &WindowedVectors,
        query: &QueryVector,
        spec: &SearchSpec,
        allow: AllowedRows<'_>,
        (k, bound): (usize, f32),
        cancel: &Cancel,
    ) -> Result<Vec<RankedNeighbor>, SegmentError> {
        let encoder = self.encoder_of_windows(windowed, spec.metric);
        let best = RefCell::new(Vec::<RankedNeighbor>::new());
        let scanned = windowed.in_windows(&windowed.positions_in(allow), |window, vectors| {
            // Without the encoder, the windows only name the blocks that they lack.
            let Ok(encoder) = &encoder else {
                return Ok(());
            };
            let mut best = best.borrow_mut();
            let last = best.iter().map(|it| it.rank).reduce(f32::max);
            let bound = last.filter(|_| best.len() == k).unwrap_or(bound);
            let mut scan = ColumnScan::new(spec);
            scan.add(vectors, AllowedRows::All, 0)?;
            scan.scanned[0].codes = None;
            for mut hit in scan.nearest(encoder, query, (k, bound), &|_| {}, cancel)? {
                let position = window[hit.neighbor.row as usize];
                hit.neighbor.row = self.rows().map_or(position, |it| it[position as usize]);
                best.push(hit);
            }
            RankedNeighbor::keep_best(&mut best, k);
            Ok(())
        });
        both(encoder, scanned)?;
        Ok(best.into_inner())
    }

    /// The encoder that this column would have if it were mapped.
    fn encoder_of_windows(
        &self,
        windowed: &WindowedVectors,
        metric: Metric,
    ) -> Result<&Arc<SignEncoder>, SegmentError> {
        let signs = self.required_signs()?;
        if let Some(encoder) = signs.known_encoder(metric) {
            return Ok(encoder);
        }
        let positions = Vec::from_iter(SignEncoder::sample_of(windowed.len()).map(|at| at as u32));
        let sample = windowed.read(&positions, None, positions.len())?;
        let data = sample.data()?;
        Ok(signs.encoder(metric, || SignEncoder::of_first_rows(&[data], metric)))
    }

    /// The encoder for scans of all chunks of a growing segment, of which this is the first. It comes
    /// from the segment's first vectors, so that no hit depends on how far chunks have been merged.
    pub(crate) fn sign_encoder_of_chunks<'a>(
        &self,
        all: impl Iterator<Item = &'a Self>,
        metric: Metric,
    ) -> Result<&Arc<SignEncoder>, SegmentError> {
        let columns = all.map(Self::data).collect::<Result<Vec<_>, _>>()?;
        let make = || SignEncoder::of_first_rows(&columns, metric);
        Ok(self.required_signs()?.encoder(metric, make))
    }
}
