//! Texts and bytes that are accepted, how they are printed, and those that are refused.

use crate::{
    Bounds, Geometry, GeometryError, MAX_DEPTH, MAX_POINTS, MAX_TEXT_BYTES, wkb_to_wkt, wkt_to_wkb,
};

fn printed(text: &str) -> String {
    wkb_to_wkt(&wkt_to_wkb(text).unwrap()).unwrap()
}

fn unhex(hex: &str) -> Vec<u8> {
    let hex = hex.replace(' ', "");
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

#[test]
fn every_kind_comes_back_as_it_was_written() {
    for text in [
        "POINT (1 -2.5)",
        "POINT EMPTY",
        "POINT Z (1 2 3)",
        "POINT M (1 2 3)",
        "POINT ZM EMPTY",
        "LINESTRING (0 0, 0.1 0.30000000000000004)",
        "LINESTRING EMPTY",
        "POLYGON ((0 0, 9 0, 9 9, 0 0), (5 1, 8 1, 8 4, 5 1))",
        "POLYGON M ((0 0 1, 9 0 2, 9 9 3, 0 0 4))",
        "POLYGON ((0 0, 1 1, 1 0, 0 1, 0 0))",
        "MULTIPOINT (1 2, EMPTY, 3 4)",
        "MULTILINESTRING ((0 0, 1 1), EMPTY)",
        "MULTIPOLYGON (EMPTY, ((0 0, 9 0, 9 9, 0 0)))",
        "GEOMETRYCOLLECTION EMPTY",
        "GEOMETRYCOLLECTION Z (POINT Z (1 2 3), GEOMETRYCOLLECTION Z (LINESTRING Z EMPTY))",
    ] {
        assert_eq!(printed(text), text);
    }
}

#[test]
fn other_spellings_are_printed_in_the_usual_one() {
    for (text, usual) in [
        (" point(1.50\n\t.5 ) ", "POINT (1.5 0.5)"),
        ("POINT(1e3 -1E-7)", "POINT (1000 -0.0000001)"),
        ("POINT(1 2 3)", "POINT Z (1 2 3)"),
        ("POINT(1 2 3 4)", "POINT ZM (1 2 3 4)"),
        ("PointM(1 2 3)", "POINT M (1 2 3)"),
        ("MULTIPOINT((1 2),3 4)", "MULTIPOINT (1 2, 3 4)"),
        (
            "GEOMETRYCOLLECTION(POINT(1 2 3),POINT EMPTY)",
            "GEOMETRYCOLLECTION Z (POINT Z (1 2 3), POINT Z EMPTY)",
        ),
    ] {
        assert_eq!(printed(text), usual);
    }
}

#[test]
fn a_refusal_says_what_is_wrong() {
    for (text, words) in [
        ("", "unexpected end, expecting a kind of geometry"),
        ("CIRCLE (1 2)", "expecting a kind of geometry"),
        ("SRID=4326;POINT (1 2)", "expecting a kind of geometry"),
        ("POINT (1)", "expecting a finite number at character 9"),
        ("POINT (1 é)", "expecting a finite number"),
        ("POINT (1 NaN)", "expecting a finite number"),
        ("POINT (1 1e999)", "expecting a finite number"),
        ("POINT (1 2", "unexpected end"),
        ("POINT (1 2, 3 4)", "expecting ')'"),
        ("POINT (1 2) x", "expecting the end"),
        ("POINT (1 2 3 4 5)", "too many coordinates"),
        ("POINT Z (1 2)", "mixed dimensionality"),
        ("LINESTRING (1 2, 1 2 3)", "mixed dimensionality"),
        ("GEOMETRYCOLLECTION Z (POINT M EMPTY)", "mixed dimens"),
        ("LINESTRING (1 2)", "only one point"),
        ("POLYGON ((0 0, 1 1, 0 0))", "enough points"),
        ("POLYGON ((0 0, 1 0, 1 1, 0 1))", "not closed"),
        ("POLYGON ((0 0 0, 1 0 0, 1 1 0, 0 0 1))", "not closed"),
    ] {
        let error = wkt_to_wkb(text).unwrap_err().to_string();
        assert!(error.contains(words), "{text}: {error}");
    }
}

#[test]
fn the_bytes_are_those_of_the_standard() {
    for (text, hex) in [
        (
            "POINT (1 2)",
            "01 01000000 000000000000f03f 0000000000000040",
        ),
        (
            "POINT EMPTY",
            "01 01000000 000000000000f87f 000000000000f87f",
        ),
        (
            "MULTILINESTRING Z (EMPTY)",
            "01 ed030000 01000000 01 ea030000 00000000",
        ),
    ] {
        assert_eq!(wkt_to_wkb(text).unwrap(), unhex(hex), "{text}");
    }
    let big_endian = unhex("00 00000001 3ff0000000000000 4000000000000000");
    assert_eq!(wkb_to_wkt(&big_endian).unwrap(), "POINT (1 2)");
}

#[test]
fn malformed_bytes_are_refused() {
    let whole = wkt_to_wkb("GEOMETRYCOLLECTION (POLYGON ((0 0, 9 0, 9 9, 0 0)))").unwrap();
    for end in 0..whole.len() {
        assert!(wkb_to_wkt(&whole[..end]).is_err());
    }
    for hex in [
        "01 02000000 ffffffff",
        "01 08000000 00000000",
        "01 02000000 00000000 00",
        "01 04000000 01000000 01 02000000 00000000",
        "01 01000000 000000000000f87f 0000000000000040",
    ] {
        let error = wkb_to_wkt(&unhex(hex)).unwrap_err();
        assert!(matches!(error, GeometryError::Malformed(_)), "{hex}");
    }
}

#[test]
fn the_limits_hold_for_text_and_bytes() {
    let nested = |depth| "GEOMETRYCOLLECTION (".repeat(depth) + "POINT (1 2)" + &")".repeat(depth);
    assert_eq!(printed(&nested(MAX_DEPTH)), nested(MAX_DEPTH));
    for depth in [MAX_DEPTH + 1, 100_000] {
        assert_eq!(wkt_to_wkb(&nested(depth)), Err(GeometryError::TooDeep));
        let bytes = unhex("01 07000000 01000000").repeat(depth);
        assert_eq!(wkb_to_wkt(&bytes), Err(GeometryError::TooDeep));
    }

    let line = |point: &str, points: usize| format!("LINESTRING ({}0 0)", point.repeat(points - 1));
    let mut bytes = wkt_to_wkb(&line("1 2,", MAX_POINTS)).unwrap();
    bytes[5..9].copy_from_slice(&(MAX_POINTS as u32 + 1).to_le_bytes());
    bytes.extend([0; 16]);
    assert_eq!(wkb_to_wkt(&bytes), Err(GeometryError::TooManyPoints));
    // A short text that would be printed as 60 MB.
    let long_numbers = line("1e300 1e300,", 100_000);
    assert_eq!(wkt_to_wkb(&long_numbers), Err(GeometryError::TooManyPoints));

    let huge = " ".repeat(MAX_TEXT_BYTES + 1);
    assert_eq!(wkt_to_wkb(&huge), Err(GeometryError::TooLong(huge.len())));
}

#[test]
fn bounds_cover_all_parts_in_the_plane() {
    let bounds = |text| Geometry::from_wkt(text).unwrap().bounds();
    assert_eq!(bounds("MULTIPOINT (EMPTY)"), None);
    assert_eq!(
        bounds("GEOMETRYCOLLECTION (POINT (1 9 100), LINESTRING (-3 2 0, 0 4 0))"),
        Some(Bounds {
            min: [-3.0, 2.0],
            max: [1.0, 9.0]
        })
    );
}
