//! Moves snapshots to the collection that takes a name, and removes those that have expired.
//!
//! The catalog has the name of a snapshot. Its backup is made before that is stored, and deleted
//! after it is gone. Snapshots stay with the name when a collection is restored or replaced. Those of a
//! dropped collection are dropped once it has left the recovery window, and no pin keeps them.

use std::{collections::BTreeSet, sync::Arc};

use holdfast_backup::{OwnBackups, Progress, snapshots::snapshot_of};
use holdfast_meta::{Catalog, CollectionSnapshot};
use holdfast_proto::backup::BackupReport;
use holdfast_runtime::Clock;
use holdfast_types::{CollectionId, Failure};
use tokio::sync::{RwLock, RwLockReadGuard};

use crate::{Components, Window, components::Shared};

/// The upkeep of snapshots, which restores and garbage collection share.
pub struct Snapshots {
    catalog: Arc<Catalog>,
    clock: Arc<dyn Clock>,
    own_backups: Arc<OwnBackups>,
    window: Arc<Window>,
    /// Held for writing while snapshots and their backups are removed.
    removal: RwLock<()>,
}

impl Snapshots {
    pub(crate) fn new(parts: &Components, shared: &Shared, window: &Arc<Window>) -> Self {
        Self {
            catalog: Arc::clone(&parts.catalog),
            clock: Arc::clone(&parts.clock),
            own_backups: Arc::clone(&shared.own_backups),
            window: Arc::clone(window),
            removal: RwLock::default(),
        }
    }

    /// Returns the guard to hold while a snapshot is created or moved. Its backup has no name in the
    /// catalog for a moment then, and would be taken for that of a dropped snapshot.
    pub(crate) async fn prevent_removal(&self) -> RwLockReadGuard<'_, ()> {
        self.removal.read().await
    }

    /// Gives a replacement the snapshots of the collection that it has replaced, unless it has them.
    ///
    /// # Errors
    /// The metadata store fails.
    pub async fn collect_snapshots(&self, replacement: CollectionId) -> Result<(), Failure> {
        let catalog = &self.catalog;
        let snapshots = catalog.snapshots_left_behind(replacement).await?;
        self.move_snapshots(snapshots, replacement, &mut BackupReport::default())
            .await
    }

    /// Moves snapshots of one collection to another, and says so in the report.
    pub(crate) async fn move_snapshots(
        &self,
        snapshots: Vec<CollectionSnapshot>,
        to: CollectionId,
        report: &mut BackupReport,
    ) -> Result<(), Failure> {
        let Some(from) = snapshots.first().map(|it| it.collection) else {
            return Ok(());
        };
        let catalog = &self.catalog;
        let _not_removed = self.prevent_removal().await;
        let definitions = catalog.snapshot();
        let Some(meta) = definitions.collection(to) else {
            return Ok(());
        };
        let name = &meta.name;
        let count = snapshots.len();
        let group = |id: CollectionId| definitions.topology().map(|it| &it.group_of_id(id.0).name);
        if group(from) != group(to) {
            report.notes.push(format!(
                "{count} snapshots can't follow collection {name} into another group, and expire with the recovery window: to keep them, restore it in its own database too"
            ));
            return Ok(());
        }
        let mut names = Vec::new();
        for snapshot in snapshots {
            let moved = catalog.move_snapshot(from, &snapshot.name, to).await;
            names.extend(moved.map_err(|failure| {
                failure.within(format_args!(
                    "collection {name} has its new state, but the previous one still has snapshot {}",
                    snapshot.name
                ))
            })?);
        }
        report.notes.push(format!(
            "collection {name} keeps its snapshots: {}",
            names.join(", ")
        ));
        Ok(())
    }

    /// Drops the snapshots of collections that can't be restored any more, and deletes the backups
    /// that belong to no snapshot.
    pub(crate) async fn remove_dropped_snapshots(&self) -> Result<(), Failure> {
        let catalog = &self.catalog;
        // The snapshots that an interrupted replacement has left with a dropped collection must not go with it.
        for replacement in catalog.replacements_lacking_snapshots().await? {
            if catalog.snapshot().maintains_id(replacement) {
                self.collect_snapshots(replacement).await?;
            }
        }
        let Ok(_none_is_made) = self.removal.try_write() else {
            return Ok(());
        };
        let Some(location) = self.own_backups.used_place().await? else {
            return Ok(());
        };
        let (backups, _) = location.names().await?;
        let mut snapshots = catalog.collection_snapshots(None).await?;
        let definitions = catalog.snapshot();
        let now_ms = self.clock.unix_ms();
        let mut dropped = BTreeSet::new();
        for &CollectionSnapshot { collection, .. } in &snapshots {
            // The definitions of this process may be behind.
            if definitions.collection(collection).is_none()
                && definitions.maintains_id(collection)
                && catalog.latest(collection).await?.is_none()
            {
                dropped.insert(collection);
            }
        }
        let expired = Box::pin(self.window.expired_drops(dropped)).await?;
        let is_orphan = |found: &mut CollectionSnapshot| {
            expired.contains(&found.collection) && found.pins_at(now_ms).next().is_none()
        };
        let orphans: Vec<_> = snapshots.extract_if(.., is_orphan).collect();
        for CollectionSnapshot {
            collection, name, ..
        } in orphans
        {
            catalog.drop_snapshot(collection, &name, now_ms).await?;
            tracing::warn!(%collection, snapshot = name, "a snapshot was dropped, because its collection was dropped and has left the recovery window");
        }
        for backup in backups {
            if snapshot_of(&backup).is_some_and(|id| snapshots.iter().all(|kept| kept.id != id)) {
                location.delete(&backup, &Progress::new(None)).await?;
                tracing::info!(backup, "the backup of a dropped snapshot was deleted");
            }
        }
        Ok(())
    }
}
