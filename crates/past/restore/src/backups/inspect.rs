//! Plans a recovery from the newest backups in each location, and compares it with the server.
//!
//! A plan reads a backup's document and manifests, lists its objects, and asks its root keys. It reads
//! no rows, so what was verified is reported separately.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use futures::{FutureExt, future::join_all};
use holdfast_backup::{Backup, Location, OpenLocation, Planner, RecoveryPlan};
use holdfast_meta::{BackupRecord, Catalog, DueCause, DueEvents};
use holdfast_node_api::{
    coordinator::{InspectedBackup, VerifiedObjects},
    write::Embedder,
};
use holdfast_storage::{Digest, Store, metered::Meter};
use holdfast_types::{Code, Failure, Timestamp};

use super::{
    Backups,
    coverage::Coverage,
    inspections::{Finding, too_slow},
    live::Live,
};
use crate::{
    locations::{is_on_own_disk, may_block},
    plans::plan_backup,
};

/// Maximum number of backups per location that are planned in search of an intact one.
const BACKUPS_MAX: usize = 3;
/// Clocks that differ by less than this many milliseconds count as right. Timestamps are ahead by a
/// few seconds after every start.
const CLOCK_ERROR_MAX_MS: u64 = 10_000;

/// What an inspection has found out about one backup.
#[derive(Clone)]
pub(crate) struct PlannedBackup {
    record: BackupRecord,
    /// The plan, if it is complete.
    plan: Result<RecoveryPlan, Failure>,
    /// What the backup has, if its plan is complete.
    coverage: Option<Coverage>,
    verified: Option<Verified>,
    /// See [`OpenLocation::volatile_place`].
    volatile_place: Option<&'static str>,
}

/// The objects of a backup that were compared with their hashes.
#[derive(Clone)]
struct Verified {
    objects: u64,
    at_ms: u64,
    /// The backup for which that was done.
    backup: String,
}

impl Finding for Vec<PlannedBackup> {
    fn is_intact(&self) -> bool {
        self.iter().all(|it| it.plan.is_ok())
    }
}

impl Backups {
    /// Inspects the backups of the whole server in each location, from the newest down to the first
    /// without a problem.
    pub(crate) async fn inspect_backups(
        &self,
        live: &Live,
        is_fresh: bool,
    ) -> Result<Vec<InspectedBackup>, Failure> {
        let records = self.catalog.backup_records().await?;
        let events = self.due_events(&records, live).await?;
        let mut locations: BTreeMap<String, Vec<BackupRecord>> = BTreeMap::new();
        for record in records {
            let location = record.backup.location.clone();
            locations.entry(location).or_default().push(record);
        }
        let mut inspections = Vec::new();
        for records in locations.into_values() {
            inspections.push(self.inspect_location(records, live, &events, is_fresh));
        }
        Ok(join_all(inspections).await.concat())
    }

    /// Returns what has made a backup due, after noting a clock that has gone back. That must be
    /// stored, because nothing shows it any more once the clock has caught up.
    async fn due_events(
        &self,
        records: &[BackupRecord],
        live: &Live,
    ) -> Result<DueEvents, Failure> {
        let catalog = &self.catalog;
        let events = catalog.due_events().await?;
        let now_ms = self.clock.unix_ms();
        let has_gone_back = records.iter().any(|it| {
            it.is_of_whole_server()
                && events.since(it, DueCause::Clock).is_none()
                && is_misdated(it, live.newest, now_ms)
        });
        if !has_gone_back {
            return Ok(events);
        }
        let noting = catalog.note_backup_due(DueCause::Clock, "the clock has gone back");
        noting.await?;
        catalog.due_events().await
    }

    async fn inspect_location(
        &self,
        records: Vec<BackupRecord>,
        live: &Live,
        events: &DueEvents,
        is_fresh: bool,
    ) -> Vec<InspectedBackup> {
        let Some(newest) = records.iter().find(|it| it.is_of_whole_server()) else {
            return Vec::new();
        };
        let inspector = Inspector {
            locations: Arc::clone(&self.locations),
            catalog: Arc::clone(&self.catalog),
            embedder: self.embedder.get().cloned(),
            records: records.clone(),
        };
        let location = newest.backup.location.clone();
        let paced = self.inspections.of_location(&location);
        let inspect = move |meter| inspector.run(location, meter).boxed();
        let inspected = paced.get(records.clone(), is_fresh, inspect).await;
        let began = inspected.as_ref().map(|it| it.began);
        let found = inspected.map_or_else(|| Err(too_slow()), |it| it.found);
        let is_on_own_disk =
            found.is_ok() && is_on_own_disk(&self.locations, &newest.backup.location).await;
        let planned = found.unwrap_or_else(|failure| {
            vec![PlannedBackup {
                record: newest.clone(),
                plan: Err(failure),
                coverage: None,
                verified: None,
                volatile_place: None,
            }]
        });

        // Only the last backup can have a complete plan.
        let mut outgrown_by = None;
        if let Some(coverage) = planned.last().and_then(|it| it.coverage.as_ref()) {
            outgrown_by = coverage.outdated_by(&self.uncovered_by(coverage).await);
        }

        let now_ms = self.clock.unix_ms();
        // A time that has not come yet proves nothing.
        let age_of = |ms: u64| {
            (ms <= now_ms.saturating_add(CLOCK_ERROR_MAX_MS)).then(|| now_ms.saturating_sub(ms))
        };
        let tests = records
            .iter()
            .filter_map(|it| Some((age_of(it.passed_ms?)?, &it.backup.name)));
        let test = tests.min();
        let describe = |planned: PlannedBackup| {
            let record = &planned.record;
            let plan = planned.plan.as_ref().ok();
            let failure = planned.plan.as_ref().err();
            let restore = events.since(record, DueCause::Rows).map(str::to_owned);
            InspectedBackup {
                location: record.backup.location.clone(),
                name: record.backup.name.clone(),
                timestamp: record.ts.0,
                age_ms: now_ms.saturating_sub(record.complete_until_ms()),
                is_misdated: events.since(record, DueCause::Clock).is_some(),
                outdated_by: restore.or_else(|| plan.and(outgrown_by.clone())),
                test_age_ms: test.map(|(age_ms, _)| age_ms),
                tested: test.map(|(_, name)| name.clone()).unwrap_or_default(),
                problem: failure.map(|it| it.message.clone()),
                is_unreachable: failure.is_some_and(|it| it.code == Code::Unavailable),
                plan: plan.zip(began).map(|(plan, at)| live.compare(plan, at)),
                lacks_users: plan.is_some_and(|it| it.users.is_none()) && live.has_users(),
                volatile_place: planned.volatile_place.map(str::to_owned),
                is_on_own_disk,
                verified: planned.verified.as_ref().and_then(|it| {
                    Some(VerifiedObjects {
                        objects: it.objects,
                        age_ms: age_of(it.at_ms)?,
                        backup: it.backup.clone(),
                    })
                }),
            }
        };
        planned.into_iter().map(describe).collect()
    }
}

/// Whether the clock has gone back since a backup was requested. Timestamps never go back, so
/// `newest` is then further ahead of the clock than the backup's timestamp was.
fn is_misdated(record: &BackupRecord, newest: Timestamp, now_ms: u64) -> bool {
    let lead_then_ms = record.ts.unix_ms() - record.complete_until_ms();
    let lead_ms = newest.max(record.ts).unix_ms().saturating_sub(now_ms);
    lead_ms > lead_then_ms + CLOCK_ERROR_MAX_MS
}

/// One inspection of a location, which may outlast its caller.
struct Inspector {
    locations: Arc<dyn OpenLocation>,
    catalog: Arc<Catalog>,
    embedder: Option<Arc<dyn Embedder>>,
    /// The records of the location, the newest first.
    records: Vec<BackupRecord>,
}

impl Inspector {
    async fn run(self, name: String, meter: Meter) -> Result<Vec<PlannedBackup>, Failure> {
        let locations = Arc::clone(&self.locations);
        let place = name.clone();
        let open = move || {
            Ok((
                locations.existing(&place)?,
                locations.volatile_place(&place),
            ))
        };
        let (objects, volatile_place) = may_block(open).await?;
        let objects = meter.view(Arc::new(Store::without_cache(objects)));
        let location = Location::open(objects, &name).await?;
        let planner = location.planner().await?;
        let mut planned: Vec<PlannedBackup> = Vec::new();
        let mut tried = 0;
        for record in &self.records {
            if !record.is_of_whole_server() {
                continue;
            }
            let read = read(&location, record).await;
            // A damaged collection makes every backup partial, and they must not hide a whole one.
            let is_partial = read.as_ref().is_ok_and(|it| !it.left_out.is_empty());
            if is_partial && !planned.is_empty() {
                continue;
            }
            let found = match read {
                Ok(backup) => Box::pin(self.plan(&location, &planner, record, backup)).await,
                Err(failure) => Err(failure),
            };
            tried += usize::from(!is_partial);
            let goes_on = found.as_ref().is_err_and(|it| it.code != Code::Unavailable);
            planned.push(found.unwrap_or_else(|failure| PlannedBackup {
                record: record.clone(),
                plan: Err(failure),
                coverage: None,
                verified: None,
                volatile_place: None,
            }));
            if !goes_on || tried == BACKUPS_MAX {
                break;
            }
        }
        for backup in &mut planned {
            backup.volatile_place = volatile_place;
        }
        Ok(planned)
    }

    /// Plans a recovery from a backup. Fails unless the plan is complete.
    async fn plan(
        &self,
        location: &Location,
        planner: &Planner<'_>,
        record: &BackupRecord,
        mut backup: Backup,
    ) -> Result<PlannedBackup, Failure> {
        if let Some(damage) = &record.damage {
            let failed = format!("it has failed a test: {damage}");
            return Err(Failure::new(Code::Corrupt, failed));
        }
        let plan = plan_backup(planner, &backup, true).await?;
        if let Some(problem) = plan.recovery.problem() {
            return Err(Failure::new(Code::Corrupt, problem));
        }
        backup.rename_root_keys(&self.catalog).await?;
        backup.check_root_keys(&self.catalog).await?;
        if let Some(embedder) = &self.embedder {
            for collection in &backup.collections {
                let name = format!(
                    "{}.{}",
                    backup.database_of(collection),
                    collection.meta.name
                );
                let checked = embedder.check_restorable(&collection.meta.schema);
                checked.map_err(|it| {
                    it.within(format_args!("collection {name} would take no texts"))
                })?;
            }
        }
        let verified = match verified_ms(record) {
            Some(at_ms) => Some(Verified {
                objects: plan.recovery.objects.unwrap_or(0),
                at_ms,
                backup: backup.name.clone(),
            }),
            None => {
                let files = Vec::from_iter(plan.files.iter().map(|it| it.blake3));
                self.verified_with_another(location, planner, &files).await
            }
        };
        Ok(PlannedBackup {
            record: record.clone(),
            plan: Ok(plan.recovery),
            coverage: Some(Coverage::of(&backup)),
            verified,
            volatile_place: None,
        })
    }

    /// Counts the files that a backup shares with the one that was verified last.
    async fn verified_with_another(
        &self,
        location: &Location,
        planner: &Planner<'_>,
        files: &[Digest],
    ) -> Option<Verified> {
        let record = self.records.iter().max_by_key(|it| verified_ms(it))?;
        let at_ms = verified_ms(record)?;
        let other = read(location, record).await.ok()?;
        let theirs = Box::pin(planner.plan(&other)).await.ok()?.files;
        let theirs: HashSet<Digest> = theirs.iter().map(|it| it.blake3).collect();
        let shared = files.iter().filter(|it| theirs.contains(*it)).count();
        (shared > 0).then_some(Verified {
            objects: shared as u64,
            at_ms,
            backup: other.name,
        })
    }
}

async fn read(location: &Location, record: &BackupRecord) -> Result<Backup, Failure> {
    let backup = location.read(&record.backup.name).await?;
    if backup.ts != record.ts {
        return Err(Failure::invalid("another backup has taken its name"));
    }
    Ok(backup)
}

/// When all objects of a backup were last found intact. A test restore begins with that.
fn verified_ms(record: &BackupRecord) -> Option<u64> {
    let last = record.verified_ms.max(record.passed_ms);
    last.filter(|_| record.damage.is_none())
}

#[cfg(test)]
mod tests {
    use holdfast_proto::backup::BackupName;

    use super::*;

    /// Judges a backup with these times, in seconds.
    fn misdated((requested, ts): (u64, u64), (now, newest): (u64, u64)) -> bool {
        let record = BackupRecord {
            backup: BackupName::default(),
            ts: Timestamp::from_unix_ms(ts * 1_000),
            has_everything: true,
            passed_ms: None,
            damage: None,
            requested_ms: Some(requested * 1_000),
            revision: 0,
            verified_ms: None,
        };
        is_misdated(
            &record,
            Timestamp::from_unix_ms(newest * 1_000),
            now * 1_000,
        )
    }

    #[test]
    fn a_clock_that_has_gone_back_is_noticed_even_if_the_age_is_positive() {
        assert!(!misdated((1_000, 1_000), (5_000, 5_002)));
        assert!(misdated((1_000, 1_000), (400, 0)));
        assert!(misdated((1_000, 1_000), (4_400, 5_000)));
        // The timestamps were ahead already when the backup was made.
        assert!(!misdated((1_000, 9_000), (1_500, 9_000)));
    }
}
