//! What a search in a graph decides before it sees a query vector, and so only once for all of them.

use super::{
    index::HnswIndex,
    target::{HnswEffort, Steps},
};
use crate::{
    allow::AllowedRows,
    calibration::RecallTarget,
    method::{GraphCodes, SearchShape},
    search::SearchMethod,
    vectors::VectorData,
};

/// The plan of a search in one graph, for any number of query vectors.
#[derive(Clone, Copy, Debug)]
pub struct HnswPlan {
    /// Number of hits.
    pub(super) k: usize,
    /// The effort that was asked for.
    pub(super) effort: HnswEffort,
    /// The beam width. With a recall target it is `k`, unless the range has a lower bound.
    pub(super) ef: usize,
    /// The recall target, which decides the beam width if it is set.
    pub(super) target: Option<RecallTarget>,
    /// How the search begins.
    pub(super) first: Attempt,
}

/// One attempt to find a query's hits, by a walk or a scan. If a walk's beam turns out too narrow, another
/// attempt follows with a wider one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    /// Number of slots that the beam has beyond those of the first attempt.
    pub(super) extra: usize,
    pub(super) shape: SearchShape,
    pub(super) method: SearchMethod,
    /// Set for a walk to a recall target.
    pub(super) steps: Option<Steps>,
}

impl HnswIndex {
    /// Plans a search for the `k` nearest allowed rows. The plan serves this graph with and without derived blocks.
    ///
    /// # Panics
    /// If `data` does not fit the index ([`Self::fits`]).
    #[must_use]
    pub fn plan(
        &self,
        data: &VectorData<'_>,
        k: usize,
        effort: HnswEffort,
        allow: AllowedRows<'_>,
    ) -> HnswPlan {
        self.plan_in_range(data, k, effort, allow, false)
    }

    /// Like [`Self::plan`], for a range that may have a lower bound.
    pub(super) fn plan_in_range(
        &self,
        data: &VectorData<'_>,
        k: usize,
        effort: HnswEffort,
        allow: AllowedRows<'_>,
        has_lower_bound: bool,
    ) -> HnswPlan {
        assert!(self.fits(data), "the vectors are not those of the index");
        let tuning = self.tuning(data, &drop);
        let ef = match effort {
            HnswEffort::Beam(ef) => tuning.width(k, ef),
            HnswEffort::Recall(target) if has_lower_bound => {
                tuning.width(k, self.width_in_range(target))
            }
            HnswEffort::Recall(_) => k,
        };
        let passing = matches!(allow, AllowedRows::Bits(_)).then(|| allow.count(self.len()));
        HnswPlan::new(self, k, effort, ef, passing)
    }
}

impl HnswPlan {
    /// `passing` is the number of rows that pass the filter, if there is one.
    pub(super) fn new(
        index: &HnswIndex,
        k: usize,
        effort: HnswEffort,
        ef: usize,
        passing: Option<usize>,
    ) -> Self {
        let target = match effort {
            HnswEffort::Recall(target) => Some(target),
            HnswEffort::Beam(_) => None,
        };
        Self {
            k,
            effort,
            ef,
            target,
            first: Attempt::new(index, k, ef, target, passing, 0),
        }
    }

    /// A further attempt, whose beam has `extra` more slots.
    pub(super) fn attempt(&self, index: &HnswIndex, extra: usize) -> Attempt {
        let passing = self.first.shape.passing;
        Attempt::new(index, self.k, self.ef, self.target, passing, extra)
    }
}

impl Attempt {
    fn new(
        index: &HnswIndex,
        k: usize,
        ef: usize,
        target: Option<RecallTarget>,
        passing: Option<usize>,
        extra: usize,
    ) -> Self {
        let wanted = k.saturating_add(extra);
        let beam = HnswEffort::Beam(ef.saturating_add(extra));
        let mut shape = index.shape(k, wanted, target.map_or(beam, HnswEffort::Recall), passing);
        // A repeated, wider walk does not use blocks, because their estimates guide it worse.
        if extra > 0 && shape.codes == GraphCodes::Blocks {
            shape.codes = GraphCodes::Bytes;
        }
        let method = shape.choose().method;
        let target = target.filter(|_| method.is_walk());
        Self {
            extra,
            shape,
            method,
            steps: target.map(|target| Steps::new(index, target, wanted, &shape, method)),
        }
    }
}
