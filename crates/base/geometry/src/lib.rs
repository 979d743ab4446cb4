//! Geometries as well-known text (WKT), which clients send and get, and as well-known binary (WKB),
//! which is stored.
//!
//! | module      | responsibility                                       |
//! |-------------|------------------------------------------------------|
//! | `geometry`  | the [`Geometry`], and the rules that both forms obey |
//! | `wkt`       | reads and prints the text, as Milvus does            |
//! | `wkb`       | reads and writes the bytes                           |
//! | `text`      | the other texts that tools write, such as GeoJSON    |
//! | `condition` | what a filter can ask about a geometry               |
//!
//! Conditions are evaluated by `holdfast-spatial`, so that a crate that only carries geometries does
//! not wait for `geo` to compile.

mod condition;
mod geometry;
#[cfg(test)]
mod tests;
mod text;
mod wkb;
mod wkt;

pub use condition::{Relation, SpatialCondition};
pub use geometry::{
    Bounds, Geometry, GeometryError, Kind, MAX_DEPTH, MAX_POINTS, MAX_TEXT_BYTES, Part, wkb_to_wkt,
    wkt_to_wkb,
};
pub use text::{check_crs, check_geojson_crs};
