//! What goes wrong before the operator asks for the verdict.

use std::fmt;

use bytes::Bytes;

use super::{
    copies::{Class, CopyKind},
    deployment::{Alteration, Contents, Deployment, LOCATION},
};
use crate::{
    Done,
    disasters::{RECOVERY_TIME, backups, objects::Objects, timelines::copy_of},
    model::{Table, View},
    now,
    rows::{self, Row},
};

/// Something that may leave a copy with less than it seems to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mishap {
    /// One object of a class is deleted, or all of them.
    Loss(CopyKind, Class),
    /// One object of a class is altered, or all of them.
    Damage(CopyKind, Class),
    /// The server goes back to a volume snapshot, and abandons the rows that were written since.
    /// The copy is usually away from then on, until just before the verdict.
    SnapshotBeforeWrites(CopyKind),
    /// Like that, but the server abandons a restored collection, of which no log has a record.
    SnapshotBeforeRestore(CopyKind),
    Trim,
    /// A site boots with a clock that is ahead, works, and boots with the right time.
    ClockAhead,
    /// A site boots with a clock that is behind, and may stay so.
    ClockBehind,
    /// Old rows are restored after the last backup, and their own backup is deleted.
    Restore,
    BackupWithoutUsers,
    BackupOfOneCollection,
}

impl Mishap {
    /// The loss and the damage of each class of objects, with the copy that has them.
    pub(super) fn to_objects() -> Vec<(CopyKind, Self)> {
        let mut all = Vec::new();
        for mishap in [Self::Loss, Self::Damage] {
            for copy in CopyKind::ALL {
                all.extend(copy.classes().iter().map(|it| (copy, mishap(copy, *it))));
            }
        }
        // These have the rows, and the other mishap often hides their loss, so they get more attempts.
        for (copy, class) in [
            (CopyKind::SecondBucket, Class::Archive),
            (CopyKind::Standby, Class::Segments),
        ] {
            all.extend([(copy, Self::Loss(copy, class)); 4]);
        }
        all
    }

    /// The other mishaps, with each copy that they may spoil.
    pub(super) fn to_history() -> Vec<(CopyKind, Self)> {
        use CopyKind::{Backup, SecondBucket};
        let mut all = Vec::new();
        for copy in CopyKind::ALL {
            let mishaps = [
                Self::SnapshotBeforeWrites(copy),
                Self::SnapshotBeforeRestore(copy),
                Self::Restore,
                Self::Trim,
                Self::ClockAhead,
                Self::ClockBehind,
            ];
            all.extend(mishaps.map(|mishap| (copy, mishap)));
        }
        all.push((Backup, Self::BackupWithoutUsers));
        all.push((Backup, Self::BackupOfOneCollection));
        // Whether a second bucket is deceived depends on much else, so this gets more attempts.
        all.extend([(SecondBucket, Self::SnapshotBeforeWrites(SecondBucket)); 3]);
        all.push((SecondBucket, Self::SnapshotBeforeRestore(SecondBucket)));
        all
    }

    /// The class of objects that the mishap hits, if any.
    pub(super) fn class(self) -> Option<Class> {
        match self {
            Self::Loss(_, class) | Self::Damage(_, class) => Some(class),
            _ => None,
        }
    }

    pub(super) fn is_snapshot(self) -> bool {
        matches!(
            self,
            Self::SnapshotBeforeWrites(_) | Self::SnapshotBeforeRestore(_)
        )
    }

    /// Causes the mishap. Returns false if the copy has no objects that it could hit.
    pub(super) async fn happen(self, deployment: &mut Deployment) -> anyhow::Result<bool> {
        match self {
            Self::Loss(copy, class) | Self::Damage(copy, class) => {
                let names = Box::pin(deployment.choose_objects(copy, class)).await?;
                let is_lost = self == Self::Loss(copy, class);
                for name in &names {
                    deployment.hit(copy, name, is_lost)?;
                }
                // A check can find a loss by itself, but altered bytes only if they are read.
                // What a standby site has found must also reach the primary.
                if (!is_lost || copy == CopyKind::Standby) && deployment.cx.chance(0.5) {
                    Box::pin(deployment.read(copy)).await?;
                }
                return Ok(!names.is_empty());
            }
            Self::SnapshotBeforeWrites(copy) => Box::pin(deployment.abandon_rows(copy)).await?,
            Self::SnapshotBeforeRestore(copy) => Box::pin(deployment.abandon_restore(copy)).await?,
            Self::Trim => deployment.must(&["store", "trim", "--keep", "0s"]).await?,
            Self::ClockAhead => Box::pin(deployment.boot_with_wrong_clock(1)).await?,
            Self::ClockBehind => Box::pin(deployment.boot_with_wrong_clock(-1)).await?,
            Self::Restore => Box::pin(deployment.restore_old_rows()).await?,
            Self::BackupWithoutUsers => {
                Box::pin(deployment.back_up_a_part(&["--no-users"])).await?;
            }
            Self::BackupOfOneCollection => {
                let name = deployment.flushed.name();
                Box::pin(deployment.back_up_a_part(&["--collection", &name])).await?;
            }
        }
        Ok(true)
    }
}

impl fmt::Display for Mishap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Loss(copy, class) => write!(f, "lost {class:?} in {copy}"),
            Self::Damage(copy, class) => write!(f, "damaged {class:?} in {copy}"),
            Self::SnapshotBeforeWrites(copy) => write!(f, "a snapshot without rows of {copy}"),
            Self::SnapshotBeforeRestore(copy) => {
                write!(f, "a snapshot without a collection of {copy}")
            }
            Self::Trim => f.write_str("a trim"),
            Self::ClockAhead => f.write_str("a clock that is ahead"),
            Self::ClockBehind => f.write_str("a clock that is behind"),
            Self::Restore => f.write_str("a restore"),
            Self::BackupWithoutUsers => f.write_str("a backup without users"),
            Self::BackupOfOneCollection => f.write_str("a backup of one collection"),
        }
    }
}

/// Each volume of a standalone server, with its snapshot.
type Snapshot = Vec<(Objects, Objects)>;

impl Deployment {
    /// Chooses one object of a class, or all. If there is none, clients work until there is one.
    async fn choose_objects(
        &mut self,
        copy: CopyKind,
        class: Class,
    ) -> anyhow::Result<Vec<String>> {
        let objects = self.objects(copy)?;
        for _ in 0..4 {
            let mut names = Vec::from_iter(objects.list());
            names.retain(|name| copy.class_of(&objects, name) == class);
            if !names.is_empty() {
                let one = vec![self.cx.pick(&names)?.clone()];
                return Ok(if self.cx.chance(0.7) { names } else { one });
            }
            self.flush_rows_and_deletes().await?;
            self.cx.sleep(2000..3000).await;
        }
        Ok(Vec::new())
    }

    /// Deletes an object. Or flips one of its bits, or cuts it short.
    fn hit(&mut self, copy: CopyKind, name: &str, is_lost: bool) -> Done {
        let objects = self.objects(copy)?;
        let class = copy.class_of(&objects, name);
        let mut bytes = objects.get(name).unwrap_or_default().to_vec();
        let at = self.cx.range(0..bytes.len().max(1));
        match bytes.get_mut(at) {
            Some(byte) if self.cx.chance(0.7) => *byte ^= 1,
            Some(_) => bytes.truncate(at),
            None => bytes.push(0),
        }
        let bytes = (!is_lost).then(|| Bytes::from(bytes));
        let verb = if is_lost { "deletes" } else { "alters" };
        self.cx.note(format_args!("{verb} {name}"));
        objects.set(name, bytes.clone())?;
        if copy == CopyKind::SecondBucket && self.abandoned_history.is_some() {
            self.abandoned_history = Some(self.history_in_second_bucket());
        }
        self.alterations.extend(bytes.map(|bytes| Alteration {
            copy,
            class,
            name: name.to_owned(),
            bytes,
            at: now(),
        }));
        Ok(())
    }

    /// The operator has the copy read, and ignores the result. The verdict must not.
    async fn read(&mut self, copy: CopyKind) -> Done {
        if self.is_away(copy) {
            return Ok(());
        }
        let began = now();
        let scrub = ["store", "scrub", "--local"];
        match copy {
            CopyKind::SecondBucket => drop(self.cx.admin(0, &scrub).await?),
            CopyKind::Standby => drop(self.cx.admin(1, &scrub).await?),
            CopyKind::Backup => {
                for backup in self.backups() {
                    self.cx.admin(0, &["backup", "verify", &backup]).await?;
                }
            }
        }
        self.last_read.insert(copy, began);
        Ok(())
    }

    async fn abandon_rows(&mut self, copy: CopyKind) -> Done {
        let snapshot = self.take_snapshot().await?;
        let before = self.history_in_second_bucket();
        let table = self.flushed.clone();
        let client = self.cx.client_at(0)?;
        let count = self.cx.range(1..6);
        // The model is not told, so these rows are foreign wherever they appear.
        for _ in 0..count {
            let key = self.cx.model.serial();
            self.cx.note(format_args!("will abandon row {key}"));
            let request = request!(InsertRequest for table {
                fields_data: rows::to_columns(&[Row::new(key, key, &[])], table.spec),
                num_rows: 1,
            });
            client.call::<()>("Insert", request).await?;
        }
        client.flush(&table).await?;
        let away = self.cx.chance(0.85).then_some(copy);
        self.go_back(&snapshot, &before, away).await?;
        // The same calls give files of the same names and sizes.
        let client = self.cx.client_at(0)?;
        for _ in 0..count {
            client.write_keys(&table, &[self.cx.model.serial()]).await?;
        }
        client.flush(&table).await
    }

    async fn abandon_restore(&mut self, copy: CopyKind) -> Done {
        let table = self.flushed.clone();
        let backup = self.back_up_aside(&table).await?;
        let snapshot = self.take_snapshot().await?;
        let before = self.history_in_second_bucket();
        // The model is not told, so this collection is foreign wherever it appears.
        self.restore(&table, &backup, &self.cx.new_name("abandoned"))
            .await?;
        let away = self.cx.chance(0.3).then_some(copy);
        self.go_back(&snapshot, &before, away).await?;
        self.cx.sleep(2000..4000).await;
        self.ask().await?;
        // The metadata gets to a later revision than the abandoned one.
        for _ in 0..5 {
            self.create_table().await?;
        }
        Ok(())
    }

    /// Stops the server, copies its volumes, and starts it again.
    async fn take_snapshot(&self) -> anyhow::Result<Snapshot> {
        let site = self.cx.site(0);
        // The copies get all that the snapshot has.
        self.cx.sleep(2000..3000).await;
        site.kill();
        self.cx.sleep(100..200).await;
        let mut volumes = vec![Objects::Folder(site.nodes[0].data_dir())];
        volumes.extend(site.bucket.as_ref().map(|_| Objects::first(&site)));
        let mut snapshot = Snapshot::new();
        for volume in volumes {
            let (copy, _) = copy_of(&self.cx, &volume)?;
            snapshot.push((volume, copy));
        }
        self.start_site(0).await?;
        Ok(snapshot)
    }

    /// Lets the copies get the present history, and then starts the server from the snapshot.
    /// `before` is what the second bucket had at the snapshot.
    async fn go_back(
        &mut self,
        snapshot: &Snapshot,
        before: &Contents,
        away: Option<CopyKind>,
    ) -> Done {
        Box::pin(self.back_up()).await?;
        self.cx.sleep(4000..5000).await;
        self.cx.site(0).kill();
        self.cx.sleep(100..200).await;
        let history = self.history_in_second_bucket();
        if history != *before {
            self.abandoned_history.get_or_insert(history);
        }
        if let Some(copy) = away {
            self.send_away(copy);
        }
        self.cx.note("goes back to the snapshot");
        for (volume, copy) in snapshot {
            copy.copy_to(volume)?;
        }
        // What the server has read since, it has forgotten.
        self.last_read.retain(|copy, _| *copy == CopyKind::Standby);
        self.start_site(0).await
    }

    /// `sign` is 1 for a clock that is ahead, and -1 for one that is behind.
    async fn boot_with_wrong_clock(&mut self, sign: i64) -> Done {
        let has_standby = self.has(CopyKind::Standby) && !self.is_away(CopyKind::Standby);
        let site = usize::from(has_standby && self.cx.chance(0.5));
        let seconds = sign * self.cx.pick([30, 600, 86_400])?;
        self.cx.expect_wrong_clock();
        self.boot(site, seconds).await?;
        Box::pin(self.work()).await?;
        Box::pin(self.back_up()).await?;
        if sign > 0 || self.cx.chance(0.5) {
            self.boot(site, 0).await?;
        }
        Ok(())
    }

    /// Boots all machines of a site, whose clocks are then wrong by so many seconds.
    async fn boot(&self, index: usize, seconds: i64) -> Done {
        let site = self.cx.site(index);
        self.cx.note(format_args!(
            "{} boots with a clock that is off by {seconds} s",
            site.name
        ));
        for machine in site.machines() {
            machine.set_clock(seconds * 1000, 0);
            machine.lose_power();
        }
        site.kill();
        self.cx.sleep(100..200).await;
        self.start_site(index).await
    }

    async fn restore_old_rows(&mut self) -> Done {
        let cx = self.cx.clone();
        let old = self.create_table().await?;
        let keys = Vec::from_iter(0..cx.range(1..20));
        cx.client_at(0)?.write_keys(&old, &keys).await?;
        let written = now();
        let backup = self.back_up_aside(&old).await?;
        self.drop_table(&old).await?;
        cx.sleep(3000..4000).await;
        Box::pin(self.back_up()).await?;

        let name = cx.new_name("restored");
        let contents = cx.model.contents(&old, &View::between(written, written));
        let table = cx.model.add_table("default", &name, old.spec, contents);
        let restoring = self.restore(&old, &backup, &name);
        self.define(&table.to_string(), Some(1), restoring).await?;
        self.restored.push((table, written));
        self.must(&["backup", "delete", &backup]).await
    }

    /// Backs one collection up in a folder that protects nothing, and returns the backup's path.
    async fn back_up_aside(&self, table: &Table) -> anyhow::Result<String> {
        let cx = &self.cx;
        let path = format!("{}/{}", backups::folder(cx), cx.new_name("aside"));
        let args = ["backup", "create", &path, "--collection", &table.name()];
        cx.retry(RECOVERY_TIME, async || self.must(&args).await)
            .await?;
        Ok(path)
    }

    async fn restore(&self, table: &Table, backup: &str, name: &str) -> Done {
        let source = table.name();
        let args = ["restore", "collection", &source, "--from", backup];
        self.must(&[&args[..], &["--as", name]].concat()).await
    }

    /// From now on, backups are made with these flags. The complete ones may be deleted.
    async fn back_up_a_part(&mut self, flags: &[&str]) -> Done {
        self.bring_back(CopyKind::Backup);
        let earlier = self.backups();
        self.remove_schedule().await?;
        if self.cx.chance(0.6) {
            for backup in earlier {
                // An earlier mishap may have damaged it.
                self.cx.admin(0, &["backup", "delete", &backup]).await?;
            }
        }
        self.create_user().await?;
        self.cx.sleep(2000..3000).await;
        self.cx.note(format_args!("backs a part up to {LOCATION}"));
        Box::pin(self.begin_backups(flags)).await
    }
}
