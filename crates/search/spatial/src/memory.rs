//! Estimates the memory that comparing geometries takes.

use holdfast_geometry::{Geometry, Kind, Part};

use crate::work::MEETINGS_MAX;

/// Memory per point or part of a shape, which is a list of coordinates.
const ITEM_BYTES: u64 = 64;
/// Memory per vertex of a line or ring, in the edge graph and its R-trees.
const VERTEX_BYTES: u64 = 300;
/// Memory per line or ring in the edge graph.
const LINE_BYTES: u64 = 2_400;
/// Memory per crossing of edges. Any two edges may cross, up to the limit on crossings.
const CROSSING_BYTES: u64 = 128;

/// The counts of a geometry's components, from which its memory is estimated.
#[derive(Clone, Copy, Default)]
pub(crate) struct Size {
    items: u64,
    vertices: u64,
    lines: u64,
    is_collection: bool,
}

impl Size {
    pub(crate) fn of(geometry: &Geometry) -> Self {
        let mut size = Self::default();
        size.add(geometry.root());
        size
    }

    fn add(&mut self, part: Part<'_>) {
        self.items += 1;
        self.is_collection |= part.kind() == Kind::Collection;
        if part.parts().len() > 0 {
            part.parts().for_each(|member| self.add(member));
        } else if let points @ 2.. = part.points().len() as u64 {
            self.vertices += points;
            self.lines += 1;
        }
    }

    /// Whether relating the two geometries builds edge graphs. Points are located without a graph.
    pub(crate) fn needs_graphs(self, other: Self) -> bool {
        self.is_collection || other.is_collection || self.lines > 0 && other.lines > 0
    }

    /// Estimates the memory for comparing the two geometries, in bytes.
    pub(crate) fn bytes(self, other: Self, with_graphs: bool) -> u64 {
        let vertices = self.vertices + other.vertices;
        let lines = self.lines + other.lines;
        let crossings = (vertices.saturating_pow(2) / 2).min(MEETINGS_MAX as u64);
        let graphs = VERTEX_BYTES * vertices + LINE_BYTES * lines + CROSSING_BYTES * crossings;
        ITEM_BYTES * (self.items + other.items + vertices) + u64::from(with_graphs) * graphs
    }
}
