//! Completes an open segment with what its files lack: the 1-bit codes for scans, the blocks of a graph,
//! and the calibration of an index that an older release built. Searches work without these, but are slower.

use holdfast_index::Cancel;

use super::{SealedSegment, indexes::VectorIndex};
use crate::{SearchSpec, SegmentError};

impl SealedSegment {
    /// Whether [`Self::complete_index`] has work to do for searches like this one.
    #[must_use]
    pub fn has_incomplete_index(&self, spec: &SearchSpec) -> bool {
        let has_target = spec.params.recall.is_some();
        let is_incomplete = match self.index_of_search(spec) {
            Some(VectorIndex::Hnsw(graph)) => {
                graph.are_blocks_due() || (has_target && graph.stored().needs_calibration())
            }
            Some(VectorIndex::Ivf(lists)) => has_target && lists.needs_calibration(),
            Some(VectorIndex::Sparse(_) | VectorIndex::MinHash(..)) | None => false,
        };
        self.vectors(spec.field).is_ok_and(|column| {
            let metric = spec.metric.of_vectors();
            let misses_codes = column.signs().is_some_and(|it| it.are_missed(metric));
            misses_codes || (is_incomplete && !column.is_windowed())
        })
    }

    /// Completes what a search uses, in memory. That takes up to a fifth of the time of an index's build.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`], also if the memory is needed for other work;
    /// [`SegmentError::Internal`] if the vectors are read by ranges.
    pub fn complete_index(&self, spec: &SearchSpec, cancel: &Cancel) -> Result<(), SegmentError> {
        let column = self.vectors(spec.field)?;
        let data = column.data()?;
        if let Some(signs) = column.signs() {
            signs.derive(&data, spec.metric.of_vectors(), cancel)?;
        }
        let has_target = spec.params.recall.is_some();
        match self.index_of_search(spec) {
            Some(VectorIndex::Hnsw(graph)) => {
                if has_target {
                    graph.stored().calibrate(&data, cancel)?;
                }
                graph.derive_blocks(&data, cancel)?;
            }
            Some(VectorIndex::Ivf(lists)) if has_target => lists.calibrate(&data, cancel)?,
            _ => {}
        }
        Ok(())
    }
}
