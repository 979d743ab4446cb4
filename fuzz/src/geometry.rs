//! Geometries as text and as bytes, the conditions on them, and their index.

use std::sync::LazyLock;

use holdfast_geometry::{Bounds, Geometry, Relation, SpatialCondition};
use holdfast_index::{RTreeIndex, build_rtree};
use holdfast_spatial::Matcher;

use crate::{checksums, edits};

const ROWS: u32 = 40;

static COLLECTION: LazyLock<Geometry> = LazyLock::new(|| {
    let text = "GEOMETRYCOLLECTION (POINT (9 9), MULTILINESTRING ((0 0, 8 2), EMPTY), \
                POLYGON ((0 0, 4 0, 4 4, 0 4, 0 0), (1 1, 2 1, 2 2, 1 1)))";
    Geometry::from_wkt(text).expect("it is WKT")
});

static RTREE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let entry = |row| (row, Bounds::of_point([row % 7, row / 7].map(f64::from)));
    build_rtree(ROWS as usize, (0..ROWS).map(entry).collect()).expect("there are few rows")
});

/// Reads the input as WKT, and as WKB or as changes of valid WKB. What is accepted must come back
/// from both of its own forms.
pub fn forms(input: &[u8]) {
    let bytes = edits::file(&COLLECTION.to_wkb(), input, |_| ());
    let read = [
        Geometry::from_text(&String::from_utf8_lossy(input)),
        Geometry::from_wkb(&bytes),
    ];
    for geometry in read.into_iter().flatten() {
        let text = geometry.to_string();
        assert_eq!(Geometry::from_wkt(&text).as_ref(), Ok(&geometry), "{text}");
        let bytes = geometry.to_wkb();
        assert_eq!(Geometry::from_wkb(&bytes).as_ref(), Ok(&geometry), "{text}");
        let conditions = [
            SpatialCondition::IsValid,
            SpatialCondition::Relates(Relation::Touches, COLLECTION.clone()),
        ];
        for condition in conditions {
            let _answer_or_refusal = Matcher::new(&condition).holds(&geometry);
        }
    }
}

/// Opens an R-tree and asks for all of its rows.
pub fn rtree(input: &[u8]) {
    let bytes = edits::file(&RTREE, input, checksums::index);
    if let Ok(index) = RTreeIndex::open(bytes.into(), ROWS as usize) {
        drop(index.candidates(&[Bounds {
            min: [f64::MIN; 2],
            max: [f64::MAX; 2],
        }]));
    }
}
