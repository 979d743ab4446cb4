//! Gives a graph of the derived layout its [blocks](crate::hnsw::blocks) in memory.

use super::HnswIndex;
use crate::{
    hnsw::blocks::DerivedBytes,
    search::{Cancel, Cancelled},
};

impl HnswIndex {
    /// The memory that [`Self::with_derived_blocks`] needs. `None` if there is nothing to derive.
    #[must_use]
    pub fn derived_bytes(&self) -> Option<DerivedBytes> {
        let underived = self.neighbours()?.underived();
        underived.map(|_| DerivedBytes::of(self.len, self.dim))
    }

    /// The same index with all its blocks in memory. Its searches find the same, many times as fast.
    /// `None` if there is nothing to derive, or if the blocks have numbers that are too large for f32.
    ///
    /// Runs on the current rayon pool.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    pub fn with_derived_blocks(&self, cancel: &Cancel) -> Result<Option<Self>, Cancelled> {
        let Some((neighbours, codes)) = self.neighbours().zip(self.codes()) else {
            return Ok(None);
        };
        let Some(back_links) = neighbours.underived() else {
            return Ok(None);
        };
        let blocks = neighbours.derive(self, codes, back_links, cancel)?;
        Ok(blocks.map(|blocks| Self {
            neighbours: Some(blocks),
            ..self.clone()
        }))
    }
}
