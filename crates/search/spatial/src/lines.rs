//! Relates lines to lines, exactly.
//!
//! `geo` cuts lines at the rounded points where they cross themselves, and can then miss that a
//! piece runs along the other line. This module computes no new points, because overlaps begin and
//! end at input vertices.

use std::collections::HashMap;

use geo::{
    Coord, Intersects, Line, LineIntersection, dimensions::Dimensions,
    line_intersection::line_intersection,
};

use crate::{
    shape::{Meeting, order},
    work::Segments,
};

/// For each edge, the pieces of it that the other lines run along.
type Overlaps = HashMap<[u64; 4], Vec<[Coord; 2]>>;

pub(crate) fn relate(a: &Segments, b: &Segments) -> Meeting {
    let mut boundary = [boundary(a), boundary(b)].concat();
    boundary.sort_unstable_by(order);
    let is_inside = |point: Coord| boundary.binary_search_by(|p| order(p, &point)).is_err();
    let mut meet = false;
    let mut interiors = Dimensions::Empty;
    let mut overlaps = [Overlaps::new(), Overlaps::new()];
    for (of_a, of_b) in a.near_pairs(b) {
        let Some(intersection) = line_intersection(*of_a, *of_b) else {
            continue;
        };
        meet = true;
        let is_in_both = match intersection {
            LineIntersection::Collinear { intersection: both } if both.start != both.end => {
                for (pieces, edge) in overlaps.iter_mut().zip([of_a, of_b]) {
                    pieces.entry(key(edge)).or_default().push(ends(&both));
                }
                interiors = Dimensions::OneDimensional;
                continue;
            }
            _ if interiors != Dimensions::Empty => continue,
            LineIntersection::Collinear { intersection } => is_inside(intersection.start),
            LineIntersection::SinglePoint {
                intersection,
                is_proper: false,
            } => is_inside(intersection),
            // Another line may end at the point where these two edges cross.
            LineIntersection::SinglePoint { .. } => !boundary
                .iter()
                .any(|end| of_a.intersects(end) && of_b.intersects(end)),
        };
        if is_in_both {
            interiors = Dimensions::ZeroDimensional;
        }
    }
    let [along_a, along_b] = overlaps;
    Meeting {
        meet,
        interiors,
        is_covered: [is_covered(a, along_a), is_covered(b, along_b)],
    }
}

/// The points at which an odd number of the lines begin or end.
fn boundary(lines: &Segments) -> Vec<Coord> {
    let mut ends = lines.ends().to_vec();
    ends.sort_unstable_by(order);
    let odd = ends
        .chunk_by(|a, b| a == b)
        .filter(|run| run.len() % 2 == 1);
    odd.map(|run| run[0]).collect()
}

fn is_covered(lines: &Segments, mut overlaps: Overlaps) -> bool {
    for pieces in overlaps.values_mut() {
        pieces.sort_unstable_by(|a, b| order(&a[0], &b[0]));
    }
    lines.edges().iter().all(|edge| {
        let [mut reached, last] = ends(edge);
        for [from, to] in overlaps.get(&key(edge)).into_iter().flatten() {
            if order(from, &reached).is_le() && order(to, &reached).is_gt() {
                reached = *to;
            }
        }
        reached == last
    })
}

/// The ends of an edge, in the order in which all points of its line are sorted.
fn ends(edge: &Line) -> [Coord; 2] {
    let mut ends = [edge.start, edge.end];
    ends.sort_unstable_by(order);
    ends
}

fn key(edge: &Line) -> [u64; 4] {
    [edge.start.x, edge.start.y, edge.end.x, edge.end.y].map(f64::to_bits)
}
