//! The moments that were given up before their window ended. They are refused before their bytes are
//! deleted.

use std::{collections::HashMap, time::Duration};

use holdfast_types::{CollectionId, Timestamp};

use super::{Retention, Window};

/// Rows that died more recently stay for the reads that are running.
pub const DEAD_ROWS_MARGIN: Duration = Duration::from_secs(1);

/// The moments that this coordinator has given up. Merges need not keep dead rows for them.
#[derive(Clone, Debug, Default)]
pub struct Trimmed {
    pub(super) all: Timestamp,
    purged: HashMap<CollectionId, Timestamp>,
    /// The reads up to this timestamp have had [`DEAD_ROWS_MARGIN`] to end.
    reads_ended: Timestamp,
}

impl Trimmed {
    fn learn_purges(&mut self, kept: &Retention) {
        let purges = kept.collections.keys().map(|id| {
            let own = self.purged.get(id).copied().unwrap_or_default();
            (*id, own.max(kept.listing.purged(*id)))
        });
        self.purged = purges.filter(|(_, ts)| *ts > Timestamp::ZERO).collect();
    }

    fn add(&mut self, only: Option<CollectionId>, before: Timestamp) {
        let known = match only {
            Some(id) => self.purged.entry(id).or_default(),
            None => &mut self.all,
        };
        *known = before.max(*known);
    }

    fn note_reads_ended(&mut self, until: Timestamp) {
        self.reads_ended = self.reads_ended.max(until);
    }

    /// Returns the timestamp before which a collection's history was given up.
    #[must_use]
    pub fn before(&self, id: CollectionId) -> Timestamp {
        self.purged
            .get(&id)
            .map_or(self.all, |ts| self.all.max(*ts))
    }

    /// Returns the timestamp up to which neither the history nor a running read needs a collection's
    /// dead rows.
    #[must_use]
    pub fn droppable(&self, id: CollectionId) -> Timestamp {
        self.before(id).min(self.reads_ended)
    }
}

impl Window {
    /// The moments that this coordinator has given up.
    #[must_use]
    pub fn trimmed(&self) -> Trimmed {
        let mut trimmed = self.trimmed.lock().clone();
        trimmed.note_reads_ended(self.start_of_window(DEAD_ROWS_MARGIN));
        trimmed
    }

    /// Refuses the moments before `before` from now on, of one collection or of all.
    pub(crate) fn give_up_before(&self, only: Option<CollectionId>, before: Timestamp) {
        self.trimmed.lock().add(only, before);
        self.followers.forget_before(only, before);
        self.was_trimmed.notify_one();
    }

    /// Waits until moments are given up, unless some were since the last call. Only one task may wait.
    pub(crate) async fn next_trim(&self) {
        self.was_trimmed.notified().await;
    }

    /// Notes that the reads of moments up to `until` have had [`DEAD_ROWS_MARGIN`] to end.
    pub(crate) fn note_reads_ended(&self, until: Timestamp) {
        self.trimmed.lock().note_reads_ended(until);
    }

    /// Adds the purges of earlier coordinators, and forgets collections that have left the history.
    pub(crate) fn learn_purges(&self, kept: &Retention) {
        self.trimmed.lock().learn_purges(kept);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: CollectionId = CollectionId(1);
    const OTHER: CollectionId = CollectionId(2);

    #[test]
    fn a_purge_concerns_one_collection_and_no_moment_comes_back() {
        let mut trimmed = Trimmed::default();
        trimmed.add(None, Timestamp(10));
        trimmed.add(Some(ONE), Timestamp(20));
        trimmed.add(Some(ONE), Timestamp(15));
        trimmed.add(None, Timestamp(5));
        assert_eq!(trimmed.before(ONE), Timestamp(20));
        assert_eq!(trimmed.before(OTHER), Timestamp(10));
        trimmed.add(None, Timestamp(30));
        assert_eq!(trimmed.before(ONE), Timestamp(30));
    }

    #[test]
    fn dead_rows_stay_until_the_reads_of_their_moments_have_ended() {
        let mut trimmed = Trimmed::default();
        trimmed.add(None, Timestamp(20));
        assert_eq!(trimmed.droppable(ONE), Timestamp::ZERO);
        trimmed.note_reads_ended(Timestamp(15));
        assert_eq!(trimmed.droppable(ONE), Timestamp(15));
        trimmed.note_reads_ended(Timestamp(25));
        assert_eq!(trimmed.droppable(ONE), Timestamp(20));
    }
}
