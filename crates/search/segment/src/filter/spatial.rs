//! Evaluates the `st_…` functions, row by row.

use arrow_array::{Array, BinaryArray};
use holdfast_expr::FieldAccess;
use holdfast_geometry::{Geometry, SpatialCondition};
use holdfast_spatial::Matcher;

use super::{Evaluation, Truth};
use crate::{SegmentError, fields::downcast};

/// A comparison that takes no more memory than this does not reserve it.
const UNRESERVED_BYTES: u64 = 512 << 10;

impl Evaluation<'_> {
    /// Evaluates a spatial condition. The result is unknown for a row without a geometry.
    pub(super) fn spatial(
        &self,
        access: &FieldAccess,
        condition: &SpatialCondition,
        selected: &[u64],
    ) -> Result<Truth, SegmentError> {
        let column: &BinaryArray = downcast(self.column(access)?)?;
        let function = condition.call().0;
        let mut reserved = UNRESERVED_BYTES;
        let mut memory = None;
        let mut matcher = Matcher::new(condition);
        let mut holds = |row| {
            let geometry = stored_geometry(column.value(row))?;
            if let Some(source) = self.cancel.memory()
                && let Some(bytes) = matcher.memory_above(reserved, &geometry)
            {
                // Hold no memory while waiting for the reservation, not even the prepared
                // condition.
                matcher = Matcher::new(condition);
                drop(memory.take());
                // Reserve extra, so that rows of growing size do not each need a new reservation.
                reserved = bytes + bytes / 8;
                memory = Some(source.reserve(reserved, &self.cancel).map_err(|over| {
                    SegmentError::OverBudget(format!(
                        "{function}: {over}; ask again later, simplify the geometries, or raise memory_budget"
                    ))
                })?);
                self.cancel.check()?;
            }
            let answer = matcher.holds(&geometry);
            answer.map_err(|e| SegmentError::Invalid(format!("{function}: {e}")))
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
