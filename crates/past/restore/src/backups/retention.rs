//! Which backups of a schedule have expired. The rules of the schedule say how many stay; this module
//! makes sure that the last good copy is among them.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_backup::{Backup, Location};
use holdfast_meta::{Retention, Schedule, ScheduleStatus};
use holdfast_proto::backup::BackupName;
use holdfast_types::{Code, Failure};

use super::Backups;

/// What retention knows about a complete backup.
#[derive(Debug, Default)]
struct Candidate {
    /// The collections that the backup has, and those that it left out, by database and name.
    has: BTreeSet<(String, String)>,
    lacks: BTreeSet<(String, String)>,
    /// Whether the backup is damaged, or lacks most rows of an earlier one.
    is_suspect: bool,
    has_passed_test: bool,
}

impl Candidate {
    fn of(backup: &Backup) -> Self {
        Self {
            has: backup
                .collections
                .iter()
                .map(|it| (backup.database_of(it).to_owned(), it.meta.name.clone()))
                .collect(),
            lacks: backup
                .left_out
                .iter()
                .map(|it| (it.database.clone(), it.collection.clone()))
                .collect(),
            ..Self::default()
        }
    }

    fn is_good(&self) -> bool {
        self.lacks.is_empty() && !self.is_suspect
    }

    /// Whether the rules of retention count this backup, which began at `ms`. The last backup that
    /// the schedule has noted as good began at `good_ms`.
    fn is_counted(&self, ms: u64, good_ms: u64) -> bool {
        // A later backup has not been checked for lost rows yet, and might displace the last one
        // that has them. Partial backups never advance `good_ms`, so without their exception they
        // would pile up for as long as a collection is damaged.
        ms <= good_ms || !self.lacks.is_empty()
    }
}

/// The server that a backup names as its maker.
#[derive(Clone, Copy)]
enum Maker {
    ThisServer,
    AnotherServer,
    /// The backup names no server, or its document can't be read.
    Unknown,
}

/// Whether a schedule that was created at `created_ms` may let the backup from `ms` expire.
fn belongs_to_schedule(maker: Maker, ms: u64, created_ms: u64, forgotten_ms: &[u64]) -> bool {
    // This server has gone back to a state from before a forgotten backup, which may be the only
    // copy of the writes in between.
    if forgotten_ms.contains(&ms) {
        return false;
    }
    match maker {
        Maker::ThisServer => true,
        // A new server with the same schedule would delete the backups of the one that it replaces.
        Maker::AnotherServer => false,
        // A backup from before the schedule may be another server's. If later ones did not count
        // either, a backup with a damaged document would never expire.
        Maker::Unknown => began_since(ms, created_ms),
    }
}

/// Whether a backup whose name has the time `ms` began at or after `since_ms`.
fn began_since(ms: u64, since_ms: u64) -> bool {
    // Names have a resolution of one second. Compared by milliseconds, a backup would seem older
    // than the moment at which it began.
    ms / 1_000 >= since_ms / 1_000
}

/// Returns the times of the expired backups. Only a good backup displaces another good one. The
/// newest backup that passed a test is kept, and so is the last one with a collection that the
/// newest backup left out.
fn expired(retention: &Retention, backups: &BTreeMap<u64, Candidate>) -> Vec<u64> {
    let good = backups
        .iter()
        .filter(|(_, it)| it.is_good())
        .map(|(ms, _)| *ms);
    let expired_good = retention.expired(&good.collect());
    let mut expired = retention.expired(&backups.keys().copied().collect());
    // If a good backup could expire by the count of all backups, a run of partial or suspect ones
    // would displace every good one.
    expired.retain(|ms| !backups[ms].is_good() || expired_good.contains(ms));

    // While a collection is left out, earlier backups may have its only intact rows. Only the
    // newest backup is asked, so that a collection which was dropped since keeps none.
    let left_out = backups
        .values()
        .next_back()
        .into_iter()
        .flat_map(|it| &it.lacks);
    let last_copies =
        left_out.filter_map(|name| backups.iter().rfind(|(_, it)| it.has.contains(name)));
    // Later backups look good, but no restore has shown that they are.
    let tested = backups.iter().rfind(|(_, it)| it.has_passed_test);
    for (kept, _) in last_copies.chain(tested) {
        expired.retain(|ms| ms != kept);
    }
    expired
}

impl Backups {
    /// Returns the next backup of a schedule to delete. Only partial backups and those older than
    /// the newest good one qualify, and never one that any server is using or that another server
    /// completed.
    pub(super) async fn next_expired(
        &self,
        schedule: &Schedule,
        status: &ScheduleStatus,
    ) -> Result<Option<BackupName>, Failure> {
        let location = self
            .open_location(&schedule.template.backup().location)
            .await?;
        let (mut complete, unfinished) = location.names().await?;
        let mut stalled = unfinished.clone();
        // Unfinished backups under other names are never deleted here, and keep every deletion from
        // freeing objects. They are reported below.
        stalled.retain(|name| schedule.time_of(name).is_none());
        let times = |names: Vec<String>| -> BTreeSet<u64> {
            let times = names.iter().filter_map(|name| schedule.time_of(name));
            // An unfinished backup that is later than the last good one may still be running.
            times.filter(|ms| *ms <= status.backup.good_ms).collect()
        };

        // Without retention rules nothing expires, so avoid reading what may be thousands of
        // backups.
        complete.retain(|_| schedule.retention != Retention::default());
        let mut backups = self
            .candidates(&location, complete, schedule, status)
            .await?;
        backups.retain(|ms, it| it.is_counted(*ms, status.backup.good_ms));
        // Unfinished ones first: while there is any, a deletion removes no objects.
        let mut expired: Vec<BackupName> = times(unfinished)
            .into_iter()
            .chain(expired(&schedule.retention, &backups))
            .map(|ms| schedule.backup_at(ms))
            .collect();
        // Deleting a backup would break a job that is still writing or reading it.
        for job in self.catalog.jobs().await? {
            // Match by name alone, because one location can be spelled in several ways.
            let subject = job.work.describe().1;
            expired.retain(|backup| job.has_ended() || !subject.ends_with(&backup.name));
            stalled.retain(|name| job.has_ended() || !subject.ends_with(name));
        }
        // The backup's job may have completed it since the listing.
        if let (None, Some(name)) = (expired.first(), stalled.first())
            && location.names().await?.1.contains(name)
        {
            return Err(Failure::invalid(format!(
                "no space is freed while backup {name} is unfinished: delete it, unless another server is making it"
            )));
        }
        for backup in expired {
            // The jobs of other servers are not in this catalog. Only a hold shows that one of them
            // is reading the backup.
            if !location.is_held(&backup.name, self.clock.unix_ms()).await? {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// Returns the new value of [`ScheduleStatus::forgotten_ms`], after the backup that began at
    /// `newest_ms` has followed the last good one of `before`. If this server has made a good backup
    /// between the two, it has since started from an older snapshot of its disk.
    pub(super) async fn forgotten_backups(
        &self,
        schedule: &Schedule,
        before: &ScheduleStatus,
        newest_ms: u64,
    ) -> Result<Vec<u64>, Failure> {
        if schedule.retention == Retention::default() {
            return Ok(Vec::new());
        }
        let location = match self
            .open_location(&schedule.template.backup().location)
            .await
        {
            // The location was emptied, and the next backup creates it again.
            Err(gone) if gone.code == Code::InvalidArgument => {
                return Ok(before.forgotten_ms.clone());
            }
            opened => opened?,
        };
        let (mut names, _) = location.names().await?;
        let mut forgotten = before.forgotten_ms.clone();
        forgotten.retain(|ms| names.contains(&schedule.backup_at(*ms).name));
        // Backup names have a resolution of one second.
        let between = before.backup.good_ms.max(schedule.created_ms) / 1_000 + 1..newest_ms / 1_000;
        names.retain(|name| {
            schedule
                .time_of(name)
                .is_some_and(|ms| between.contains(&(ms / 1_000)))
        });
        for (ms, backup) in self.candidates(&location, names, schedule, before).await? {
            if backup.lacks.is_empty() {
                tracing::warn!(
                    backup = schedule.backup_at(ms).name,
                    "this server has no record of one of its backups, as after the restore of a volume snapshot: the backup \
                     may have writes that the server lacks, so it stays until `holdfast backup delete LOCATION/NAME` removes it"
                );
                forgotten.push(ms);
            }
        }
        Ok(forgotten)
    }

    /// The backups with these names that this server has made for a schedule, by their times.
    async fn candidates(
        &self,
        location: &Location,
        names: Vec<String>,
        schedule: &Schedule,
        status: &ScheduleStatus,
    ) -> Result<BTreeMap<u64, Candidate>, Failure> {
        let this_server = self.exports.server_id().await?;
        let records = self.catalog.backup_records().await?;
        let mut candidates = BTreeMap::new();
        for name in names {
            let Some(ms) = schedule.time_of(&name) else {
                continue;
            };
            // A document that is damaged or archived must not be an error, or it would keep all
            // other backups from expiring.
            let (backup, is_damaged) = match location.read(&name).await {
                Err(damaged) if damaged.code == Code::Corrupt => (None, true),
                Err(archived) if archived.code == Code::Unsupported => (None, false),
                backup => (Some(backup?), false),
            };
            let maker = match backup.as_ref().and_then(|it| it.server.as_ref()) {
                Some(server) if *server == this_server => Maker::ThisServer,
                Some(_) => Maker::AnotherServer,
                None => Maker::Unknown,
            };
            let record = backup
                .as_ref()
                .and_then(|backup| records.iter().find(|it| it.ts == backup.ts));
            let candidate = Candidate {
                // If such a backup counted as good, it would displace those from before the damage,
                // or from before most rows were deleted by mistake.
                is_suspect: is_damaged
                    || record.is_some_and(|it| it.damage.is_some())
                    || status.shrunk_ms.is_some_and(|since| began_since(ms, since)),
                has_passed_test: record.is_some_and(|it| it.passed_ms.is_some()),
                ..backup.as_ref().map(Candidate::of).unwrap_or_default()
            };
            if belongs_to_schedule(maker, ms, schedule.created_ms, &status.forgotten_ms) {
                candidates.insert(ms, candidate);
            }
        }
        Ok(candidates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_copy_of_a_collection_outlives_partial_backups() {
        let names = |text: &str| {
            text.chars()
                .map(|it| (String::new(), it.to_string()))
                .collect()
        };
        let series = [
            ("abc", ""),
            ("abc", ""),
            ("ab", "c"),
            ("ab", "c"),
            ("a", "bc"),
            ("a", "bc"),
            ("abc", ""),
        ];
        let series = series.map(|(has, lacks)| Candidate {
            has: names(has),
            lacks: names(lacks),
            ..Candidate::default()
        });
        let mut backups = BTreeMap::from_iter((1..).zip(series));
        let last = "last=1".parse().unwrap();
        assert_eq!(expired(&last, &backups), [1, 2, 3, 4, 5, 6]);
        backups.pop_last();
        assert_eq!(expired(&last, &backups), [1, 3, 5]);
    }

    #[test]
    fn the_newest_tested_and_the_newest_good_backup_stay() {
        let tested = || Candidate {
            has_passed_test: true,
            ..Candidate::default()
        };
        let suspect = || Candidate {
            is_suspect: true,
            ..Candidate::default()
        };
        let series = [
            tested(),
            tested(),
            Candidate::default(),
            Candidate::default(),
            suspect(),
            suspect(),
        ];
        assert_eq!(
            expired(&"last=1".parse().unwrap(), &(1..).zip(series).collect()),
            [1, 3, 5]
        );
    }

    #[test]
    fn a_schedule_lets_only_its_own_backups_expire() {
        let created_ms = 5_500;
        let forgotten_ms = [8_000];
        // The case, the backup's maker and time, and whether it may expire.
        let rows = [
            ("ours", Maker::ThisServer, 7_000, true),
            ("ours, and older", Maker::ThisServer, 4_000, true),
            ("ours, but forgotten", Maker::ThisServer, 8_000, false),
            ("another server's", Maker::AnotherServer, 7_000, false),
            ("unknown, and older", Maker::Unknown, 4_000, false),
            ("unknown, same second", Maker::Unknown, 5_000, true),
            ("unknown, and later", Maker::Unknown, 7_000, true),
        ];
        for (name, maker, ms, expected) in rows {
            let found = belongs_to_schedule(maker, ms, created_ms, &forgotten_ms);
            assert_eq!(found, expected, "{name}");
        }
    }

    #[test]
    fn after_the_last_good_backup_only_partial_ones_count() {
        let whole = Candidate::default();
        let partial = Candidate {
            lacks: BTreeSet::from([("default".to_owned(), "books".to_owned())]),
            ..Candidate::default()
        };
        let good_ms = 5_000;
        // The case, the backup, its time, and whether it counts.
        let rows = [
            ("an earlier one", &whole, 4_000, true),
            ("the last good one", &whole, 5_000, true),
            ("a later one", &whole, 6_000, false),
            ("a later partial one", &partial, 6_000, true),
        ];
        for (name, backup, ms, expected) in rows {
            assert_eq!(backup.is_counted(ms, good_ms), expected, "{name}");
        }
    }
}
