//! Raises the recall target of queries that point away from the direction which the rows share.
//!
//! By inner product, the hits of a query like the rows are long rows, and an index is built to lead to
//! those. For a query that points away, length counts against a row. The samples of a calibration are
//! made from rows, so they say nothing about such a query.

use super::RecallTarget;
use crate::kernel::floats;

/// Rows share a direction if the length of their mean is at least this fraction of a row's length.
const SHARED_MIN: f32 = 0.3;
/// Minimum alignment with the rows' shared direction at which the calibration holds for a query. A
/// typical row has 1.
const ALIGNMENT_CALIBRATED: f32 = 0.4;
/// A query whose alignment with the rows' shared direction is below this is compared with all rows.
const ALIGNMENT_SCANNED: f32 = -0.2;

/// The direction that the rows of an index by inner product have in common.
pub(crate) struct SharedDirection<'a> {
    /// The mean of the rows.
    pub(crate) mean: &'a [f32],
    /// The length of a typical row.
    pub(crate) row_length: f32,
}

impl SharedDirection<'_> {
    /// Returns the raised target that a search for `query` must use to really reach `recall`.
    pub(crate) fn target_for(&self, query: &[f32], recall: f32) -> f32 {
        let length = |vector| floats::dot(vector, vector).sqrt();
        let mean_length = length(self.mean);
        let shared = mean_length / self.row_length;
        let alignment = floats::dot(query, self.mean) / (length(query) * mean_length) / shared;
        let away = (ALIGNMENT_CALIBRATED - alignment) / (ALIGNMENT_CALIBRATED - ALIGNMENT_SCANNED);
        if shared >= SHARED_MIN && away > 0.0 && recall < RecallTarget::SCAN {
            let missed = 1.0 - recall;
            let stricter = ((1.0 - RecallTarget::SCAN) / missed).powf(away);
            (1.0 - missed * stricter).min(RecallTarget::SCAN)
        } else {
            recall
        }
    }
}
