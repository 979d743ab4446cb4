//! Refuses what would take `geo` quadratic time or memory.
//!
//! The limits are far above what maps have: they stop scribbles in which every edge crosses every
//! other one. Finding that one is exceeded takes no more than the work that it allows.

use std::cell::OnceCell;

use geo::{Coord, Line, LineString, line_intersection::line_intersection};
use rstar::RTree;

use crate::SpatialError;

/// Maximum number of edge pairs whose bounds intersect.
const NEAR_PAIRS_MAX: usize = 8_000_000;
/// Maximum number of edge pairs that meet, plus [`MEETINGS_PER_EDGE`] for each edge. Each such pair
/// takes memory.
pub(crate) const MEETINGS_MAX: usize = 100_000;
const MEETINGS_PER_EDGE: usize = 8;
/// Maximum iterations of nested loops that compare a few numbers per step.
const STEPS_MAX: usize = 200_000_000;
/// Up to this many edge pairs are compared without an R-tree.
const FEW_PAIRS: usize = 1_024;

/// Refuses a loop of `inner` steps inside one of `outer` steps, if that is too long.
pub(crate) fn check_steps(outer: usize, inner: usize) -> Result<(), SpatialError> {
    if outer.saturating_mul(inner) <= STEPS_MAX {
        Ok(())
    } else {
        Err(SpatialError::TooComplex)
    }
}

/// Refuses a ring in which too many pairs of edges share an X.
pub(crate) fn check_sweep(ring: &LineString) -> Result<(), SpatialError> {
    if check_steps(ring.0.len(), ring.0.len()).is_ok() {
        return Ok(());
    }
    let span = |edge: Line| (edge.start.x.min(edge.end.x), edge.start.x.max(edge.end.x));
    let mut spans: Vec<(f64, f64)> = ring.lines().map(span).collect();
    spans.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
    let overlaps = |(i, span): (usize, &(f64, f64))| spans[i..].partition_point(|s| s.0 <= span.1);
    check_steps(spans.iter().enumerate().map(overlaps).sum(), 1)
}

/// The edges of some lines or rings.
pub(crate) struct Segments {
    edges: Vec<Line>,
    /// The first and the last point of each part.
    ends: Vec<Coord>,
    tree: OnceCell<RTree<Line>>,
}

impl Segments {
    pub(crate) fn new<'l>(lines: impl Iterator<Item = &'l LineString>) -> Self {
        let mut edges = Vec::new();
        let mut ends = Vec::new();
        for line in lines {
            edges.extend(line.lines());
            ends.extend(line.0.first().into_iter().chain(line.0.last()).copied());
        }
        Self {
            edges,
            ends,
            tree: OnceCell::new(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.edges.len()
    }

    pub(crate) fn parts(&self) -> usize {
        self.ends.len() / 2
    }

    pub(crate) fn edges(&self) -> &[Line] {
        &self.edges
    }

    pub(crate) fn ends(&self) -> &[Coord] {
        &self.ends
    }

    /// Returns candidate pairs of an edge of `self` and an edge of `other`. They include every pair
    /// that meets.
    pub(crate) fn near_pairs<'s>(
        &'s self,
        other: &'s Self,
    ) -> Box<dyn Iterator<Item = (&'s Line, &'s Line)> + 's> {
        if self.count().saturating_mul(other.count()) > FEW_PAIRS {
            let own = self.tree();
            let others = other.tree();
            return Box::new(own.intersection_candidates_with_other_tree(others));
        }
        let own = self.edges.iter();
        Box::new(own.flat_map(move |a| other.edges.iter().map(move |b| (a, b))))
    }

    /// Refuses edges that meet each other too often. Returns how often they cross.
    pub(crate) fn check_alone(&self) -> Result<usize, SpatialError> {
        self.check_with(self)
    }

    /// Fails if these edges meet the edges of `other` too often. Returns the number of crossings.
    pub(crate) fn check_with(&self, other: &Self) -> Result<usize, SpatialError> {
        self.crossings(other, usize::MAX)
    }

    /// Whether two of the edges cross at a point that is an end of neither.
    pub(crate) fn cross_each_other(&self) -> Result<bool, SpatialError> {
        Ok(self.crossings(self, 1)? > 0)
    }

    /// Counts crossings until there are `enough`.
    fn crossings(&self, other: &Self, enough: usize) -> Result<usize, SpatialError> {
        let meetings_max = MEETINGS_MAX + MEETINGS_PER_EDGE * self.count().max(other.count());
        let mut meetings = 0;
        let mut crossings = 0;
        for (near_pairs, (a, b)) in self.near_pairs(other).enumerate() {
            if let Some(meeting) = line_intersection(*a, *b) {
                meetings += 1;
                crossings += usize::from(meeting.is_proper());
            }
            if crossings >= enough {
                break;
            }
            if near_pairs > NEAR_PAIRS_MAX || meetings > meetings_max || crossings > MEETINGS_MAX {
                return Err(SpatialError::TooComplex);
            }
        }
        Ok(crossings)
    }

    fn tree(&self) -> &RTree<Line> {
        self.tree
            .get_or_init(|| RTree::bulk_load(self.edges.clone()))
    }
}
