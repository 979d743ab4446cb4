//! The rules of the OGC's simple features: no line or ring collapses, and no rings cross or overlap.

use geo::{MultiPolygon, Polygon, Validation};
use holdfast_geometry::{Geometry, Kind, Part};

use crate::{
    SpatialError,
    shape::{check_coordinates, line_of, rings},
    work::{self, Segments},
};

pub(crate) fn is_valid(geometry: &Geometry) -> Result<bool, SpatialError> {
    if !matches!(geometry.root().kind(), Kind::Point | Kind::MultiPoint) {
        check_coordinates(geometry.bounds())?;
    }
    is_valid_part(geometry.root())
}

/// Whether each polygon is valid, and they touch each other at most in points.
pub(crate) fn are_valid(areas: &MultiPolygon) -> Result<bool, SpatialError> {
    let segments = Segments::new(rings(areas));
    if segments.cross_each_other()? {
        return Ok(false);
    }
    // `geo` compares each ring with each other one, and in a ring the edges that share an X.
    work::check_steps(segments.parts(), segments.count())?;
    rings(areas).try_for_each(work::check_sweep)?;
    Ok(areas.is_valid())
}

fn is_valid_part(part: Part<'_>) -> Result<bool, SpatialError> {
    match part.kind() {
        Kind::Point | Kind::MultiPoint => Ok(true),
        Kind::LineString => Ok(line_of(part).0.len() != 1),
        Kind::Polygon => are_valid(&polygon_of(part).into_iter().collect()),
        Kind::MultiPolygon => are_valid(&part.parts().filter_map(polygon_of).collect()),
        Kind::MultiLineString | Kind::Collection => {
            for member in part.parts() {
                if !is_valid_part(member)? {
                    return Ok(false);
                }
            }
            Ok(true)
        }
    }
}

fn polygon_of(part: Part<'_>) -> Option<Polygon> {
    let mut rings = part.parts().map(line_of);
    Some(Polygon::new(rings.next()?, rings.collect()))
}
