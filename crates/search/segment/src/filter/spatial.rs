//! Evaluates the `st_…` functions, row by row.

use arrow_array::{Array, BinaryArray};
use holdfast_expr::FieldAccess;
use holdfast_geometry::{Geometry, SpatialCondition};
use holdfast_spatial::Matcher;

use super::{Evaluation, Truth};
use crate::{SegmentError, fields::downcast};

impl Evaluation<'_> {
    /// Unknown for a row without a geometry.
    pub(super) fn spatial(
        &self,
        access: &FieldAccess,
        condition: &SpatialCondition,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let column: &BinaryArray = downcast(self.column(access)?)?;
        let matcher = Matcher::new(condition);
        let holds = |row| {
            let answer = matcher.holds(&stored_geometry(column.value(row))?);
            answer.map_err(|e| SegmentError::Invalid(format!("{}: {e}", condition.call().0)))
        };
        let mut failure = None;
        let truth = self.each(selected, |row| {
            if failure.is_some() || column.is_null(row) {
                return None;
            }
            holds(row).map_err(|error| failure = Some(error)).ok()
        });
        failure.map_or(Ok(truth), Err)
    }
}

/// The geometry in a column, which was checked before it was written.
pub(crate) fn stored_geometry(bytes: &[u8]) -> Result<Geometry, SegmentError> {
    Geometry::from_wkb(bytes).map_err(|e| SegmentError::Internal(format!("stored geometry: {e}")))
}
