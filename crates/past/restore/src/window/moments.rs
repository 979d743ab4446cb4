//! The changes of a collection within the window, and which moments are refused.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream};
use holdfast_meta::{CatalogSnapshot, CollectionMeta, Definition};
use holdfast_storage::history::{Inventory, Listing, Subject};
use holdfast_types::{Code, CollectionId, Failure, Timestamp};

use super::{READS, WINDOW, Window};

/// The catalog, and the history that leads to it.
pub(super) struct Past {
    pub(super) snapshot: Arc<CatalogSnapshot>,
    /// The history's objects, including missing ones, so that no reader takes a gap for "no
    /// change".
    pub(super) listing: Listing,
    pub(super) inventory: Inventory,
    /// The history has nothing before this.
    pub(super) begin: Timestamp,
    /// Before this timestamp, the history may lack changes that other sites made.
    pub(super) complete_since: Timestamp,
    /// Every later change has a higher timestamp.
    pub(super) now: Timestamp,
}

/// A collection before one of its changes; `None` if it did not exist.
pub(super) type Before = (Timestamp, Option<CollectionMeta>);

impl Window {
    /// The present catalog and its history.
    ///
    /// # Errors
    /// No window is kept; or a store is unreachable.
    pub(super) async fn past(&self) -> Result<Past, Failure> {
        let (snapshot, now) = self.exports.present().await?;
        self.past_of(snapshot, now).await
    }

    /// The history that leads to a snapshot, which was taken at `now`.
    pub(super) async fn past_of(
        &self,
        snapshot: Arc<CatalogSnapshot>,
        now: Timestamp,
    ) -> Result<Past, Failure> {
        let complete_since = Box::pin(self.complete_followed(&snapshot)).await?;
        // List after taking the snapshot, so that the listing has all of the snapshot's changes.
        let (listing, inventory) = self.history.list_expected().await?;
        let oldest = listing.oldest_base().ok_or_else(|| {
            let problem = if self.recovery.window.is_zero() {
                format!("no recovery window is kept: {WINDOW} is zero")
            } else {
                "the recovery window has not begun: history/ has no base".to_owned()
            };
            Failure::new(Code::SnapshotTooOld, problem)
        })?;
        Ok(Past {
            snapshot,
            listing,
            inventory,
            begin: oldest.ts,
            complete_since,
            now,
        })
    }

    /// Returns a collection's definition before each of its changes after `after`, in order,
    /// skipping unreadable ones. That is enough to tell where its window begins, because a replay
    /// checks that the objects still exist.
    pub(super) async fn readable_changes_of(
        &self,
        past: &Past,
        id: CollectionId,
        after: Timestamp,
    ) -> Result<Vec<Before>, Failure> {
        let changes = past.listing.changes(Subject::Collection(id), after);
        let reads: Vec<_> = changes.map(|ts| self.before(id, ts)).collect();
        let mut read: Vec<_> = stream::iter(reads).buffered(READS).collect().await;
        read.retain(|change| !matches!(change, Err(failure) if failure.code == Code::Corrupt));
        read.into_iter().collect()
    }

    /// A collection before its change at `ts`.
    pub(super) async fn before(&self, id: CollectionId, ts: Timestamp) -> Result<Before, Failure> {
        let history = &self.history;
        Ok(
            match history
                .definition_before(Subject::Collection(id), ts)
                .await?
            {
                Some(Definition::Collection(meta)) => (ts, Some(*meta)),
                Some(Definition::Database(_)) | None => (ts, None),
            },
        )
    }

    /// The first moment of a collection that can be restored, as far as these changes of it tell.
    /// Extending a window does not bring back what has already expired.
    ///
    /// # Errors
    /// `SnapshotTooOld` if its window is zero.
    pub(super) fn begin_of(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        changes: &[Before],
    ) -> Result<Timestamp, Failure> {
        let present = past.snapshot.collection(meta.id).map(|meta| &**meta);
        let last = changes.last().and_then(|(_, before)| before.as_ref());
        let window = self.window_of(present.or(last).unwrap_or(meta));
        if window.is_zero() {
            let name = &meta.name;
            let problem = format!("nothing is kept of collection {name}: its {WINDOW} is zero");
            return Err(Failure::new(Code::SnapshotTooOld, problem));
        }
        let windows = changes
            .iter()
            .map(|(ts, before)| (*ts, before.as_ref().map(|it| self.window_of(it))));
        let kept_from = past.begin.max(past.listing.purged(meta.id));
        Ok(never_expired_from(windows)
            .max(kept_from)
            .max(self.start_of_window(window)))
    }

    /// [`Self::begin_of`], or later if this site has missed changes while it was a standby.
    pub(super) fn first_moment(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        changes: &[Before],
    ) -> Result<Timestamp, Failure> {
        let mut complete = past.complete_since;
        if let Some(topology) = past.snapshot.topology() {
            let group = topology.group_of_id(meta.id.0);
            if topology.is_home(group) {
                complete = complete.min(group.since);
            }
        }
        Ok(self.begin_of(past, meta, changes)?.max(complete))
    }

    /// Refuses a moment before [`Self::first_moment`].
    pub(super) fn check_in_window(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        changes: &[Before],
        at: Timestamp,
    ) -> Result<(), Failure> {
        let begin = self.first_moment(past, meta, changes)?;
        if at >= begin {
            return Ok(());
        }
        let window = format!("the recovery window of collection {}", meta.name);
        Err(outside(at, &window, begin))
    }
}

/// The first moment that no earlier window of a collection has let expire. Each change comes with the
/// window that the collection had until then, or with `None` if the change created it.
fn never_expired_from(changes: impl Iterator<Item = (Timestamp, Option<Duration>)>) -> Timestamp {
    let starts = changes.map(|(ts, window)| earlier(ts, window.unwrap_or_default()));
    starts.max().unwrap_or_default()
}

/// The timestamp that lies `by` before `ts`.
pub(super) fn earlier(ts: Timestamp, by: Duration) -> Timestamp {
    let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    Timestamp(ts.0.saturating_sub(Timestamp::from_unix_ms(ms).0))
}

pub(super) fn outside(at: Timestamp, window: &str, begin: Timestamp) -> Failure {
    let at = at.to_utc();
    let begin = begin.to_utc();
    Failure::new(
        Code::SnapshotTooOld,
        format!(
            "{at} is outside {window}, which begins after {begin}: choose a later time, or restore a backup"
        ),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_longer_window_does_not_bring_back_what_had_expired() {
        // The case, each change with the window before it, and the first moment. All are in ms.
        let rows = [
            ("no change", vec![], 0),
            ("created", vec![(50, None)], 50),
            (
                "a short window was extended",
                vec![(50, None), (90, Some(10))],
                80,
            ),
            (
                "and extended again",
                vec![(90, Some(10)), (95, Some(40))],
                80,
            ),
            (
                "longer than its life",
                vec![(50, None), (90, Some(500))],
                50,
            ),
        ];
        for (name, changes, first) in rows {
            let changes = changes.into_iter().map(|(ms, window)| {
                (
                    Timestamp::from_unix_ms(ms),
                    window.map(Duration::from_millis),
                )
            });
            assert_eq!(
                never_expired_from(changes),
                Timestamp::from_unix_ms(first),
                "{name}"
            );
        }
    }
}
