//! The recall that a search aims at, and what its collection's effort makes of that.

use holdfast_index::RecallTarget;
use holdfast_meta::{CollectionMeta, property::EFFORT_MAX};
use holdfast_segment::{MaxSimParams, SearchParams};
use holdfast_types::Metric;

use super::effort::usual_recall;

/// A search becomes about twice as wide if it may miss this many times fewer hits.
const MISSES_PER_DOUBLING: f32 = 3.0;
/// A reference search makes this many times the effort of the search that it measures.
const REFERENCE_EFFORT: f32 = 4.0;
/// Replaces [`REFERENCE_EFFORT`] where no calibration says how good the measured search is.
const REFERENCE_EFFORT_UNCALIBRATED: f32 = 16.0;
/// The least recall target of a reference search. The measured recall is too high by what it misses.
const REFERENCE_RECALL_MIN: f32 = 0.996;

/// The target of an approximate search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Target {
    /// The recall that the request or its collection asks for.
    pub(super) recall: f32,
    /// The collection's effort: how many times wider than calibrated its indexes are searched.
    pub(super) effort: f32,
    /// Whether the request sets the width itself, as with `ef` or `nprobe`. The effort does not apply then.
    pub(super) is_fixed: bool,
    is_max_sim: bool,
}

impl Target {
    /// The target of a search with these parameters. `None` if it is exact, or its indexes have none.
    pub(super) fn of(meta: &CollectionMeta, metric: Metric, params: &SearchParams) -> Option<Self> {
        let is_max_sim = metric.is_max_sim();
        let recall = params
            .recall
            .or_else(|| is_max_sim.then(|| usual_recall(meta)));
        Some(Self {
            recall: recall.filter(|_| !params.exact)?,
            effort: meta.search_effort(),
            is_fixed: params.ef.or(params.nprobe).is_some()
                || (is_max_sim && params.max_sim != MaxSimParams::default()),
            is_max_sim,
        })
    }

    /// The effort, if it applies to this search.
    pub(super) fn applied_effort(&self) -> Option<f32> {
        (!self.is_fixed).then_some(self.effort)
    }

    /// How many times fewer hits than the target allows the indexes are asked to miss.
    pub(super) fn correction(&self) -> f32 {
        self.applied_effort().map_or(1.0, correction)
    }

    /// The parameters that nodes get for a search of `limit` hits that has `asked` for these.
    pub(super) fn params(&self, asked: SearchParams, limit: usize) -> SearchParams {
        match self.applied_effort() {
            Some(effort) if effort > 1.0 => self.with_effort(effort, asked, limit),
            _ => asked,
        }
    }

    /// The parameters of the much wider search with which one that was `sent` these is compared. An exact
    /// search would read all vectors.
    pub(super) fn reference_params(&self, sent: SearchParams, limit: usize) -> SearchParams {
        let factor = if self.is_fixed || self.is_max_sim {
            REFERENCE_EFFORT_UNCALIBRATED
        } else {
            REFERENCE_EFFORT
        };
        let unfixed = SearchParams {
            ef: None,
            nprobe: None,
            max_sim: MaxSimParams::default(),
            visits_all: true,
            ..sent
        };
        let mut params = self.with_effort(factor * self.effort, unfixed, limit);
        params.recall = params.recall.map(|it| it.max(REFERENCE_RECALL_MIN));
        params
    }

    /// An effort is sent as a higher target, which also widens the margins of scans and the choice of
    /// segments in a large shard. `MAX_SIM` searches have no calibration, and get a larger `ef`.
    fn with_effort(&self, effort: f32, mut params: SearchParams, limit: usize) -> SearchParams {
        match (self.is_max_sim, effort >= EFFORT_MAX) {
            (false, false) => params.recall = Some(1.0 - (1.0 - self.recall) / correction(effort)),
            (false, true) => params.recall = Some(RecallTarget::SCAN.max(self.recall)),
            (true, false) => {
                params.ef = Some((params.max_sim_neighbours(limit) as f32 * effort) as usize);
            }
            (true, true) => params.exact = true,
        }
        params
    }
}

fn correction(effort: f32) -> f32 {
    MISSES_PER_DOUBLING.powf(effort.log2())
}

#[cfg(test)]
impl Target {
    /// The target of a search of plain vectors that fixes no width.
    pub(super) const fn plain(recall: f32, effort: f32) -> Self {
        Self {
            recall,
            effort,
            is_fixed: false,
            is_max_sim: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_effort_raises_the_target_or_the_ef_of_max_sim_unless_the_width_is_fixed() {
        let asked = SearchParams {
            recall: Some(0.91),
            ..SearchParams::default()
        };
        let recall = |target: Target| target.params(asked, 10).recall.unwrap();
        assert_eq!(recall(Target::plain(0.91, 1.0)), 0.91);
        assert!((recall(Target::plain(0.91, 4.0)) - 0.99).abs() < 1e-6);
        assert_eq!(recall(Target::plain(0.91, EFFORT_MAX)), RecallTarget::SCAN);
        let mut target = Target::plain(0.91, 4.0);
        target.is_max_sim = true;
        assert_eq!(target.params(SearchParams::default(), 10).ef, Some(512));
        target.is_fixed = true;
        assert_eq!(target.params(asked, 10), asked);
    }
}
