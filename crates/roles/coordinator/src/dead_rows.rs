//! Decides which dead rows merges may drop: not those that a read at an older timestamp may still
//! need.
//!
//! Changed and deleted rows are kept for [`Options::dead_rows_retention`], and for as long as an
//! iterator that sees them is in use. An iterator counts as abandoned when the pause between two
//! pages exceeds [`Options::iterator_pause_max`]. No iterator keeps rows for longer than
//! [`Options::iterator_age_max`]. A backup that is being created counts as one. A trim of the history
//! shortens the retention, but not what iterators keep.

use std::{collections::BTreeMap, time::Duration};

use holdfast_meta::ProtectedTimestamp;
use holdfast_restore::Trimmed;
use holdfast_runtime::Clock;
use holdfast_types::{CollectionId, Failure, Timestamp};

use crate::{CoordinatorService, Options, metrics};

/// How much older an active iterator's protected timestamp record may be than its last page,
/// because readers do not renew it for every page.
const RENEWAL_MAX_MS: u64 = 60_000;

/// The dead rows that may be dropped at some moment.
#[derive(Debug)]
pub(crate) struct DeadRows {
    /// No read is older than this, except those in `read_at`.
    retained_from: Timestamp,
    /// The history that was trimmed, which shortens the retention.
    trimmed: Trimmed,
    /// For each collection that is being iterated, the earliest timestamp whose rows are kept.
    read_at: BTreeMap<CollectionId, Timestamp>,
}

impl DeadRows {
    /// The timestamp after which deleted rows are kept in every collection.
    fn kept_from(&self) -> Timestamp {
        let read_at = self.read_at.values().copied();
        read_at.fold(self.retained_from, Timestamp::min)
    }

    /// The timestamp up to which the collection's deleted rows may be dropped, inclusive.
    pub(crate) fn droppable(&self, collection: CollectionId) -> Timestamp {
        let read_at = self.read_at.get(&collection).copied();
        let trimmed = self.trimmed.droppable(collection);
        read_at
            .unwrap_or(Timestamp::MAX)
            .min(self.retained_from.max(trimmed))
    }
}

/// Returns the dead rows that may be dropped now, and the protected timestamps of abandoned
/// iterators.
fn evaluate(
    options: &Options,
    clock: &dyn Clock,
    notes: Vec<ProtectedTimestamp>,
) -> (DeadRows, Vec<ProtectedTimestamp>) {
    let ago = |age: Duration| clock.unix_ms_ago(age);
    let oldest = Timestamp::from_unix_ms(ago(options.iterator_age_max));
    let renewed_after = ago(options.iterator_pause_max).saturating_sub(RENEWAL_MAX_MS);
    let (in_use, abandoned) = notes
        .into_iter()
        .partition(|n| n.renewed_ms >= renewed_after);
    let mut read_at: BTreeMap<CollectionId, Timestamp> = BTreeMap::new();
    let in_use: Vec<ProtectedTimestamp> = in_use;
    for note in in_use {
        let from = note.ts.max(oldest);
        let earliest = read_at.entry(note.collection).or_insert(from);
        *earliest = from.min(*earliest);
    }
    let dead_rows = DeadRows {
        retained_from: Timestamp::from_unix_ms(ago(options.dead_rows_retention)),
        trimmed: Trimmed::default(),
        read_at,
    };
    (dead_rows, abandoned)
}

impl CoordinatorService {
    /// The dead rows that merges planned now may drop.
    pub(crate) async fn dead_rows(&self) -> Result<DeadRows, Failure> {
        let notes = self.parts.catalog.protected().await?;
        let now_ms = self.wall_clock().unix_ms();
        let (mut dead_rows, abandoned) = evaluate(&self.options, &*self.parts.clock, notes);
        dead_rows.trimmed = self.restore.window.trimmed();
        let kept = Duration::from_millis(now_ms.saturating_sub(dead_rows.kept_from().unix_ms()));
        metrics::dead_rows_kept(kept.as_secs_f64());
        for note in &abandoned {
            if let Err(failure) = self.parts.catalog.unprotect(note).await {
                tracing::debug!(
                    collection = %note.collection,
                    error = %failure,
                    "the note of an abandoned iterator could not be removed"
                );
            }
        }
        Ok(dead_rows)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use holdfast_meta::{Catalog, MemoryStore};
    use holdfast_runtime::ManualClock;

    use super::*;

    const MINUTE: u64 = 60_000;
    const HOUR: u64 = 60 * MINUTE;
    /// A whole number of hours, so that nothing is rounded.
    const NOW: u64 = 480_000 * HOUR;

    /// `reads` are pairs of (read at, last renewed), in minutes before now. Returns the age in
    /// minutes beyond which dead rows may be dropped, and the number of abandoned notes.
    async fn droppable(options: &Options, reads: &[(u64, u64)]) -> (u64, usize) {
        let catalog = Catalog::open(Arc::new(MemoryStore::new()), Timestamp(1))
            .await
            .unwrap();
        let id = CollectionId(7);
        for (at, last) in reads {
            let at = Timestamp::from_unix_ms(NOW - at * MINUTE);
            let last = NOW - last * MINUTE;
            catalog.protect(id, at, last).await.unwrap();
        }
        let notes = catalog.protected().await.unwrap();
        let (dead_rows, abandoned) = evaluate(options, &ManualClock::new(NOW), notes);
        let other = dead_rows.droppable(CollectionId(8));
        let retention = options.dead_rows_retention.as_millis();
        assert_eq!(u128::from(NOW - other.unix_ms()), retention);
        let dropped = NOW - dead_rows.droppable(id).unix_ms();
        (dropped / MINUTE, abandoned.len())
    }

    #[tokio::test]
    async fn rows_that_an_iterator_reads_stay_for_as_long_as_it_is_in_use() {
        let options = Options::default();
        assert_eq!(droppable(&options, &[]).await, (10, 0));
        // A young iterator needs only rows that are kept anyway.
        assert_eq!(droppable(&options, &[(3, 0)]).await, (10, 0));
        assert_eq!(droppable(&options, &[(90, 5), (30, 0)]).await, (90, 0));
        assert_eq!(droppable(&options, &[(90, 60), (30, 0)]).await, (30, 1));
        // However old the timestamp of an iterator is, its rows are kept for this long only.
        let age_max = options.iterator_age_max.as_secs() / 60;
        assert_eq!(droppable(&options, &[(100_000, 0)]).await, (age_max, 0));
        let none = Options {
            iterator_age_max: Duration::ZERO,
            dead_rows_retention: Duration::from_secs(60),
            ..options
        };
        assert_eq!(droppable(&none, &[(90, 0)]).await, (1, 0));
    }
}
