//! The statistics of texts, by which BM25 weights the terms of a query.
//!
//! Only visible rows are counted, so that a score does not depend on whether deleted rows are still
//! in a segment. Counts are cached as long as the same rows are visible.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

use holdfast_index::BitSet;
pub use holdfast_index::TermStatistics;
use holdfast_types::{FieldId, Timestamp, TtlCutoff};
use parking_lot::Mutex;

use crate::SegmentError;

/// Maximum number of terms per field whose counts a segment keeps.
const TERMS_MAX: usize = 4_096;

/// A request for the statistics of some terms.
#[derive(Clone, Debug, PartialEq)]
pub struct TermSpec {
    /// The field that a BM25 function fills.
    pub field: FieldId,
    /// The terms, ascending.
    pub terms: Arc<[u32]>,
    /// Only rows that are visible at this timestamp.
    pub at: Timestamp,
    /// The cutoff for the time to live. Expired rows are not counted.
    pub ttl_before: Option<TtlCutoff>,
}

/// Caches the term statistics of each field.
#[derive(Debug, Default)]
pub(crate) struct TermCache(Mutex<HashMap<FieldId, Counted>>);

/// Counts over one set of rows.
#[derive(Debug)]
struct Counted {
    /// The rows that were counted; `None` means all rows.
    visible: Option<Arc<BitSet>>,
    rows: u64,
    total_length: f64,
    rows_with: HashMap<u32, u64>,
}

impl Counted {
    fn is_over(&self, visible: Option<&Arc<BitSet>>) -> bool {
        match (&self.visible, visible) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b) || a == b,
            _ => false,
        }
    }
}

impl TermCache {
    /// The statistics of these terms over the visible rows (`None`: all). `count` counts the terms
    /// that are not known yet.
    pub(crate) fn get(
        &self,
        field: FieldId,
        visible: Option<Arc<BitSet>>,
        terms: &[u32],
        count: impl FnOnce(&[u32]) -> Result<TermStatistics, SegmentError>,
    ) -> Result<TermStatistics, SegmentError> {
        let (totals, mut rows_with) = self.known(field, visible.as_ref(), terms);
        let unknown = terms.iter().zip(&rows_with);
        let unknown: Vec<u32> = unknown
            .filter(|(_, known)| known.is_none())
            .map(|(term, _)| *term)
            .collect();
        let (rows, total_length) = match totals {
            Some(totals) if unknown.is_empty() => totals,
            _ => {
                let counted = count(&unknown)?;
                let mut new = counted.rows_with.iter().copied();
                for known in rows_with.iter_mut().filter(|known| known.is_none()) {
                    *known = new.next();
                }
                self.keep(field, visible, &unknown, &counted);
                (counted.rows, counted.total_length)
            }
        };
        Ok(TermStatistics {
            rows,
            total_length,
            rows_with: rows_with.into_iter().flatten().collect(),
        })
    }

    /// Returns the cached row count and total length, and for each term the cached number of rows
    /// that have it. `None` marks what is not cached.
    fn known(
        &self,
        field: FieldId,
        visible: Option<&Arc<BitSet>>,
        terms: &[u32],
    ) -> (Option<(u64, f64)>, Vec<Option<u64>>) {
        let cache = self.0.lock();
        match cache.get(&field).filter(|known| known.is_over(visible)) {
            None => (None, vec![None; terms.len()]),
            Some(known) => {
                let rows_with = terms.iter().map(|term| known.rows_with.get(term).copied());
                let totals = (known.rows, known.total_length);
                (Some(totals), rows_with.collect())
            }
        }
    }

    fn keep(
        &self,
        field: FieldId,
        visible: Option<Arc<BitSet>>,
        terms: &[u32],
        counted: &TermStatistics,
    ) {
        let mut cache = self.0.lock();
        let fresh = |visible| Counted {
            visible,
            rows: counted.rows,
            total_length: counted.total_length,
            rows_with: HashMap::new(),
        };
        let known = match cache.entry(field) {
            Entry::Vacant(entry) => entry.insert(fresh(visible)),
            Entry::Occupied(entry) => {
                let known = entry.into_mut();
                let is_full = known.rows_with.len() + terms.len() > TERMS_MAX;
                if is_full || !known.is_over(visible.as_ref()) {
                    *known = fresh(visible);
                }
                known
            }
        };
        let new = terms.iter().copied().zip(counted.rows_with.iter().copied());
        known.rows_with.extend(new.take(TERMS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_terms_are_counted_until_other_rows_are_visible() {
        let cache = TermCache::default();
        let ask = |visible: Option<&BitSet>, terms: &[u32]| {
            let mut counted = None;
            let visible = visible.cloned().map(Arc::new);
            let rows = visible.as_ref().map_or(10, |bits| bits.count() as u64);
            let answer = cache.get(FieldId(1), visible, terms, |unknown| {
                counted = Some(unknown.to_vec());
                Ok(TermStatistics {
                    rows,
                    total_length: rows as f64,
                    rows_with: unknown.iter().map(|term| u64::from(*term)).collect(),
                })
            });
            let answer = answer.unwrap();
            let expect: Vec<u64> = terms.iter().map(|term| u64::from(*term)).collect();
            assert_eq!((answer.rows, answer.rows_with), (rows, expect));
            counted
        };
        assert_eq!(ask(None, &[1, 3]), Some(vec![1, 3]));
        assert_eq!(ask(None, &[1, 3]), None);
        assert_eq!(ask(None, &[1, 2, 3]), Some(vec![2]));
        assert_eq!(ask(None, &[]), None);
        let mut some = BitSet::full(10);
        some.clear(4);
        assert_eq!(ask(Some(&some), &[1]), Some(vec![1]));
        assert_eq!(ask(Some(&some), &[1]), None);
        assert_eq!(ask(None, &[1]), Some(vec![1]));
        let many: Vec<u32> = (0..2 * TERMS_MAX as u32).collect();
        assert_eq!(ask(None, &many).map(|all| all.len()), Some(many.len() - 1));
        assert!(cache.0.lock()[&FieldId(1)].rows_with.len() <= TERMS_MAX);
    }
}
