//! Cases that decide between the relations, and shapes that must not take long. Random cases are
//! compared with Shapely in `tests/e2e/api/test_geometry.py`.

use std::f64::consts::TAU;

use holdfast_geometry::{Geometry, Relation, SpatialCondition};

use crate::{Matcher, SpatialError};

const SQUARE: &str = "POLYGON ((0 0, 4 0, 4 4, 0 4, 0 0))";

fn geometry(text: &str) -> Geometry {
    Geometry::from_wkt(text).unwrap()
}

fn relates(row: &str, relation: Relation, given: &str) -> Result<bool, SpatialError> {
    Matcher::new(&SpatialCondition::Relates(relation, geometry(given))).holds(&geometry(row))
}

fn is_valid(row: &str) -> Result<bool, SpatialError> {
    Matcher::new(&SpatialCondition::IsValid).holds(&geometry(row))
}

/// The names of the relations that hold.
fn relations(row: &str, given: &str) -> String {
    let all = Relation::ALL.into_iter();
    let holding = all.filter(|relation| relates(row, *relation, given).unwrap());
    let names: Vec<_> = holding.map(|relation| &relation.name()[3..]).collect();
    names.join(" ")
}

/// A ring through `points` points of a circle, which goes `step` of them at a time.
fn star(points: usize, step: usize) -> String {
    let point = |i: usize| {
        let (sin, cos) = ((i * step % points) as f64 / points as f64 * TAU).sin_cos();
        format!("{cos} {sin}")
    };
    let ring: Vec<_> = (0..=points).map(point).collect();
    format!("POLYGON (({}))", ring.join(", "))
}

#[test]
fn each_relation_holds_where_the_standard_says() {
    for (row, expected) in [
        ("POINT (1 1)", "intersects within"),
        ("POINT Z (4 1 9)", "touches intersects"),
        ("POINT (5 1)", ""),
        ("POINT EMPTY", ""),
        ("MULTIPOINT (1 1, 9 9)", "crosses intersects"),
        ("LINESTRING (1 1, 9 1)", "crosses intersects"),
        ("LINESTRING (0 0, 4 0)", "touches intersects"),
        ("LINESTRING (1 1, 1 1)", "intersects within"),
        ("POLYGON ((2 2, 6 2, 6 6, 2 2))", "overlaps intersects"),
        (
            "POLYGON ((-1 -1, 20 0, 0 20, -1 -1))",
            "contains intersects",
        ),
        (
            "POLYGON ((4 4, 4 0, 2 0, 0 0, 0 4, 4 4))",
            "equals contains intersects within",
        ),
    ] {
        assert_eq!(relations(row, SQUARE), expected, "{row}");
    }
    let line = "LINESTRING (0 0, 4 4)";
    assert_eq!(
        relations("LINESTRING (0 4, 4 0)", line),
        "crosses intersects"
    );
    assert_eq!(
        relations("LINESTRING (2 2, 6 6)", line),
        "overlaps intersects"
    );
    assert_eq!(relations("POINT EMPTY", "POLYGON EMPTY"), "equals");
}

#[test]
fn lines_that_cross_themselves_still_overlap_others() {
    let crossed = "MULTILINESTRING ((3 0, 0 4, 2 1), (3 3, 2 0))";
    for (given, expected) in [
        (crossed, "equals contains intersects within"),
        ("LINESTRING (2 0, 3 3, 4 0)", "overlaps intersects"),
        ("LINESTRING (2 0, 3 3)", "contains intersects"),
        ("LINESTRING (3 3, 4 0)", "touches intersects"),
    ] {
        assert_eq!(relations(crossed, given), expected, "{given}");
    }
}

#[test]
fn a_point_where_two_members_touch_belongs_to_them() {
    let lines = "MULTILINESTRING ((0 0, 1 1), (1 1, 2 0))";
    assert_eq!(relations("POINT (1 1)", lines), "intersects within");
    let areas = "MULTIPOLYGON (((0 0, 1 1, 0 1, 0 0)), ((1 1, 2 1, 2 2, 1 1)))";
    assert_eq!(relations("POINT (1 1)", areas), "touches intersects");
}

#[test]
fn a_collection_is_the_union_of_its_members() {
    let halves = "GEOMETRYCOLLECTION (POLYGON ((0 0, 3 0, 3 4, 0 4, 0 0)), POINT (1 1), \
                  POLYGON ((2 0, 2 4, 4 4, 4 0, 2 0)), LINESTRING (0 0, 4 4))";
    assert_eq!(
        relations(halves, SQUARE),
        "equals contains intersects within"
    );
    let with_handle = format!("GEOMETRYCOLLECTION ({SQUARE}, LINESTRING (2 2, 8 2))");
    for (row, expected) in [
        ("LINESTRING (1 2, 6 2)", "intersects within"),
        ("LINESTRING (1 2, 9 2)", "crosses intersects"),
        ("POINT (8 2)", "touches intersects"),
    ] {
        assert_eq!(relations(row, &with_handle), expected, "{row}");
    }
}

#[test]
fn validity_follows_the_standard() {
    for (row, expected) in [
        (SQUARE, true),
        ("POLYGON EMPTY", true),
        ("LINESTRING (0 0, 2 2, 2 0, 0 2)", true),
        ("LINESTRING (1 1, 1 1)", false),
        ("POLYGON ((0 0, 2 2, 2 0, 0 2, 0 0))", false),
        ("POLYGON ((0 0, 1 1, 2 2, 0 0))", false),
        ("POLYGON ((1 1, 1 1, 1 1, 1 1))", false),
        (
            "POLYGON ((0 0, 4 0, 0 4, 0 0), (5 5, 6 5, 6 6, 5 5))",
            false,
        ),
        (
            "MULTIPOLYGON (((0 0, 4 0, 0 4, 0 0)), ((4 0, 4 4, 0 4, 4 0)))",
            false,
        ),
    ] {
        assert_eq!(is_valid(row), Ok(expected), "{row}");
    }
}

#[test]
fn distances_are_metres_and_cross_the_date_line_and_the_poles() {
    for (row, point, metres) in [
        ("POINT (0 1)", [0.0, 0.0], 111_195.0),
        ("POINT (-179.5 0)", [179.5, 0.0], 111_195.0),
        ("POINT (180 89.5)", [0.0, 89.5], 111_195.0),
        ("POINT (361 0)", [0.0, 0.0], 111_195.0),
        ("POINT (2 60)", [0.0, 60.0], 111_191.0),
        ("LINESTRING (1 -9, 1 9)", [0.0, 0.0], 111_195.0),
        ("MULTIPOINT (0 61)", [0.0, 60.0], 111_195.0),
        ("LINESTRING (-179.5 -9, -179.5 7)", [179.5, 0.0], 111_195.0),
        ("LINESTRING (-170 89, 170 89)", [0.0, 90.0], 111_195.0),
        (
            "POLYGON ((-50 61, 70 61, 0 80, -50 61))",
            [0.0, 60.0],
            111_195.0,
        ),
    ] {
        let row = geometry(row);
        for (metres, expected) in [(metres + 1.0, true), (metres - 1.0, false)] {
            let point = geometry(&format!("POINT ({} {})", point[0], point[1]));
            let near = SpatialCondition::DWithin { point, metres };
            assert_eq!(Matcher::new(&near).holds(&row), Ok(expected), "{row}");
        }
    }
}

#[test]
fn a_scribble_is_refused_and_a_long_outline_is_not() {
    let scribble = star(2_001, 1_000);
    let crossing = "LINESTRING (0 0, 2 2)";
    assert_eq!(is_valid(&scribble), Ok(false));
    assert_eq!(
        relates(&scribble, Relation::Crosses, crossing),
        Err(SpatialError::TooComplex)
    );
    let outline = star(2_001, 1);
    assert_eq!(is_valid(&outline), Ok(true));
    assert_eq!(relates(&outline, Relation::Crosses, crossing), Ok(true));

    let huge = "LINESTRING (-1e300 -1e300, 1e300 1e300)";
    assert_eq!(
        relates(huge, Relation::Intersects, SQUARE),
        Err(SpatialError::TooLarge)
    );
    let far = "POINT (1e300 1e300)";
    assert_eq!(relates(far, Relation::Equals, far), Ok(true));
}
