//! Calibrates indexes whose files have no calibration, because an older release built them.

use holdfast_index::Cancel;

use super::{SealedSegment, indexes::VectorIndex};
use crate::{SearchSpec, SegmentError};

impl SealedSegment {
    /// Whether [`Self::calibrate`] has work to do for searches like this one.
    #[must_use]
    pub fn needs_calibration(&self, spec: &SearchSpec) -> bool {
        let lacks_it = match self.index_with_target(spec) {
            Some(VectorIndex::Hnsw(graph)) => graph.needs_calibration(),
            Some(VectorIndex::Ivf(lists)) => lists.needs_calibration(),
            Some(VectorIndex::Sparse(_) | VectorIndex::MinHash(..)) | None => false,
        };
        lacks_it
            && self
                .vectors(spec.field)
                .is_ok_and(|column| !column.is_ranged())
    }

    /// Calibrates the index that a search uses, in memory. That takes up to a tenth of the time of its build.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`]; [`SegmentError::Internal`] if the vectors are read by ranges.
    pub fn calibrate(&self, spec: &SearchSpec, cancel: &Cancel) -> Result<(), SegmentError> {
        let data = self.vectors(spec.field)?.data()?;
        match self.index_with_target(spec) {
            Some(VectorIndex::Hnsw(graph)) => Ok(graph.calibrate(&data, cancel)?),
            Some(VectorIndex::Ivf(lists)) => Ok(lists.calibrate(&data, cancel)?),
            Some(VectorIndex::Sparse(_) | VectorIndex::MinHash(..)) | None => Ok(()),
        }
    }

    fn index_with_target(&self, spec: &SearchSpec) -> Option<&VectorIndex> {
        spec.params.recall?;
        self.indexes
            .iter()
            .find_map(|index| index.vectors(spec.field, spec.metric))
    }
}
