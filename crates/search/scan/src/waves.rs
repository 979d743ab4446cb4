//! The order in which a search visits its segments.
//!
//! The segments of a wave are searched at the same time, with the [`Bounds`] that the wave before has
//! left. Bounds only save work, so the hits do not depend on the waves.

use std::{cmp::Reverse, sync::Arc};

use holdfast_segment::{Bounds, SearchSpec};

use crate::Readable;

/// Divides segments into one or two waves.
///
/// Only scans gain from a bound, so the segments with an index come first. If there are none, the largest
/// segment begins alone. More waves would save little work, and each delays the answer on a node with idle
/// cores.
pub(crate) fn of<S: Readable>(mut segments: Vec<Arc<S>>, spec: &SearchSpec) -> Vec<Vec<Arc<S>>> {
    if segments.len() < 2 || !spec.shares_bounds() {
        return vec![segments];
    }
    let is_scanned = |it: &S| it.sealed().is_none_or(|it| it.is_scanned(spec));
    segments.sort_by_cached_key(|it| (is_scanned(it), it.sealed().map(|it| Reverse(it.len()))));
    let indexed = segments.partition_point(|it| !is_scanned(it));
    let scanned = segments.split_off(indexed.max(1));
    let mut waves = vec![segments, scanned];
    waves.retain(|wave| !wave.is_empty());
    waves
}

/// The bounds of a search, which change only between two waves.
pub(crate) struct WaveBounds {
    current: Arc<Bounds>,
    /// Also has what the current wave has found so far.
    next: Bounds,
    /// How many segments are still to be added in each wave that has a successor, the current one last.
    missing: Vec<usize>,
}

impl WaveBounds {
    pub(crate) fn new<T>(spec: &SearchSpec, waves: &[Vec<T>]) -> Self {
        let missing = Vec::from_iter(waves.iter().rev().skip(1).map(Vec::len));
        Self {
            current: Arc::new(Bounds::NONE),
            next: missing.first().map_or(Bounds::NONE, |_| Bounds::new(spec)),
            missing,
        }
    }

    /// The bounds for the segments of the current wave.
    pub(crate) fn current(&self) -> Arc<Bounds> {
        Arc::clone(&self.current)
    }

    /// Counts a segment of the current wave as searched. `add` adds what it has found.
    pub(crate) fn add(&mut self, add: impl FnOnce(&mut Bounds)) {
        let Some(missing) = self.missing.last_mut() else {
            return;
        };
        add(&mut self.next);
        *missing -= 1;
        if *missing == 0 {
            self.missing.pop();
            self.current = Arc::new(self.next.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::best_hits::tests::{hit, spec};

    #[test]
    fn a_wave_sees_only_the_waves_before_it_in_whatever_order_they_finished() {
        let found = [[1.0, 8.0], [3.0, 9.0], [2.0, 4.0], [0.5, 0.6]];
        for order in [[0, 1, 2, 3], [1, 0, 2, 3]] {
            let mut bounds = WaveBounds::new(&spec(1, 2), &[vec![(); 2], vec![()], vec![()]]);
            let seen = order.map(|segment| {
                let before = bounds.current().of(0);
                let hits = found[segment].map(|distance| hit(1, distance));
                bounds.add(|it| it.add_hits(&[hits.to_vec()]));
                before
            });
            assert_eq!(seen, [f32::INFINITY, f32::INFINITY, 3.0, 2.0]);
        }
    }
}
