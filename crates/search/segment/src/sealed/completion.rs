//! Completes an open index with what its file lacks: the 1-bit codes for scans, and the calibration
//! if an older release built it. Searches work without either, but are slower.

use holdfast_index::Cancel;

use super::{SealedSegment, indexes::VectorIndex, plan::FLAT_ROWS};
use crate::{SearchSpec, SegmentError};

impl SealedSegment {
    /// Whether [`Self::complete_index`] has work to do for searches like this one.
    #[must_use]
    pub fn has_incomplete_index(&self, spec: &SearchSpec) -> bool {
        let has_target = spec.params.recall.is_some();
        let is_incomplete = match self.index_of_search(spec) {
            Some(VectorIndex::Hnsw(graph)) => {
                (has_target && graph.needs_calibration())
                    || (graph.len() >= FLAT_ROWS && graph.needs_sign_codes())
            }
            Some(VectorIndex::Ivf(lists)) => has_target && lists.needs_calibration(),
            Some(VectorIndex::Sparse(_) | VectorIndex::MinHash(..)) | None => false,
        };
        is_incomplete
            && self
                .vectors(spec.field)
                .is_ok_and(|column| !column.is_ranged())
    }

    /// Completes the index that a search uses, in memory. That takes up to a tenth of the time of its build.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`]; [`SegmentError::Internal`] if the vectors are read by ranges.
    pub fn complete_index(&self, spec: &SearchSpec, cancel: &Cancel) -> Result<(), SegmentError> {
        let data = self.vectors(spec.field)?.data()?;
        let has_target = spec.params.recall.is_some();
        match self.index_of_search(spec) {
            Some(VectorIndex::Hnsw(graph)) => {
                graph.derive_sign_codes(cancel)?;
                if has_target {
                    graph.calibrate(&data, cancel)?;
                }
            }
            Some(VectorIndex::Ivf(lists)) if has_target => lists.calibrate(&data, cancel)?,
            Some(VectorIndex::Ivf(_) | VectorIndex::Sparse(_) | VectorIndex::MinHash(..))
            | None => {}
        }
        Ok(())
    }

    fn index_of_search(&self, spec: &SearchSpec) -> Option<&VectorIndex> {
        self.indexes
            .iter()
            .find_map(|index| index.vectors(spec.field, spec.metric))
    }
}
