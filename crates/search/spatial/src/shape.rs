//! A geometry as points, lines and areas that do not overlap.
//!
//! `geo` relates only geometries that have a single dimension each. A collection means the union of
//! its members, so they are sorted by dimension, and whatever a higher dimension covers is removed.

use std::{cell::OnceCell, cmp::Ordering};

use geo::{
    BooleanOps, Coord, CoordinatePosition, Intersects, LineString, MultiLineString, MultiPolygon,
    Polygon, PreparedGeometry, Relate, Winding,
    coordinate_position::CoordPos,
    dimensions::Dimensions,
    orient::{Direction, Orient},
    unary_union,
};
use holdfast_geometry::{Bounds, Geometry, Kind, Part};

use crate::{
    SpatialError, lines,
    outline::Outline,
    validity,
    work::{self, Segments},
};

/// Maximum absolute coordinate. Intersecting edges multiplies three coordinates, which must not
/// overflow.
const COORDINATE_MAX: f64 = 1e100;

/// A geometry, split into its points, lines and areas.
pub(crate) struct Shape {
    /// The shape's isolated points, sorted.
    pub(crate) points: Vec<Coord>,
    pub(crate) lines: MultiLineString,
    pub(crate) areas: MultiPolygon,
    bounds: Option<Bounds>,
    layers: OnceCell<Result<Vec<Layer>, SpatialError>>,
    outline: OnceCell<Outline>,
}

impl Shape {
    pub(crate) fn new(geometry: &Geometry) -> Result<Self, SpatialError> {
        let mut shape = Self::overlapping(geometry)?;
        if geometry.root().kind() == Kind::Collection {
            shape.merge_areas()?;
            shape.remove_covered_lines()?;
            shape.remove_covered_points()?;
        }
        shape.points.sort_unstable_by(order);
        Ok(shape)
    }

    /// Builds a shape without removing overlaps between its members, which is enough for measuring
    /// distances.
    pub(crate) fn overlapping(geometry: &Geometry) -> Result<Self, SpatialError> {
        let mut shape = Self {
            points: Vec::new(),
            lines: MultiLineString::new(Vec::new()),
            areas: MultiPolygon::new(Vec::new()),
            bounds: geometry.bounds(),
            layers: OnceCell::new(),
            outline: OnceCell::new(),
        };
        shape.add(geometry.root());
        if shape.dimensions() > Dimensions::ZeroDimensional {
            check_coordinates(shape.bounds)?;
        }
        Ok(shape)
    }

    pub(crate) fn dimensions(&self) -> Dimensions {
        if !self.areas.0.is_empty() {
            Dimensions::TwoDimensional
        } else if !self.lines.0.is_empty() {
            Dimensions::OneDimensional
        } else if !self.points.is_empty() {
            Dimensions::ZeroDimensional
        } else {
            Dimensions::Empty
        }
    }

    /// The number of vertices of all lines and rings, which is the cost of [`Self::position`].
    pub(crate) fn vertices(&self) -> usize {
        let all = self.lines.iter().chain(rings(&self.areas));
        all.map(|line| line.0.len()).sum()
    }

    /// Returns `true` if a rectangle is wholly inside the shape, `false` if it is wholly outside,
    /// and `None` if that is not quick to decide.
    pub(crate) fn surrounds(&self, row: Bounds) -> Option<bool> {
        if !self.points.is_empty() || !self.lines.0.is_empty() {
            return None;
        }
        check_coordinates(Some(row)).ok()?;
        self.outline
            .get_or_init(|| Outline::of(&self.areas))
            .surrounds(row)
    }

    /// Locates a point inside the shape, outside it, or on its boundary. `geo`'s version reports a
    /// point where two members touch as outside.
    pub(crate) fn position(&self, point: Coord) -> CoordPos {
        let alone = Bounds::of_point([point.x, point.y]);
        if !self.bounds.is_some_and(|bounds| bounds.covers(&alone)) {
            return CoordPos::Outside;
        }
        let mut in_areas = self.areas.iter().map(|a| a.coordinate_position(&point));
        if let Some(position) = in_areas.find(|position| *position != CoordPos::Outside) {
            return position;
        }
        let ends = self.lines.iter().flat_map(|l| [l.0.first(), l.0.last()]);
        if ends.filter(|end| *end == Some(&point)).count() % 2 == 1 {
            return CoordPos::OnBoundary;
        }
        let mut segments = self.lines.iter().flat_map(LineString::lines);
        let is_inside = segments.any(|segment| segment.intersects(&point))
            || self.points.binary_search_by(|p| order(p, &point)).is_ok();
        if is_inside {
            CoordPos::Inside
        } else {
            CoordPos::Outside
        }
    }

    /// Returns the shape's layer of lines and its layer of areas, omitting any that is empty.
    pub(crate) fn layers(&self) -> Result<&[Layer], SpatialError> {
        let layers = self.layers.get_or_init(|| {
            let lines = (!self.lines.0.is_empty()).then(|| Layer::of_lines(&self.lines));
            let areas = (!self.areas.0.is_empty()).then(|| Layer::of_areas(&self.areas));
            lines.into_iter().chain(areas).collect()
        });
        layers.as_deref().map_err(|error| *error)
    }

    /// Adds a part of a geometry. A polygon without area counts as a line, and a line without
    /// length as a point.
    fn add(&mut self, part: Part<'_>) {
        match part.kind() {
            Kind::Point | Kind::LineString => self.add_line(line_of(part)),
            Kind::Polygon => {
                let mut rings = part.parts().map(line_of);
                let has_area = |ring: &LineString| ring.winding_order().is_some();
                match rings.next() {
                    Some(shell) if has_area(&shell) => {
                        let holes = rings.filter(has_area).collect();
                        self.areas.0.push(Polygon::new(shell, holes));
                    }
                    Some(collapsed) => self.add_line(collapsed),
                    None => {}
                }
            }
            Kind::MultiPoint | Kind::MultiLineString | Kind::MultiPolygon | Kind::Collection => {
                for member in part.parts() {
                    self.add(member);
                }
            }
        }
    }

    fn add_line(&mut self, line: LineString) {
        match line.0.len() {
            0 | 1 => self.points.extend(line.0),
            _ => self.lines.0.push(line),
        }
    }

    fn merge_areas(&mut self) -> Result<(), SpatialError> {
        if self.areas.0.len() > 1 && !validity::are_valid(&self.areas)? {
            Segments::new(rings(&self.areas)).check_alone()?;
            self.areas = unary_union(&self.areas.orient(Direction::Default).0);
        }
        Ok(())
    }

    fn remove_covered_lines(&mut self) -> Result<(), SpatialError> {
        if self.lines.0.is_empty() || self.areas.0.is_empty() {
            return Ok(());
        }
        let meeting = Layer::of_lines(&self.lines)?.relate(&Layer::of_areas(&self.areas)?)?;
        if meeting.is_covered[0] {
            self.lines.0.clear();
        } else if meeting.interiors != Dimensions::Empty {
            self.lines = self.areas.clip(&self.lines, true);
        }
        Ok(())
    }

    fn remove_covered_points(&mut self) -> Result<(), SpatialError> {
        work::check_steps(self.points.len(), self.vertices())?;
        let mut points = std::mem::take(&mut self.points);
        points.retain(|point| self.position(*point) == CoordPos::Outside);
        self.points = points;
        Ok(())
    }
}

/// The topological relation between two layers.
pub(crate) struct Meeting {
    pub(crate) meet: bool,
    /// The dimension of the intersection of the layers' interiors.
    pub(crate) interiors: Dimensions,
    /// Whether each layer is covered by the other.
    pub(crate) is_covered: [bool; 2],
}

/// The lines or the areas of a shape, as a graph of their edges.
pub(crate) struct Layer {
    graph: PreparedGeometry<'static, geo::Geometry>,
    segments: Segments,
    /// Number of parts and self-crossings. `geo` locates each of them in the other geometry.
    nodes: usize,
    pub(crate) is_lines: bool,
}

impl Layer {
    pub(crate) fn of_lines(lines: &MultiLineString) -> Result<Self, SpatialError> {
        let geometry = geo::Geometry::MultiLineString(lines.clone());
        Self::new(geometry, Segments::new(lines.iter()))
    }

    fn of_areas(areas: &MultiPolygon) -> Result<Self, SpatialError> {
        let geometry = geo::Geometry::MultiPolygon(areas.clone());
        Self::new(geometry, Segments::new(rings(areas)))
    }

    fn new(geometry: geo::Geometry, segments: Segments) -> Result<Self, SpatialError> {
        Ok(Self {
            nodes: segments.parts() + segments.check_alone()?,
            is_lines: matches!(geometry, geo::Geometry::MultiLineString(_)),
            graph: geometry.into(),
            segments,
        })
    }

    pub(crate) fn relate(&self, other: &Self) -> Result<Meeting, SpatialError> {
        let crossings = self.segments.check_with(&other.segments)?;
        work::check_steps(crossings, self.segments.parts() + other.segments.parts())?;
        if self.is_lines && other.is_lines {
            return Ok(lines::relate(&self.segments, &other.segments));
        }
        work::check_steps(self.nodes, other.segments.count())?;
        work::check_steps(other.nodes, self.segments.count())?;
        let matrix = self.graph.relate(&other.graph);
        Ok(Meeting {
            meet: matrix.is_intersects(),
            interiors: matrix.get(CoordPos::Inside, CoordPos::Inside),
            is_covered: [matrix.is_coveredby(), matrix.is_covers()],
        })
    }
}

/// The points of a line or a ring, without repeats, and with -0 as 0.
pub(crate) fn line_of(part: Part<'_>) -> LineString {
    let coord = |[x, y]: [f64; 2]| Coord {
        x: x + 0.0,
        y: y + 0.0,
    };
    let mut points: Vec<Coord> = part.points().map(coord).collect();
    points.dedup();
    LineString::new(points)
}

pub(crate) fn rings(areas: &MultiPolygon) -> impl Iterator<Item = &LineString> {
    let polygons = areas.iter();
    polygons.flat_map(|polygon| std::iter::once(polygon.exterior()).chain(polygon.interiors()))
}

pub(crate) fn check_coordinates(bounds: Option<Bounds>) -> Result<(), SpatialError> {
    let allowed = Bounds {
        min: [-COORDINATE_MAX; 2],
        max: [COORDINATE_MAX; 2],
    };
    if bounds.is_none_or(|bounds| allowed.covers(&bounds)) {
        Ok(())
    } else {
        Err(SpatialError::TooLarge)
    }
}

/// Orders points by X, then by Y. -0 equals 0.
pub(crate) fn order(a: &Coord, b: &Coord) -> Ordering {
    let by = |a: f64, b: f64| (a + 0.0).total_cmp(&(b + 0.0));
    by(a.x, b.x).then(by(a.y, b.y))
}
