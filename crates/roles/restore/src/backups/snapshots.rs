//! Milvus-style snapshots: backups of one collection in the server's own store.
//!
//! The catalog has the name of a snapshot. Its backup is made before that is stored, and deleted
//! after it is gone. A snapshot is dropped with its collection, once no pin keeps it.

use holdfast_backup::Progress;
use holdfast_jobs::Claim;
use holdfast_meta::{
    CollectionSnapshot, FormatLevel, NameOf, check_name, snapshot_exists, snapshot_not_found,
};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::{
    Code, Failure,
    backup::{BackupName, BackupReport, BackupScope, NewBackup, NewSnapshot, RestoreSnapshot},
};

use super::{
    restore::{Naming, Selected},
    resume::note_branch,
};
use crate::RestoreService;

/// The backup of a snapshot has this name, followed by the snapshot's id.
const PREFIX: &str = "_snapshot.";
/// Maximum number of snapshots of one collection.
const SNAPSHOTS_MAX: usize = 1_000;

fn backup_of(id: i64) -> String {
    format!("{PREFIX}{id}")
}

fn snapshot_of(backup: &str) -> Option<i64> {
    let id = backup.strip_prefix(PREFIX)?.parse().ok()?;
    (backup_of(id) == backup).then_some(id)
}

/// Refuses to create or delete a backup whose name is reserved for snapshots.
pub(super) fn check_not_of_snapshot(
    BackupName { location, name }: &BackupName,
) -> Result<(), Failure> {
    match location.is_empty() && snapshot_of(name).is_some() {
        false => Ok(()),
        true => Err(Failure::invalid(format!(
            "backups with names like {name} belong to snapshots, and come and go with them: use create_snapshot and drop_snapshot"
        ))),
    }
}

impl RestoreService {
    pub(super) async fn create_snapshot(
        &self,
        new: &NewSnapshot,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let NewSnapshot {
            id,
            collection,
            name,
            description,
        } = new.clone();
        let catalog = &self.parts.catalog;
        let definitions = catalog.snapshot();
        definitions.require_level(FormatLevel::V2, "a snapshot")?;
        check_name(NameOf::Snapshot, &name)?;
        let meta = definitions.require_collection(collection)?;
        let others = catalog.collection_snapshots(Some(collection)).await?;
        match others.iter().find(|other| other.name == name) {
            Some(other) if other.id != id => return Err(snapshot_exists(&name)),
            None if others.len() >= SNAPSHOTS_MAX => {
                return Err(Failure::invalid(format!(
                    "collection {} has {SNAPSHOTS_MAX} snapshots: drop some first",
                    meta.name
                )));
            }
            _ => {}
        }
        let _not_removed = self.snapshot_lock.read().await;
        let (location, backup) = (self.own_backups.place().await?, backup_of(id));
        // An earlier run of this task may have made it.
        let backup = match location.read(&backup).await {
            Err(none) if none.code == Code::InvalidArgument => {
                let database = definitions.database_by_id(meta.database);
                let new = NewBackup {
                    backup: BackupName {
                        location: String::new(),
                        name: backup,
                    },
                    scopes: vec![BackupScope::Collection {
                        database: database.map(|found| found.name.clone()).unwrap_or_default(),
                        collection: meta.name.clone(),
                    }],
                    with_users: false,
                    is_full: false,
                    bytes_per_second: None,
                };
                self.create_own_backup(&new, progress, claim).await?
            }
            made => made?,
        };
        let Some(saved) = backup
            .collections
            .iter()
            .find(|saved| saved.meta.id == collection)
        else {
            let renamed = format!("collection {} was renamed meanwhile: try again", meta.name);
            return Err(Failure::new(Code::Conflict, renamed));
        };
        let snapshot = CollectionSnapshot {
            id,
            collection,
            name,
            description,
            ts: backup.ts,
            partitions: saved
                .meta
                .partitions
                .iter()
                .map(|p| p.name.clone())
                .collect(),
            pins: Vec::new(),
        };
        catalog.add_snapshot(&snapshot).await?;
        tracing::info!(%collection, snapshot = snapshot.name, backup = backup.name, "snapshot made");
        Ok(BackupReport::default())
    }

    pub(super) async fn restore_snapshot(
        &self,
        restore: &RestoreSnapshot,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let RestoreSnapshot {
            collection,
            name,
            to_database,
            to_collection,
        } = restore.clone();
        let to = CollectionName {
            database: to_database,
            collection: to_collection,
        };
        let before = self.published_before(claim).await?;
        if before.is_all {
            return Ok(before.report);
        }
        self.check_free(&to)?;
        let _not_given_up = self.branch_lock.read().await;
        let snapshot = self
            .parts
            .catalog
            .collection_snapshot(collection, &name)
            .await?;
        let snapshot = snapshot.ok_or_else(|| snapshot_not_found(&name))?;
        let location = self.own_backups.place().await?;
        let backup = location.read(&backup_of(snapshot.id)).await?;
        let [collection] = &*backup.collections else {
            return Err(Failure::new(
                Code::Corrupt,
                format!("backup {} is not that of snapshot {name}", backup.name),
            ));
        };
        // They are needed until the end, even if somebody drops the snapshot meanwhile.
        let _pin = self
            .pins
            .objects(location.check_objects(&backup, &[collection]).await?);
        let pinned = self.parts.clock.monotonic();
        let points = self.points_after(backup.ts).await?;
        let selected = Selected { collection, to };
        let (mut meta, _) = self
            .copy_collection(&location, &backup, &selected, &points, progress)
            .await?;
        self.check_shared_files(&meta, pinned).await?;
        // As in Milvus, it has no aliases and is not loaded.
        (meta.aliases, meta.load) = (Vec::new(), None);
        let noted = note_branch(collection.meta.id, meta.id, collection.rows);
        claim.add_to_checkpoint(&noted).await?;
        let mut report = BackupReport::default();
        let published = self.publish_as(
            &selected.to,
            Naming::New,
            meta,
            collection.rows,
            &mut report,
        );
        published.await?;
        Ok(report)
    }

    /// Drops the snapshots of dropped collections, and deletes the backups that belong to no
    /// snapshot.
    pub(crate) async fn remove_dropped_snapshots(&self) -> Result<(), Failure> {
        let catalog = &self.parts.catalog;
        let Ok(_none_is_made) = self.snapshot_lock.try_write() else {
            return Ok(());
        };
        let Some(location) = self.own_backups.used_place().await? else {
            return Ok(());
        };
        let (backups, _) = location.names().await?;
        let mut snapshots = catalog.collection_snapshots(None).await?;
        let (definitions, now_ms) = (catalog.snapshot(), self.wall_clock().unix_ms());
        let is_orphan = |found: &mut CollectionSnapshot| {
            definitions.collection(found.collection).is_none()
                && found.pins_at(now_ms).next().is_none()
        };
        let orphans: Vec<_> = snapshots.extract_if(.., is_orphan).collect();
        for orphan in orphans {
            // The definitions of this process may be behind.
            match catalog.latest(orphan.collection).await? {
                Some(_) => snapshots.push(orphan),
                None => {
                    catalog
                        .drop_snapshot(orphan.collection, &orphan.name, now_ms)
                        .await?;
                }
            }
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
