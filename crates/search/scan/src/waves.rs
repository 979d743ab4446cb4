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
/// Scans come after all indexes, because they gain the most from a bound. Each wave delays the answer
/// on a node with idle cores, so there are at most three.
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
    let mut waves = vec![Vec::new(); 3];
    for (at, segment) in segments.into_iter().enumerate() {
        let wave = match use_of(&segment) {
            BoundUse::None => 0,
            _ if at == 0 => 0,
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
