//! Distances in metres, as Milvus measures them. X is the longitude and Y the latitude.
//!
//! Between two points it is the distance on a sphere. To any other geometry it is the distance in
//! the plane of degrees, times the mean length of a degree at the latitude of the point.

use geo::{Distance, Euclidean, Point};
use holdfast_geometry::{Bounds, Geometry, Kind};

use crate::{SpatialError, shape::Shape};

const EARTH_RADIUS_METRES: f64 = 6_371_000.0;
const METRES_PER_DEGREE_OF_LATITUDE: f64 = 111_320.0;
/// Windows are so much wider than the distance, because both are rounded.
const MARGIN_DEGREES: f64 = 1e-5;

/// Infinite for a geometry without a point.
pub(crate) fn metres(row: &Geometry, point: [f64; 2]) -> Result<f64, SpatialError> {
    if row.root().kind() == Kind::Point {
        let other = row.root().points().next();
        return Ok(other.map_or(f64::INFINITY, |other| haversine(other, point)));
    }
    let (shape, from) = (Shape::overlapping(row)?, Point::new(point[0], point[1]));
    let points = shape.points.iter().map(|p| Point::from(*p));
    let degrees = points
        .map(|other| Euclidean.distance(&from, &other))
        .chain(shape.lines.iter().map(|l| Euclidean.distance(&from, l)))
        .chain(shape.areas.iter().map(|a| Euclidean.distance(&from, a)))
        .fold(f64::INFINITY, f64::min);
    Ok(degrees * metres_per_degree(point[1]))
}

/// Rectangles that have everything within this distance, by either way to measure it.
pub(crate) fn windows([longitude, latitude]: [f64; 2], metres: f64) -> Option<Vec<Bounds>> {
    if longitude.abs() > 180.0 || latitude.abs() > 90.0 {
        return None;
    }
    let around = |x: f64, width: f64, height: f64| Bounds {
        min: [x - width, latitude - height].map(|least| least - MARGIN_DEGREES),
        max: [x + width, latitude + height].map(|most| most + MARGIN_DEGREES),
    };
    let in_plane = metres / metres_per_degree(latitude);
    let angle = metres / EARTH_RADIUS_METRES;
    let height = angle.to_degrees();
    let width = match latitude.abs() + height < 89.0 {
        true => (angle.sin() / latitude.to_radians().cos())
            .asin()
            .to_degrees(),
        // Near a pole it reaches every longitude.
        false => 180.0,
    };
    let mut windows = vec![around(longitude, in_plane, in_plane)];
    windows.extend([0.0, -360.0, 360.0].map(|turn| around(longitude + turn, width, height)));
    // A point beyond the usual range stands for one within it, which may be near.
    for (axis, end) in [(0, 180.0_f64), (1, 90.0)] {
        let everything = Bounds {
            min: [f64::MIN; 2],
            max: [f64::MAX; 2],
        };
        let (mut below, mut above) = (everything, everything);
        (below.max[axis], above.min[axis]) = (-end.next_up(), end.next_up());
        windows.extend([below, above]);
    }
    Some(windows)
}

fn metres_per_degree(latitude: f64) -> f64 {
    let shrinking = latitude.to_radians().cos();
    METRES_PER_DEGREE_OF_LATITUDE * f64::midpoint(1.0, shrinking * shrinking).sqrt()
}

fn haversine(a: [f64; 2], b: [f64; 2]) -> f64 {
    let (a, b) = (a.map(f64::to_radians), b.map(f64::to_radians));
    let [across, up] = [0, 1].map(|axis| ((b[axis] - a[axis]) / 2.0).sin().powi(2));
    let half_chord_squared = (up + a[1].cos() * b[1].cos() * across).clamp(0.0, 1.0);
    2.0 * EARTH_RADIUS_METRES * half_chord_squared.sqrt().asin()
}
