//! The rows that passed the filters of recent reads. Rows never change, so an answer holds as long
//! as the schema does. It ignores deletes, which readers apply afterwards.

use std::{collections::VecDeque, sync::Arc};

use holdfast_expr::Predicate;
use holdfast_index::BitSet;
use holdfast_types::CollectionSchema;
use parking_lot::Mutex;

use crate::filter::estimate::{BRIEF_BYTES_MAX, is_brief};

/// Maximum number of cached filters per segment. Each takes one bit per row.
const FILTERS_MAX: usize = 16;
/// Minimum rows for caching. A smaller segment evaluates a filter about as fast as it would find
/// the cached result.
pub(super) const ROWS_MIN: usize = 1_024;

#[derive(Debug)]
struct Entry {
    filter: Predicate,
    schema_version: i32,
    rows: Arc<BitSet>,
}

/// An LRU cache of the rows that pass each filter, most recently used first.
#[derive(Debug, Default)]
pub(super) struct FilterCache(Mutex<VecDeque<Entry>>);

impl FilterCache {
    /// The memory that the cache of a segment with this many rows may take.
    pub(super) fn bytes_max(rows: usize) -> usize {
        if rows < ROWS_MIN {
            0
        } else {
            FILTERS_MAX * (rows / 8 + BRIEF_BYTES_MAX)
        }
    }

    /// Whether the answer to this filter is worth keeping.
    pub(super) fn admits(filter: &Predicate, schema: &CollectionSchema, rows: usize) -> bool {
        rows >= ROWS_MIN && is_brief(filter, schema)
    }

    pub(super) fn get(&self, filter: &Predicate, schema_version: i32) -> Option<Arc<BitSet>> {
        let mut entries = self.0.lock();
        let is_it = |e: &Entry| e.schema_version == schema_version && e.filter == *filter;
        let at = entries.iter().position(is_it)?;
        let entry = entries.remove(at)?;
        let rows = Arc::clone(&entry.rows);
        entries.push_front(entry);
        Some(rows)
    }

    pub(super) fn insert(&self, filter: Predicate, schema_version: i32, rows: Arc<BitSet>) {
        let mut entries = self.0.lock();
        entries.truncate(FILTERS_MAX - 1);
        entries.push_front(Entry {
            filter,
            schema_version,
            rows,
        });
    }
}
