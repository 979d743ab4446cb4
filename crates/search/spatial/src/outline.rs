//! The edges of a filter's areas, arranged so that most rows need only a few of them.
//!
//! A row whose bounds meet no edge is wholly inside or wholly outside, and one point says which.

use geo::{
    Coord, LineString, MultiPolygon, Winding,
    kernels::{Kernel, Orientation, RobustKernel},
};
use holdfast_geometry::Bounds;

/// Number of edges per run. Consecutive edges are near each other, so runs need no sorting, unlike
/// an R-tree.
const RUN_EDGES: usize = 128;

/// The rings of some areas.
pub(crate) struct Outline(Vec<Run>);

/// Consecutive edges of a ring, which have the area on their left.
struct Run {
    bounds: Bounds,
    points: Vec<Coord>,
}

impl Outline {
    pub(crate) fn of(areas: &MultiPolygon) -> Self {
        let mut outline = Self(Vec::new());
        for area in areas {
            outline.add(area.exterior(), area.exterior().is_cw());
            for hole in area.interiors() {
                outline.add(hole, hole.is_ccw());
            }
        }
        outline
    }

    fn add(&mut self, ring: &LineString, is_reversed: bool) {
        let edges = ring.0.len().saturating_sub(1);
        for first in (0..edges).step_by(RUN_EDGES) {
            let mut points = ring.0[first..=edges.min(first + RUN_EDGES)].to_vec();
            if is_reversed {
                points.reverse();
            }
            let bounds = bounds_of(&points);
            self.0.push(Run { bounds, points });
        }
    }

    /// Returns `true` if a rectangle is wholly inside the areas, `false` if it is wholly outside,
    /// and `None` if it is near an edge.
    pub(crate) fn surrounds(&self, row: Bounds) -> Option<bool> {
        let corner = Coord::from(row.min);
        let to_the_right = Bounds {
            max: [f64::INFINITY, row.max[1]],
            ..row
        };
        let runs = self
            .0
            .iter()
            .filter(|run| run.bounds.intersects(&to_the_right));
        let mut winding = 0;
        for edge in runs.flat_map(|run| run.points.windows(2)) {
            if bounds_of(edge).intersects(&row) {
                return None;
            }
            let side = || RobustKernel::orient2d(edge[0], edge[1], corner);
            winding += match (edge[0].y <= corner.y, edge[1].y <= corner.y) {
                (true, false) if side() == Orientation::CounterClockwise => 1,
                (false, true) if side() == Orientation::Clockwise => -1,
                _ => 0,
            };
        }
        Some(winding != 0)
    }
}

fn bounds_of(points: &[Coord]) -> Bounds {
    let points = points
        .iter()
        .map(|point| Bounds::of_point([point.x, point.y]));
    points
        .reduce(Bounds::union)
        .expect("an edge has two points")
}
