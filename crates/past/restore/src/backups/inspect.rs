//! Whether the newest backups could be restored on a new server.
//!
//! An inspection reads a backup's document and manifests, lists its objects, and asks its root keys. It
//! reads no rows, so only a test finds altered bytes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use holdfast_meta::BackupRecord;
use holdfast_node_api::coordinator::InspectedBackup;
use holdfast_proto::backup::BackupName;
use holdfast_types::{Code, Failure, Timestamp};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use crate::RestoreService;

/// For how long a successful inspection counts, unless a fresh one is asked for.
const VALID_FOR: Duration = Duration::from_secs(15 * 60);
/// Timeout of an inspection. A location that takes longer counts as unreachable.
const INSPECTION_MAX: Duration = Duration::from_secs(20);
/// Maximum number of backups per location that are inspected in search of an intact one.
const BACKUPS_MAX: usize = 3;

/// A copy that is inspected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Inspected {
    Backup(Timestamp),
    SecondBucket,
}

/// When each copy last passed an inspection.
#[derive(Default)]
pub(crate) struct Inspections(Mutex<BTreeMap<Inspected, Instant>>);

impl Inspections {
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }

    /// Runs an inspection, unless the copy has passed one recently.
    pub(crate) async fn run(
        &self,
        copy: Inspected,
        inspection: impl Future<Output = Result<(), Failure>>,
    ) -> Result<(), Failure> {
        self.0.lock().retain(|_, at| at.elapsed() < VALID_FOR);
        if self.0.lock().contains_key(&copy) {
            return Ok(());
        }
        timeout(INSPECTION_MAX, inspection).await.map_err(|_| {
            Failure::new(Code::Unavailable, "its location does not answer in time")
        })??;
        self.0.lock().insert(copy, Instant::now());
        Ok(())
    }
}

impl RestoreService {
    /// Inspects the whole-server backups in each location, from the newest down to the first
    /// without a problem.
    pub(crate) async fn inspect_backups(&self) -> Result<Vec<InspectedBackup>, Failure> {
        let mut records = self.parts.catalog.backup_records().await?;
        records.retain(|record| record.has_everything);
        let locations: BTreeSet<&str> = records.iter().map(|it| &*it.backup.location).collect();
        let mut inspections = Vec::new();
        for location in locations {
            inspections.push(
                self.inspect_location(
                    records
                        .iter()
                        .filter(|it| it.backup.location == location)
                        .collect(),
                ),
            );
        }
        Ok(join_all(inspections).await.concat())
    }

    async fn inspect_location(&self, records: Vec<&BackupRecord>) -> Vec<InspectedBackup> {
        let passed_ms = records.iter().filter_map(|it| it.passed_ms).max();
        let mut inspected = Vec::new();
        for record in records.into_iter().take(BACKUPS_MAX) {
            let failure = self.inspect_unless_known(record).await.err();
            let is_unreachable = failure
                .as_ref()
                .is_some_and(|it| it.code == Code::Unavailable);
            let is_last = failure.is_none() || is_unreachable;
            let now_ms = self.parts.clock.unix_ms();
            inspected.push(InspectedBackup {
                location: record.backup.location.clone(),
                name: record.backup.name.clone(),
                age_ms: now_ms.saturating_sub(record.complete_until_ms()),
                test_age_ms: passed_ms.map(|ms| now_ms.saturating_sub(ms)),
                problem: failure.map(|it| it.message),
                is_unreachable,
            });
            if is_last {
                break;
            }
        }
        inspected
    }

    async fn inspect_unless_known(&self, record: &BackupRecord) -> Result<(), Failure> {
        if let Some(damage) = &record.damage {
            return Err(Failure::new(
                Code::Corrupt,
                format!("it has failed a test: {damage}"),
            ));
        }
        self.inspections
            .run(
                Inspected::Backup(record.ts),
                Box::pin(self.inspect(&record.backup, record.ts)),
            )
            .await
    }

    async fn inspect(&self, name: &BackupName, ts: Timestamp) -> Result<(), Failure> {
        let location = self.open_location(&name.location).await?;
        let backup = location.read(&name.name).await?;
        if backup.ts != ts {
            return Err(Failure::invalid("another backup has taken its name"));
        }
        location.check_complete(&backup).await?;
        backup.check_root_keys(&self.parts.catalog).await
    }
}
