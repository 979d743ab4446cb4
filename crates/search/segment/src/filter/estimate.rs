//! Estimates what a filter costs before it is evaluated, so that a short read need not be handed to
//! another thread. Costs are in compared vector elements.

use std::fmt::{self, Write};

use holdfast_expr::Predicate;
use holdfast_types::CollectionSchema;

use super::dictionary::Dictionaries;

/// The length of the longest filter that [`is_brief`].
pub(crate) const BRIEF_BYTES_MAX: usize = 512;
/// The cost of looking up the key and timestamp of a row that has passed.
pub(crate) const FOUND_ROW_COST: u64 = 2_048;
/// The cost of reading one row from a scalar index or a dictionary.
const LISTED_ROW_COST: u64 = 4;

/// What is known about a filter before it is evaluated.
#[derive(Clone, Copy)]
pub(crate) struct FilterEstimate {
    /// The cost of evaluating the filter.
    pub(crate) cost: u64,
    /// At most this many keys pass.
    pub(crate) rows_max: usize,
}

impl FilterEstimate {
    /// The estimate for a filter that is evaluated for each of `rows` rows. `None` if its cost
    /// depends on the length of the values.
    pub(crate) fn of_scan(filter: Option<&Predicate>, rows: usize) -> Option<Self> {
        Some(Self {
            cost: filter.map_or(Some(0), |filter| super::cost_for(filter, rows))?,
            rows_max: rows,
        })
    }

    /// The estimate for a filter that [`is_brief`], over the rows of `dictionaries`. `None` if a
    /// dictionary is about to be built, or a condition must be scanned and has no `scan_cost`.
    ///
    /// If an index answers the first of some conditions, `by_index` returns the number of rows that
    /// it lists, and the number of conditions that it answers.
    pub(crate) fn of_lookups(
        filter: &Predicate,
        schema: &CollectionSchema,
        dictionaries: &Dictionaries,
        by_index: impl Fn(&[Predicate]) -> Option<(usize, usize)>,
        scan_cost: impl Fn(&Predicate) -> Option<u64>,
    ) -> Option<Self> {
        if dictionaries.is_build_due(filter, schema) {
            return None;
        }
        let rows = dictionaries.rows();
        let mut estimate = Self {
            cost: 0,
            rows_max: rows,
        };
        let mut conjuncts = filter.conjuncts();
        while let Some(condition) = conjuncts.first() {
            let (cost, rows_max, answered) = match by_index(conjuncts) {
                Some((listed, answered)) => (listed as u64 * LISTED_ROW_COST, listed, answered),
                None if let Some(lookup) = dictionaries.lookup(condition, schema) => (
                    lookup.cost(rows)? as u64 * LISTED_ROW_COST,
                    lookup.rows_max(),
                    1,
                ),
                None => (scan_cost(condition)?, rows, 1),
            };
            estimate.cost = estimate
                .cost
                .saturating_add(cost)
                .saturating_add(rows as u64 / 16);
            estimate.rows_max = estimate.rows_max.min(rows_max);
            conjuncts = &conjuncts[answered..];
        }
        Some(estimate)
    }
}

/// Whether a filter is small enough to estimate quickly, and to keep in a cache. Longer filters are
/// mostly lists of keys that occur once.
pub(crate) fn is_brief(filter: &Predicate, schema: &CollectionSchema) -> bool {
    filter.is_cacheable()
        && write!(Remaining(BRIEF_BYTES_MAX), "{}", filter.to_text(schema)).is_ok()
}

/// A writer that fails once more than this many bytes are written.
struct Remaining(usize);

impl Write for Remaining {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0 = self.0.checked_sub(text.len()).ok_or(fmt::Error)?;
        Ok(())
    }
}
