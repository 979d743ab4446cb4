//! Gives a graph of the compact layout [blocks](crate::hnsw::blocks) in memory.

use std::sync::Arc;

use super::HnswIndex;
use crate::{
    hnsw::{blocks::NeighbourCodes, target::HnswEffort},
    search::{Cancel, Cancelled},
    vectors::VectorData,
};

/// A walk over derived blocks finds as much with this share of the calibrated effort as a walk over links
/// does with all of it, because blocks also have the links that lead to a node.
const EFFORT_SHARE: f32 = 0.5;
/// The advantage of blocks grows as beams get narrower, so a lowered effort is raised to this power.
const EFFORT_EXPONENT: f32 = 1.1;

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

    /// The effort with which this index has the recall that its file has with `effort`. Rules are
    /// calibrated without derived blocks, and an effort that was learnt must hold when they come or go.
    pub(super) fn equivalent_effort(&self, mut effort: HnswEffort) -> HnswEffort {
        if let (HnswEffort::Recall(target), Some(_)) = (&mut effort, self.records()) {
            target.effort = EFFORT_SHARE * target.effort.powf(EFFORT_EXPONENT);
        }
        effort
    }
}
