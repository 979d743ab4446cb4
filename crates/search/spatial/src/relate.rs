//! Computes the topological relation between two shapes.

use geo::{
    BooleanOps,
    coordinate_position::CoordPos,
    dimensions::Dimensions::{self, Empty, OneDimensional, ZeroDimensional},
};
use holdfast_geometry::Relation;

use crate::{
    SpatialError,
    shape::{Layer, Shape},
    work,
};

/// The parts of two shapes' DE-9IM matrix that the relations need. In each array, the row's shape
/// comes first.
#[derive(Debug)]
pub(crate) struct Contact {
    dimensions: [Dimensions; 2],
    meet: bool,
    /// The dimension of the intersection of the shapes' interiors.
    interiors: Dimensions,
    /// Whether each shape is covered by the other.
    is_covered: [bool; 2],
}

impl Contact {
    pub(crate) fn of(row: &Shape, given: &Shape) -> Result<Self, SpatialError> {
        let dimensions = [row.dimensions(), given.dimensions()];
        let mut contact = Self {
            dimensions,
            meet: false,
            interiors: Empty,
            is_covered: dimensions.map(|of_one| of_one == ZeroDimensional),
        };
        if dimensions.iter().all(|of_one| *of_one > ZeroDimensional) {
            contact.add_layers([row, given])?;
        }
        contact.add_points(0, row, given)?;
        contact.add_points(1, given, row)?;
        Ok(contact)
    }

    pub(crate) fn is(&self, relation: Relation) -> bool {
        let [of_row, of_given] = self.dimensions;
        let [is_within, contains] = self.is_covered;
        let interiors_meet = self.interiors != Empty;
        let are_lines = self.dimensions == [OneDimensional; 2];
        match relation {
            Relation::Intersects => self.meet,
            Relation::Touches => self.meet && !interiors_meet,
            Relation::Equals => is_within && contains,
            Relation::Within => interiors_meet && is_within,
            Relation::Contains => interiors_meet && contains,
            Relation::Overlaps if are_lines && self.interiors != OneDimensional => false,
            Relation::Overlaps => of_row == of_given && interiors_meet && !is_within && !contains,
            Relation::Crosses if of_row < of_given => interiors_meet && !is_within,
            Relation::Crosses if of_row > of_given => interiors_meet && !contains,
            Relation::Crosses => are_lines && self.interiors == ZeroDimensional,
        }
    }

    /// Records how the lines and areas of the two shapes relate.
    fn add_layers(&mut self, shapes: [&Shape; 2]) -> Result<(), SpatialError> {
        let layers = [shapes[0].layers()?, shapes[1].layers()?];
        let mut covered = layers.map(|of_one| vec![false; of_one.len()]);
        for (i, of_row) in layers[0].iter().enumerate() {
            for (j, of_given) in layers[1].iter().enumerate() {
                let meeting = of_row.relate(of_given)?;
                self.meet |= meeting.meet;
                self.interiors = self.interiors.max(meeting.interiors);
                covered[0][i] |= meeting.is_covered[0];
                covered[1][j] |= meeting.is_covered[1];
            }
        }
        for (one, other) in [(0, 1), (1, 0)] {
            // Lines can be covered in part by areas, and for the rest by lines.
            if let [other_lines, _] = layers[other]
                && self.meet
                && layers[one][0].is_lines
                && !covered[one][0]
            {
                let rest = shapes[other].areas.clip(&shapes[one].lines, true);
                covered[one][0] = Layer::of_lines(&rest)?.relate(other_lines)?.is_covered[0];
            }
            self.is_covered[one] = covered[one].iter().all(|is_covered| *is_covered);
        }
        Ok(())
    }

    /// Records where the points of `one` lie relative to `other`.
    fn add_points(&mut self, side: usize, one: &Shape, other: &Shape) -> Result<(), SpatialError> {
        work::check_steps(one.points.len(), other.vertices())?;
        for point in &one.points {
            let position = other.position(*point);
            self.meet |= position != CoordPos::Outside;
            self.is_covered[side] &= position != CoordPos::Outside;
            if position == CoordPos::Inside {
                self.interiors = self.interiors.max(ZeroDimensional);
            }
        }
        Ok(())
    }
}
