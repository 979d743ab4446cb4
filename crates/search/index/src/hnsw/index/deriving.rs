//! Gives a graph of the compact layout [blocks](crate::hnsw::blocks) in memory.

use std::sync::Arc;

use super::HnswIndex;
use crate::{
    hnsw::blocks::NeighbourCodes,
    search::{Cancel, Cancelled},
    vectors::VectorData,
};

/// The memory for the derived blocks of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DerivedBytes {
    /// What the blocks take.
    pub kept: usize,
    /// What deriving them takes besides, until it ends.
    pub passing: usize,
}

impl HnswIndex {
    /// The memory that [`Self::with_derived_blocks`] needs. `None` if the index has blocks already,
    /// or no codes to derive them from.
    #[must_use]
    pub fn derived_bytes(&self) -> Option<DerivedBytes> {
        let codes = self.codes().filter(|_| self.neighbours.is_none())?;
        let (kept, passing) = NeighbourCodes::derived_bytes(self, codes);
        Some(DerivedBytes { kept, passing })
    }

    /// The same index with blocks in memory, whose searches are faster. They reach the same recall
    /// targets, but may miss other rows. `None` if blocks can't guide the walks in this graph.
    ///
    /// Runs on the current rayon pool.
    ///
    /// # Errors
    /// [`Cancelled`] soon after `cancel` is set.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]).
    pub fn with_derived_blocks(
        &self,
        data: &VectorData<'_>,
        cancel: &Cancel,
    ) -> Result<Option<Self>, Cancelled> {
        assert!(self.fits(data), "the vectors are not those of the index");
        let Some(codes) = self.codes().filter(|_| self.neighbours.is_none()) else {
            return Ok(None);
        };
        let derived = NeighbourCodes::derive(self, codes, cancel)?.map(|blocks| Self {
            neighbours: Some(blocks),
            tuning: Arc::default(),
            ..self.clone()
        });
        Ok(derived.filter(|index| index.tuning(data, &drop).blocks_serve))
    }
}
