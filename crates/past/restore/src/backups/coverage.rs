//! Finds the collections and models that a backup lacks, which make the next one due.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::{StreamExt, stream};
use holdfast_backup::{Backup, plan::named};
use holdfast_meta::{BackupRecord, CollectionMeta, Schedule};
use holdfast_node_api::coordinator::CollectionName;
use holdfast_types::{CollectionId, Failure, FunctionKind, Timestamp};
use tokio::time::{Instant, sleep, timeout};

use super::Backups;
use crate::test_database::is_test_database;

/// Number of collections whose rows are counted at the same time.
const COUNTS_MAX: usize = 16;
/// Counting ends after this time, so that an outage holds up neither the verdict nor the schedules.
const COUNTING_MAX: Duration = Duration::from_secs(3);
/// A schedule spends at most one part in this many of its time on comparisons.
const IDLE_SHARE: u32 = 20;
/// Timeout for reading a backup, which delays the other schedules.
const READ_MAX: Duration = Duration::from_secs(10);
/// The pause before a backup that could not be read is tried again.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(15 * 60);
/// An early backup waits until no rows have arrived for this long, so that it has the whole of an import.
const SETTLING: Duration = Duration::from_secs(10);
/// An early backup waits for that for at most this long.
const SETTLING_MAX: Duration = Duration::from_secs(10 * 60);

/// The name and the model of each vector field that is searched.
type Models = BTreeSet<(String, String)>;

/// What a backup has of each collection: the number of its rows, and its models.
#[derive(Clone, Debug, Default)]
pub(super) struct Coverage(BTreeMap<CollectionId, (u64, Models)>);

/// What the server has, and a backup lacks altogether.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Uncovered {
    /// The collections of which the backup has no row, by name, with their rows.
    collections: BTreeMap<String, u64>,
    /// The names of the collections that are searched by a model which the backup does not have.
    with_new_models: Vec<String>,
}

/// What a schedule knows about its newest backup.
pub(crate) struct Watch {
    backup: Timestamp,
    /// `None` until the backup has been read.
    coverage: Option<Coverage>,
    uncovered: Uncovered,
    /// When the backup was first found to lack something.
    lacking_since: Instant,
    /// When `uncovered` last changed.
    changed: Instant,
    next_look: Instant,
    /// The number of early backups since the last regular one.
    early_backups: u32,
}

impl Coverage {
    pub(super) fn of(backup: &Backup) -> Self {
        let collections = backup.collections.iter();
        Self(BTreeMap::from_iter(
            collections.map(|it| (it.meta.id, (it.rows, models_of(&it.meta)))),
        ))
    }

    /// Names what makes the backup unfit for a recovery: a newer model, or collections with more rows than
    /// the backup has in all. Smaller collections count like other recent writes.
    pub(super) fn outdated_by(&self, uncovered: &Uncovered) -> Option<String> {
        let covered: u64 = self.0.values().map(|(rows, _)| rows).sum();
        if uncovered.collections.values().sum::<u64>() > covered {
            let names = Vec::from_iter(uncovered.collections.keys().cloned());
            return Some(named("collection", &names));
        }
        let name = uncovered.with_new_models.first()?;
        Some(format!("the change of model in {name}"))
    }
}

fn models_of(meta: &CollectionMeta) -> Models {
    let schema = &meta.schema;
    let functions = schema.functions_of(FunctionKind::TextEmbedding);
    let searched = functions.filter_map(|function| {
        let field = schema.field_by_id(function.output);
        let field = field.filter(|it| !it.is_shadow())?;
        Some((field.name.clone(), function.model()?))
    });
    searched.collect()
}

impl Watch {
    fn new(backup: Timestamp, early_backups: u32) -> Self {
        let now = Instant::now();
        Self {
            backup,
            coverage: None,
            uncovered: Uncovered::default(),
            lacking_since: now,
            changed: now,
            next_look: now,
            early_backups,
        }
    }

    /// Takes note of a comparison, and returns whether a backup should begin.
    fn note(&mut self, uncovered: Uncovered, now: Instant) -> bool {
        if self.uncovered == Uncovered::default() {
            self.lacking_since = now;
        }
        if self.uncovered != uncovered {
            self.changed = now;
        }
        self.uncovered = uncovered;
        let waited = now - self.lacking_since;
        // The pause doubles, so that a server which gets collections all day makes few backups.
        let pause = SETTLING.saturating_mul(2_u32.saturating_pow(self.early_backups));
        self.uncovered != Uncovered::default()
            && waited >= pause
            && (now - self.changed >= SETTLING || waited >= SETTLING_MAX)
    }
}

impl Backups {
    /// Compares a backup with the server. A collection that can't be counted is left out.
    pub(super) async fn uncovered_by(&self, coverage: &Coverage) -> Uncovered {
        let snapshot = self.catalog.snapshot();
        let mut uncovered = Uncovered::default();
        let mut counts = Vec::new();
        for meta in snapshot.collections() {
            let database = snapshot.database_by_id(meta.database);
            let Some(database) = database.filter(|it| !is_test_database(it)) else {
                continue;
            };
            let shown = format!("{}.{}", database.name, meta.name);
            match coverage.0.get(&meta.id) {
                None | Some((0, _)) => {
                    let name = CollectionName {
                        database: database.name.clone(),
                        collection: meta.name.clone(),
                    };
                    counts.push(async move {
                        let coordinator = self.coordinator.get().ok()?;
                        let rows = coordinator.row_count(&name).await.ok()?;
                        (rows > 0).then_some((shown, rows))
                    });
                }
                Some((_, models)) if !models_of(meta).is_subset(models) => {
                    uncovered.with_new_models.push(shown);
                }
                Some(_) => {}
            }
        }
        let counting = stream::iter(counts).buffer_unordered(COUNTS_MAX);
        let counted: Vec<_> = Box::pin(counting.take_until(sleep(COUNTING_MAX)))
            .collect()
            .await;
        uncovered.collections.extend(counted.into_iter().flatten());
        uncovered
    }

    /// Whether a schedule should begin a backup, because `newest` lacks a collection with rows or a model.
    pub(super) async fn is_outgrown(&self, schedule: &Schedule, newest: &BackupRecord) -> bool {
        let known = self.watched_backups.lock().remove(schedule.name());
        let mut watch = match known {
            Some(known) if known.backup == newest.ts => known,
            known => Watch::new(newest.ts, known.map_or(0, |it| it.early_backups)),
        };
        let mut is_due = false;
        if Instant::now() >= watch.next_look {
            if watch.coverage.is_none() {
                watch.coverage = self.read_coverage(newest).await;
            }
            let began = Instant::now();
            if let Some(coverage) = &watch.coverage {
                let uncovered = self.uncovered_by(coverage).await;
                is_due = watch.note(uncovered, Instant::now());
                watch.next_look = began + began.elapsed() * IDLE_SHARE;
            } else {
                watch.next_look = began + UNREADABLE_PAUSE;
            }
        }
        watch.early_backups += u32::from(is_due);
        let name = schedule.name().to_owned();
        self.watched_backups.lock().insert(name, watch);
        is_due
    }

    /// `None` if the backup can't be read, which the verdict reports.
    async fn read_coverage(&self, record: &BackupRecord) -> Option<Coverage> {
        let reading = async {
            let location = self.open_location(&record.backup.location).await?;
            Ok::<_, Failure>(Coverage::of(&location.read(&record.backup.name).await?))
        };
        timeout(READ_MAX, Box::pin(reading)).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a backup begins, if a new collection has `rows(second)` rows.
    fn begins(early_backups: u32, rows: impl Fn(u64) -> u64) -> Option<u64> {
        let mut watch = Watch::new(Timestamp::ZERO, early_backups);
        let start = Instant::now();
        (0..2_000).find(|&second| {
            let mut uncovered = Uncovered::default();
            if rows(second) > 0 {
                uncovered.collections.insert("a.b".to_owned(), rows(second));
            }
            watch.note(uncovered, start + Duration::from_secs(second))
        })
    }

    #[test]
    fn an_early_backup_waits_for_the_end_of_an_import_and_longer_each_time() {
        assert_eq!(begins(0, |_| 0), None);
        assert_eq!(begins(0, |_| 5), Some(10));
        assert_eq!(begins(0, |second| 1 + second.min(30)), Some(40));
        assert_eq!(begins(0, |second| 1 + second), Some(600));
        assert_eq!(begins(3, |_| 5), Some(80));
    }
}
