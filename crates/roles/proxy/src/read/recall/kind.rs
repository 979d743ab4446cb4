//! One kind of queries: its samples, the effort that follows from them, and how soon it needs more.

use std::collections::VecDeque;

use super::{
    curve::{self, Sample},
    profile::{Profile, RADIUS, Traits},
};

/// The number of samples that a kind keeps.
const SAMPLES_MAX: usize = 512;
/// A level changes only by at least this much, so that repeated searches mostly get the same answer.
const LEVEL_STEP_MIN: f32 = 0.12;
/// For this number of queries, what a lower effort saves is spent on samples.
const LEARNING_QUERIES: usize = 1_100;
/// While learning, one in this many queries is sampled at the calibrated effort, and more at a lower one.
const LEARNING_SPACING: f32 = 8.0;
const SPACING_MIN: f32 = 2.0;
/// If nothing is to be saved, the first samples are taken from one in this many queries.
const FIRST_SPACING: f32 = 32.0;
const FIRST_SAMPLES: usize = 24;
/// From this [shortfall](Kind::shortfall) on, samples are taken from one in [`DOUBT_SPACING`] queries.
const SHORTFALL_DOUBTED: f32 = 0.25;
const DOUBT_SPACING: f32 = 4.0;
/// At this shortfall, only the last [`KEPT_AFTER_SHORTFALL`] samples still count.
const SHORTFALL_MAX: f32 = 1.5;
const KEPT_AFTER_SHORTFALL: usize = 8;
/// The most that one query adds to the shortfall, so that it can't discard the samples alone.
const SHORTFALL_OF_ONE: f32 = 0.5;

/// Queries with similar traits.
#[derive(Default)]
pub(super) struct Kind {
    pub(super) profile: Profile,
    samples: VecDeque<Sample>,
    level: f32,
    /// The [radius](curve::hard_radius) within which queries need far more effort, and their level.
    hard: Option<(f32, f32)>,
    /// A cumulative sum (CUSUM) of what the sampled answers have missed beyond the target and a margin
    /// for chance. It shows changes that the traits don't.
    shortfall: f32,
    /// The queries since learning began, except those for which it had to pause.
    learned: usize,
}

impl Kind {
    pub(super) fn new(profile: Profile) -> Self {
        Self {
            profile,
            ..Self::default()
        }
    }

    /// The level of a query. Without traits, that of most queries.
    pub(super) fn level(&self, traits: Option<&Traits>) -> f32 {
        match self.hard {
            Some((radius, level)) if is_within(traits, radius) => level,
            _ => self.level,
        }
    }

    /// Counts a query. Returns from one in how many queries a sample is needed, or `None` if the usual
    /// few are enough.
    pub(super) fn count_query(&mut self, may_lower: bool) -> Option<f32> {
        // Where rows are scanned at any effort, there is nothing to save until they have an index.
        let can_save = may_lower && self.samples.back().is_none_or(|it| it.indexed > 0.0);
        self.learned = self.learned.saturating_add(usize::from(can_save));
        let is_learning = can_save && self.learned < LEARNING_QUERIES;
        let spacings = [
            is_learning.then(|| (LEARNING_SPACING * self.level.min(0.0).exp2()).max(SPACING_MIN)),
            (self.shortfall > SHORTFALL_DOUBTED).then_some(DOUBT_SPACING),
            // Until then, nothing shows whether the calibrated effort is enough for these queries.
            (self.samples.len() < FIRST_SAMPLES).then_some(if can_save {
                SPACING_MIN
            } else {
                FIRST_SPACING
            }),
        ];
        spacings.into_iter().flatten().reduce(f32::min)
    }

    /// Adds a sample whose answer was found at level `served`, and has `missed` this share of its hits.
    /// [`Self::fit`] must follow.
    pub(super) fn add(&mut self, sample: Sample, served: f32, missed: f32, allowed: f32) {
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        // The level may have been raised while the sample waited.
        if served + 1.0 > self.level(sample.traits.as_ref()) {
            // The misses of single queries scatter in proportion to the root of their mean.
            let excess = missed - allowed - 0.1 * allowed.sqrt();
            self.shortfall = (self.shortfall + excess.min(SHORTFALL_OF_ONE)).max(0.0);
        }
        if self.shortfall >= SHORTFALL_MAX {
            self.learn_again(KEPT_AFTER_SHORTFALL);
        }
    }

    /// Forgets all but the last `kept` samples. [`Self::fit`] must follow.
    pub(super) fn learn_again(&mut self, kept: usize) {
        self.samples
            .drain(..self.samples.len().saturating_sub(kept));
        self.shortfall = 0.0;
        self.learned = 0;
    }

    /// Sets the levels at which the samples miss at most the share `allowed` of their hits.
    pub(super) fn fit(&mut self, allowed: f32) {
        let of_all = curve::level_for(self.samples.iter(), allowed);
        let hard = curve::hard_radius(self.samples.iter(), of_all);
        let level_of = |radius: f32, is_inside: bool| {
            let samples = self.samples.iter();
            let samples = samples.filter(|it| is_within(it.traits.as_ref(), radius) == is_inside);
            curve::level_for(samples, allowed)
        };
        let level = hard.map_or(of_all, |radius| level_of(radius, false));
        self.hard = hard.map(|radius| (radius, level_of(radius, true).max(level)));
        if (level - self.level).abs() >= LEVEL_STEP_MIN || level == 0.0 {
            self.level = level;
        }
    }
}

fn is_within(traits: Option<&Traits>, radius: f32) -> bool {
    traits.is_some_and(|it| it[RADIUS] <= radius)
}
