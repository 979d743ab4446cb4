//! Estimates what a read of a growing segment costs, in compared vector elements.

use holdfast_expr::Predicate;
use holdfast_types::PkList;

use super::{GrowingSegment, chunk::Chunk};
use crate::{
    QuerySpec, SearchSpec,
    filter::{
        self,
        estimate::{FOUND_ROW_COST, FilterEstimate, is_brief},
    },
    vectors::UNDERIVED_COST,
};

/// The cost of testing whether one row is visible.
const VISIBLE_ROW_COST: u64 = 8;
/// The cost of parsing one byte of JSON.
const PARSED_BYTE_COST: u64 = 16;

impl GrowingSegment {
    /// About how many vector elements a search compares. `None` if that is not known in advance, as
    /// for a filter with a regular expression.
    #[must_use]
    pub fn search_cost(&self, spec: &SearchSpec) -> Option<u64> {
        let selection = self.estimate(spec.filter.as_deref(), |parts| scan_cost_of(spec, parts))?;
        let comparing = spec.cost_of(&self.read_schema.get(), selection.rows_max)?;
        Some(comparing.saturating_add(selection.cost))
    }

    /// The time of [`Self::find`] or [`Self::count`], in the unit of [`Self::search_cost`]. `None` if it
    /// is not known in advance.
    #[must_use]
    pub fn query_cost(&self, spec: &QuerySpec) -> Option<u64> {
        // A count after a key reads the key of every row.
        if spec.after.is_some() {
            return None;
        }
        let selection = self.estimate(spec.filter.as_deref(), |parts| {
            parts.iter().map(|(_, passing)| passing).sum()
        })?;
        let found = spec.keys.as_ref().map_or(selection.rows_max, PkList::len);
        Some(selection.cost.saturating_add(found as u64 * FOUND_ROW_COST))
    }

    /// Estimates the selection of the visible rows that pass a filter. `weigh` turns the chunks and
    /// their numbers of passing rows into `rows_max`.
    fn estimate(
        &self,
        filter: Option<&Predicate>,
        weigh: impl Fn(&[(&Chunk, usize)]) -> usize,
    ) -> Option<FilterEstimate> {
        if filter.is_some_and(|filter| !self.updates.fields_read_by(filter).is_empty()) {
            return None;
        }
        // Do not wait for the lock, which a large write holds for a long time.
        let state = self.state.try_read()?;
        if let Some(only) = &self.only {
            return FilterEstimate::of_scan(filter, only.len());
        }
        let schema = self.read_schema.get();
        let brief = filter.filter(|filter| is_brief(filter, &schema));
        let mut cost = state.rows as u64 * VISIBLE_ROW_COST;
        let mut parts = Vec::with_capacity(state.chunks.len());
        for chunk in &state.chunks {
            let part = match brief {
                Some(filter) => {
                    let scan_cost = |condition: &Predicate| scan_cost(condition, chunk);
                    FilterEstimate::of_lookups(
                        filter,
                        &schema,
                        &chunk.lookups.dictionaries,
                        |_| None,
                        scan_cost,
                    )?
                }
                None => FilterEstimate::of_scan(filter, chunk.len())?,
            };
            cost = cost.saturating_add(part.cost);
            parts.push((&**chunk, part.rows_max));
        }
        let rows_max = weigh(&parts);
        Some(FilterEstimate { cost, rows_max })
    }
}

/// The cost of searching chunks with these numbers of passing rows, in comparisons of full vectors.
fn scan_cost_of(spec: &SearchSpec, parts: &[(&Chunk, usize)]) -> usize {
    let passing = parts.iter().map(|(_, passing)| passing).sum();
    let column = parts.first().and_then(|(it, _)| it.vectors(spec.field));
    let Some(column) = column.filter(|it| it.is_scanned_by_signs(spec, passing, spec.top_k)) else {
        return parts
            .iter()
            .map(|(it, passing)| it.scan_cost(spec, *passing))
            .sum();
    };
    let mut rows = 0;
    let mut underived = 0;
    for (chunk, passing) in parts {
        rows += chunk.len();
        let own = chunk.vectors(spec.field);
        if own.is_some_and(|it| !it.has_derived_signs(spec.metric)) {
            underived += passing;
        }
    }
    column.sign_scan_cost(rows, passing, spec.top_k) + UNDERIVED_COST * underived
}

/// The cost of evaluating a condition for each row of a chunk. The newest chunks are too small for
/// dictionaries, but a comparison reads each of their bytes about once.
fn scan_cost(condition: &Predicate, chunk: &Chunk) -> Option<u64> {
    let is_comparison = matches!(condition, Predicate::Compare { .. } | Predicate::In { .. });
    let by_bytes = || is_comparison.then(|| chunk.scalar_bytes as u64 * PARSED_BYTE_COST);
    filter::cost_for(condition, chunk.len()).or_else(by_bytes)
}
