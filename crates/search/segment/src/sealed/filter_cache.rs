//! The rows that passed the filters of recent reads. An answer holds as long as the schema does,
//! except for the rows that are updated later. It ignores deletes, which readers apply afterwards.

use std::{collections::VecDeque, sync::Arc};

use holdfast_expr::Predicate;
use holdfast_index::BitSet;
use holdfast_types::{CollectionSchema, Timestamp};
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
    answer: Answer,
}

/// The rows that pass a filter.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) rows: Arc<BitSet>,
    /// The timestamp of the last update that the answer reflects. Zero if there is none.
    pub(super) updated: Timestamp,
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

    pub(super) fn get(&self, filter: &Predicate, schema_version: i32) -> Option<Answer> {
        let mut entries = self.0.lock();
        let entry = take(&mut entries, filter, schema_version)?;
        Some(entries.push_front_mut(entry).answer.clone())
    }

    /// Keeps an answer, unless there is one that reflects later updates.
    pub(super) fn insert(&self, filter: &Predicate, schema_version: i32, answer: Answer) {
        let mut entries = self.0.lock();
        let known = take(&mut entries, filter, schema_version);
        let later = known.filter(|known| known.answer.updated > answer.updated);
        entries.truncate(FILTERS_MAX - 1);
        entries.push_front(later.unwrap_or_else(|| Entry {
            filter: filter.clone(),
            schema_version,
            answer,
        }));
    }
}

fn take(entries: &mut VecDeque<Entry>, filter: &Predicate, schema_version: i32) -> Option<Entry> {
    let is_it = |e: &Entry| e.schema_version == schema_version && e.filter == *filter;
    entries.remove(entries.iter().position(is_it)?)
}
