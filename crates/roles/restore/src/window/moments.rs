//! Definitions and rows at a moment of the window, and which moments are refused.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use holdfast_backup::{BackedUpState, ExportedCollection};
use holdfast_meta::{CatalogSnapshot, CollectionMeta, DatabaseMeta, Definition, FormatLevel};
use holdfast_storage::{
    gc::Pin,
    history::{Listing, Subject},
};
use holdfast_types::{
    Code, CollectionId, Failure, Timestamp,
    backup::{BackupScope, Logins},
};

use super::{READS, WINDOW, replay::Target};
use crate::{
    RestoreService,
    backups::{PinnedState, Selection, select},
};

/// The catalog, and the history that leads to it.
pub(super) struct Past {
    pub(super) snapshot: Arc<CatalogSnapshot>,
    pub(super) listing: Listing,
    /// The history has nothing before this.
    pub(super) begin: Timestamp,
    /// Every later change has a higher timestamp.
    pub(super) now: Timestamp,
}

/// A collection before one of its changes; `None` if it did not exist.
pub(super) type Before = (Timestamp, Option<CollectionMeta>);

impl RestoreService {
    /// The state of these scopes, or of everything, at a moment that has passed. Names are those of that moment.
    ///
    /// # Errors
    /// `SnapshotTooOld` for a moment outside the window; `DatabaseNotFound`, `CollectionNotFound`;
    /// `Corrupt` for damage, and for a gap in the archive; or a node or a store is unreachable.
    pub(crate) async fn state_in_window(
        &self,
        scopes: &[BackupScope],
        at: Timestamp,
    ) -> Result<PinnedState, Failure> {
        let past = self.past().await?;
        let then = self.catalog_at(&past, at).await?;
        let Selection {
            databases,
            collections,
        } = select(&then, scopes)
            .map_err(|failure| failure.within(format_args!("at {}", at.to_utc())))?;
        let (mut exported, mut pins, mut targets) = (Vec::new(), Vec::new(), Vec::new());
        for meta in collections {
            let changes = self.changes_of(&past, meta.id, at).await?;
            self.check_in_window(&past, &meta, &changes, at)?;
            // The owners of its shards have the newest segments and indexes, and need no replay. But
            // they can't tell whether merges have dropped rows that expired since.
            if changes.is_empty() && !meta.has_ttl() {
                match self.export(Arc::clone(&meta), at).await {
                    Ok((collection, kept)) => {
                        exported.push(collection);
                        pins.extend(kept);
                        continue;
                    }
                    Err(failure) => {
                        tracing::debug!(collection = %meta.id, error = %failure, "the moment is replayed");
                    }
                }
            }
            targets.push(Target {
                meta,
                at,
                base_until: at,
            });
        }
        let (replayed, kept) = self.replay(&past.listing, &targets).await?;
        exported.extend(replayed);
        pins.extend(kept);
        self.pinned_state(at, databases, exported, pins).await
    }

    /// The present catalog and its history.
    ///
    /// # Errors
    /// The format level is too low, or no window is kept; or a store is unreachable.
    pub(super) async fn past(&self) -> Result<Past, Failure> {
        let (snapshot, now) = self.present().await?;
        self.past_of(snapshot, now).await
    }

    /// The history that leads to a snapshot, which was taken at `now`.
    pub(super) async fn past_of(
        &self,
        snapshot: Arc<CatalogSnapshot>,
        now: Timestamp,
    ) -> Result<Past, Failure> {
        snapshot.require_level(FormatLevel::V2, "the recovery window")?;
        // After the snapshot, so that it has every change of that.
        let listing = self.window.history.list().await?;
        let oldest = listing.oldest_base().ok_or_else(|| {
            let problem = format!("no recovery window is kept: {WINDOW} is zero");
            Failure::new(Code::SnapshotTooOld, problem)
        })?;
        Ok(Past {
            snapshot,
            listing,
            begin: oldest.ts,
            now,
        })
    }

    /// The catalog at a moment of the window.
    ///
    /// # Errors
    /// As [`Self::state_in_window`].
    pub(crate) async fn catalog_in_window(
        &self,
        at: Timestamp,
    ) -> Result<CatalogSnapshot, Failure> {
        self.catalog_at(&self.past().await?, at).await
    }

    async fn catalog_at(&self, past: &Past, at: Timestamp) -> Result<CatalogSnapshot, Failure> {
        if at < past.begin {
            return Err(outside(at, "the recovery window", past.begin));
        }
        if let Some((after, until)) = past.listing.gap_at(at) {
            let (at, after, until) = (at.to_utc(), after.to_utc(), until.to_utc());
            let problem = format!(
                "{at} is in a gap of the history: the second bucket missed when definitions changed between {after} and {until}; choose a time before or after that"
            );
            return Err(Failure::new(Code::SnapshotTooOld, problem));
        }
        let mut reads = Vec::new();
        for (subject, _) in past.listing.changed() {
            let next = past.listing.changes(subject, at).next();
            reads.extend(next.map(|ts| async move {
                let before = self.window.history.key_before(subject, ts).await;
                before.map(|before| (ts, before))
            }));
        }
        let mut keys: Vec<_> = stream::iter(reads).buffered(READS).try_collect().await?;
        // Two databases may have had the same key. The earliest change counts, so it is applied last.
        keys.sort_by_key(|(ts, _)| std::cmp::Reverse(*ts));
        let keys: Vec<_> = keys.into_iter().map(|(_, before)| before).collect();
        Ok(past.snapshot.with_earlier(&keys)?)
    }

    /// A collection before each of its changes after `after`, in order.
    pub(super) async fn changes_of(
        &self,
        past: &Past,
        id: CollectionId,
        after: Timestamp,
    ) -> Result<Vec<Before>, Failure> {
        let changes = past.listing.changes(Subject::Collection(id), after);
        let reads: Vec<_> = changes.map(|ts| self.before(id, ts)).collect();
        stream::iter(reads).buffered(READS).try_collect().await
    }

    /// A collection before its change at `ts`.
    pub(super) async fn before(&self, id: CollectionId, ts: Timestamp) -> Result<Before, Failure> {
        let history = &self.window.history;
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
        let limits = changes.iter().map(|(ts, before)| match before {
            Some(before) => earlier(*ts, self.window_of(before)),
            None => *ts,
        });
        Ok(limits.fold(past.begin.max(self.start_of_window(window)), Timestamp::max))
    }

    /// Refuses a moment before [`Self::begin_of`].
    pub(super) fn check_in_window(
        &self,
        past: &Past,
        meta: &CollectionMeta,
        changes: &[Before],
        at: Timestamp,
    ) -> Result<(), Failure> {
        let mut begin = self.begin_of(past, meta, changes)?;
        // While it was a standby, this site may have missed definitions that lasted briefly.
        if let Some((topology, channel)) = past.snapshot.topology().zip(meta.shards.first()) {
            begin = begin.max(topology.group_of(*channel).since);
        }
        if at >= begin {
            return Ok(());
        }
        let window = format!("the recovery window of collection {}", meta.name);
        Err(outside(at, &window, begin))
    }

    /// A state without users: a restore never brings back old privileges.
    pub(super) async fn pinned_state(
        &self,
        ts: Timestamp,
        databases: Vec<Arc<DatabaseMeta>>,
        collections: Vec<ExportedCollection>,
        pins: Vec<Pin>,
    ) -> Result<PinnedState, Failure> {
        let state = BackedUpState {
            ts,
            release: self.parts.release.clone(),
            databases,
            collections,
            logins: Logins::Unknown,
            users: None,
            next_id: self.parts.catalog.next_id().await?,
        };
        Ok(PinnedState { state, pins })
    }
}

/// The timestamp that lies `by` before `ts`.
pub(super) fn earlier(ts: Timestamp, by: Duration) -> Timestamp {
    let ms = u64::try_from(by.as_millis()).unwrap_or(u64::MAX);
    Timestamp(ts.0.saturating_sub(Timestamp::from_unix_ms(ms).0))
}

fn outside(at: Timestamp, window: &str, begin: Timestamp) -> Failure {
    let (at, begin) = (at.to_utc(), begin.to_utc());
    Failure::new(
        Code::SnapshotTooOld,
        format!(
            "{at} is outside {window}, which begins after {begin}: choose a later time, or restore a backup"
        ),
    )
}
