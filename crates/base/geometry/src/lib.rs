//! Geometries as well-known text (WKT), which clients send and get, and as well-known binary (WKB),
//! which is stored.
//!
//! | module     | responsibility                                      |
//! |------------|-----------------------------------------------------|
//! | `geometry` | the [`Geometry`], and the rules that both forms obey |
//! | `wkt`      | reads and prints the text, as Milvus does           |
//! | `wkb`      | reads and writes the bytes                          |
//!
//! What two geometries have to do with each other is in `holdfast-spatial`, so that a crate that only
//! carries them does not wait for its dependencies.

mod geometry;
#[cfg(test)]
mod tests;
mod wkb;
mod wkt;

pub use geometry::{
    Bounds, Geometry, GeometryError, Kind, MAX_DEPTH, MAX_POINTS, MAX_TEXT_BYTES, Part, wkb_to_wkt,
    wkt_to_wkb,
};
