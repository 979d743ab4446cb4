//! The recent samples of one class of searches, and what they show.

use std::{collections::VecDeque, time::Duration};

use holdfast_types::IndexId;

/// The number of samples that are kept.
const SAMPLES_MAX: usize = 512;
/// The target counts as missed if at least this many different queries were sampled, and their mean recall
/// is below it by [`SHORTFALL_MIN`] and [`STANDARD_ERRORS`] together.
const EVIDENCE_MIN: usize = 200;
const SHORTFALL_MIN: f32 = 0.002;
const STANDARD_ERRORS: f32 = 3.0;
/// Samples never raise an effort beyond this. Queries that no index serves would otherwise make all
/// searches of their collection scan.
const RAISED_EFFORT_MAX: f32 = 8.0;
/// The pause before a higher effort is proposed again, as when the coordinator did not answer.
const PROPOSAL_PAUSE: Duration = Duration::from_secs(60);

/// The recall of one query.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    /// A hash of the keys of the query's nearest rows.
    pub(super) query: u64,
    /// The number of different queries that it stands for.
    pub(super) weight: f32,
    pub(super) recall: f32,
    pub(super) target: f32,
}

/// What samples depend on in the catalog. If it changes, the older ones say nothing any more.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Conditions {
    pub(super) index: Option<IndexId>,
    pub(super) effort: f32,
}

/// An estimate of a mean over all different queries.
pub(super) struct Mean {
    pub(super) value: f32,
    /// The standard error.
    pub(super) error: f32,
}

pub(super) struct Samples {
    pub(super) conditions: Conditions,
    /// The oldest first.
    recent: VecDeque<Sample>,
    proposed_at: Option<Duration>,
}

impl Samples {
    pub(super) fn new(conditions: Conditions) -> Self {
        Self {
            conditions,
            recent: VecDeque::new(),
            proposed_at: None,
        }
    }

    /// Adds a sample, which replaces an earlier one of the same query.
    pub(super) fn add(&mut self, sample: Sample) {
        self.recent.retain(|it| it.query != sample.query);
        if self.recent.len() == SAMPLES_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back(sample);
    }

    /// The weighted mean of a value of the samples, of which there must be one.
    pub(super) fn mean(&self, value: impl Fn(&Sample) -> f32) -> Mean {
        let sum = |term: &dyn Fn(&Sample) -> f32| -> f64 {
            self.recent.iter().map(|it| f64::from(term(it))).sum()
        };
        let queries = sum(&|it| it.weight);
        let mean = (sum(&|it| it.weight * value(it)) / queries) as f32;
        let squares = sum(&|it| (it.weight * (value(it) - mean)).powi(2));
        Mean {
            value: mean,
            error: (squares.sqrt() / queries) as f32,
        }
    }

    /// The next higher effort, if the samples leave no doubt that the present one misses the target.
    pub(super) fn propose_effort(&mut self, now: Duration) -> Option<f32> {
        let effort = self.conditions.effort;
        let is_paused = self.proposed_at.is_some_and(|at| now < at + PROPOSAL_PAUSE);
        if self.recent.len() < EVIDENCE_MIN || effort >= RAISED_EFFORT_MAX || is_paused {
            return None;
        }
        let shortfall = self.mean(|it| it.target - it.recall);
        if shortfall.value < SHORTFALL_MIN + STANDARD_ERRORS * shortfall.error {
            return None;
        }
        self.proposed_at = Some(now);
        Some((2.0 * effort).min(RAISED_EFFORT_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples of these queries with the target 0.9. Odd queries have the first recall.
    fn samples(effort: f32, queries: impl Iterator<Item = u64>, recalls: [f32; 2]) -> Samples {
        let index = None;
        let mut samples = Samples::new(Conditions { index, effort });
        for query in queries {
            samples.add(Sample {
                query,
                weight: 20.0,
                recall: recalls[query as usize % 2],
                target: 0.9,
            });
        }
        samples
    }

    #[test]
    fn only_many_different_queries_that_clearly_miss_the_target_raise_the_effort() {
        let proposed = |mut samples: Samples| samples.propose_effort(Duration::ZERO);
        let low = [0.7, 1.0];
        assert_eq!(proposed(samples(1.0, 0..200, low)), Some(2.0));
        assert_eq!(proposed(samples(1.0, 0..199, low)), None);
        let repeated = (0..2_000).map(|query| query % 50);
        assert_eq!(proposed(samples(1.0, repeated, low)), None);
        // The mean is 0.01 too low, which is little more than its standard error.
        assert_eq!(proposed(samples(1.0, 0..200, [0.78, 1.0])), None);
        assert_eq!(proposed(samples(6.0, 0..200, low)), Some(8.0));
        assert_eq!(proposed(samples(8.0, 0..200, low)), None);
    }

    #[test]
    fn a_proposal_is_repeated_only_after_a_pause() {
        let mut samples = samples(1.0, 0..200, [0.5, 0.5]);
        let proposed = [0, 59, 60].map(|at| samples.propose_effort(Duration::from_secs(at)));
        assert_eq!(proposed, [Some(2.0), None, Some(2.0)]);
    }
}
