//! Evaluates one condition for one row after another.

use std::{
    cell::OnceCell,
    panic::{AssertUnwindSafe, catch_unwind},
};

use holdfast_geometry::{Bounds, Geometry, Relation, SpatialCondition};

use crate::{distance, memory::Size, relate::Contact, shape::Shape, validity};

/// Why a condition has no answer for a geometry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpatialError {
    /// The answer would take quadratic time or memory.
    #[error(
        "the geometry of a row or of the filter has too many parts or crossings to be compared; \
         simplify it, or divide it among several rows"
    )]
    TooComplex,
    /// Products of the coordinates would overflow.
    #[error("lines and polygons can be compared only if their coordinates are within ±1e100")]
    TooLarge,
    /// The `geo` crate failed on a degenerate geometry.
    #[error(
        "the geometry of a row or of the filter is too degenerate to be compared; \
         st_isvalid finds such rows"
    )]
    Degenerate,
}

/// Evaluates a spatial condition for rows. The condition's geometry is prepared lazily, for the
/// first row that is near enough to need it.
pub struct Matcher<'c> {
    condition: &'c SpatialCondition,
    bounds: Option<Bounds>,
    size: Size,
    windows: Option<Vec<Bounds>>,
    shape: OnceCell<Result<Shape, SpatialError>>,
}

impl<'c> Matcher<'c> {
    /// Creates a matcher, in time linear in the size of the condition.
    pub fn new(condition: &'c SpatialCondition) -> Self {
        Self {
            condition,
            bounds: condition.call().1.and_then(Geometry::bounds),
            size: condition.call().1.map(Size::of).unwrap_or_default(),
            windows: windows(condition),
            shape: OnceCell::new(),
        }
    }

    /// The memory that [`Self::holds`] takes for a row, if that is more than `bytes`.
    pub fn memory_above(&self, bytes: u64, row: &Geometry) -> Option<u64> {
        let size = Size::of(row);
        let with_graphs = match self.condition {
            SpatialCondition::Relates(..) => size.needs_graphs(self.size),
            SpatialCondition::DWithin { .. } => false,
            SpatialCondition::IsValid => true,
        };
        let needed = size.bytes(self.size, with_graphs);
        (needed > bytes && self.is_near(row.bounds())).then_some(needed)
    }

    /// Whether a row with these bounds can pass.
    fn is_near(&self, bounds: Option<Bounds>) -> bool {
        self.windows.as_ref().is_none_or(|windows| {
            bounds.is_some_and(|row| windows.iter().any(|window| window.intersects(&row)))
        })
    }

    /// Whether the condition holds for the geometry of a row. For a polygon that is not valid, only
    /// validity and distances have a defined answer.
    ///
    /// # Errors
    /// One of the geometries is beyond a limit.
    pub fn holds(&self, row: &Geometry) -> Result<bool, SpatialError> {
        let bounds = row.bounds();
        if !self.is_near(bounds) {
            return Ok(false);
        }
        // Rounding can violate `geo`'s assertions if edges are nearly parallel, so catch the panic.
        let answer = catch_unwind(AssertUnwindSafe(|| match self.condition {
            SpatialCondition::Relates(relation, given) => match (bounds, self.bounds) {
                (Some(of_row), Some(of_given)) if may_relate(*relation, of_row, of_given) => {
                    let given = self.shape.get_or_init(|| Shape::new(given));
                    let given = given.as_ref().map_err(|error| *error)?;
                    Ok(match given.surrounds(of_row) {
                        Some(true) => matches!(relation, Relation::Within | Relation::Intersects),
                        Some(false) => false,
                        None => Contact::of(&Shape::new(row)?, given)?.is(*relation),
                    })
                }
                (None, None) => Ok(*relation == Relation::Equals),
                _ => Ok(false),
            },
            SpatialCondition::DWithin { point, metres } => match point.root().points().next() {
                Some(point) => distance::is_within(row, point, *metres),
                None => Ok(false),
            },
            SpatialCondition::IsValid => validity::is_valid(row),
        }));
        answer.unwrap_or(Err(SpatialError::Degenerate))
    }
}

/// Returns search windows for an R-tree: every passing geometry's bounds intersect at least one.
/// `None` if a passing geometry may be anywhere, or empty.
pub fn windows(condition: &SpatialCondition) -> Option<Vec<Bounds>> {
    match condition {
        SpatialCondition::Relates(relation, given) => match given.bounds() {
            None if *relation == Relation::Equals => None,
            bounds => Some(Vec::from_iter(bounds)),
        },
        SpatialCondition::DWithin { point, metres } => match point.root().points().next() {
            Some(point) => distance::windows(point, *metres),
            None => Some(Vec::new()),
        },
        SpatialCondition::IsValid => None,
    }
}

/// Whether geometries with these intersecting bounds can have the relation.
fn may_relate(relation: Relation, row: Bounds, given: Bounds) -> bool {
    match relation {
        Relation::Equals => row == given,
        Relation::Contains => row.covers(&given),
        Relation::Within => given.covers(&row),
        Relation::Touches | Relation::Overlaps | Relation::Crosses | Relation::Intersects => true,
    }
}
