//! Making, listing, verifying and deleting backups.

use std::time::Duration;

use holdfast_backup::{Backup, Lifecycle, Location, Progress, create::VERIFIED_BYTES_MAX};
use holdfast_jobs::Claim;
use holdfast_proto::backup::{BackupName, BackupReport, ListBackups, NewBackup};
use holdfast_types::{Code, Failure, Timestamp};

use super::{Backups, snapshots::check_not_of_snapshot};
use crate::{
    exports::PinnedState,
    locations::{self, OWN_STORE, remember_location},
};

/// How long a failed backup waits for its location, which may be why it has failed.
const ABANDON_WAIT: Duration = Duration::from_secs(10);

impl Backups {
    pub(super) async fn create_backup(
        &self,
        new: &NewBackup,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        let BackupName { location, name } = new.backup();
        check_not_of_snapshot(new.backup())?;
        self.catalog.check_may_write_to(location).await?;
        let mut revision = self.catalog.due_events().await?.revision;
        let mut began_ms = Some(self.clock.unix_ms());
        let made = match location.as_str() {
            OWN_STORE => self.create_own_backup(new, progress, claim).await,
            _ => self.create_copied_backup(new, progress, claim).await,
        };
        let (backup, note) = match made {
            Err(failure) if claim.is_resumed() => {
                // Nothing says when the earlier attempt began.
                revision = 0;
                began_ms = None;
                let made = self.made_before(new.backup(), claim).await;
                (made.ok_or(failure)?, None)
            }
            made => made?,
        };
        let summary = backup.summary();
        if location != OWN_STORE && new.scopes.is_empty() {
            let is_verified = new.is_full || summary.bytes <= VERIFIED_BYTES_MAX;
            self.catalog
                .record_backup(new.backup(), backup.ts, |record| {
                    record.has_everything = backup.left_out.is_empty();
                    record.revision = revision;
                    record.verified_ms = began_ms.filter(|_| is_verified);
                    record.requested_ms = Some(claim.job().created_ms);
                })
                .await?;
        }
        tracing::info!(
            backup = name, location, ts = %backup.ts, bytes = summary.bytes,
            copied = progress.now().bytes_copied, collections = summary.collections.len(), "backup made"
        );
        let own_disk = locations::own_disk_note(&self.locations, location).await;
        Ok(BackupReport {
            backups: vec![summary],
            damage: backup.lacks(None),
            notes: note.into_iter().chain(own_disk).collect(),
            ..BackupReport::default()
        })
    }

    /// Makes a backup that copies its objects to a location. Also returns a note about the
    /// location's lifecycle rules, if any.
    async fn create_copied_backup(
        &self,
        new: &NewBackup,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<(Backup, Option<String>), Failure> {
        let BackupName { location, name } = new.backup();
        let opened = self.open_for_backups(location).await;
        let location = opened.inspect_err(|_| self.watch_location(location))?;

        let mut begun = location.begin(name).await?;
        let lifecycle = self.locations.lifecycle(location.name()).await;
        // Lifecycle rules count from when an object was written, so reused objects would expire
        // before this backup.
        if new.is_full || matches!(lifecycle, Lifecycle::Removes(_)) {
            begun = begun.in_full();
        }
        progress.enter("reading the state");
        // The state's timestamp is chosen after this, so the backup has these records.
        let ends = self.log_ends().await?.into_values();
        begun.last_records = ends.map(|(last, _)| last).collect();
        let (PinnedState { state, pins, .. }, left_out) = self.state_now(new).await?;
        begun.left_out = left_out;
        claim.add_to_checkpoint(&[state.ts.0]).await?;
        remember_location(self.manifests.meta(), location.name()).await?;
        let made = Box::pin(self.copy_intact(&location, begun, state, progress)).await;
        drop(pins);
        let note = match lifecycle {
            Lifecycle::Removes(rules) => Some(format!(
                "{rules}: from then on this backup can't be restored as it is. It shares no objects with older backups, which would go earlier"
            )),
            Lifecycle::Unknown(why) if !new.is_full => Some(format!(
                "{why}. A rule that deletes or archives old objects would ruin this backup, which shares objects with older ones: allow s3:GetLifecycleConfiguration, or use --full"
            )),
            Lifecycle::Keeps | Lifecycle::Unknown(_) => None,
        };
        Ok((made?, note))
    }

    /// Keeps a failed or cancelled backup from holding up deletions at its location.
    pub(super) async fn abandon_backup(&self, BackupName { location, name }: &BackupName) {
        // Unfinished backups in the server's own store are withdrawn before each garbage
        // collection.
        if location == OWN_STORE {
            return;
        }
        let abandoning = async { self.open_location(location).await?.abandon(name).await };
        if let Ok(Err(error)) = tokio::time::timeout(ABANDON_WAIT, abandoning).await {
            tracing::debug!(backup = name, %error, "a failed backup stays unfinished");
        }
    }

    pub(super) async fn list_backups(&self, list: &ListBackups) -> Result<BackupReport, Failure> {
        let location = self.open_location(&list.location).await?;
        match (&list.name, &list.plan) {
            (name, None) => location.listing(name.as_deref()).await,
            (Some(name), Some(options)) => {
                let backup = location.read(name).await?;
                Box::pin(self.plan_restore(&location, &backup, options.with_users)).await
            }
            (None, Some(_)) => Err(Failure::invalid("plan: name the backup to plan for")),
        }
    }

    pub(super) async fn verify_backup(
        &self,
        backup: &BackupName,
        progress: &Progress,
    ) -> Result<BackupReport, Failure> {
        let location = self.open_location(&backup.location).await?;
        let began_ms = self.clock.unix_ms();
        let report = location.verification(&backup.name, progress).await?;
        if !report.damage.is_empty() {
            self.record_test(backup, &report).await?;
        } else if !location.is_own() {
            for verified in &report.backups {
                let ts = Timestamp(verified.timestamp);
                self.catalog
                    .record_backup(backup, ts, |record| record.verified_ms = Some(began_ms))
                    .await?;
            }
        }
        Ok(report)
    }

    /// Remembers the result of a test restore, or the damage that a verification has found.
    pub(super) async fn record_test(
        &self,
        backup: &BackupName,
        report: &BackupReport,
    ) -> Result<(), Failure> {
        let now_ms = self.clock.unix_ms();
        // Other backups may share what is damaged.
        self.inspections.forget_backups();
        for tested in &report.backups {
            self.catalog
                .record_backup(backup, Timestamp(tested.timestamp), |record| {
                    record.damage = report.damage.first().cloned();
                    record.passed_ms = record.damage.is_none().then_some(now_ms);
                })
                .await?;
        }
        Ok(())
    }

    pub(super) async fn delete_backup(
        &self,
        backup: &BackupName,
        progress: &Progress,
        claim: &Claim,
    ) -> Result<BackupReport, Failure> {
        check_not_of_snapshot(backup)?;
        let BackupName { location, name } = backup;
        self.catalog.check_may_write_to(location).await?;
        let location = self.open_location(location).await?;
        if location.is_held(name, self.clock.unix_ms()).await? {
            return Err(Failure::invalid(format!(
                "backup {name} is being restored: wait for that, or cancel it. If its server is gone, wait half an hour, or remove the files {name}/hold-* from {}",
                location.name()
            )));
        }
        let ts = location.read(name).await.ok().map(|it| it.ts);
        for record in self.catalog.backup_records().await? {
            if record.backup == *backup || Some(record.ts) == ts {
                self.catalog.forget_backup(record.ts).await?;
            }
        }
        location.delete_staged_files(self.clock.unix_ms()).await?;
        let deleted = match location.delete(name, progress).await {
            Err(gone) if gone.code == Code::InvalidArgument && claim.is_resumed() => {
                return Ok(BackupReport {
                    notes: vec![format!("after an interruption: {gone}")],
                    ..BackupReport::default()
                });
            }
            deleted => deleted?,
        };
        tracing::info!(
            backup = name,
            location = location.name(),
            objects = deleted.objects,
            bytes = deleted.bytes,
            "backup deleted"
        );
        Ok(BackupReport {
            damage: deleted.left.into_iter().collect(),
            ..BackupReport::default()
        })
    }

    /// Opens a location for new backups.
    pub(super) async fn open_for_backups(&self, location: &str) -> Result<Location, Failure> {
        let meta = self.manifests.meta();
        locations::open_for_backups(&self.locations, meta, location).await
    }

    /// Opens an existing backup location.
    pub(crate) async fn open_location(&self, location: &str) -> Result<Location, Failure> {
        locations::open_existing(&self.locations, &self.own_backups, location).await
    }
}
