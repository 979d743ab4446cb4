//! Distances in metres on a sphere. X is the longitude and Y the latitude.
//!
//! An edge is straight in longitude and latitude, as it is for the relations and in GeoJSON. So it stays
//! within the bounds of its ends, and a geometry that a point intersects is at no distance from it.

use geo::{Coord, Intersects, Line, LineString};
use holdfast_geometry::{Bounds, Geometry, Kind};

use crate::{
    SpatialError,
    shape::{Shape, rings},
};

const EARTH_RADIUS_METRES: f64 = 6_371_000.0;
/// A margin by which search windows are widened, to cover rounding in both windows and distances.
const MARGIN_DEGREES: f64 = 1e-5;
/// A piece of an edge that is this near to its chord is not divided: 0.3 mm, in radii.
const BULGE_MIN: f64 = 5e-11;
/// An upper bound on the rounding error of a distance, in Earth radii.
const ROUNDING: f64 = 1e-14;
/// Maximum number of times that a row's edges are halved. A circle around a pole, exactly at the
/// requested distance, needs half as many.
const DIVISIONS_MAX: usize = 1 << 20;

/// Whether any point of `row` is within `metres` of `point`.
pub(crate) fn is_within(
    row: &Geometry,
    point: [f64; 2],
    metres: f64,
) -> Result<bool, SpatialError> {
    let is_near = |other: [f64; 2]| haversine(other, point) <= metres;
    if row.root().kind() == Kind::Point {
        return Ok(row.root().points().any(is_near));
    }
    let shape = Shape::overlapping(row)?;
    let is_covered = |turn: f64| {
        shape
            .areas
            .intersects(&Coord::from([point[0] + turn, point[1]]))
    };
    if shape.points.iter().any(|other| is_near([other.x, other.y]))
        || [0.0, -360.0, 360.0].into_iter().any(is_covered)
    {
        return Ok(true);
    }
    let lines = shape.lines.iter().chain(rings(&shape.areas));
    reaches(lines.flat_map(LineString::lines), point, metres)
}

/// Whether any edge comes within `metres` of `point`. In 3D, an edge stays close to the chord
/// between its ends, and each half stays four times closer. So edges are halved until their chords
/// decide.
fn reaches(
    mut edges: impl Iterator<Item = Line>,
    point: [f64; 2],
    metres: f64,
) -> Result<bool, SpatialError> {
    let angle = (metres / EARTH_RADIUS_METRES).min(std::f64::consts::PI);
    let centre = in_space(point.into());
    let reach = 2.0 * (angle / 2.0).sin() + ROUNDING;
    let mut halves = Vec::<Line>::new();
    let mut divisions = 0;
    while let Some(piece) = halves.pop().or_else(|| edges.next()) {
        let bulge = (piece.dx().abs() + piece.dy().abs()).to_radians().powi(2) / 8.0;
        let distance = to_chord(centre, in_space(piece.start), in_space(piece.end));
        if distance - bulge > reach {
            continue;
        }
        if distance + bulge <= reach || bulge < BULGE_MIN {
            return Ok(true);
        }
        divisions += 1;
        if divisions > DIVISIONS_MAX || halves.len() > f64::MANTISSA_DIGITS as usize {
            return Err(SpatialError::TooComplex);
        }
        let middle = (piece.start + piece.end) / 2.0;
        halves.extend([Line::new(piece.start, middle), Line::new(middle, piece.end)]);
    }
    Ok(false)
}

/// Converts longitude and latitude to a 3D point on the unit sphere.
fn in_space(point: Coord) -> [f64; 3] {
    let (sin_x, cos_x) = point.x.to_radians().sin_cos();
    let (sin_y, cos_y) = point.y.to_radians().sin_cos();
    [cos_y * cos_x, cos_y * sin_x, sin_y]
}

/// The distance from a point to the straight line between two others.
fn to_chord(point: [f64; 3], start: [f64; 3], end: [f64; 3]) -> f64 {
    let dot = |a: [f64; 3], b: [f64; 3]| a[0] * b[0] + a[1] * b[1] + a[2] * b[2];
    let [point, chord] = [point, end].map(|to| [0, 1, 2].map(|axis| to[axis] - start[axis]));
    let along = (dot(point, chord) / dot(chord, chord).max(f64::MIN_POSITIVE)).clamp(0.0, 1.0);
    let gap = [0, 1, 2].map(|axis| point[axis] - along * chord[axis]);
    dot(gap, gap).sqrt()
}

/// Returns rectangles that together cover every point within `metres` of the given point.
pub(crate) fn windows([longitude, latitude]: [f64; 2], metres: f64) -> Option<Vec<Bounds>> {
    if longitude.abs() > 180.0 || latitude.abs() > 90.0 {
        return None;
    }
    let around = |x: f64, width: f64, height: f64| Bounds {
        min: [x - width, latitude - height].map(|least| least - MARGIN_DEGREES),
        max: [x + width, latitude + height].map(|most| most + MARGIN_DEGREES),
    };
    let angle = metres / EARTH_RADIUS_METRES;
    let height = angle.to_degrees();
    let width = if latitude.abs() + height < 89.0 {
        (angle.sin() / latitude.to_radians().cos())
            .asin()
            .to_degrees()
    } else {
        // Near a pole, the circle spans every longitude.
        180.0
    };
    let mut windows =
        Vec::from([0.0, -360.0, 360.0].map(|turn| around(longitude + turn, width, height)));
    // Coordinates outside the usual range wrap around, so such a point may be near too.
    for (axis, end) in [(0, 180.0_f64), (1, 90.0)] {
        let everything = Bounds {
            min: [f64::MIN; 2],
            max: [f64::MAX; 2],
        };
        let mut below = everything;
        let mut above = everything;
        below.max[axis] = -end.next_up();
        above.min[axis] = end.next_up();
        windows.extend([below, above]);
    }
    Some(windows)
}

fn haversine(a: [f64; 2], b: [f64; 2]) -> f64 {
    let a = a.map(f64::to_radians);
    let b = b.map(f64::to_radians);
    let [across, up] = [0, 1].map(|axis| ((b[axis] - a[axis]) / 2.0).sin().powi(2));
    let half_chord_squared = (up + a[1].cos() * b[1].cos() * across).clamp(0.0, 1.0);
    2.0 * EARTH_RADIUS_METRES * half_chord_squared.sqrt().asin()
}
