//! Restores collections from a backup.
//!
//! Everything is copied and verified first, as collections that are invisible to clients. Only then is
//! each one published.

use std::collections::HashMap;

use holdfast_backup::{BackedUpCollection, Backup, Hold, Location, Progress};
use holdfast_jobs::Claim;
use holdfast_meta::{CollectionMeta, NameOf, check_name};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_proto::backup::{BackupReport, BackupScope, Restore, logins_to_wire};
use holdfast_storage::space::SpaceReservation;
use holdfast_types::{ChannelId, Code, Failure, Lsn, backup::Logins, counted};

use super::{
    Backups,
    databases::databases,
    partial::{all_damaged, check_selected},
    publish::{Destination, Naming, settle_ttl},
    restore_users,
    resume::note_copies,
    users_of,
};

/// A collection that is restored.
pub(super) struct Selected<'b> {
    pub(super) collection: &'b BackedUpCollection,
    pub(super) to: CollectionName,
    pub(super) naming: Naming,
}

impl Backups {
    pub(super) async fn restore_backup(
        &self,
        restore: &Restore,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let location = self.open_location(&restore.backup().location).await?;
        let mut backup = location.read(&restore.backup().name).await?;
        self.access.check_restorable(backup.logins)?;
        backup.rename_root_keys(&self.catalog).await?;
        let hold = self.hold_backup(&location, &backup, claim).await;
        let restored =
            Box::pin(self.restore_held(location, backup, restore, progress, claim)).await;
        if let Some(hold) = hold {
            hold.release().await;
        }
        restored
    }

    /// Places a hold that keeps all servers from deleting a backup. Returns `None` if it can't, as
    /// on an isolated server, which only reads its source's locations.
    pub(super) async fn hold_backup(
        &self,
        location: &Location,
        backup: &Backup,
        claim: &Claim,
    ) -> Option<Hold> {
        self.catalog
            .check_may_write_to(location.name())
            .await
            .ok()?;
        let job = claim.job();
        location
            .hold(&backup.name, &format!("{}-{}", job.created_ms, job.id))
            .await
    }

    /// Reserves disk space for restoring `bytes` of a backup. A backup in the server's own store
    /// needs none, because its files are shared.
    pub(super) async fn reserve_space_for(
        &self,
        location: &Location,
        bytes: u64,
    ) -> Result<SpaceReservation, Failure> {
        let copied = if location.is_own() { 0 } else { bytes };
        self.store
            .reserve_space(copied)
            .await
            .map_err(|failure| failure.within("the backup does not fit"))
    }

    async fn restore_held(
        &self,
        location: Location,
        backup: Backup,
        restore: &Restore,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        // While this lock is held, any unfinished restore is an orphan.
        let _one_at_a_time = claim.lock(&self.restore_lock).await;
        self.give_up_unfinished().await?;
        let mut report = BackupReport {
            source_logins: logins_to_wire(backup.logins),
            ..BackupReport::default()
        };
        let selected = select(&backup, restore)?;
        let selected = self.skip_published(selected, &mut report, claim).await?;
        // Checked before hours of copying, not only afterwards.
        for Selected { to, naming, .. } in &selected {
            check_name(NameOf::Database, &to.database)?;
            check_name(NameOf::Collection, &to.collection)?;
            self.check_may_take(to, *naming)?;
        }
        let users = if restore.with_users {
            users_of(&backup)?
        } else {
            None
        };
        progress.enter("checking");
        report.damage = backup.lacks(restore.scope.as_ref());
        let (mut selected, objects) =
            check_selected(&location, &backup, selected, &mut report).await?;
        // Pin the objects until the restore ends, even if somebody deletes the backup meanwhile.
        let _pin = self.pinning.pins.objects(objects);
        let pinned = self.clock.monotonic();
        let bytes = selected.iter().map(|it| it.collection.bytes).sum();
        let _space = self.reserve_space_for(&location, bytes).await?;
        Box::pin(self.restore_encrypted_databases(
            &location,
            &backup,
            restore,
            &mut selected,
            &mut report,
        ))
        .await?;
        self.window.note_jump_to(backup.ts).await?;
        let points = self.points_after(backup.ts).await?;
        location.announce_restore(&backup, selected.iter().map(|it| it.collection), progress);
        let mut ready: Vec<(Selected<'_>, CollectionMeta)> = Vec::with_capacity(selected.len());
        for selected in selected {
            let restored = self.copy_collection(&location, &backup, &selected, &points, progress);
            let (mut meta, note) = match Box::pin(restored).await {
                Err(failure) if failure.code == Code::Corrupt => {
                    report.damage.push(
                        backup
                            .leave_out(selected.collection, failure.message)
                            .to_string(),
                    );
                    continue;
                }
                restored => restored?,
            };
            report
                .notes
                .extend(settle_ttl(&mut meta, restore.drops_ttl));
            self.check_shared_files(&meta, pinned).await?;
            report.notes.extend(note);
            ready.push((selected, meta));
        }
        if ready.is_empty() && report.restored.is_empty() && !report.damage.is_empty() {
            return Err(all_damaged(&report.damage));
        }
        progress.enter("publishing");
        note_copies(&ready, claim).await?;
        let access = &self.access;
        if restore.scope.is_none() && backup.logins == Logins::On {
            access.note_logins().await?;
        }
        self.restore_plain_databases(&backup, restore, &mut report)
            .await?;
        for (selected, meta) in ready {
            let source = selected.collection.meta.id;
            let id = meta.id;
            let published = self.publish(selected, meta, &mut report).await;
            published.map_err(|failure| match report.restored.len() {
                0 => failure,
                done => failure.within(format_args!(
                    "after restoring {}",
                    counted(done, "collection")
                )),
            })?;
            self.inherit_snapshots(source, id, claim, &mut report)
                .await?;
        }
        if restore.with_users {
            let notes = restore_users(access, users.as_ref()).await;
            let notes =
                notes.map_err(|f| f.within("all collections were restored, but not all users"))?;
            report.notes.extend(notes);
        }
        Ok(report)
    }

    pub(super) async fn copy_collection(
        &self,
        location: &Location,
        backup: &Backup,
        selected: &Selected<'_>,
        points: &HashMap<ChannelId, Lsn>,
        progress: &Progress,
    ) -> Result<(CollectionMeta, Option<String>), Failure> {
        let collection = selected.collection;
        let placement = self.place(&collection.meta, &selected.to, points)?;
        let target = self.restore_target();
        let verifier = self.scrub.verifier();
        let mut lost = Vec::new();
        // Only shared files need this check: copying verifies the files of other backups.
        if location.is_own() {
            let files = location.files(collection).await?;
            lost = Box::pin(verifier.verify_files(files.iter().collect())).await?;
        }

        let restored = location.restore(backup, collection, &target, &placement, progress);
        let mut meta = restored.await?;
        let database = backup.database_of(collection);
        meta.assigned_id = self.restored_id(database, &collection.meta, &selected.to);
        verifier.remove_indexes(&meta, &lost).await?;
        Ok(self.fit_load(meta))
    }

    /// Gives a collection from a backup its name, and starts serving it.
    pub(super) async fn publish(
        &self,
        selected: Selected<'_>,
        meta: CollectionMeta,
        report: &mut BackupReport,
    ) -> Result<(), Failure> {
        let Selected {
            collection,
            to,
            naming,
        } = selected;
        let published = self.publish_as(&to, naming, meta, collection.rows, report);
        published.await
    }
}

/// The collections selected for a restore, with their new names.
fn select<'b>(backup: &'b Backup, restore: &Restore) -> Result<Vec<Selected<'b>>, Failure> {
    let Restore {
        scope,
        to_database,
        to_collection,
        ..
    } = restore;
    let destination = Destination::of(
        scope.as_ref(),
        to_database.as_deref(),
        to_collection.as_deref(),
        restore.drops_ttl,
        restore.replaces,
    )?;
    let mut selected = Vec::new();
    for collection in &backup.collections {
        let database = backup.database_of(collection);
        let name = &collection.meta.name;
        if scope
            .as_ref()
            .is_none_or(|scope| scope.contains(database, name))
        {
            selected.push(Selected {
                collection,
                to: destination.name_of(database, name),
                naming: destination.naming,
            });
        }
    }
    let lacking = backup.lacks(scope.as_ref());
    if selected.is_empty() && !lacking.is_empty() {
        return Err(all_damaged(&lacking).within("restore an older backup"));
    }
    let what = match scope.as_ref().map(BackupScope::names) {
        Some((database, Some(collection))) if selected.is_empty() => {
            format!("collection {collection} of database {database}")
        }
        Some((database, None)) if databases(backup, restore).next().is_none() => {
            format!("database {database}")
        }
        _ => return Ok(selected),
    };
    let refused = format!("backup {} has no {what}", backup.name);
    Err(Failure::invalid(refused))
}
