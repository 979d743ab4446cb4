//! Describes a search of the graph to the function that [chooses its method](crate::method).

use super::HnswIndex;
use crate::{
    hnsw::target::HnswEffort,
    method::{BeamWidth, Choice, Forced, GraphCodes, SearchShape},
    search::SearchMethod,
};

impl HnswIndex {
    /// The same index, whose searches do not choose their method by its cost. This is for tests and
    /// benchmarks. Searches that are promised to be exact remain so.
    #[must_use]
    pub fn forced(&self, forced: Forced) -> Self {
        Self {
            forced: Some(forced),
            ..self.clone()
        }
    }

    /// The method and the cost of a search for `k` hits. `passing` is the number of allowed rows, or
    /// `None` for [`AllowedRows::All`]. Before [`Self::prepare`], the search may still choose otherwise.
    #[must_use]
    pub fn choose(&self, k: usize, effort: HnswEffort, passing: Option<usize>) -> Choice {
        let effort = match (effort, self.tuning.get()) {
            (HnswEffort::Beam(ef), Some(tuning)) => HnswEffort::Beam(tuning.width(k, ef)),
            (HnswEffort::Beam(ef), None) => HnswEffort::Beam(ef.max(k)),
            (target, _) => target,
        };
        let shape = self.shape(k, k, effort, passing);
        let mut choice = shape.choose();
        if choice.method == SearchMethod::SignScan && !self.signs.are_derived(self.metric) {
            // Such a scan compares all 8-bit codes, and derives 1-bit codes for as long again.
            choice.nanos = 2 * shape.by(SearchMethod::CodeScan).nanos;
        }
        choice
    }

    /// The shape of a search for `k` hits. With a recall target, its walk keeps `wanted` allowed rows.
    pub(in crate::hnsw) fn shape(
        &self,
        k: usize,
        wanted: usize,
        effort: HnswEffort,
        passing: Option<usize>,
    ) -> SearchShape {
        let blocks_serve = self.tuning.get().is_none_or(|it| it.blocks_serve);
        SearchShape {
            rows: self.len,
            passing,
            limit: k,
            dim: self.dim,
            forced: self.forced,
            codes: match (&self.codes, &self.neighbours) {
                (None, _) => GraphCodes::None,
                (Some(_), Some(_)) if blocks_serve => GraphCodes::Blocks,
                (Some(_), _) => GraphCodes::Bytes,
            },
            width: match effort {
                HnswEffort::Beam(width) => BeamWidth::Fixed(width),
                HnswEffort::Recall(target) => {
                    self.expected_width(target, wanted, passing.unwrap_or(self.len))
                }
            },
        }
    }
}
