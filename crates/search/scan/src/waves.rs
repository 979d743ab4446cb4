//! The order in which a search visits its segments.
//!
//! The segments of a wave are searched at the same time, with the [`Bounds`]
//! that the waves before have left. The waves follow from the segments alone, so the hits do not
//! depend on which thread finishes first.

use std::{cmp::Reverse, sync::Arc};

use holdfast_segment::{BoundUse, Bounds, SearchSpec};

use crate::Readable;

/// Divides segments into waves, of which none is empty.
///
/// The larger half of the graphs comes first, then the other half. Segments without an index come last,
/// because a scan gains the most from a bound. More waves would save little work, and each delays the
/// answer on a node with idle cores.
pub(crate) fn of<S: Readable>(mut segments: Vec<Arc<S>>, spec: &SearchSpec) -> Vec<Vec<Arc<S>>> {
    if segments.len() < 2 || !spec.shares_bounds() {
        return vec![segments];
    }
    let use_of = |it: &S| it.sealed().map_or(BoundUse::Scan, |it| it.bound_use(spec));
    // Growing segments keep their order, because their lengths depend on the time.
    segments.sort_by_cached_key(|segment| {
        let size = segment.sealed().map(|it| (Reverse(it.len()), it.id()));
        (use_of(segment), size)
    });
    let indexed = segments.partition_point(|it| use_of(it) != BoundUse::Scan);
    let first = indexed.div_ceil(2).max(1);
    let mut waves = vec![Vec::new(); 3];
    for (at, segment) in segments.into_iter().enumerate() {
        let wave = match use_of(&segment) {
            BoundUse::None => 0,
            _ if at < first => 0,
            BoundUse::Graph => 1,
            BoundUse::Scan => 2,
        };
        waves[wave].push(segment);
    }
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
