//! Dropped collections and databases, as they were when they were dropped.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use holdfast_meta::{CollectionMeta, DatabaseMeta, Definition};
use holdfast_proto::backup::{BackupReport, BackupScope, DroppedCollection};
use holdfast_storage::history::Subject;
use holdfast_types::{Code, Coded, CollectionId, DatabaseId, Failure, Timestamp};

use super::{
    Window, concerns_one, left_out_because, moments::Past, names::Unreadable, replay::Target,
};
use crate::exports::PinnedState;

/// Writes that were under way during a drop may have later timestamps, by less than this.
const LATE_WRITES_MS: u64 = 60_000;

/// A collection when it was dropped.
pub(super) struct Dropped {
    pub(super) meta: CollectionMeta,
    pub(super) ts: Timestamp,
}

impl Window {
    /// Returns the final state of the last dropped collection of a name or, for a database, of its
    /// dropped collections whose names are free.
    ///
    /// # Errors
    /// `CollectionNotFound` or `DatabaseNotFound` if there is none in the window. Otherwise as
    /// [`Self::collection_at`].
    pub(crate) async fn dropped_state(&self, scope: &BackupScope) -> Result<PinnedState, Failure> {
        let past = self.past().await?;
        let (name, only) = scope.names();
        let (database, mut dropped) = self.dropped_from(&past, name, only, past.now).await?;
        let in_window = |found: &Dropped| self.check_restorable(&past, found);
        let mut left_out = Vec::new();
        match only {
            Some(collection) => {
                in_window(
                    dropped
                        .first()
                        .ok_or_else(|| not_dropped(name, collection))?,
                )?;
            }
            None => {
                let is_free =
                    |found: &Dropped| past.snapshot.resolve(name, &found.meta.name).is_err();
                dropped.retain(|found| is_free(found) && in_window(found).is_ok());
                for (ts, lost) in self.unreadable_drops(&past, database.id).await? {
                    let Some((_, lost_name)) = &lost.name else {
                        left_out.push(lost.failure.message);
                        continue;
                    };
                    // Only the last collection of a name comes back.
                    dropped.retain(|other| other.meta.name != *lost_name || other.ts > ts);
                    if dropped.iter().all(|other| other.meta.name != *lost_name)
                        && past.snapshot.resolve(name, lost_name).is_err()
                    {
                        left_out.push(left_out_because(name, lost_name, lost.failure).message);
                    }
                }
                if dropped.is_empty() && left_out.is_empty() && past.snapshot.database(name).is_ok()
                {
                    return Err(Failure::invalid(format!(
                        "database {name} exists, and lacks no collection that was dropped within the recovery window"
                    )));
                }
            }
        }
        let mut databases = vec![Arc::clone(&database)];
        let mut collections = Vec::new();
        let mut pins = Vec::new();
        // Replay the collections one by one, because the archive is not kept between two drops.
        for Dropped { mut meta, ts } in dropped {
            // The rows of an earlier, encrypted database of this name must not pass for plain ones.
            if database.is_encrypted() || past.snapshot.keyrings().of(meta.database).is_none() {
                meta.database = database.id;
            } else if databases.iter().all(|it| it.id != meta.database) {
                let earlier = DatabaseMeta {
                    id: meta.database,
                    ..DatabaseMeta::clone(&database)
                };
                databases.push(Arc::new(earlier));
            }
            let target = Target {
                meta: Arc::new(meta),
                at: last_write(ts).min(past.now),
                base_until: ts,
                first_rows: None,
            };
            let collection = target.meta.name.clone();
            match self.replay(&past.listing, &[target]).await {
                Ok((replayed, kept)) => {
                    collections.extend(replayed);
                    pins.extend(kept);
                }
                Err(failure) if only.is_none() && concerns_one(&failure) => {
                    left_out.push(left_out_because(name, &collection, failure).message);
                }
                Err(failure) => return Err(failure),
            }
        }
        let pinned = self
            .exports
            .pinned_state(past.now, databases, collections, pins);
        let mut pinned = pinned.await?;
        pinned.left_out = left_out;
        Ok(pinned)
    }

    /// The dropped collections of one database, or of all, that are still in their windows.
    ///
    /// # Errors
    /// There is no history, or a store is unreachable.
    pub(crate) async fn list_dropped(&self, only: Option<&str>) -> Result<BackupReport, Failure> {
        let past = self.past().await?;
        let mut report = BackupReport::default();
        let mut databases = BTreeMap::new();
        let mut drops = Vec::new();
        let changed: Vec<(Subject, Timestamp)> = past.listing.changed().collect();
        for (subject, ts) in changed {
            if exists(&past, subject) || ts > past.now {
                continue;
            }
            match self.history.definition_before(subject, ts).await {
                Ok(Some(Definition::Database(found))) => {
                    databases.insert(found.id, found.name);
                }
                Ok(Some(Definition::Collection(meta))) => drops.push(Dropped { meta: *meta, ts }),
                Ok(None) => {}
                // Report the damage without a name, because the caller may not be allowed to see
                // that database.
                Err(error) if error.code() == Code::Corrupt => report.damage.push(format!(
                    "what was dropped at {} is unknown: {error}",
                    ts.to_utc()
                )),
                Err(error) => return Err(error.into()),
            }
        }
        drops.retain(|it| it.meta.moment.is_none() && self.check_restorable(&past, it).is_ok());
        drops.sort_by_key(|it| Reverse(it.ts));
        for Dropped { meta, ts } in drops {
            let today = past
                .snapshot
                .database_by_id(meta.database)
                .map(|it| &it.name);
            let database = today.or_else(|| databases.get(&meta.database));
            let Some(database) = database.filter(|name| only.is_none_or(|only| only == *name))
            else {
                continue;
            };
            let window = u64::try_from(self.window_of(&meta).as_millis()).unwrap_or(u64::MAX);
            let until = ts
                .unix_ms()
                .saturating_add(window)
                .min(Timestamp::MAX.unix_ms());
            report.dropped.push(DroppedCollection {
                database: database.clone(),
                database_id: meta.database.0,
                name: meta.name,
                dropped: ts.0,
                kept_until: Timestamp::from_unix_ms(until).0,
            });
        }
        Ok(report)
    }

    /// The databases from which [`Self::dropped_state`] takes collections.
    pub(crate) async fn databases_of_dropped(
        &self,
        database: &str,
        only: Option<&str>,
    ) -> Result<Vec<DatabaseId>, Failure> {
        let past = self.past().await?;
        let (_, dropped) = self.dropped_from(&past, database, only, past.now).await?;
        Ok(dropped.iter().map(|it| it.meta.database).collect())
    }

    /// Returns the drops from a database whose history objects are missing or damaged.
    async fn unreadable_drops(
        &self,
        past: &Past,
        database: DatabaseId,
    ) -> Result<Vec<(Timestamp, Unreadable)>, Failure> {
        let changed: Vec<(Subject, Timestamp)> = past.listing.changed().collect();
        let mut found = Vec::new();
        for (subject, ts) in changed {
            if !matches!(subject, Subject::Collection(id) if past.snapshot.collection(id).is_none())
            {
                continue;
            }
            match self.history.key_before(subject, ts).await {
                Ok(_) => {}
                Err(error) if error.code() == Code::Corrupt => {
                    let lost = past.unreadable(subject, ts, error);
                    found.extend(lost.may_be_in(database).then_some((ts, lost)));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(found)
    }

    /// Those of these dropped collections that have left their windows.
    ///
    /// # Errors
    /// A store is unreachable.
    pub(crate) async fn expired_drops(
        &self,
        ids: BTreeSet<CollectionId>,
    ) -> Result<BTreeSet<CollectionId>, Failure> {
        if ids.is_empty() {
            return Ok(ids);
        }
        let past = match self.past_of(self.catalog.snapshot(), Timestamp::MAX).await {
            Err(none) if none.code == Code::SnapshotTooOld => return Ok(ids),
            past => past?,
        };
        let mut expired = BTreeSet::new();
        for id in ids {
            let found = match self.incarnation(&past, id).await {
                // The damage may be repaired.
                Err(failure) if failure.code == Code::Corrupt => continue,
                found => found?,
            };
            let is_kept = found.is_some_and(|it| {
                (self.begin_of(&past, &it.meta, &[])).is_ok_and(|begin| begin <= it.until)
            });
            expired.extend((!is_kept).then_some(id));
        }
        Ok(expired)
    }

    /// Refuses a collection whose drop has left its window.
    pub(super) fn check_restorable(&self, past: &Past, dropped: &Dropped) -> Result<(), Failure> {
        self.check_in_window(past, &dropped.meta, &[], dropped.ts)
    }

    /// Returns the last database of this name and, for each collection name, the last collection
    /// dropped from a database of this name up to `until`. `only` limits the result to one
    /// collection name.
    pub(super) async fn dropped_from(
        &self,
        past: &Past,
        database: &str,
        only: Option<&str>,
        until: Timestamp,
    ) -> Result<(Arc<DatabaseMeta>, Vec<Dropped>), Failure> {
        let mut changed: Vec<(Subject, Timestamp)> = past.listing.changed().collect();
        // Databases first; the last drop first.
        changed.sort_by_key(|(of, ts)| (matches!(of, Subject::Collection(_)), Reverse(*ts)));
        let mut last = past.snapshot.database(database).ok().cloned();
        let mut ids: Vec<DatabaseId> = last.iter().map(|found| found.id).collect();
        let mut dropped: BTreeMap<String, Dropped> = BTreeMap::new();
        for (subject, ts) in changed {
            if exists(past, subject) || ts > until {
                continue;
            }
            let definition = match self.history.definition_before(subject, ts).await {
                Err(error) if error.code() == Code::Corrupt => {
                    let found = past.unreadable(subject, ts, error);
                    // An earlier drop of the same name must not be mistaken for the last one.
                    let is_wanted = match subject {
                        Subject::Database(_) => found.may_be_called(database),
                        Subject::Collection(_) => {
                            ids.iter().any(|id| found.may_be_in(*id))
                                && only.is_some_and(|name| found.may_be_called(name))
                        }
                    };
                    if is_wanted {
                        return Err(found.failure);
                    } else {
                        continue;
                    }
                }
                read => read?,
            };
            match definition {
                Some(Definition::Database(found)) if found.name == database => {
                    ids.push(found.id);
                    last.get_or_insert_with(|| Arc::new(found));
                }
                Some(Definition::Collection(meta))
                    if ids.contains(&meta.database)
                        && only.is_none_or(|only| only == meta.name) =>
                {
                    let entry = dropped.entry(meta.name.clone());
                    entry.or_insert(Dropped { meta: *meta, ts });
                    if only.is_some() {
                        break;
                    }
                }
                Some(Definition::Database(_) | Definition::Collection(_)) | None => {}
            }
        }
        let last = last.ok_or_else(|| {
            let problem = format!(
                "there is no database {database}, and none was dropped within the recovery window"
            );
            Failure::new(Code::DatabaseNotFound, problem)
        })?;
        Ok((last, dropped.into_values().collect()))
    }
}

fn exists(past: &Past, subject: Subject) -> bool {
    match subject {
        Subject::Database(id) => past.snapshot.database_by_id(id).is_some(),
        Subject::Collection(id) => past.snapshot.collection(id).is_some(),
    }
}

/// Returns an upper bound for the timestamps of writes to a collection that was dropped at
/// `dropped`.
pub(crate) fn last_write(dropped: Timestamp) -> Timestamp {
    Timestamp::from_unix_ms(dropped.unix_ms() + LATE_WRITES_MS)
}

pub(super) fn not_dropped(database: &str, collection: &str) -> Failure {
    Failure::new(
        Code::CollectionNotFound,
        format!(
            "no collection {collection} of database {database} was dropped within the recovery window"
        ),
    )
}
