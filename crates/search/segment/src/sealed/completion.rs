//! Completes an open segment with what its files lack: the 1-bit codes for scans, and the blocks of a
//! graph. Searches find the same without these, but are slower.

use holdfast_index::Cancel;

use super::{SealedSegment, graph::Graph};
use crate::{SearchSpec, SegmentError};

impl SealedSegment {
    /// Whether [`Self::complete_index`] has work to do for searches like this one.
    #[must_use]
    pub fn has_incomplete_index(&self, spec: &SearchSpec) -> bool {
        let signs = self.vectors(spec.field).ok().and_then(|it| it.signs());
        signs.is_some_and(|it| it.are_missed(spec.metric.of_vectors())) || self.are_blocks_due()
    }

    /// Completes what a search uses, in memory. That takes up to a tenth of the time of an index's build.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`], also if the memory is needed for other work;
    /// [`SegmentError::Internal`] if the vectors are read by ranges.
    pub fn complete_index(&self, spec: &SearchSpec, cancel: &Cancel) -> Result<(), SegmentError> {
        let column = self.vectors(spec.field)?;
        if let Some(signs) = column.signs() {
            signs.derive(&column.data()?, spec.metric.of_vectors(), cancel)?;
        }
        self.derive_blocks(cancel)
    }

    /// Whether [`Self::derive_blocks`] has work to do.
    #[must_use]
    pub fn are_blocks_due(&self) -> bool {
        self.graphs().any(Graph::are_blocks_due)
    }

    /// Derives the blocks of the graphs whose files call for them, as far as `cancel` lends the memory.
    ///
    /// # Errors
    /// [`SegmentError::Cancelled`], also if the memory is needed for other work.
    pub fn derive_blocks(&self, cancel: &Cancel) -> Result<(), SegmentError> {
        Ok(self.graphs().try_for_each(|it| it.derive_blocks(cancel))?)
    }

    fn graphs(&self) -> impl Iterator<Item = &Graph> {
        self.indexes.iter().filter_map(|it| it.graph())
    }
}
