//! Finds the least effort that reaches a recall target, from samples that were repeated at several efforts.
//!
//! Efforts are handled as *levels*, their base-2 logarithms. Level 0 is the effort that the indexes are
//! calibrated for, and each level below halves the width of a search. Samples measure whole levels.

use std::ops::RangeInclusive;

use super::profile::{RADIUS, Traits};

/// The levels. The lowest turns the widest beam into the narrowest, and the highest scans.
pub(super) const LEVELS: RangeInclusive<i32> = -10..=6;
const LEVEL_COUNT: usize = (*LEVELS.end() - *LEVELS.start() + 1) as usize;
/// The effort is not lowered with fewer samples.
const SAMPLES_MIN: f32 = 20.0;
/// This share of one query's hits is added to the misses, for rare failures that no sample has shown yet.
const UNSEEN_MISSES: f32 = 0.3;
/// If one level divides the misses by more than this, a walk has turned into a scan somewhere within it.
const CLIFF: f32 = 6.0;
/// A part of the queries gets its own effort if it misses this many times as much as the mean, by a
/// margin of [`HARD_ERRORS`] standard errors. Parts of ordinary queries seldom do.
const HARD_RATIO: f32 = 1.5;
const HARD_ERRORS: f32 = 1.5;
/// A hard part extends as far as its queries miss this many times as much as the mean.
const HARD_EDGE: f32 = 0.8;

/// The share of one query's nearest rows that a search misses, at each level.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Misses([u16; LEVEL_COUNT]);

impl Misses {
    pub(super) fn set(&mut self, level: i32, missed: f32) {
        self.0[(level - LEVELS.start()) as usize] = (missed * f32::from(u16::MAX)) as u16;
    }

    fn at(&self, level: i32) -> f32 {
        f32::from(self.0[(level - LEVELS.start()) as usize]) / f32::from(u16::MAX)
    }
}

/// A query that was repeated at several levels.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) traits: Option<Traits>,
    pub(super) misses: Misses,
    /// The share of the nearest rows that are in a graph or in IVF lists. The others are found at any
    /// effort, but only until they get an index, or the filter passes more rows.
    pub(super) indexed: f32,
}

/// The lowest level at which queries like `samples` miss at most the share `allowed` of their hits.
/// That must hold with a margin of one standard error. The level is 0 unless the samples prove another.
pub(super) fn level_for<'a>(
    samples: impl Iterator<Item = &'a Sample> + Clone,
    allowed: f32,
) -> f32 {
    let count = samples.clone().count() as f32;
    let of_all = |level| miss_rate(samples.clone(), level, count);
    let (missed, error) = of_all(0);
    // Among few samples, a single bad one must not raise the effort.
    let chance = if count < SAMPLES_MIN { error } else { 0.0 };
    if missed - chance > allowed {
        return lowest_level(0..=*LEVELS.end(), allowed, |level| {
            let (missed, error) = of_all(level);
            missed + error
        });
    }
    let indexed = samples.filter(|it| it.indexed > 0.0);
    let weight: f32 = indexed.clone().map(|it| it.indexed).sum();
    if weight < SAMPLES_MIN {
        return 0.0;
    }
    lowest_level(*LEVELS.start()..=0, allowed, |level| {
        let (missed, error) = miss_rate(indexed.clone(), level, weight);
        missed + error + UNSEEN_MISSES / weight
    })
}

/// The misses of `samples` at a level divided by `weight`, and the standard error of that.
fn miss_rate<'a>(samples: impl Iterator<Item = &'a Sample>, level: i32, weight: f32) -> (f32, f32) {
    let (mut count, mut sum, mut squares) = (0.0_f32, 0.0, 0.0);
    for missed in samples.map(|it| it.misses.at(level)) {
        count += 1.0;
        sum += missed;
        squares += missed * missed;
    }
    // The first samples may be alike by chance, so their spread is not trusted.
    let explained = if count > 2.0 { sum * sum / count } else { 0.0 };
    let weight = weight.max(1.0);
    (sum / weight, (squares - explained).max(0.0).sqrt() / weight)
}

/// Descends through `levels` until more than `allowed` is missed, and interpolates within the last step.
fn lowest_level(levels: RangeInclusive<i32>, allowed: f32, missed_at: impl Fn(i32) -> f32) -> f32 {
    let mut above: Option<f32> = None;
    for level in levels.clone().rev() {
        let missed = missed_at(level);
        if missed > allowed {
            let step = match above {
                None => 0.0,
                Some(above) if missed > CLIFF * above => 1.0,
                // Each level divides the misses by about the same factor.
                Some(above) => (missed / allowed).ln() / (missed / above).ln(),
            };
            return level as f32 + step;
        }
        above = Some(missed);
    }
    *levels.start() as f32
}

/// The distance from the centre up to which `samples` are far harder than the others around `level`,
/// if there is one.
///
/// Means of several rows lie there, as a recommender's queries do. If they share a connection with
/// other queries, nothing else sets them apart. Queries far from the centre need no such care, because
/// the indexes see that they are remote.
pub(super) fn hard_radius<'a>(
    samples: impl Iterator<Item = &'a Sample>,
    level: f32,
) -> Option<f32> {
    // A lower level has more misses to tell the samples apart by.
    let level = (level.round() as i32 - 1).max(*LEVELS.start());
    let mut all: Vec<(f32, f32)> = samples
        .filter(|it| it.indexed > 0.0)
        .filter_map(|it| Some((it.traits?[RADIUS], it.misses.at(level))))
        .collect();
    all.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    let mean = all.iter().map(|it| it.1).sum::<f32>() / all.len() as f32;
    let (mut size, mut sum, mut squares) = (0.0, 0.0, 0.0);
    let mut excess_max = 0.0;
    let mut hardest = None;
    for (at, &(radius, missed)) in all.iter().enumerate() {
        size += 1.0;
        sum += missed;
        squares += (missed - mean).powi(2);
        let is_hard = sum - HARD_ERRORS * squares.sqrt() > HARD_RATIO * mean * size;
        let excess = sum - HARD_EDGE * mean * size;
        if is_hard && excess > excess_max {
            excess_max = excess;
            hardest = all.get(at + 1).map(|next| next.0.midpoint(radius));
        }
    }
    hardest
}
