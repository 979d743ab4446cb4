//! The mean recall of recent samples, and how much stricter targets must be for searches to reach them.
//!
//! Two cumulative sums (CUSUM) tell a lasting difference from chance. Their unit is the square root of the
//! share that may be missed, because the recall of single queries scatters in proportion to that.

use holdfast_index::RecallTarget;

/// The approximate number of samples in the moving averages.
const WINDOW: f32 = 200.0;
/// After a correction, all earlier samples together weigh as much as this many new ones.
const WINDOW_KEPT: f32 = 4.0;
/// The recall shortfall that is tolerated without a correction.
const TOLERANCE: f32 = 0.003;
/// Targets become stricter at this sum of shortfalls: after 4 samples of 0.87 for a target of 0.98.
const SHORTFALL_MAX: f32 = 2.5;
/// The most that one query adds to the shortfall, so that it can't cause a correction alone.
const SAMPLE_MAX: f32 = 1.5;
/// A correction is partly taken back at this sum of surpluses: after 40 perfect samples for a target of 0.98.
const SURPLUS_MAX: f32 = 4.0;
/// A query adds to the surplus if it misses less than this fraction of what the target allows.
const SURPLUS_BELOW: f32 = 0.7;
/// The multiplier that raises the correction factor. [`LOWER`] is the divisor that lowers it.
const RAISE: f32 = 2.0;
const LOWER: f32 = 1.25;
/// From this factor on, the calibration of the indexes is clearly wrong for these queries.
const LARGE_FACTOR: f32 = 8.0;
/// The highest corrected target. If it is not enough, more effort does not help, and the indexes
/// scan all their codes.
const TARGET_MAX: f32 = 0.999;
/// After this many samples of scans, searches try the highest target again.
const SCAN_SAMPLES: u32 = 2_000;

/// The measured recall of one class of searches, and the correction of their targets.
#[derive(Default)]
pub(super) struct Correction {
    samples: f32,
    recall: f32,
    variance: f32,
    target: f32,
    shortfall: f32,
    surplus: f32,
    /// The raw value of [`Self::factor`]. It is below 1 until the first correction.
    factor: f32,
    /// The number of samples for which searches go on scanning.
    scans_left: u32,
}

impl Correction {
    /// The target to give indexes, so that searches reach `target`.
    pub(super) fn applied_to(&self, target: f32) -> f32 {
        if self.scans_left > 0 {
            return RecallTarget::SCAN;
        }
        (1.0 - (1.0 - target) / self.factor())
            .min(TARGET_MAX)
            .max(target)
    }

    /// Adds samples of one search. Returns whether targets have become stricter.
    pub(super) fn add(&mut self, target: f32, recalls: impl IntoIterator<Item = f32>) -> bool {
        let allowed = 1.0 - target.min(TARGET_MAX);
        for recall in recalls {
            self.samples = (self.samples + 1.0).min(WINDOW);
            let difference = recall - self.recall;
            self.recall += difference / self.samples;
            self.variance += (difference * (recall - self.recall) - self.variance) / self.samples;
            self.target += (target - self.target) / self.samples;
            if self.scans_left > 0 {
                self.scans_left -= 1;
                continue;
            }
            let missed = 1.0 - recall;
            let unit = allowed.sqrt();
            let shortfall = ((missed - allowed - TOLERANCE) / unit).min(SAMPLE_MAX);
            self.shortfall = (self.shortfall + shortfall).max(0.0);
            self.surplus = (self.surplus + (SURPLUS_BELOW * allowed - missed) / unit).max(0.0);
        }
        if self.surplus >= SURPLUS_MAX {
            self.factor = self.factor() / LOWER;
            self.surplus = 0.0;
        }
        if self.shortfall < SHORTFALL_MAX {
            return false;
        }
        self.shortfall = 0.0;
        self.surplus = 0.0;
        self.samples = self.samples.min(WINDOW_KEPT);
        if self.is_large() && self.applied_to(target) >= TARGET_MAX {
            self.scans_left = SCAN_SAMPLES;
        } else {
            self.factor = self.factor() * RAISE;
        }
        true
    }

    /// Whether several corrections were necessary.
    pub(super) fn is_large(&self) -> bool {
        self.factor >= LARGE_FACTOR
    }

    /// The correction factor: indexes are asked to miss this many times fewer hits than the target
    /// allows.
    pub(super) fn factor(&self) -> f32 {
        self.factor.max(1.0)
    }

    pub(super) fn recall(&self) -> f32 {
        self.recall
    }

    /// The standard error of [`Self::recall`].
    pub(super) fn standard_error(&self) -> f32 {
        (self.variance.max(0.0) / self.samples).sqrt()
    }

    /// The mean recall target of the recent samples.
    pub(super) fn target(&self) -> f32 {
        self.target
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The recall after samples of queries that miss `hardness` times as much as indexes expect.
    fn after(correction: &mut Correction, samples: usize, hardness: f32) -> f32 {
        let recall = |it: &Correction| 1.0 - hardness * (1.0 - it.applied_to(0.98));
        for _ in 0..samples {
            let sample = recall(correction);
            correction.add(0.98, [sample]);
        }
        recall(correction)
    }

    #[test]
    fn hard_queries_raise_the_target_soon_and_easy_ones_lower_it_slowly() {
        let correction = &mut Correction::default();
        assert!(after(correction, 50, 7.0) > 0.98);
        assert!(after(correction, 50, 0.5) > 0.995);
        after(correction, 2_000, 0.5);
        assert_eq!(correction.applied_to(0.98), 0.98);
        assert!((correction.recall() - 0.99).abs() < 0.001);
    }

    #[test]
    fn one_bad_query_changes_nothing_and_hopeless_ones_are_scanned_for_a_while() {
        let mut correction = Correction::default();
        assert!(!correction.add(0.98, [0.0]));
        assert_eq!((0..100).filter(|_| correction.add(0.98, [0.5])).count(), 6);
        assert_eq!(correction.applied_to(0.98), RecallTarget::SCAN);
        let scans = (0..).take_while(|_| {
            correction.add(0.98, [1.0]);
            correction.applied_to(0.98) == RecallTarget::SCAN
        });
        assert!((1_900..2_000).contains(&scans.take(3_000).count()));
        assert_eq!(correction.applied_to(0.98), TARGET_MAX);
    }
}
